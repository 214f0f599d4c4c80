//! Range queries.

mod shortcuts;

use crate::auth::Account;
use crate::budget::{Budget, Oversized, RESPONSE_BYTES_MAX};
use crate::command::{Query, RangeQuery, SortOrder, SortTarget};
use crate::index::Version;
use crate::kv::KEY_OVERHEAD_BYTES;
use crate::reply::RangeAnswer;
use crate::store::{KeyVersion, Store};
use crate::validation::check_range;
use crate::values::load_values;
use crate::{KeyValue, Kv, KvError, LeaseId, Ordering, Revision, StoredValue};
use bytes::Bytes;

/// How many bytes of a [`LazyRange`] are read from disk eagerly.
const EAGER_READ_BYTES_MAX: usize = 64 << 10;
/// A range with more keys does not add its values to the cache.
const CACHED_RANGE_KEYS_MAX: usize = 64;

/// A range response in which some values are not read yet, so that it may be larger than memory.
#[derive(Debug, Clone, Default)]
pub struct LazyRange {
    /// The response, with empty placeholders for the deferred values.
    pub answer: RangeAnswer,
    /// The deferred values, in order, each with the index of its key in the response.
    pub stored: Vec<(usize, StoredValue)>,
}

impl LazyRange {
    /// Appends the next page of the same range.
    pub fn extend(&mut self, page: Self) {
        self.stored.extend(page.stored.into_iter().map(|(index, value)| (self.answer.kvs.len() + index, value)));
        self.answer.kvs.extend(page.answer.kvs);
        self.answer.more = page.answer.more;
    }
}

impl Kv {
    /// Reads the keys of a range at a revision.
    ///
    /// # Errors
    ///
    /// [`KvError::EmptyKey`], [`KvError::Compacted`] or [`KvError::FutureRevision`]. [`KvError::OrderedPerKey`] for any revision but 0 with
    /// per-key ordering.
    pub fn range(&self, query: &RangeQuery) -> Result<RangeAnswer, KvError> {
        self.range_with_budget(query, &mut Budget::unlimited())
    }

    pub(crate) fn range_with_budget(&self, query: &RangeQuery, budget: &mut Budget) -> Result<RangeAnswer, KvError> {
        check_range(query)?;
        self.check_readable(query.revision)?;
        Ok(self.execute_range(query, budget))
    }

    /// Checks that a [lazy range](Self::lazy_range_as) can be sorted in memory. Only sorting by value loads values.
    ///
    /// # Errors
    ///
    /// If the sort would need more than [`RESPONSE_BYTES_MAX`].
    pub fn check_sort_size(&self, query: &RangeQuery) -> Result<(), Oversized> {
        let is_within_limit = query.sort_target != SortTarget::Value
            || query.count_only
            || query.sort_memory_bytes(&self.candidate_keys(query).0) <= RESPONSE_BYTES_MAX;
        if is_within_limit { Ok(()) } else { Err(Oversized::read_only(self.revision())) }
    }

    /// Reads a range on behalf of an account, deferring most of the values that are only on disk.
    ///
    /// With `keys_max`, returns one page: the first keys in key order, and whether more follow. A page ignores the query's limit and sort
    /// order, and has no count.
    ///
    /// # Errors
    ///
    /// As [`range`](Self::range), or if the account may not read the range.
    pub fn lazy_range_as(&self, account: &Account, query: &RangeQuery, keys_max: Option<usize>) -> Result<LazyRange, KvError> {
        if self.auth.is_enabled() {
            self.authorise_query(account, &Query::Range(query.clone()))?;
        }
        self.check_growth_admits_range(query)?;
        check_range(query)?;
        self.check_readable(query.revision)?;
        let Some(keys_max) = keys_max else { return Ok(self.select_keys(query, EAGER_READ_BYTES_MAX, &mut Budget::unlimited())) };
        let mut keys = self.store.range(&query.key, &query.range_end, query.read_revision());
        let key_versions = keys.by_ref().take(keys_max).collect();
        Ok(self.build_response(query, key_versions, keys.next().is_some(), 0, EAGER_READ_BYTES_MAX))
    }

    /// Reads the current version of one key, without the overhead of a range query.
    pub fn get(&self, key: &[u8]) -> Option<KeyValue> {
        self.store.live_record(key).map(|record| record.key_value())
    }

    fn check_readable(&self, revision: Revision) -> Result<(), KvError> {
        if self.store.ordering == Ordering::PerKey && revision != Revision::CURRENT {
            return Err(KvError::OrderedPerKey);
        }
        if revision > self.store.revision {
            return Err(KvError::FutureRevision);
        }
        if revision > Revision::CURRENT && revision < self.store.oldest_readable_revision() {
            return Err(KvError::Compacted);
        }
        Ok(())
    }

    /// Like `check_readable`, but in a transaction a negative revision does not mean the current one.
    pub(crate) fn check_readable_in_txn(&self, revision: Revision) -> Result<(), KvError> {
        if revision < Revision::CURRENT && revision < self.store.oldest_readable_revision() && self.store.ordering == Ordering::Total {
            return Err(KvError::Compacted);
        }
        self.check_readable(revision)
    }

    /// Executes a validated range query. The response is empty if it exceeds the budget.
    pub(crate) fn execute_range(&self, query: &RangeQuery, budget: &mut Budget) -> RangeAnswer {
        if budget.is_exceeded() { RangeAnswer::default() } else { self.select_keys(query, usize::MAX, budget).answer }
    }

    /// Selects the keys from the index and builds the response.
    fn select_keys(&self, query: &RangeQuery, eager_bytes: usize, budget: &mut Budget) -> LazyRange {
        if query.count_only {
            return self.build_response(
                query,
                Vec::new(),
                false,
                self.store.count_keys(&query.key, &query.range_end, query.read_revision()),
                0,
            );
        }
        let ((mut key_versions, count), limit) = (self.candidate_keys(query), query.keys_max());
        if query.sort_target == SortTarget::Value && !budget.charge(query.sort_memory_bytes(&key_versions)) {
            return LazyRange::default();
        }
        query.sort(&self.store, &mut key_versions, limit.saturating_add(1));
        let has_more = key_versions.len() > limit;
        key_versions.truncate(limit);
        let is_within_limit = match query.keys_only {
            true => key_versions.iter().all(|(key, _)| budget.charge(key.len() + KEY_OVERHEAD_BYTES)),
            false => budget.charge_records(key_versions.iter().map(|(_, version)| *version)),
        };
        if is_within_limit { self.build_response(query, key_versions, has_more, count as u64, eager_bytes) } else { LazyRange::default() }
    }

    /// The keys from which the response is selected, and the total number of keys in the range.
    fn candidate_keys<'a>(&'a self, query: &'a RangeQuery) -> (Vec<KeyVersion<'a>>, usize) {
        if let Some(page) = self.store.page_keys(query) {
            return page;
        }

        let (mut key_versions, count) = self.store.recently_written_keys(query).unwrap_or_else(|| {
            let key_versions: Vec<_> = self.store.range(&query.key, &query.range_end, query.read_revision()).collect();
            let count = key_versions.len();
            (key_versions, count)
        });
        key_versions.retain(|(_, version)| query.matches_filters(version));
        (key_versions, count)
    }

    /// Loads the values of the keys. Beyond `eager_bytes`, values that are not in memory are deferred.
    fn build_response(
        &self,
        query: &RangeQuery,
        key_versions: Vec<KeyVersion<'_>>,
        has_more: bool,
        count: u64,
        eager_bytes: usize,
    ) -> LazyRange {
        let fills_cache = !has_more && query.read_revision().is_none() && self.is_worth_caching(&key_versions);
        let (mut eager_values, mut deferred_values, mut response_bytes) = (Vec::new(), Vec::new(), 0);
        let to_key_value = |(index, (key, version)): (usize, KeyVersion<'_>)| {
            let without_value = |lease| KeyValue {
                key: Bytes::copy_from_slice(key),
                value: Bytes::new(),
                create_revision: version.create_revision,
                mod_revision: version.revision,
                version: version.version,
                lease,
            };
            if query.keys_only {
                // etcd serves these from its index, which has no leases. To sort by value it reads whole records.
                return without_value(if query.sort_target == SortTarget::Value { version.lease } else { LeaseId::NONE });
            }
            response_bytes += version.record_bytes();
            if fills_cache {
                return self.store.values.live_record(key, version).key_value();
            }
            if let Some(record) = self.store.values.cached_record(version) {
                return record.key_value();
            }
            let Some(value) = self.store.values.defer_read(key, version) else { return self.store.record((key, version)).key_value() };
            let values = if response_bytes > eager_bytes { &mut deferred_values } else { &mut eager_values };
            values.push((index, value));
            without_value(version.lease)
        };
        let mut kvs: Vec<_> = key_versions.into_iter().enumerate().map(to_key_value).collect();
        if !eager_values.is_empty() {
            load_values(&mut kvs, &eager_values);
        }
        LazyRange { answer: RangeAnswer { revision: self.store.visible_revision(), kvs, more: has_more, count }, stored: deferred_values }
    }

    /// Gets and short ranges fill the cache. A listing would flush it, and is faster as one scan of the stored state.
    fn is_worth_caching(&self, key_versions: &[KeyVersion<'_>]) -> bool {
        if key_versions.len() > CACHED_RANGE_KEYS_MAX {
            return false;
        }

        let bytes = key_versions.iter().map(|(_, version)| version.record_bytes()).sum();
        (key_versions.len() == 1 || bytes <= EAGER_READ_BYTES_MAX) && self.store.values.can_admit(bytes)
    }
}

impl RangeQuery {
    /// Whether the query requests no sort order, or ascending key order. The limit then applies before sorting: as in etcd, a target
    /// without an order sorts only the first `limit + 1` keys.
    pub fn is_in_default_order(&self) -> bool {
        self.sort_order == SortOrder::None || (self.sort_target == SortTarget::Key && self.sort_order == SortOrder::Ascend)
    }

    /// Whether results are filtered by their revisions.
    pub fn is_filtered(&self) -> bool {
        [self.min_mod_revision, self.max_mod_revision, self.min_create_revision, self.max_create_revision]
            .iter()
            .any(|&bound| bound != Revision::CURRENT)
    }

    pub(crate) fn read_revision(&self) -> Option<Revision> {
        Some(self.revision).filter(|&revision| revision > Revision::CURRENT)
    }

    fn keys_max(&self) -> usize {
        usize::try_from(self.limit).ok().filter(|&limit| limit > 0).unwrap_or(usize::MAX)
    }

    /// The peak memory use of [`sort_by_value`](Self::sort_by_value).
    fn sort_memory_bytes(&self, key_versions: &[KeyVersion<'_>]) -> usize {
        let sizes = || key_versions.iter().map(|(_, version)| version.record_bytes());
        let values_max = self.keys_max().saturating_add(1).saturating_mul(2);
        sizes().sum::<usize>().min(sizes().max().unwrap_or(0).saturating_mul(values_max))
    }

    fn matches_filters(&self, version: &Version) -> bool {
        let is_within_bounds = |value: Revision, min: Revision, max: Revision| {
            (min == Revision::CURRENT || value >= min) && (max == Revision::CURRENT || value <= max)
        };
        is_within_bounds(version.revision, self.min_mod_revision, self.max_mod_revision)
            && is_within_bounds(version.create_revision, self.min_create_revision, self.max_create_revision)
    }

    // A target other than the key sorts ascending by default. Ties stay in key order.
    fn sort(&self, store: &Store, key_versions: &mut Vec<KeyVersion<'_>>, limit: usize) {
        let sort_key: fn(&Version) -> i64 = match self.sort_target {
            SortTarget::Key if self.sort_order == SortOrder::Descend => return key_versions.reverse(),
            SortTarget::Key => return,
            SortTarget::Value => return self.sort_by_value(store, key_versions, limit),
            SortTarget::Version => |version| version.version,
            SortTarget::Create => |version| version.create_revision.0,
            SortTarget::Mod => |version| version.revision.0,
        };
        key_versions.sort_by(|(_, a), (_, b)| self.apply_direction(sort_key(a).cmp(&sort_key(b))));
    }

    /// Keeps the first `limit` keys by value, with at most twice as many values in memory.
    fn sort_by_value(&self, store: &Store, key_versions: &mut Vec<KeyVersion<'_>>, limit: usize) {
        let mut best_entries = Vec::new();
        for batch in key_versions.chunks(limit) {
            best_entries.extend(batch.iter().map(|&key_versions| (store.record(key_versions).key_value().value, key_versions)));
            best_entries.sort_by(|(a, _), (b, _)| self.apply_direction(a.cmp(b)));
            best_entries.truncate(limit);
        }
        *key_versions = best_entries.into_iter().map(|(_, key_versions)| key_versions).collect();
    }

    fn apply_direction(&self, ascending: std::cmp::Ordering) -> std::cmp::Ordering {
        if self.sort_order == SortOrder::Descend { ascending.reverse() } else { ascending }
    }
}
