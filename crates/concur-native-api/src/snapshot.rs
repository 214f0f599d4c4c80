//! Streams a namespace's state from the engine as a snapshot file, in chunks.

use concur_core::GroupId;
use concur_http::chunked_response::{self, ProducerError};
use concur_node::handle::SnapshotSource;
use concur_proto::concur::v1 as pb;
use concur_store::engine::EngineError;
use concur_store::snapshot::{SnapshotError, SnapshotHeader, SnapshotWriter};
use tokio::sync::OwnedSemaphorePermit;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

pub(super) struct SnapshotOrigin {
    pub(super) cluster: u64,
    pub(super) node: u64,
    pub(super) group: GroupId,
}

/// Starts the stream. The permit is released when the last chunk has been sent.
pub(super) fn stream(
    origin: SnapshotOrigin,
    source: SnapshotSource,
    permit: OwnedSemaphorePermit,
) -> ReceiverStream<Result<pb::SnapshotPart, Status>> {
    let is_caught_up = source.caught_up;
    let to_chunk = move |payload| pb::SnapshotPart { payload, caught_up: is_caught_up };
    chunked_response::stream(permit, to_chunk, move |out| {
        let view = source.view().map_err(engine_failure)?;
        let header = SnapshotHeader { cluster: origin.cluster, node: origin.node, group: origin.group, mark: view.mark.clone() };
        let mut writer = SnapshotWriter::new(out, &header).map_err(snapshot_failure)?;
        for entry in view.entries().map_err(engine_failure)? {
            let (key, value) = entry.map_err(engine_failure)?;
            writer.write_entry(&key, &value).map_err(snapshot_failure)?;
        }
        writer.finish().map(drop).map_err(snapshot_failure)
    })
}

fn engine_failure(error: EngineError) -> ProducerError {
    ProducerError::Internal(error.to_string())
}

fn snapshot_failure(error: SnapshotError) -> ProducerError {
    match error {
        SnapshotError::Io(error) => error.into(),
        error => ProducerError::Internal(error.to_string()),
    }
}
