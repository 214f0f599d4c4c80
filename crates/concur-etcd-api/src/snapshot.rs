//! Streams a snapshot in etcd's file format.
//!
//! A dedicated thread generates the file from the engine's state, so the node keeps serving and only a chunk or two are in memory. The
//! snapshot contains every write acknowledged before the request. Without a quorum it contains everything that this member has applied, as
//! in etcd.

use super::{ETCD_VERSION, Etcd, full_read_footprint, kv_error_status, rejection_status};
use crate::storage_format::{ExportError, ExportMetadata, Exporter};
use concur_bolt::BoltError;
use concur_http::chunked_response::{self, ProducerError};
use concur_kv::{KvError, Ordering};
use concur_node::handle::Level;
use concur_proto::etcdserverpb as pb;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering as AtomicOrdering};
use std::time::{Duration, Instant, SystemTime};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

/// How long the node waits for a read index.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(3);

type Stream = ReceiverStream<Result<pb::SnapshotResponse, Status>>;

impl Etcd {
    pub(super) async fn handle_snapshot(&self) -> Result<Response<Stream>, Status> {
        let busy_status = || {
            Status::resource_exhausted(
                "concur: this member is sending other snapshots; retry when they have finished, or use another member",
            )
        };
        let permit = self.snapshot_permits.clone().try_acquire_owned().map_err(|_| busy_status())?;
        let deadline = Instant::now() + READ_INDEX_TIMEOUT;
        let ordering =
            self.store.read(Level::Eventual, full_read_footprint(), deadline, |kv| kv.config().ordering).await.map_err(rejection_status)?;
        if ordering == Ordering::PerKey {
            return Err(kv_error_status(KvError::OrderedPerKey));
        }
        let source = self.store.snapshot_source(deadline).await.map_err(rejection_status)?;
        let status = self.store.status().await.map_err(rejection_status)?;
        let now_ms = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since_epoch| since_epoch.as_millis());
        let metadata = ExportMetadata {
            applied_index: status.applied_index(),
            members: status.members,
            term: status.term,
            now_ms: u64::try_from(now_ms).unwrap_or(u64::MAX),
        };
        let remaining_counter = Arc::new(AtomicU64::new(0));
        let producer_counter = remaining_counter.clone();
        let to_response = move |blob: bytes::Bytes| {
            let remaining_before = remaining_counter.load(AtomicOrdering::Relaxed);
            let remaining_bytes = remaining_before.saturating_sub(blob.len() as u64);
            remaining_counter.store(remaining_bytes, AtomicOrdering::Relaxed);
            pb::SnapshotResponse { header: None, remaining_bytes, blob, version: ETCD_VERSION.into() }
        };
        Ok(Response::new(chunked_response::stream(permit, to_response, move |out| {
            let view = source.view().map_err(|error| ProducerError::Internal(error.to_string()))?;
            let exporter = Exporter::measure(view, metadata).map_err(export_failure)?;
            producer_counter.store(exporter.size_bytes(), AtomicOrdering::Relaxed);
            let hash = exporter.write(&mut *out).map_err(export_failure)?;
            // The hash goes in a separate chunk.
            out.flush()?;
            out.write_all(&hash)?;
            Ok(())
        })))
    }
}

fn export_failure(error: ExportError) -> ProducerError {
    match error {
        ExportError::Bolt(BoltError::Io(error)) => error.into(),
        error => ProducerError::Internal(error.to_string()),
    }
}
