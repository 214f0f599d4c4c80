//! Streams a namespace's state from the engine as a snapshot file, in chunks, and records that the client has saved it.

use crate::access::{credentials_of, store_of};
use crate::pinned_views::SharedView;
use crate::{CATCH_UP_TIMEOUT, NativeFrontend, rejection_status};
use bytes::Bytes;
use concur_access::{AdminScope, BackupRecorder};
use concur_base::{Corrupt, GroupId, Level, Wire};
use concur_directory::keyspace_of_shard;
use concur_http::chunked_response::{self, ProducerError};
use concur_kv::Kv;
use concur_kv_grpc::{check_namespace_id, denial_status, directory_error_status, kv_error_status};
use concur_node::handle::SnapshotSource;
use concur_node::{AdminError, GroupEntry};
use concur_proto::concur::admin::v1::{ConfirmBackupRequest, ConfirmBackupResponse};
use concur_proto::concur::v1 as pb;
use concur_store::engine::EngineError;
use concur_store::snapshot::{SnapshotError, SnapshotHeader, SnapshotWriter};
use std::time::{Duration, Instant};
use tokio::sync::OwnedSemaphorePermit;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

pub(super) struct SnapshotOrigin {
    pub(super) cluster: u64,
    pub(super) node: u64,
    pub(super) group: GroupId,
    pub(super) namespace: String,
}

/// The state that a snapshot has.
pub(super) enum Source {
    Current(SnapshotSource),
    Pinned(SharedView),
}

/// Gives access to a group's current state. A closed child has only some of its keys, and a sealed parent has outdated ones.
pub(super) async fn current_source(group: &GroupEntry, timeout: Duration) -> Result<SnapshotSource, Status> {
    // A child may open while the member catches up, and a parent may be sealed.
    check_serving(group).await?;
    let source = group.any_handle().snapshot_source(timeout).await.map_err(rejection_status)?;
    check_serving(group).await?;
    Ok(source)
}

async fn check_serving(group: &GroupEntry) -> Result<(), Status> {
    let Some(store) = store_of(group).filter(|_| keyspace_of_shard(&group.name).is_some()) else { return Ok(()) };
    let result = store.read(Level::Eventual, store.metadata_footprint(), Instant::now() + CATCH_UP_TIMEOUT, Kv::check_serving).await;
    result.map_err(concur_kv_grpc::rejection_status)?.map_err(kv_error_status)
}

/// Starts the stream. The permit is released when the last chunk has been sent.
pub(super) fn stream(
    origin: SnapshotOrigin,
    source: Source,
    permit: OwnedSemaphorePermit,
    recorder: BackupRecorder,
) -> ReceiverStream<Result<pb::SnapshotPart, Status>> {
    let is_caught_up = !matches!(&source, Source::Current(source) if !source.caught_up);
    let to_chunk = move |payload| pb::SnapshotPart { payload, caught_up: is_caught_up };
    chunked_response::stream(permit, to_chunk, move |out| {
        let view = match source {
            Source::Current(source) => SharedView::new(source.view().map_err(engine_failure)?.into()),
            Source::Pinned(view) => view,
        };
        let view = view.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let mark = concur_node::mark_with_namespace(&view.mark, &origin.namespace);
        let header = SnapshotHeader { cluster: origin.cluster, node: origin.node, group: origin.group, mark };
        let mut writer = SnapshotWriter::new(out, &header).map_err(snapshot_failure)?;
        for entry in view.entries().map_err(engine_failure)? {
            let (key, value) = entry.map_err(engine_failure)?;
            if key != concur_replica::DIGEST_COMPARISON_KEY {
                let value = exported_value(&key, value).map_err(|error| ProducerError::Internal(error.to_string()))?;
                writer.write_entry(&key, &value).map_err(snapshot_failure)?;
            }
        }
        writer.finish().map_err(snapshot_failure)?;
        recorder.finish(is_caught_up);
        Ok(())
    })
}

/// Removes the arbiter and the read lease from the configuration's entry, because the tools of earlier releases would call the file
/// damaged. A restore builds a new configuration, which gets both from the directory.
fn exported_value(key: &Bytes, value: Bytes) -> Result<Bytes, Corrupt> {
    if !concur_replica::is_replica_key(key) {
        return Ok(value);
    }
    let Some(mut configuration) = concur_replica::configuration_of(&[(key.clone(), value.clone())])? else { return Ok(value) };

    configuration.arbiter = None;
    configuration.local_reads_ms = None;
    Ok(configuration.to_bytes())
}

impl NativeFrontend {
    pub(crate) async fn handle_confirm_backup(
        &self,
        request: Request<ConfirmBackupRequest>,
    ) -> Result<Response<ConfirmBackupResponse>, Status> {
        let ConfirmBackupRequest { namespace, namespace_id, region, is_stale } = request.get_ref();
        let (group, directory) = (self.find_group(namespace).await?, &self.shared.directory);
        check_namespace_id(request.metadata().as_ref(), *namespace_id, &group)?;
        crate::access::check_namespace_header(request.metadata(), &group)?;
        let caller =
            self.shared.access.authorize_admin(&group, &credentials_of(&request), AdminScope::Backup).await.map_err(denial_status)?;
        let is_recorded = match directory.record_backup_end(group.id, region, caller.audit_name()).await {
            Err(AdminError::Rejected(error)) => return Err(directory_error_status(error)),
            result => result.is_ok(),
        };
        if !is_stale {
            directory.record_backup_time(group.id).await;
        }
        Ok(Response::new(ConfirmBackupResponse { is_recorded }))
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::{Epoch, ReplicaSet};
    use concur_peers::Configuration;
    use concur_replica::epoch_start_entries;

    #[test]
    fn exported_configuration_has_no_arbiter_and_no_read_lease() {
        let plain = Configuration::of_voters(Epoch(7), "raft", ReplicaSet::first(4));
        let stored = Configuration { arbiter: Some(Epoch(0)), local_reads_ms: Some(300), ..plain.clone() };

        let export = |(key, value): (Bytes, Bytes)| (key.clone(), exported_value(&key, value).unwrap());
        let exported: Vec<_> = epoch_start_entries(&stored).into_iter().map(export).collect();

        assert_eq!(exported, epoch_start_entries(&plain));
    }
}
