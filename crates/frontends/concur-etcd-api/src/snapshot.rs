//! Streams a snapshot in etcd's file format.
//!
//! A dedicated thread generates the file from the engine's state, so the node keeps serving and only a chunk or two are in memory. The
//! snapshot contains every write acknowledged before the request. Without a quorum it contains everything that this member has applied, as
//! in etcd.

use super::{ETCD_VERSION, Etcd, full_read_footprint, kv_error_status, rejection_status};
use bytes::Bytes;
use concur_access::BackupRecorder;
use concur_backup::etcd::{ExportError, ExportMetadata, Exporter};
use concur_bolt::BoltError;
use concur_http::chunked_response::{self, ProducerError};
use concur_kv::{Kv, KvError, Ordering};
use concur_kv_service::{ROOT, ROOT_REFERENCE};
use concur_node::handle::Level;
use concur_proto::etcdserverpb as pb;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering as AtomicOrdering};
use std::time::{Duration, Instant, SystemTime};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

/// How long the node waits for a read index.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(3);
/// The request metadata with the password that `root` gets in the file, if it has the operator's by reference.
const ROOT_PASSWORD_HEADER: &str = "concur-root-password-bin";

type Stream = ReceiverStream<Result<pb::SnapshotResponse, Status>>;

impl Etcd {
    /// Awaits `admission` after the member has caught up, and before it sends anything.
    pub(super) async fn handle_snapshot(
        &self,
        request_metadata: &MetadataMap,
        admission: impl Future<Output = Result<Option<BackupRecorder>, Status>>,
    ) -> Result<Response<Stream>, Status> {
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
        // A sealed parent has outdated keys. A closed child has refused the call.
        let serving = self.store.read(Level::Eventual, full_read_footprint(), Instant::now() + READ_INDEX_TIMEOUT, Kv::check_serving).await;
        serving.map_err(rejection_status)?.map_err(kv_error_status)?;

        let status = self.store.status().await.map_err(rejection_status)?;
        let now_ms = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since_epoch| since_epoch.as_millis());
        let metadata = ExportMetadata {
            applied_index: status.applied_index(),
            members: status.members,
            term: status.term,
            root_hash: self.exported_root_hash(request_metadata).await?,
            now_ms: u64::try_from(now_ms).unwrap_or(u64::MAX),
        };
        let (recorder, mut headers) = (admission.await?, MetadataMap::new());
        recorder.iter().for_each(|recorder| concur_kv_grpc::add_backup_headers(recorder, &mut headers));
        let remaining_counter = Arc::new(AtomicU64::new(0));
        let producer_counter = remaining_counter.clone();
        let to_response = move |blob: Bytes| {
            let remaining_before = remaining_counter.load(AtomicOrdering::Relaxed);
            let remaining_bytes = remaining_before.saturating_sub(blob.len() as u64);
            remaining_counter.store(remaining_bytes, AtomicOrdering::Relaxed);
            pb::SnapshotResponse { header: None, remaining_bytes, blob, version: ETCD_VERSION.into() }
        };
        let chunks = chunked_response::stream(permit, to_response, move |out| {
            let view = source.view().map_err(|error| ProducerError::Internal(error.to_string()))?;
            let exporter = Exporter::measure(view, metadata).map_err(export_failure)?;
            producer_counter.store(exporter.size_bytes(), AtomicOrdering::Relaxed);
            let hash = exporter.write(&mut *out).map_err(export_failure)?;
            // The hash goes in a separate chunk.
            out.flush()?;
            out.write_all(&hash)?;
            out.flush()?;
            if let Some(recorder) = recorder {
                recorder.finish(source.caught_up);
            }
            Ok(())
        });
        Ok(Response::from_parts(headers, chunks, Default::default()))
    }

    /// The hash that replaces a reference to the operator's password, which etcd could not resolve.
    async fn exported_root_hash(&self, metadata: &MetadataMap) -> Result<Bytes, Status> {
        if let Some(value) = metadata.get_bin(ROOT_PASSWORD_HEADER) {
            let password = value.to_bytes().ok().and_then(|bytes| String::from_utf8(bytes.into()).ok()).filter(|text| !text.is_empty());
            let password =
                password.ok_or_else(|| Status::invalid_argument(format!("{ROOT_PASSWORD_HEADER} must be a password in UTF-8")))?;
            return self.authenticator.hasher_for(self.token_scope()).hash(password).await.map_err(concur_kv_grpc::auth_status);
        }
        let has_reference = |kv: &Kv| kv.auth().password_of(ROOT).is_ok_and(|(hash, _)| hash == ROOT_REFERENCE);
        let deadline = Instant::now() + READ_INDEX_TIMEOUT;
        if self.store.read(Level::Eventual, full_read_footprint(), deadline, has_reference).await.map_err(rejection_status)? {
            return Err(Status::invalid_argument(format!(
                "concur: `root` of `{0}` has the operator's password by reference, which etcd cannot resolve. Pass --root-password to `concur \
                 snapshot save --format etcd`, or first run `concur user passwd root --namespace {0}`",
                self.namespace
            )));
        }
        Ok(Bytes::new())
    }
}

fn export_failure(error: ExportError) -> ProducerError {
    match error {
        ExportError::Bolt(BoltError::Io(error)) => error.into(),
        error => ProducerError::Internal(error.to_string()),
    }
}
