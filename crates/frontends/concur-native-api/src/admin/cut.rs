//! One store's steps of a backup's [cut](concur_kv::cross_txn::Cut).

use super::{CallResult, Reason, pb};
use crate::access::{credentials_of, store_of};
use crate::pinned_views::ViewId;
use crate::snapshot::current_source;
use crate::{CATCH_UP_TIMEOUT, NativeFrontend, check_namespace_header};
use concur_access::{AdminScope, Caller};
use concur_base::{ErrorCause, GroupId};
use concur_directory::AuditEvent;
use concur_kv::KvError;
use concur_kv::cross_txn::{Age, CrossCommand, CrossReply, all_keys_exclusively};
use concur_kv_grpc::{TransactionStore, check_namespace_id, denial_status, kv_error_status, namespace_response, rejection};
use concur_kv_service::erasure::ErasureStore;
use concur_node::handle::Level;
use concur_node::{DirectoryHandle, GroupEntry};
use concur_proto::cause::CauseMetadata;
use pb::cut_backup_request::Step;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Status};

const TTL_MAX_S: u32 = 3600;

impl NativeFrontend {
    pub(super) async fn handle_cut_backup(&self, request: Request<pb::CutBackupRequest>) -> CallResult<pb::CutBackupResponse> {
        let &pb::CutBackupRequest { ref namespace, namespace_id, step, id, attempt, ttl_s } = request.get_ref();
        let group = self.find_group(namespace).await?;
        check_namespace_id(request.metadata().as_ref(), namespace_id, &group)?;
        check_namespace_header(request.metadata(), &group)?;
        let caller =
            self.shared.access.authorize_admin(&group, &credentials_of(&request), AdminScope::Backup).await.map_err(denial_status)?;
        // A view holds back the space of all tenants.
        if caller == Caller::NamespaceRoot {
            return Err(kv_error_status(KvError::PermissionDenied));
        }
        let store = TransactionStore::of(&group, self.shared.request_timeout);
        let store = store.ok_or_else(|| rejection(Reason::Invalid, format!("the namespace `{}` is not a key-value store", group.name)))?;
        if ttl_s > TTL_MAX_S {
            return Err(rejection(Reason::Invalid, format!("a cut is kept for at most {TTL_MAX_S} s")));
        }
        let (view_id, ttl) = (ViewId { group: group.id, cut: id, attempt }, Duration::from_secs(ttl_s.into()));
        // The code of a store's timeout would claim that the step had no effect.
        let execute = async |command| {
            let result = store.execute(&command).await;
            result.map_err(
                |status| if status.code() == tonic::Code::Unavailable { Status::deadline_exceeded(status.message()) } else { status },
            )
        };
        let reply = match Step::try_from(step).map_err(|_| rejection(Reason::Invalid, "unknown step"))? {
            Step::Reserve => execute(CrossCommand::ReserveKeys { nonce: id.into(), keys: all_keys_exclusively() }).await?,
            Step::Release => execute(CrossCommand::Release { age: Age::oldest(id.into()) }).await?,
            Step::Pin => {
                self.postpone_erasures(&group, ttl).await;
                self.pin_view(group.clone(), view_id, ttl).await?;
                CrossReply::Status(store.status(Level::Eventual).await?)
            }
            Step::Renew => {
                self.shared.pinned_views.renew(view_id, ttl)?;
                self.postpone_erasures(&group, ttl).await;
                return Ok(namespace_response(group.id, Default::default()));
            }
        };
        let (version, part_count) = if let CrossReply::Status(status) = &reply { (status.version, status.part_count) } else { (0, 0) };
        Ok(namespace_response(group.id, pb::CutBackupResponse { version, part_count, is_blocked: reply == CrossReply::Conflict }))
    }

    /// Keeps purges and scrubs from ending a cut. A failure is ignored, because the cut is valid until one of them does.
    async fn postpone_erasures(&self, group: &GroupEntry, ttl: Duration) {
        self.shared.directory.postpone_scrubs(ttl);
        if let Some(store) = ErasureStore::of(group, &self.shared.directory, self.shared.request_timeout) {
            let _ = store.postpone_purge(ttl).await;
        }
    }

    async fn pin_view(&self, group: Arc<GroupEntry>, id: ViewId, ttl: Duration) -> Result<(), Status> {
        let mut was_erased = erasure_detector(self.shared.directory.clone(), group.id);
        let source = current_source(&group, CATCH_UP_TIMEOUT).await?;
        if !source.caught_up {
            return Err(ErrorCause::NoQuorum.attach(Status::unavailable("this member has no quorum")));
        }
        let view = tokio::task::spawn_blocking(move || source.view()).await.map_err(|_| Status::unavailable("the node is stopping"))?;
        let must_drop = move || {
            was_erased() || store_of(&group).is_none_or(|store| store.serving_state().is_stopping() || store.serving_state().is_disk_full())
        };
        self.shared.pinned_views.pin(id, view.map_err(|error| Status::internal(error.to_string()))?, ttl, must_drop);
        Ok(())
    }
}

/// Returns a function that tells whether the group's keys may have been erased since its last call. This node has an erasure's audit entry
/// before it scrubs, so no view outlasts the receipt.
pub(super) fn erasure_detector(directory: DirectoryHandle, group: GroupId) -> impl FnMut() -> bool {
    let mut previous = directory.local_copy().unwrap_or_default();
    move || {
        let current = directory.local_copy().unwrap_or_default();
        let previous = std::mem::replace(&mut previous, current.clone());
        let mut entries = current.audit.entries_from(previous.audit.len()).filter(|entry| entry.namespace_id == group.0);
        let has_erasure = entries.any(|entry| matches!(entry.event, AuditEvent::KeysErased { .. } | AuditEvent::ErasuresPurged { .. }));
        // A recovered directory may have a shorter log.
        current.position().0 != previous.position().0 || has_erasure
    }
}
