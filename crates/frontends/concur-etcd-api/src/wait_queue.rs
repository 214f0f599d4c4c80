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
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use concur_base::ErrorCause;
use concur_kv::{
    Answer, Command, Compare, DeleteRange, KeyValue, LeaseId, Op, OpReply, Put, Query, RangeQuery, Relation, Reply, Revision, SortOrder,
    SortTarget, Target, Txn,
};
use concur_proto::cause::CauseMetadata;
use concur_proto::etcdserverpb::ResponseHeader;
use tokio_stream::StreamExt;
use tonic::{Code, Status};

use super::{Etcd, RequestContext, errors, unexpected_reply};
use crate::metrics::Call;
use crate::waiting_client::{WaitingClient, is_transient, spawn_cleanup};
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
    client: Arc<WaitingClient>,
    /// The client's deadline, if it set one.
    deadline: Option<Instant>,
}

/// A call's key in a queue.
pub(super) struct QueueEntry {
    pub(super) key: Bytes,
    pub(super) create_revision: Revision,
    /// The header of the call's write of the key.
    pub(super) header: ResponseHeader,
    is_first: bool,
    guard: KeyGuard,
}

/// Deletes a key from the queue on drop, if it is armed and no later call has rewritten the key.
struct KeyGuard {
    etcd: Etcd,
    key: Bytes,
    mod_revision: Revision,
    is_armed: bool,
}

impl Drop for KeyGuard {
    fn drop(&mut self) {
        if self.is_armed {
            let (key, target) = (self.key.clone(), Target::Mod(self.mod_revision));
            let delete = Op::DeleteRange(DeleteRange { key: key.clone(), ..DeleteRange::default() });
            let compare = vec![Compare { key, range_end: Bytes::new(), relation: Relation::Equal, target }];
            spawn_cleanup(self.etcd.clone().withdraw_with_retries(Txn { compare, success: vec![delete], failure: vec![] }));
        }
    }
}

type EntryWrite = Pin<Box<dyn Future<Output = Result<QueueEntry, Status>> + Send>>;

/// The write of a key, which may be applied even if its call ends. It then completes in the background, so that the key gets its guard.
struct PendingEntry(Option<EntryWrite>);

impl Drop for PendingEntry {
    fn drop(&mut self) {
        if let Some(write) = self.0.take() {
            spawn_cleanup(async move { drop(write.await) });
        }
    }
}

impl Waiter {
    pub(super) fn new<R>(
        etcd: &Etcd,
        call: Call,
        request: &tonic::Request<R>,
    ) -> impl Future<Output = Result<Self, Status>> + Send + use<R> {
        let client = WaitingClient::new(call, request);
        let timeout = request.metadata().get("grpc-timeout").and_then(|value| concur_kv_grpc::parse_timeout(value.as_bytes()));
        let waiter = Self { etcd: etcd.clone(), client, deadline: timeout.and_then(|timeout| Instant::now().checked_add(timeout)) };
        // An `Observe` stream waits for a leader instead of failing.
        let admission_result = match call {
            Call::Observe => super::check_client_version(request.metadata()),
            _ => etcd.deadline(request.metadata()).map(drop),
        };
        async move {
            admission_result?;
            match waiter.reauthenticate().await {
                Ok(_) => Ok(waiter),
                Err(status) if ErrorCause::attached_to(&status) == Some(ErrorCause::NoQuorum) => Err(status),
                Err(status) => Err(to_client_error(status)),
            }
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
        let context = self.client.context(&self.etcd).await?;
        let deadline = self.deadline.map_or(context.deadline, |expires_at| expires_at.min(context.deadline));
        Ok(RequestContext::new(deadline, context.account))
    }

    /// Returns the given lease, or grants a new one if the id is 0.
    pub(super) async fn lease_or_grant(&self, requested_id: i64) -> Result<LeaseId, Status> {
        if requested_id != 0 {
            return Ok(LeaseId(requested_id));
        }
        let request = concur_proto::etcdserverpb::LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 };
        self.etcd.grant_lease(request, &self.client.lease_context(&self.etcd).await?).await.map(|response| LeaseId(response.id))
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

    /// Reads the first key of a range.
    pub(super) async fn first_key(&self, query: RangeQuery) -> Result<(Option<KeyValue>, ResponseHeader), Status> {
        self.first_keys([query]).await.map(|([key], header)| (key, header))
    }

    /// Reads the first key of each range, at one revision. Retries without a leader and under overload, which is safe for a read.
    async fn first_keys<const N: usize>(&self, queries: [RangeQuery; N]) -> Result<([Option<KeyValue>; N], ResponseHeader), Status> {
        let query = Query::Txn(Txn { compare: vec![], success: queries.map(Op::Range).into(), failure: vec![] });
        loop {
            match self.etcd.query(query.clone(), Level::Strong, &self.reauthenticate().await?).await {
                Ok(Answer::Txn(reply)) => {
                    let keys = std::array::from_fn(|index| first_result(reply.replies.get(index)).cloned());
                    return Ok((keys, self.header(reply.revision)?));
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

    /// Writes the lease's key. An existing key keeps its place, and without `value` also its value.
    pub(super) async fn enqueue(&self, queue: &WaitQueue, lease: LeaseId, value: Option<Bytes>) -> Result<QueueEntry, Status> {
        let (waiter, key) = (Self { deadline: None, ..self.clone() }, queue.key(lease));
        let rewrite = match value.clone() {
            Some(value) => put_op(&key, value, lease),
            None => Op::Put(Put { key: key.clone(), ignore_value: true, ignore_lease: true, ..Put::default() }),
        };
        let holder = Op::Range(queue.oldest_key_query());
        let txn = Txn {
            compare: vec![create_revision_equals(key.clone(), Revision(0))],
            success: vec![put_op(&key, value.unwrap_or_default(), lease), holder.clone()],
            failure: vec![Op::Range(key_query(&key)), holder, rewrite],
        };
        let write = async move {
            let (replies, is_new, header) = waiter.execute_txn(txn).await?;
            let mod_revision = Revision(header.revision);
            let create_revision = first_result(replies.first()).map_or(mod_revision, |own_key| own_key.create_revision);
            let is_first = first_result(replies.get(1)).is_none_or(|holder| holder.create_revision == create_revision);
            // If this call has ended already, an existing key may belong to its retry.
            let guard = KeyGuard { etcd: waiter.etcd, key: key.clone(), mod_revision, is_armed: is_new };
            Ok(QueueEntry { key, create_revision, header, is_first, guard })
        };
        let mut pending = PendingEntry(None);
        let result = pending.0.insert(Box::pin(write)).await;
        pending.0 = None;
        result
    }

    /// Waits until the entry is the first of its queue, and returns the header of the request that showed this. `None` if the entry was
    /// deleted, even if its key has joined again.
    pub(super) async fn wait_for_turn(&self, queue: &WaitQueue, entry: &mut QueueEntry) -> Result<Option<ResponseHeader>, Status> {
        entry.guard.is_armed = !entry.is_first;
        if entry.is_first {
            return Ok(Some(entry.header));
        }

        let predecessors = RangeQuery { max_create_revision: Revision(entry.create_revision.0 - 1), ..queue.newest_key_query() };
        loop {
            let ([predecessor, own_key], header) = self.first_keys([predecessors.clone(), key_query(&entry.key)]).await?;
            let Some(predecessor) = predecessor else {
                self.confirm_write_permission(entry.key.clone()).await?;
                entry.guard.is_armed = false;
                return Ok(own_key.is_some_and(|key| key.create_revision == entry.create_revision).then_some(header));
            };
            match self.wait_for_delete(predecessor.key, Revision(header.revision)).await {
                // The watch is compacted if this member catches up from a snapshot.
                Err(status) if ErrorCause::attached_to(&status) == Some(ErrorCause::Compacted) => tokio::time::sleep(RETRY_DELAY).await,
                result => result?,
            }
        }
    }

    /// A waiter only reads. Under strict access it must still be allowed to write its key, without which it could not even unlock.
    async fn confirm_write_permission(&self, key: Bytes) -> Result<(), Status> {
        if !self.etcd.is_strict() {
            return Ok(());
        }
        let context = self.reauthenticate().await?;
        let account = context.account.clone();
        let check = move |kv: &concur_kv::Kv| kv.auth().check_write(&account, &key);
        self.etcd.read(Level::Eventual, super::full_read_footprint(), &context, check).await?.map_err(super::kv_error_status)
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
        let account = self.reauthenticate().await?.account;
        open_watch(&self.etcd, WatchSpec { account, ..spec }, false).await
    }
}

/// Opens a stream with one watch.
pub(super) async fn open_watch(etcd: &Etcd, spec: WatchSpec, needs_leader: bool) -> Result<ResponseReceiver, Status> {
    let (store, stream) = (&etcd.store, StreamId::next());
    let (sender, receiver) = queue(store.clone(), stream, RESPONSES_MAX, RESPONSE_BYTES_MAX);
    for action in [WatchAction::Open { sender, needs_leader }, WatchAction::Create(spec)] {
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
    fn key(&self, lease: LeaseId) -> Bytes {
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

fn key_query(key: &Bytes) -> RangeQuery {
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
fn first_result(reply: Option<&OpReply>) -> Option<&KeyValue> {
    match reply {
        Some(OpReply::Range(range)) => range.kvs.first(),
        _ => None,
    }
}

/// Converts an error as etcd's internal client does. A node that is cut off keeps its code, so that clients try another. The call may
/// have written, so no result is marked as not applied.
fn to_client_error(status: Status) -> Status {
    match ErrorCause::attached_to(&status).unwrap_or(ErrorCause::Other) {
        _ if status.code() == Code::DeadlineExceeded => status,
        ErrorCause::NoQuorum => ErrorCause::NoQuorum.attach(Status::unavailable(status.message())),
        cause => cause.attach(Status::unknown(status.message())),
    }
}

/// Extracts the revision and the changes from a watch response. A response that ends the watch is an error.
pub(super) fn watch_changes(response: Result<Response, StreamEndReason>) -> Result<(Revision, Vec<Arc<Change>>), Status> {
    let Response { revision, kind, .. } = response.map_err(errors::watch_end_status)?;
    match kind {
        ResponseKind::Created => Ok((revision, Vec::new())),
        ResponseKind::Changes { changes, .. } => Ok((revision, changes)),
        ResponseKind::Compacted(_) => Err(ErrorCause::Compacted.attach(errors::COMPACTED.into())),
        ResponseKind::CreateFailed(reason) => Err(errors::watch_creation_status(&reason)),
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
