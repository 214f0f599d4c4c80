//! `Mirror` makes a target equal to a source that is being written.
//!
//! A watch names the keys that change, and the mirror reads them again, because an event does not show a lease. It compares the other
//! keys window by window, and catches up after each. It therefore needs only seconds of history, however large the source is.

use super::shard::{BATCH_KEYS_MIN, OUTAGE_TIME_MAX, Shard, Writes, has_same_value, is_copied, retry, update_all};
use crate::keyspace::router::{refused, try_join_all};
use crate::{ClientError, Keyspace, Level, Watch, Watcher};
use bytes::Bytes;
use concur_kv::keyspace::KeyspaceMap;
use concur_kv::{KeyValue, RangeQuery};
use concur_kv_api::Listing;
use concur_kv_api::backend::{Backend, at_level, next_batch_or_progress};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The limits of a window, and of a batch of changes. Windows grow from the minimum while their values are small.
const BATCH_KEYS_MAX: usize = 8192;
const BATCH_BYTES_MAX: usize = 16 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const ROUTES_CHANGED: &str = "the routes have changed during the copy; run it again";

/// The source's entry of each key; `None` if the target must lose the key.
type Entries = BTreeMap<Bytes, Option<KeyValue>>;

/// The two comparisons of a route.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    /// It writes every key with a TTL, because the same value may have been put again since an earlier run.
    Copy,
    /// It does not count a missing key with a TTL, which may just have expired in the target.
    Verify,
}

pub(super) struct Mirror {
    source: Keyspace,
    target: Keyspace,
    source_map: Arc<KeyspaceMap>,
    target_map: Arc<KeyspaceMap>,
    sources: Vec<Shard>,
    watcher: Watcher,
    /// The differences in the current window that no change has explained so far.
    differences: Entries,
    leased_keys: BTreeSet<Vec<u8>>,
}

impl Mirror {
    pub(super) async fn open(source: Keyspace, target: Keyspace, prefix: Bytes, sources: Vec<Shard>) -> Result<Self, ClientError> {
        let (watcher, target_map) =
            (retry(|| source.watch(Watch::prefix(&prefix).report_outages())).await?, retry(|| target.router.refresh()).await?);
        let source_map = retry(|| source.router.refresh()).await?;
        Ok(Self { source, target, source_map, target_map, sources, watcher, differences: Entries::new(), leased_keys: BTreeSet::new() })
    }

    pub(super) fn leased_count(&self) -> u64 {
        self.leased_keys.len() as u64
    }

    /// Compares every key of a route, and returns how many it had to correct. `report` gets the number of keys so far.
    pub(super) async fn reconcile(
        &mut self,
        prefix: &Bytes,
        pass: Pass,
        targets: &mut Vec<Shard>,
        report: impl Fn(usize),
    ) -> Result<usize, ClientError> {
        let mut window = RangeQuery { limit: BATCH_KEYS_MIN as i64, ..RangeQuery::prefix(prefix) };
        let (mut key_count, mut correction_count, mut reported_at) = (0, 0, Instant::now());
        loop {
            let (mut source, mut target) = match read_both(&self.source, &self.target, &window).await {
                Ok(pages) => pages,
                // The values may be much larger than those of the previous window, so that it is refused or times out.
                Err(_) => {
                    window.limit = BATCH_KEYS_MIN as i64;
                    retry(|| read_both(&self.source, &self.target, &window)).await?
                }
            };
            let last_key = [&source, &target].iter().filter(|page| page.more).filter_map(|page| Some(page.kvs.last()?.key.clone())).min();
            let size_bytes: usize = source.kvs.iter().chain(&target.kvs).map(|entry| entry.key.len() + entry.value.len()).sum();
            for page in [&mut source, &mut target] {
                page.kvs.retain(|entry| last_key.as_ref().is_none_or(|last| entry.key <= last));
            }
            let mut wanted = self.without_leased(source.kvs);
            key_count += wanted.len();
            for entry in target.kvs {
                let is_equal = wanted.entry(entry.key.clone()).or_default().as_ref().is_some_and(|source| has_same_value(source, &entry));
                if is_equal && (pass == Pass::Verify || !entry.lease.is_private()) {
                    wanted.remove(&entry.key);
                }
            }
            self.differences = wanted;
            self.catch_up(targets).await?;
            let corrections = std::mem::take(&mut self.differences);
            let has_ttl = |entry: &Option<KeyValue>| entry.as_ref().is_some_and(|entry| entry.lease.is_private());
            correction_count += corrections.values().filter(|entry| pass == Pass::Copy || !has_ttl(entry)).count();
            self.write_entries(corrections, targets).await?;
            if last_key.is_none() || reported_at.elapsed() >= PROGRESS_INTERVAL {
                report(key_count);
                reported_at = Instant::now();
            }
            let Some(last_key) = last_key else { return Ok(correction_count) };
            window = next_window(window, &last_key, size_bytes);
        }
    }

    /// Copies every change that precedes this call. Returns the number of keys that the source then had.
    pub(super) async fn catch_up(&mut self, targets: &mut Vec<Shard>) -> Result<u64, ClientError> {
        let heads = try_join_all(self.sources.iter().cloned().map(Shard::count).collect()).await?;
        let (mut changed, mut size_bytes, mut outage_began_at) = (BTreeMap::new(), 0, None);
        for (index, head) in heads.iter().enumerate() {
            while self.watcher.cursor().start_revision(&self.sources[index].name) <= Some(head.revision) {
                match next_batch_or_progress(&mut self.watcher).await.ok_or_else(|| refused("the watch of the source has ended"))? {
                    Ok(changes) => {
                        for change in changes {
                            size_bytes += change.key.len() + change.value.map_or(0, |value| value.len());
                            changed.insert(change.key, change.namespace.to_string());
                            if changed.len() >= BATCH_KEYS_MAX || size_bytes >= BATCH_BYTES_MAX {
                                self.copy_keys(std::mem::take(&mut changed), targets).await?;
                                size_bytes = 0;
                            }
                        }
                    }
                    Err(error) if !error.is_transient() || outage_began_at.get_or_insert_with(Instant::now).elapsed() > OUTAGE_TIME_MAX => {
                        return Err(error);
                    }
                    Err(_) => {}
                }
            }
        }
        self.copy_keys(changed, targets).await?;
        Ok(heads.iter().map(|head| head.count).sum())
    }

    /// Copies the current state of these keys, each of which comes with its source shard.
    async fn copy_keys(&mut self, keys: BTreeMap<Bytes, String>, targets: &mut Vec<Shard>) -> Result<(), ClientError> {
        let (mut writes, mut by_shard) = (Entries::new(), BTreeMap::<_, Vec<_>>::new());
        for (key, shard) in keys {
            self.differences.remove(&key);
            self.leased_keys.remove(&key[..]);
            writes.insert(key.clone(), None);
            by_shard.entry(shard).or_default().push(key);
        }
        let reads = self.sources.iter().filter_map(|shard| by_shard.remove(&shard.name).map(|keys| shard.clone().read(keys))).collect();
        for entries in try_join_all(reads).await? {
            writes.extend(self.without_leased(entries));
        }
        self.write_entries(writes, targets).await
    }

    async fn write_entries(&self, entries: Entries, targets: &mut Vec<Shard>) -> Result<(), ClientError> {
        let mut writes = Writes::new();
        let mut by_shard = BTreeMap::from_iter(self.sources.iter().map(|shard| (shard.name.as_str(), Vec::new())));
        for (key, entry) in entries {
            let Some(entry) = entry else {
                writes.insert(key, None);
                continue;
            };
            let batch = self.source_map.shard_of(&key).and_then(|shard| by_shard.get_mut(shard));
            batch.ok_or_else(|| refused(ROUTES_CHANGED))?.push(entry);
        }

        let reads = self.sources.iter().map(|shard| shard.clone().writes_for(by_shard.remove(shard.name.as_str()).unwrap_or_default()));
        for shard_writes in try_join_all(reads.collect()).await? {
            writes.extend(shard_writes);
        }
        write(&self.target_map, targets, writes).await
    }

    fn without_leased(&mut self, entries: Vec<KeyValue>) -> Entries {
        let (copied, leased): (Vec<_>, Vec<_>) = entries.into_iter().partition(is_copied);
        self.leased_keys.extend(leased.iter().map(|entry| entry.key.to_vec()));
        copied.into_iter().map(|entry| (entry.key.clone(), Some(entry))).collect()
    }
}

async fn read_both(source: &Keyspace, target: &Keyspace, window: &RangeQuery) -> Result<(Listing, Listing), ClientError> {
    let strong = at_level(Level::Strong);
    tokio::try_join!(source.send_range(strong, window.clone()), target.send_range(strong, window.clone()))
}

/// The window that follows one with this last key and size.
pub(super) fn next_window(window: RangeQuery, last_key: &[u8], size_bytes: usize) -> RangeQuery {
    let limit = window.limit as usize * BATCH_BYTES_MAX / size_bytes.max(BATCH_BYTES_MAX / 4);
    RangeQuery { key: [last_key, &[0]].concat().into(), limit: limit.clamp(BATCH_KEYS_MIN, BATCH_KEYS_MAX) as i64, ..window }
}

pub(super) async fn write(map: &KeyspaceMap, targets: &mut Vec<Shard>, writes: Writes) -> Result<(), ClientError> {
    let mut by_shard = BTreeMap::from_iter(targets.iter().map(|shard| (shard.name.clone(), Vec::new())));
    for (key, value) in writes {
        let batch = map.shard_of(&key).and_then(|shard| by_shard.get_mut(shard));
        batch.ok_or_else(|| refused(ROUTES_CHANGED))?.push((key, value));
    }
    update_all(targets, |shard| {
        let batch = by_shard.remove(&shard.name).unwrap_or_default();
        shard.write(batch)
    })
    .await
}
