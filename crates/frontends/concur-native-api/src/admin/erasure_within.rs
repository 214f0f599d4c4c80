//! An erasure with a deadline. The store deletes the keys and queues the rest, which its leader finishes even if this node stops.

use super::erasure::{checked_range_end, reused_id};
use super::operation::{NamespaceGoal, OperationHandle};
use super::{CallResult, Reason, id_or_random, pb};
use crate::NativeFrontend;
use crate::access::credentials_of;
use bytes::Bytes;
use concur_access::{AdminScope, Caller};
use concur_directory::{AdminRequest, AuditEvent};
use concur_kv::purge::{ErasureCommand, ErasureMatch, ErasureReply, ErasureRequest, PURGE_LEVEL, QueuedErasure, Selection};
use concur_kv::{Account, Kv, KvError, Revision};
use concur_kv_grpc::{check_shard, denial_status, erasure_status, kv_error_status, namespace_response, rejection};
use concur_kv_service::erasure::ErasureStore;
use concur_node::GroupEntry;
use concur_node::handle::Level;
use std::time::{Duration, Instant, SystemTime};
use tonic::{Request, Status};

const WITHIN_MS_MAX: u64 = 366 * 24 * 3_600_000;
/// How many of the newest audit entries are searched for an erasure's id. The whole log would take longer with each erasure.
const SEARCHED_ENTRIES_MAX: usize = 16_384;
/// The number of erasures with a deadline that a tenant can order in an hour once the audit log is long.
const HOURLY_ERASURES_MAX: usize = 1024;
const REPORT_RETRY_DELAY: Duration = Duration::from_millis(100);

impl NativeFrontend {
    pub(super) async fn handle_erase_within(&self, request: Request<pb::EraseWithinRequest>) -> CallResult<pb::EraseWithinResponse> {
        let message = request.get_ref();
        let group = self.find_hosted_group(&request, &message.namespace, message.namespace_id).await?;
        let credentials = credentials_of(&request);
        let is_tenant = self.shared.access.authenticator.is_tenant_root(&group, &credentials).await;
        let caller = if is_tenant { Caller::NamespaceRoot } else { self.authorize_directory(&credentials, AdminScope::Cluster).await? };

        let store = ErasureStore::of(&group, &self.shared.directory, self.shared.request_timeout).ok_or_else(|| {
            rejection(
                Reason::Invalid,
                format!("the namespace `{}` is not a key-value store, so it cannot erase within a deadline", group.name),
            )
        })?;
        let erasure = self.checked_erasure(&group, message, &caller)?;
        let account = self.shared.access.identify(&group, &credentials).await.map_err(denial_status)?;
        let sender = account.clone();
        let (root_check, _) = store.read(Level::Strong, move |kv| kv.auth().check_root(&sender)).await.map_err(erasure_status)?;
        root_check.map_err(kv_error_status)?;

        let call = self.directory_call(&request).for_tenant(&group.name);
        let view = call.list().await?;
        if view.feature_level.min(store.feature_level()) < PURGE_LEVEL {
            return Err(rejection(Reason::NotReady, "an erasure within a deadline needs feature level 7; upgrade every node first"));
        }
        if view.is_stale {
            return Err(Status::unavailable("the directory is unavailable: it has no quorum; nothing was deleted"));
        }
        let inspected = erasure.clone();
        let (found, _) = store.read(Level::Eventual, move |kv| kv.match_request(&inspected)).await.map_err(erasure_status)?;
        let check_match = || if found == ErasureMatch::PrefixAsKey { Err(kv_error_status(KvError::PrefixAsKey)) } else { Ok(()) };
        if message.dry_run {
            check_match()?;
            let ((preview, spared_keys), _) =
                store.read(Level::Eventual, move |kv| kv.preview_erasure(erasure)).await.map_err(erasure_status)?;
            return Ok(namespace_response(group.id, pb::EraseWithinResponse { deadline_ms: 0, ..describe(&preview, spared_keys) }));
        }
        if !view.has_directory {
            call.send(AdminRequest::Bootstrap).await?;
        }

        let (number, response) = match self.find_purged_erasure(&group, &store, &erasure).await? {
            Some(repetition) => repetition,
            None => {
                check_match()?;
                if is_tenant {
                    self.check_hourly_erasures(&group)?;
                }
                self.check_own_clock().await?;

                let (number, mut response) = self.queue_erasure(&store, account, erasure).await?;
                response.found_nothing = found == ErasureMatch::Nothing && response.key_count == 0;
                (number, response)
            }
        };
        let handle = OperationHandle::Namespace { name: group.name.clone(), id: group.id, goal: NamespaceGoal::Purge(number) };
        let view = call.list().await.map_err(|_| receipt_pending())?;
        Ok(namespace_response(group.id, pb::EraseWithinResponse { operation: call.operation(&handle, &view), ..response }))
    }

    fn checked_erasure(&self, group: &GroupEntry, message: &pb::EraseWithinRequest, caller: &Caller) -> Result<ErasureRequest, Status> {
        let &pb::EraseWithinRequest {
            namespace: _,
            namespace_id: _,
            erasure_id,
            ref key,
            ref range_end,
            prefix,
            within_ms,
            history_only,
            repeats,
            spare_after_revision,
            dry_run: _,
        } = message;
        if key.len() + range_end.len() > self.shared.request_bytes_max {
            return Err(rejection(
                Reason::Invalid,
                format!("the range is too large: the limit is {} bytes", self.shared.request_bytes_max),
            ));
        }
        let range_end = checked_range_end(group, key, range_end, prefix)?;
        check_shard(&self.shared.access.namespaces, group, |shard| shard.check_range(key, &range_end))?;
        if within_ms > WITHIN_MS_MAX {
            return Err(rejection(Reason::Invalid, "the deadline must be within 366 days"));
        }
        let selection = match (history_only, spare_after_revision) {
            (false, None) => Selection::All,
            (false, Some(revision)) => Selection::WrittenUpTo(Revision(i64::try_from(revision).unwrap_or(i64::MAX))),
            (true, None) => Selection::HistoryOnly,
            (true, Some(_)) => return Err(rejection(Reason::Invalid, "set either `history_only` or `spare_after_revision`")),
        };
        Ok(ErasureRequest {
            id: id_or_random(erasure_id),
            operator: caller.audit_name().to_owned(),
            key: key.clone(),
            range_end,
            selection,
            within_ms,
            repeats: repeats.unwrap_or(0),
        })
    }

    /// The number and the response of an erasure with this id that the store has purged, and so cannot recognise by its range.
    async fn find_purged_erasure(
        &self,
        group: &GroupEntry,
        store: &ErasureStore,
        erasure: &ErasureRequest,
    ) -> Result<Option<(u64, pb::EraseWithinResponse)>, Status> {
        let (id, namespace_id) = (erasure.id, group.id.0);
        let inspect = move |kv: &Kv| {
            let queue = kv.erasure_queue();
            (queue.unpurged().any(|queued| queued.request.id == id), queue.status().purged_number)
        };
        let ((is_unpurged, purged_number), _) = store.read(Level::Eventual, inspect).await.map_err(erasure_status)?;
        if is_unpurged {
            return Ok(None);
        }
        let entry = self.find_audit_entry(SEARCHED_ENTRIES_MAX, move |entry| {
            entry.namespace_id == namespace_id && matches!(entry.event, AuditEvent::ErasureQueued { erasure, .. } if erasure == id)
        });
        let Some(AuditEvent::ErasureQueued { key_count, revision, deadline_ms, spared_count, .. }) = entry.await?.map(|entry| entry.event)
        else {
            return Ok(None);
        };

        // Without a record of the first call, keys that exist now may be new ones, or ones that it never named.
        let is_repetition = match self.shared.recent_erasures.has_range(id ^ namespace_id, &erasure.key, &erasure.range_end) {
            Some(has_range) => has_range,
            None => {
                let erasure = erasure.clone();
                store.read(Level::Eventual, move |kv| kv.preview_erasure(erasure).0.key_count).await.map_err(erasure_status)?.0 == 0
            }
        };
        if !is_repetition {
            return Err(reused_id());
        }
        let response = pb::EraseWithinResponse { erasure_id: id, key_count, revision, deadline_ms, spared_count, ..Default::default() };
        Ok(Some((purged_number, response)))
    }

    /// This node's clock dates the erasure. If it were behind, the purge would begin at once, and if it were ahead, too late.
    async fn check_own_clock(&self) -> Result<(), Status> {
        let time = self.shared.directory.cluster_time().await;
        if time.confirms_own_clock() {
            return Ok(());
        }

        let difference_s = time.own_ms.abs_diff(time.earliest_ms).max(time.own_ms.abs_diff(time.latest_ms)) / 1000;
        let name = self.shared.directory.node_name();
        let reason = format!(
            "nothing was erased: the clock of {name} differs from the other nodes' by {difference_s} s, so it cannot set a deadline; \
             correct the clock, or use another node"
        );
        Err(rejection(Reason::NotReady, reason))
    }

    /// Keeps a tenant from filling the audit log, which every node keeps for ever.
    fn check_hourly_erasures(&self, group: &GroupEntry) -> Result<(), Status> {
        let directory = self.shared.directory.local_copy().unwrap_or_default();
        let hour_ago = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(Duration::from_secs(3600));
        if directory.audit.is_long() && directory.audit.recent_queued_count(group.id.0, hour_ago.as_millis() as u64) >= HOURLY_ERASURES_MAX
        {
            let reason = format!("the audit log is long, so a tenant can order {HOURLY_ERASURES_MAX} erasures an hour; retry later");
            return Err(rejection(Reason::NotReady, reason));
        }
        Ok(())
    }

    /// Deletes the keys, and waits until the audit log has the receipt. Returns the erasure's number and the response.
    async fn queue_erasure(
        &self,
        store: &ErasureStore,
        account: Account,
        erasure: ErasureRequest,
    ) -> Result<(u64, pb::EraseWithinResponse), Status> {
        let (queued, spared_keys) = match store.execute(&ErasureCommand::Queue(account, erasure.clone())).await.map_err(erasure_status)? {
            ErasureReply::Queued(queued, spared_keys) => (queued, spared_keys),
            ErasureReply::IdReused => return Err(reused_id()),
            ErasureReply::QueueFull => {
                let reason = "too many erasures of this namespace wait for their purge; retry later, and choose shorter deadlines";
                return Err(rejection(Reason::NotReady, reason));
            }
            ErasureReply::Refused(error) => return Err(kv_error_status(error)),
            ErasureReply::Done => return Err(Status::internal("the store returned an unexpected type of reply")),
        };
        // The shards of a keyspace share the id, and may get different ranges.
        self.shared.recent_erasures.record(erasure.id ^ store.id().0, &erasure.key, &erasure.range_end);

        let deadline = Instant::now() + self.shared.request_timeout;
        while store.report().await.is_none_or(|(queued_number, _)| queued_number < queued.number) {
            if Instant::now() >= deadline {
                return Err(receipt_pending());
            }
            tokio::time::sleep(REPORT_RETRY_DELAY).await;
        }
        Ok((queued.number, describe(&queued, spared_keys)))
    }
}

fn describe(erasure: &QueuedErasure, spared_keys: Vec<Bytes>) -> pb::EraseWithinResponse {
    pb::EraseWithinResponse {
        erasure_id: erasure.request.id,
        key_count: erasure.key_count,
        revision: erasure.revision.0.unsigned_abs(),
        deadline_ms: erasure.deadline_ms(),
        spared_count: erasure.spared_count,
        spared_keys,
        operation: None,
        found_nothing: false,
    }
}

fn receipt_pending() -> Status {
    Status::unknown("the keys are deleted and will be purged, but the directory has not confirmed the receipt; repeat the call with its id")
}
