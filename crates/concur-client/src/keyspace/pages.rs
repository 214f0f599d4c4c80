//! [`Pages`] drives a [`RangeMerge`].

use super::router::{Router, name_shard, refused, split, try_join_all};
use crate::{ClientError, Level, ReadOptions, Stamped, Store};
use concur_base::Epoch;
use concur_kv::keyspace::{KeyspaceMap, RangeMerge, ShardRange, WatchCursor};
use concur_kv::{Answer, KeyValue, KvError, Query, RangeAnswer, RangeQuery, Revision};
use concur_kv_api::Listing;
use concur_kv_api::backend::{MISMATCHED_REPLY, SingleStore, at_level, check_history, listing};
use std::collections::BTreeMap;
use std::sync::Arc;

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
}

impl Pages {
    /// The next keys in order; `None` after the last. Dropping the future loses no key.
    ///
    /// # Errors
    ///
    /// As for [`Store::query`](crate::Store::query); calling again retries. [`KvError::Compacted`] if a shard's revision is gone,
    /// and [`ClientError::Refused`] if it was restored.
    pub async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, ClientError> {
        loop {
            match self.merge.take_page() {
                page if !page.is_empty() => return Ok(Some(page)),
                _ if self.merge.is_done() => return Ok(None),
                _ => _ = self.fetch().await?,
            }
        }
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
        let share = page_keys / split(&map, &range.key, &range.range_end)?.len().max(1);
        // Three standard deviations above a shard's mean share make a second round rare.
        let shard_keys = share.saturating_add(3 * share.isqrt() + 3).min(page_keys).max(1);
        let merge = RangeMerge::new(&map, range, shard_keys).map_err(refused)?;
        let mut pages = Self { router: router.clone(), map, options, served_level: Level::Strong, merge, histories: BTreeMap::new() };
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
        let requests = self.merge.requests();
        let options = self.options;
        let stores = self.router.stores(requests.iter().map(|(shard, _)| shard.clone()).collect()).await?;
        let calls = stores.into_iter().zip(requests).map(|(store, (shard, range))| async move {
            let result = match store.run_range(options, range.clone()).await {
                // This member is behind the one that served the first page.
                Err(ClientError::Store(KvError::FutureRevision)) => store.run_range(at_level(Level::Strong), range).await,
                result => result,
            };
            let answer = result.map_err(|error| name_shard(&shard, error))?;
            Ok((shard, answer, store.latest_history()))
        });

        let mut level = Level::Strong;
        for (shard, Stamped { value: answer, stamp }, history) in try_join_all(calls.collect()).await? {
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
        result => result.map_err(|error| name_shard(&shard, error))?.value,
    };
    let Answer::Range(answer) = answer else { return Err(MISMATCHED_REPLY) };
    Ok(answer.revision == revision && store.latest_history() == history)
}
