//! A copy's requests to single shards. All are idempotent, and are retried through short outages.

use crate::admin::keyspace::copy_fences::origin_of;
use crate::keyspace::router::{name_shard, refused, try_join_all};
use crate::{ClientError, Keyspace, Level, Store};
use bytes::Bytes;
use concur_base::Epoch;
use concur_directory::{RouteOrigin, RouteView};
use concur_kv::cross_txn::{CrossCommand, CrossReply, Fence, FenceState};
use concur_kv::{
    Answer, Compare, DeleteRange, KeyValue, KvError, LeaseId, Op, OpReply, Put, Query, RangeAnswer, RangeQuery, Relation, Revision,
    TXN_OPS_MAX, Target, Txn,
};
use concur_kv_api::backend::MISMATCHED_REPLY;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::task::JoinSet;

pub(super) const NOT_EMPTY: &str = "the target already has keys that may not come from this source; copy to empty routes. If no \
     client uses the target, you can back it up, remove that route, and add it again";
pub(super) const OUTAGE_TIME_MAX: Duration = Duration::from_secs(60);
/// So many keys fit in one response, even with the largest values.
pub(super) const BATCH_KEYS_MIN: usize = 16;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The size of a command with more than one write.
const WRITE_BYTES_MAX: usize = 256 << 10;
/// The number of a shard's TTLs that are read at once.
const TTL_READS_MAX: usize = 64;
/// A run claims, freezes and may thaw its source.
const SOURCE_TOKENS_PER_RUN: u64 = 3;
/// The counter of a source that was fenced again after a recovery. No run counts this far.
const LATE_FENCE_COUNTER: u64 = RouteOrigin::COUNTER_MASK;

/// The new entry of each key; `None` deletes it.
pub(super) type Writes = BTreeMap<Bytes, Option<CopiedValue>>;

/// What a target gets of a source's key.
pub(super) struct CopiedValue {
    value: Bytes,
    ttl_s: Option<i64>,
}

/// A shard, and its fence as this run last saw it.
#[derive(Clone)]
pub(super) struct Shard {
    pub(super) name: String,
    pub(super) prefix: Bytes,
    pub(super) fence: Fence,
    pub(super) write_count: u64,
    store: Store,
}

impl Shard {
    pub(super) async fn open_all(keyspace: &Keyspace, routes: &[RouteView]) -> Result<Vec<Self>, ClientError> {
        let mut shards = Vec::new();
        for route in routes {
            for (store, name) in keyspace.router.stores(route.shards.clone()).await?.into_iter().zip(route.shards.clone()) {
                shards.push(Self { name, prefix: route.prefix.clone(), fence: Fence::default(), write_count: 0, store });
            }
        }
        let read_fence = |shard: Self| async move { Ok(Self { fence: shard.send(CrossCommand::ReadFence).await?, ..shard }) };
        update_all(&mut shards, read_fence).await?;
        Ok(shards)
    }

    /// Opens a shard whose fence has been read.
    pub(super) async fn open(keyspace: &Keyspace, name: String, prefix: Bytes, fence: Fence) -> Result<Self, ClientError> {
        let store = keyspace.router.stores(vec![name.clone()]).await?.pop().ok_or(MISMATCHED_REPLY)?;
        Ok(Self { name, prefix, fence, write_count: 0, store })
    }

    /// Whether the keys of a finished copy's source may differ from those that were copied.
    pub(super) fn has_missed_cutover(&self) -> bool {
        !self.is_frozen() || self.is_fenced_late()
    }

    pub(super) fn is_fenced_late(&self) -> bool {
        self.is_frozen() && self.fence.token & RouteOrigin::COUNTER_MASK == LATE_FENCE_COUNTER
    }

    pub(super) fn is_frozen(&self) -> bool {
        matches!(self.fence.state, FenceState::Frozen(_) | FenceState::Moved(_))
    }

    pub(super) fn is_moved(&self) -> bool {
        matches!(self.fence.state, FenceState::Moved(_))
    }

    pub(super) fn is_importing(&self) -> bool {
        matches!(self.fence.state, FenceState::Importing(_))
    }

    pub(super) fn origin(&self) -> Option<RouteOrigin> {
        origin_of(&self.name, &self.fence)
    }

    /// The number of keys and the revision. The read waits until no prepared part has a write.
    pub(super) async fn count(self) -> Result<RangeAnswer, ClientError> {
        let query = Query::Range(RangeQuery { count_only: true, ..RangeQuery::prefix(&self.prefix) });
        if let Answer::Range(answer) = self.query(query).await? { Ok(answer) } else { Err(MISMATCHED_REPLY) }
    }

    /// Reads those of the keys that exist.
    pub(super) async fn read(self, keys: Vec<Bytes>) -> Result<Vec<KeyValue>, ClientError> {
        let (mut entries, mut batches) = (Vec::new(), Vec::from_iter(keys.chunks(TXN_OPS_MAX)));
        while let Some(keys) = batches.pop() {
            let success = keys.iter().map(|key| Op::Range(RangeQuery { key: key.clone(), ..RangeQuery::default() })).collect();
            let result = self.query(Query::Txn(Txn { success, ..Txn::default() })).await;
            if matches!(result, Err(ClientError::Refused(_))) && keys.len() > BATCH_KEYS_MIN {
                batches.extend(keys.chunks(BATCH_KEYS_MIN));
                continue;
            }

            let Answer::Txn(reply) = result? else { return Err(MISMATCHED_REPLY) };
            entries
                .extend(reply.replies.into_iter().flat_map(|reply| if let OpReply::Range(read) = reply { read.kvs } else { Vec::new() }));
        }
        Ok(entries)
    }

    pub(super) async fn revision(&self) -> Result<Revision, ClientError> {
        if let Answer::Txn(reply) = self.query(Query::Txn(Txn::default())).await? { Ok(reply.revision) } else { Err(MISMATCHED_REPLY) }
    }

    /// The epoch of its last restore or recovery, or zero. Later reads fail if it has changed.
    pub(super) async fn history(self) -> Result<Epoch, ClientError> {
        self.revision().await?;
        Ok(self.store.client().inner.token_tracker.latest_history().unwrap_or_default())
    }

    /// Reads current keys by their revision, which even a moved source allows. A page that is too large or slow is shortened.
    pub(super) async fn read_page(self, mut range: RangeQuery) -> Result<RangeAnswer, ClientError> {
        range.revision = self.revision().await?;

        let answer = match self.store.query(Level::Strong, Query::Range(range.clone())).await {
            Ok(answer) => self.check_history().map(|()| answer.value)?,
            Err(_) => self.query(Query::Range(RangeQuery { limit: BATCH_KEYS_MIN as i64, ..range })).await?,
        };
        if let Answer::Range(answer) = answer { Ok(answer) } else { Err(MISMATCHED_REPLY) }
    }

    /// The writes that copy some of this shard's entries. A key with a TTL gets what is left of that now.
    pub(super) async fn writes_for(self, entries: Vec<KeyValue>) -> Result<Writes, ClientError> {
        let (expiring, plain): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| entry.lease.is_private());
        let reads = Vec::from_iter(expiring.iter().map(|entry| self.clone().remaining_seconds(entry.lease)));
        let ttls_s: Vec<i64> = stream::iter(reads).buffered(TTL_READS_MAX).try_collect().await?;

        let plain = plain.into_iter().map(|entry| (entry, None));
        let entries = plain.chain(expiring.into_iter().zip(ttls_s.into_iter().map(Some)));
        Ok(entries.map(|(KeyValue { key, value, .. }, ttl_s)| (key, Some(CopiedValue { value, ttl_s }))).collect())
    }

    /// Rounds up, so that a copy never expires first. A lease that has just ended gets one second, and the mirror sees its key change.
    async fn remaining_seconds(self, id: LeaseId) -> Result<i64, ClientError> {
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let Answer::Lease(lease) = self.query(Query::LeaseTimeToLive { id, keys: false, now_ms }).await? else {
            return Err(MISMATCHED_REPLY);
        };
        Ok(lease.ttl_s.saturating_add(1).min(lease.granted_ttl_s).max(1))
    }

    /// Writes the keys, and deletes those without a value.
    pub(super) async fn write(mut self, mut writes: Vec<(Bytes, Option<CopiedValue>)>) -> Result<Self, ClientError> {
        self.write_count += writes.len() as u64;
        while !writes.is_empty() {
            let (mut success, mut size_bytes) = (Vec::new(), 0);
            let mut ttls = BTreeMap::new();
            while let Some((key, copied)) = writes.pop_if(|(key, copied)| {
                size_bytes += key.len() + copied.as_ref().map_or(0, |copied| copied.value.len());
                success.is_empty() || (success.len() < TXN_OPS_MAX && size_bytes <= WRITE_BYTES_MAX)
            }) {
                let operation = match copied {
                    Some(CopiedValue { value, ttl_s }) => {
                        ttls.extend(ttl_s.map(|ttl_s| (success.len() as u32, ttl_s)));
                        Op::Put(Put { key, value, ..Put::default() })
                    }
                    None => Op::DeleteRange(DeleteRange { key, ..DeleteRange::default() }),
                };
                success.push(operation);
            }

            let (token, part) = (self.next_token(), Txn { success, ..Txn::default() });
            self = if ttls.is_empty() {
                self.advance(token, None, part).await?
            } else {
                let command = CrossCommand::AdvanceFenceWithTtls { expected: self.fence.token, token, part, ttls };
                self.with_fence(self.send(command).await?, token)?
            };
        }
        Ok(self)
    }

    pub(super) async fn claim_target(self, token: u64, state: FenceState) -> Result<Self, ClientError> {
        let condition = if self.is_importing() { Txn::default() } else { self.if_empty() };
        self.advance(token, Some(state), condition).await
    }

    /// The token keeps the shard's origin. Its counter skips the previous run's tokens, and leaves room for this run's.
    pub(super) async fn claim_source(self, random: u64) -> Result<Self, ClientError> {
        let counter = (self.fence.token & RouteOrigin::COUNTER_MASK) + SOURCE_TOKENS_PER_RUN + random % (RouteOrigin::COUNTER_MASK / 2);
        let token = self.origin().map_or(0, RouteOrigin::first_token) + counter % (RouteOrigin::COUNTER_MASK - SOURCE_TOKENS_PER_RUN);
        self.advance(token, self.is_frozen().then_some(FenceState::Open), Txn::default()).await
    }

    pub(super) async fn set_state(self, state: FenceState) -> Result<Self, ClientError> {
        self.advance(self.next_token(), Some(state), Txn::default()).await
    }

    /// Makes a frozen source refuse reads, unless a member runs an earlier release. The token stays, so that a rival's claim still succeeds.
    pub(super) async fn mark_moved(self, copy: String) -> Result<Self, ClientError> {
        let token = self.fence.token;
        match self
            .send(CrossCommand::AdvanceFence { expected: token, token, state: Some(FenceState::Moved(copy)), part: Txn::default() })
            .await
        {
            Err(ClientError::Refused(_)) => Ok(self),
            result => self.with_fence(result?, token),
        }
    }

    /// Repeats the cutover in a source that has missed all or a part of it.
    pub(super) async fn close_again(mut self, copy: String, origin: RouteOrigin) -> Result<Self, ClientError> {
        if !self.is_frozen() {
            let token = origin.first_token() | LATE_FENCE_COUNTER;
            self = self.advance(token, Some(FenceState::Frozen(copy.clone())), Txn::default()).await?;
        }
        self.mark_moved(copy).await
    }

    /// Makes a target writable. It inherits the source's origin.
    pub(super) async fn mark_imported(self, copy: String, origin: Option<RouteOrigin>) -> Result<Self, ClientError> {
        self.advance(origin.map_or(self.next_token(), RouteOrigin::first_token), Some(FenceState::Imported(copy)), Txn::default()).await
    }

    pub(super) async fn open_if_empty(self) -> Result<Self, ClientError> {
        if self.clone().count().await?.count > 0 {
            return Ok(self);
        }
        // It is no copy, so its token must not seem to hold an origin.
        self.advance(self.next_token() & RouteOrigin::COUNTER_MASK, Some(FenceState::Open), Txn::default()).await
    }

    /// Undoes a freeze that may have been applied, or may still arrive. Another run's freeze stays.
    async fn thaw(self) -> Result<(), ClientError> {
        for expected in [self.fence.token, self.next_token()] {
            let (token, state) = (self.next_token().wrapping_add(1), Some(self.fence.state.clone()));
            self.send(CrossCommand::AdvanceFence { expected, token, state, part: Txn::default() }).await?;
        }
        Ok(())
    }

    /// A run's tokens count up from a random number.
    fn next_token(&self) -> u64 {
        self.fence.token.wrapping_add(1)
    }

    fn if_empty(&self) -> Txn {
        let RangeQuery { key, range_end, .. } = RangeQuery::prefix(&self.prefix);
        Txn { compare: vec![Compare { key, range_end, relation: Relation::Equal, target: Target::Version(0) }], ..Txn::default() }
    }

    async fn advance(&self, token: u64, state: Option<FenceState>, part: Txn) -> Result<Self, ClientError> {
        self.with_fence(self.send(CrossCommand::AdvanceFence { expected: self.fence.token, token, state, part }).await?, token)
    }

    fn with_fence(&self, fence: Fence, token: u64) -> Result<Self, ClientError> {
        match fence {
            fence if fence.token == token => Ok(Self { fence, ..self.clone() }),
            _ => Err(refused(format!(
                "another `concur keyspace copy` has taken over the shard {}, or it was restored; repeat the copy if no other is running",
                self.name
            ))),
        }
    }

    async fn send(&self, command: CrossCommand) -> Result<Fence, ClientError> {
        let client = self.store.client();
        let send = || async {
            match client.execute_cross(&command, client.deadline()).await?.0 {
                CrossReply::Fence(fence) => Ok(fence),
                CrossReply::Conflict => Err(ClientError::NotDone("a transaction holds the keys; see `concur txn list`".into())),
                CrossReply::ConditionFailed => Err(refused(NOT_EMPTY)),
                _ => Err(MISMATCHED_REPLY),
            }
        };
        retry(send).await.map_err(|error| match error {
            ClientError::Store(KvError::NoSpace) => refused(format!(
                "the shard {} is full; raise its quota with `concur keyspace set`, disarm its alarm, and repeat the copy",
                self.name
            )),
            error => name_shard(&self.name, error),
        })
    }

    async fn query(&self, query: Query) -> Result<Answer, ClientError> {
        let answer = retry(|| self.store.query(Level::Strong, query.clone())).await.map_err(|error| name_shard(&self.name, error))?;
        self.check_history().map(|()| answer.value)
    }

    fn check_history(&self) -> Result<(), ClientError> {
        if self.store.client().inner.token_tracker.is_invalid() {
            return Err(refused(format!("the shard {} was restored or recovered during the copy; run it again", self.name)));
        }
        Ok(())
    }
}

/// Whether a copy includes an entry. An ordinary lease cannot leave its shard, because its owner renews it there.
pub(super) fn is_copied(entry: &KeyValue) -> bool {
    entry.lease == LeaseId::NONE || entry.lease.is_private()
}

/// Whether a target's entry has a source's value, and expires if that does. The two TTLs may differ.
pub(super) fn has_same_value(source: &KeyValue, target: &KeyValue) -> bool {
    source.value == target.value && source.lease.is_private() == target.lease.is_private()
}

/// Updates all shards in parallel.
pub(super) async fn update_all<F>(shards: &mut Vec<Shard>, update: impl FnMut(Shard) -> F) -> Result<(), ClientError>
where
    F: Future<Output = Result<Shard, ClientError>> + Send + 'static,
{
    *shards = try_join_all(shards.iter().cloned().map(update).collect()).await?;
    Ok(())
}

pub(super) async fn count_keys(shards: &[Shard]) -> Result<u64, ClientError> {
    Ok(try_join_all(shards.iter().cloned().map(Shard::count).collect()).await?.iter().map(|answer| answer.count).sum())
}

/// Returns whether all shards have answered. One failure must not keep the others frozen.
pub(super) async fn thaw_all(shards: &[Shard]) -> bool {
    JoinSet::from_iter(shards.iter().cloned().map(Shard::thaw)).join_all().await.iter().all(Result::is_ok)
}

/// Repeats a request after an outage, or a compaction between its pages.
pub(super) async fn retry<T, F: Future<Output = Result<T, ClientError>>>(request: impl Fn() -> F) -> Result<T, ClientError> {
    let started_at = Instant::now();
    loop {
        match Box::pin(request()).await {
            Err(error) if (error.is_transient() || error == KvError::Compacted.into()) && started_at.elapsed() < OUTAGE_TIME_MAX => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
