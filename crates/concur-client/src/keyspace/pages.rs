//! [`Pages`] drives a [`RangeMerge`]. Its requests grow beyond the caller's pages, so that a long read takes few rounds.

use super::router::{Router, name_shard, refused, split, try_join_all};
use crate::error::may_be_replaced;
use crate::store::paging::{PAGE_BYTES_TARGET, PageSize, mean_entry_bytes};
use crate::{ClientError, Level, ReadOptions, Stamped, Store};
use concur_base::Epoch;
use concur_kv::keyspace::{KeyspaceMap, RangeMerge, ShardRange, WatchCursor};
use concur_kv::{Answer, KeyValue, KvError, Query, RangeAnswer, RangeQuery, Revision};
use concur_kv_api::Listing;
use concur_kv_api::backend::{MISMATCHED_REPLY, SingleStore, at_level, check_history, listing};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

/// The size to which the responses of one round grow together.
const ROUND_BYTES_TARGET: usize = 16 << 20;

/// A range of a [`Keyspace`](super::Keyspace) that is read page by page.
#[derive(Debug)]
pub struct Pages {
    router: Arc<Router>,
    map: Arc<KeyspaceMap>,
    options: ReadOptions,
    /// The level of the first round, which has fixed the revisions.
    served_level: Level,
    merge: RangeMerge,
    histories: BTreeMap<String, Epoch>,
    /// The size of a request to one shard.
    request_size: PageSize,
    page_keys: usize,
    /// The keys that are merged, and not yet returned.
    merged: VecDeque<KeyValue>,
}

impl Pages {
    /// The next keys in order; `None` after the last. Dropping the future loses no key.
    ///
    /// # Errors
    ///
    /// As for [`Store::query`](crate::Store::query); calling again retries. [`KvError::Compacted`] if a shard's revision is gone,
    /// as it is some minutes after a growth, and [`ClientError::Refused`] if the shard was restored.
    pub async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, ClientError> {
        while self.merged.is_empty() {
            self.merged = self.merge.take_page().into();
            if self.merged.is_empty() {
                if self.merge.is_done() {
                    return Ok(None);
                }
                if let Err(error) = self.fetch().await {
                    // A replaced shard serves its pages until it is removed, and its children lack those revisions.
                    let has_grown = |map: &KeyspaceMap| self.map.shards().any(|shard| map.has_replaced(shard));
                    self.router.await_routes(error, has_grown).await?;
                    return Err(KvError::Compacted.into());
                }
            }
        }
        let count = self.merged.len().min(self.page_keys);
        Ok(Some(self.merged.drain(..count).collect()))
    }

    /// The cursor from which a [watch](crate::Watch::after) delivers every change after this read.
    pub fn cursor(&self) -> WatchCursor {
        let mut cursor = self.merge.cursor();
        self.histories.iter().for_each(|(shard, history)| cursor.set_history(shard, *history));
        cursor
    }

    pub(super) async fn open(
        router: &Arc<Router>,
        map: Arc<KeyspaceMap>,
        options: ReadOptions,
        range: &RangeQuery,
        page_keys: u32,
    ) -> Result<Self, ClientError> {
        let page_keys = u32::try_from(range.limit).ok().filter(|limit| *limit > 0).map_or(page_keys, |limit| limit.min(page_keys)) as usize;
        let shard_count = split(&map, &range.key, &range.range_end)?.len().max(1);
        let share = page_keys / shard_count;
        // Three standard deviations above a shard's mean share make a second round rare.
        let shard_keys = share.saturating_add(3 * share.isqrt() + 3).min(page_keys).max(1);
        let merge = RangeMerge::new(&map, range, shard_keys).map_err(refused)?;
        let mut pages = Self {
            router: router.clone(),
            map,
            options,
            served_level: Level::Strong,
            merge,
            histories: BTreeMap::new(),
            request_size: PageSize::at_least(shard_keys, (ROUND_BYTES_TARGET / shard_count).min(PAGE_BYTES_TARGET)),
            page_keys: page_keys.max(1),
            merged: VecDeque::new(),
        };
        pages.served_level = pages.fetch().await?;
        Ok(pages)
    }

    pub(super) fn level(&self) -> Level {
        self.served_level
    }

    /// Whether the shards' revisions show the range at one instant. `concur_kv::keyspace` has the argument.
    pub(super) async fn is_snapshot(&self, range: &RangeQuery) -> Result<bool, ClientError> {
        let shares = split(&self.map, &range.key, &range.range_end)?;
        if shares.len() > 1 {
            let stores = self.router.stores(shares.iter().map(|share| share.shard.clone()).collect()).await?;
            let calls = stores.into_iter().zip(shares).map(|(store, share)| {
                let revision = self.merge.revision_of(&share.shard).unwrap_or_default();
                let history = self.histories.get(&share.shard).copied();
                revalidate(store, share, revision, history)
            });
            if try_join_all(calls.collect()).await?.contains(&false) {
                return Ok(false);
            }
        }
        self.router.is_current(&self.map, &[(&range.key, &range.range_end)]).await
    }

    pub(super) async fn collect(mut self) -> Result<Listing, ClientError> {
        let mut kvs = Vec::new();
        while let Some(page) = self.next().await? {
            kvs.extend(page);
        }
        let answer = RangeAnswer { kvs, more: self.merge.has_more(), count: self.merge.count(), ..RangeAnswer::default() };
        Ok(listing(answer, self.served_level, self.cursor()))
    }

    /// Returns a level that every shard has served.
    async fn fetch(&mut self) -> Result<Level, ClientError> {
        loop {
            self.merge.set_page_keys(self.request_size.keys());
            match self.fetch_round().await {
                Err(error) if self.request_size.shrink_after(&error) => {}
                result => return result,
            }
        }
    }

    async fn fetch_round(&mut self) -> Result<Level, ClientError> {
        let requests = self.merge.requests();
        let (options, size) = (self.options, self.request_size);
        let stores = self.router.stores(requests.iter().map(|(shard, _)| shard.clone()).collect()).await?;
        let calls = stores.into_iter().zip(requests).map(|(store, (shard, range))| async move {
            let result = match store.read_page(options, range.clone(), size).await {
                // This member is behind the one that served the first page.
                Err(ClientError::Store(KvError::FutureRevision)) => store.read_page(at_level(Level::Strong), range, size).await,
                result => result,
            };
            let answer = result.map_err(|error| name_shard(&shard, error))?;
            Ok((shard, answer, store.latest_history()))
        });

        let sent_at = Instant::now();
        let responses = try_join_all(calls.collect()).await?;
        let entry_bytes = responses.iter().map(|(_, response, _)| mean_entry_bytes(&response.value.kvs)).max().unwrap_or_default();
        self.request_size.adapt(entry_bytes, sent_at.elapsed(), self.router.options.attempt_time_max);

        let mut level = Level::Strong;
        for (shard, Stamped { value: answer, stamp }, history) in responses {
            check_history(&shard, self.histories.get(&shard).copied(), history)?;
            self.merge.accept(&shard, answer);
            self.histories.extend(history.map(|history| (shard, history)));
            level = match (level, stamp.level) {
                (Level::Strong, other) | (other, Level::Strong) => other,
                (first, second) if first == second => first,
                _ => Level::Eventual,
            };
        }
        Ok(level)
    }
}

/// Whether a shard confirms that its share of a range has not changed since a revision of a history.
async fn revalidate(store: Store, share: ShardRange, revision: Revision, history: Option<Epoch>) -> Result<bool, ClientError> {
    let ShardRange { shard, key, range_end } = share;
    let answer = match store.query(Level::Strong, Query::Revalidate { key, range_end, revision }).await {
        // A member of release 0.1.2 cannot decode the query.
        Err(ClientError::Store(KvError::Malformed)) => return Ok(false),
        Err(error) if may_be_replaced(&error) => return Ok(false),
        result => result.map_err(|error| name_shard(&shard, error))?.value,
    };
    let Answer::Range(answer) = answer else { return Err(MISMATCHED_REPLY) };
    Ok(answer.revision == revision && store.latest_history() == history)
}
