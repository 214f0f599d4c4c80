//! The wait queue behind locks and elections: one key per lease under a common prefix, where the oldest key is the holder.
//!
//! etcd implements both services with an internal client, so that clients of the services share one queue with clients that build a lock
//! from transactions and watches. Its errors reach the client with the internal client's text and the code `Unknown`, and this module does
//! the same.
//!
//! Each waiter owns a key in the queue. If the wait fails or the client disconnects, the key's [`KeyGuard`] deletes it on drop. There is no
//! background task: the call's own future reads the watch stream, so both end together.
//!
//! A retry with the same lease uses the same key, and may overtake that deletion. So every call rewrites the key, and a guard deletes only
//! the revision that its own call wrote. Otherwise a late deletion would release a lock that the retry has acquired.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_kv::{
    Answer, Command, Compare, DeleteRange, KeyValue, LeaseId, Op, OpReply, Put, Query, RangeQuery, Relation, Reply, Revision, SortOrder,
    SortTarget, Target, Txn,
};
use concur_proto::etcdserverpb::ResponseHeader;
use tokio_stream::StreamExt;
use tonic::{Code, Status};

use super::{Etcd, RequestContext, errors, unexpected_reply};
use crate::metrics::Call;
use concur_kv_service::auth::Credentials;
use concur_kv_service::watch::{
    Change, Response, ResponseKind, ResponseReceiver, StreamEndReason, StreamId, WatchAction, WatchRequest, WatchSpec, queue,
};
use concur_node::handle::Level;

/// The TTL of the lease that is granted when the client supplies none.
const LEASE_TTL_S: i64 = 60;
/// The maximum number of watch responses queued for one waiter.
const RESPONSES_MAX: usize = 16;
/// The maximum total size of those responses.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The delay before retrying a read that failed for lack of a leader.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The context of one lock or election call.
#[derive(Debug, Clone)]
pub(super) struct Waiter {
    etcd: Etcd,
    call: Call,
    /// The client's credentials, which each step checks again.
    credentials: Arc<Credentials>,
    /// The client's deadline, if it set one.
    deadline: Option<Instant>,
}

/// Deletes a key from the queue on drop, unless it is disarmed.
pub(super) struct KeyGuard {
    waiter: Waiter,
    key: Bytes,
    mod_revision: Revision,
    is_disarmed: bool,
}

impl KeyGuard {
    pub(super) fn disarm(mut self) {
        self.is_disarmed = true;
    }
}

impl Drop for KeyGuard {
    fn drop(&mut self) {
        if let (false, Ok(runtime)) = (self.is_disarmed, tokio::runtime::Handle::try_current()) {
            let (waiter, key, mod_revision) = (self.waiter.clone(), self.key.clone(), self.mod_revision);
            runtime.spawn(async move { waiter.leave_queue(key, mod_revision).await });
        }
    }
}

impl Waiter {
    pub(super) fn new<R>(
        etcd: &Etcd,
        call: Call,
        request: &tonic::Request<R>,
    ) -> impl Future<Output = Result<Self, Status>> + Send + use<R> {
        let credentials = Arc::new(concur_kv_grpc::credentials_from(request.metadata(), request.extensions()));
        let timeout = request.metadata().get("grpc-timeout").and_then(|value| super::parse_timeout(value.as_bytes()));
        let waiter =
            Self { etcd: etcd.clone(), call, credentials, deadline: timeout.and_then(|timeout| Instant::now().checked_add(timeout)) };
        // An `Observe` stream waits for a leader instead of failing.
        let admission_result = match call {
            Call::Observe => super::check_client_version(request.metadata()),
            _ => etcd.deadline(request.metadata()).map(drop),
        };
        async move {
            admission_result?;
            waiter.reauthenticate().await.map_err(to_client_error)?;
            Ok(waiter)
        }
    }

    /// Enforces the client's deadline, and converts errors as etcd's internal client does.
    pub(super) async fn run_with_deadline<T>(&self, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let result = match self.deadline {
            None => work.await,
            Some(expires_at) => match tokio::time::timeout_at(expires_at.into(), work).await {
                Ok(result) => result,
                Err(_) => return Err(Status::deadline_exceeded("context deadline exceeded")),
            },
        };
        result.map_err(to_client_error)
    }

    /// Authenticates the client again, because users and roles may change during a wait.
    async fn reauthenticate(&self) -> Result<RequestContext, Status> {
        let context = self.etcd.reauthenticate(self.call, &self.credentials).await?;
        let deadline = self.deadline.map_or(context.deadline, |expires_at| expires_at.min(context.deadline));
        Ok(RequestContext::new(deadline, context.account))
    }

    /// Returns the given lease, or grants a new one if the id is 0.
    pub(super) async fn lease_or_grant(&self, requested_id: i64) -> Result<LeaseId, Status> {
        if requested_id != 0 {
            return Ok(LeaseId(requested_id));
        }
        let request = concur_proto::etcdserverpb::LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 };
        self.etcd.grant_lease(request, &self.reauthenticate().await?).await.map(|response| LeaseId(response.id))
    }

    pub(super) async fn execute_txn(&self, txn: Txn) -> Result<(Vec<OpReply>, bool, ResponseHeader), Status> {
        match self.etcd.execute(Command::Txn(txn), &self.reauthenticate().await?).await? {
            Reply::Txn(reply) => Ok((reply.replies, reply.succeeded, self.header(reply.revision)?)),
            _ => Err(unexpected_reply()),
        }
    }

    pub(super) async fn delete(&self, key: Bytes) -> Result<ResponseHeader, Status> {
        match self.etcd.execute(Command::DeleteRange(DeleteRange { key, ..DeleteRange::default() }), &self.reauthenticate().await?).await? {
            Reply::DeleteRange(reply) => self.header(reply.revision),
            _ => Err(unexpected_reply()),
        }
    }

    /// Reads the first key of a range. Retries while there is no leader, which is safe for a read.
    pub(super) async fn first_key(&self, query: RangeQuery) -> Result<(Option<KeyValue>, ResponseHeader), Status> {
        loop {
            match self.etcd.query(Query::Range(query.clone()), Level::Strong, &self.reauthenticate().await?).await {
                Ok(Answer::Range(answer)) => {
                    let header = self.header(answer.revision)?;
                    return Ok((answer.kvs.into_iter().next(), header));
                }
                Ok(_) => return Err(unexpected_reply()),
                Err(status) if is_transient(&status) => tokio::time::sleep(RETRY_DELAY).await,
                Err(status) => return Err(status),
            }
        }
    }

    pub(super) fn header(&self, revision: Revision) -> Result<ResponseHeader, Status> {
        self.etcd.header(revision).ok_or_else(unexpected_reply)
    }

    /// Waits until every key in the queue that was created before this revision is deleted.
    pub(super) async fn wait_for_predecessors(&self, queue: &WaitQueue, create_revision: Revision) -> Result<(), Status> {
        loop {
            let query = RangeQuery { max_create_revision: Revision(create_revision.0 - 1), ..queue.newest_key_query() };
            let (predecessor, header) = self.first_key(query).await?;
            let Some(predecessor) = predecessor else { return Ok(()) };
            self.wait_for_delete(predecessor.key, Revision(header.revision)).await?;
        }
    }

    /// Waits until a key is deleted.
    async fn wait_for_delete(&self, key: Bytes, start_revision: Revision) -> Result<(), Status> {
        let mut watch = self.watch(WatchSpec { key, start_revision: start_revision.0, no_put: true, ..WatchSpec::default() }).await?;
        while let Some(response) = watch.next().await {
            if watch_changes(response)?.1.iter().any(|change| change.is_delete()) {
                return Ok(());
            }
        }
        Err(Status::unknown("lost watcher waiting for delete"))
    }

    pub(super) async fn watch(&self, spec: WatchSpec) -> Result<ResponseReceiver, Status> {
        open_watch(&self.etcd, spec).await
    }

    /// Creates the guard for a key that this call has put at `mod_revision`.
    pub(super) fn guard_key(&self, key: Bytes, mod_revision: Revision) -> KeyGuard {
        KeyGuard { waiter: self.clone(), key, mod_revision, is_disarmed: false }
    }

    /// Deletes the key, unless a later call has rewritten it.
    async fn leave_queue(mut self, key: Bytes, mod_revision: Revision) {
        self.deadline = None;
        let delete = Op::DeleteRange(DeleteRange { key: key.clone(), ..DeleteRange::default() });
        let is_unchanged = Compare { key, range_end: Bytes::new(), relation: Relation::Equal, target: Target::Mod(mod_revision) };
        if let Err(status) = self.execute_txn(Txn { compare: vec![is_unchanged], success: vec![delete], failure: vec![] }).await {
            tracing::debug!(%status, "cannot leave the wait queue; the key will be deleted with its lease");
        }
    }
}

/// Opens a stream with one watch.
pub(super) async fn open_watch(etcd: &Etcd, spec: WatchSpec) -> Result<ResponseReceiver, Status> {
    let (store, stream) = (&etcd.store, StreamId::next());
    let (sender, receiver) = queue(store.clone(), stream, RESPONSES_MAX, RESPONSE_BYTES_MAX);
    for action in [WatchAction::Open { sender, needs_leader: false }, WatchAction::Create(spec)] {
        store.send_watch_request(WatchRequest { stream, action }).await.map_err(super::rejection_status)?;
    }
    Ok(receiver)
}

/// The keys of one lock or election name.
pub(super) struct WaitQueue {
    prefix: Bytes,
}

impl WaitQueue {
    pub(super) fn new(name: &[u8]) -> Self {
        Self { prefix: [name, b"/"].concat().into() }
    }

    /// The key for a lease: the prefix and the id in hexadecimal, formatted as Go does.
    pub(super) fn key(&self, lease: LeaseId) -> Bytes {
        let sign = if lease.0 < 0 { "-" } else { "" };
        [&self.prefix[..], format!("{sign}{:x}", lease.0.unsigned_abs()).as_bytes()].concat().into()
    }

    /// The end of the prefix's range.
    pub(super) fn range_end(&self) -> Bytes {
        let mut end = self.prefix.to_vec();
        *end.last_mut().expect("the prefix ends in a slash") += 1;
        end.into()
    }

    pub(super) fn prefix(&self) -> Bytes {
        self.prefix.clone()
    }

    fn first_by_create_revision(&self, sort_order: SortOrder) -> RangeQuery {
        let (key, range_end) = (self.prefix(), self.range_end());
        RangeQuery { key, range_end, limit: 1, sort_order, sort_target: SortTarget::Create, ..RangeQuery::default() }
    }

    /// The query for the holder's key.
    pub(super) fn oldest_key_query(&self) -> RangeQuery {
        self.first_by_create_revision(SortOrder::Ascend)
    }

    fn newest_key_query(&self) -> RangeQuery {
        self.first_by_create_revision(SortOrder::Descend)
    }
}

pub(super) fn key_query(key: &Bytes) -> RangeQuery {
    RangeQuery { key: key.clone(), ..RangeQuery::default() }
}

/// A condition on a key's create revision. Revision 0 means that the key does not exist.
pub(super) fn create_revision_equals(key: Bytes, create_revision: Revision) -> Compare {
    Compare { key, range_end: Bytes::new(), relation: Relation::Equal, target: Target::Create(create_revision) }
}

pub(super) fn put_op(key: &Bytes, value: Bytes, lease: LeaseId) -> Op {
    Op::Put(Put { key: key.clone(), value, lease, ..Put::default() })
}

/// The first key in the result of a transaction's range operation.
pub(super) fn first_result(reply: Option<&OpReply>) -> Option<&KeyValue> {
    match reply {
        Some(OpReply::Range(range)) => range.kvs.first(),
        _ => None,
    }
}

/// Converts an error as etcd's internal client does.
fn to_client_error(status: Status) -> Status {
    if status.code() == Code::DeadlineExceeded { status } else { Status::unknown(status.message()) }
}

/// Whether a retry under another leader may succeed.
fn is_transient(status: &Status) -> bool {
    [errors::NO_LEADER, errors::LEADER_CHANGED, errors::TIMED_OUT].iter().any(|error| error.text == status.message())
}

/// Extracts the revision and the changes from a watch response. A response that ends the watch is an error.
pub(super) fn watch_changes(response: Result<Response, StreamEndReason>) -> Result<(Revision, Vec<Arc<Change>>), Status> {
    let Response { revision, kind, .. } = response.map_err(errors::watch_end_status)?;
    match kind {
        ResponseKind::Created => Ok((revision, Vec::new())),
        ResponseKind::Changes { changes, .. } => Ok((revision, changes)),
        ResponseKind::Compacted(_) => Err(errors::COMPACTED.into()),
        ResponseKind::CreateFailed(reason) => Err(Status::unknown(errors::watch_creation_reason(&reason))),
        ResponseKind::Cancelled | ResponseKind::Aborted(_) => Err(Status::unknown("")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_names_match_etcds_client() {
        let queue = WaitQueue::new(b"n");
        assert_eq!(&queue.key(LeaseId(0x1f))[..], b"n/1f");
        assert_eq!(&queue.key(LeaseId(-31))[..], b"n/-1f");
        assert_eq!(&queue.key(LeaseId(i64::MIN))[..], b"n/-8000000000000000");
        assert_eq!((&queue.prefix()[..], &queue.range_end()[..]), (&b"n/"[..], &b"n0"[..]));
    }
}
