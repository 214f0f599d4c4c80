//! Range queries.

use crate::auth::Account;
use crate::budget::{ANSWER_BYTES_MAX, Budget, Oversized};
use crate::command::{Query, RangeQuery, SortOrder, SortTarget};
use crate::index::Version;
use crate::kv::KEY_OVERHEAD_BYTES;
use crate::reply::RangeAnswer;
use crate::store::{KeyVersion, Store};
use crate::validation::check_range;
use crate::{KeyValue, Kv, KvError, LeaseId, Ordering, Revision, StoredValue};
use bytes::Bytes;

/// How many bytes of a [`LazyRange`] are read from disk eagerly.
const EAGER_BYTES: usize = 64 << 10;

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
    pub fn extend(&mut self, part: Self) {
        self.stored.extend(part.stored.into_iter().map(|(index, value)| (self.answer.kvs.len() + index, value)));
        self.answer.kvs.extend(part.answer.kvs);
        self.answer.more = part.answer.more;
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
        self.range_within(query, &mut Budget::unlimited())
    }

    pub(crate) fn range_within(&self, query: &RangeQuery, budget: &mut Budget) -> Result<RangeAnswer, KvError> {
        check_range(query)?;
        self.check_readable(query.revision)?;
        Ok(self.execute_range(query, budget))
    }

    /// Checks that a [lazy range](Self::lazy_range_as) can be sorted in memory. Only sorting by value loads values.
    ///
    /// # Errors
    ///
    /// If the sort would need more than [`ANSWER_BYTES_MAX`].
    pub fn check_sort_size(&self, query: &RangeQuery) -> Result<(), Oversized> {
        let fits = query.sort_target != SortTarget::Value
            || query.count_only
            || query.sort_memory_bytes(&self.candidates(query).0) <= ANSWER_BYTES_MAX;
        if fits { Ok(()) } else { Err(Oversized::read_only(self.revision())) }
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
        check_range(query)?;
        self.check_readable(query.revision)?;
        let Some(keys_max) = keys_max else { return Ok(self.select(query, EAGER_BYTES, &mut Budget::unlimited())) };
        let mut keys = self.store.range(&query.key, &query.range_end, query.read_revision());
        let found = keys.by_ref().take(keys_max).collect();
        Ok(self.build_response(query, found, keys.next().is_some(), 0, EAGER_BYTES))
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
        if revision > Revision::CURRENT && revision < self.store.compacted {
            return Err(KvError::Compacted);
        }
        Ok(())
    }

    /// Like `check_readable`, but in a transaction a negative revision does not mean the current one.
    pub(crate) fn check_readable_in_txn(&self, revision: Revision) -> Result<(), KvError> {
        if revision < Revision::CURRENT && revision < self.store.compacted && self.store.ordering == Ordering::Total {
            return Err(KvError::Compacted);
        }
        self.check_readable(revision)
    }

    /// Executes a validated range query. The response is empty if it exceeds the budget.
    pub(crate) fn execute_range(&self, query: &RangeQuery, budget: &mut Budget) -> RangeAnswer {
        if budget.is_exceeded() { RangeAnswer::default() } else { self.select(query, usize::MAX, budget).answer }
    }

    /// Selects the keys from the index and builds the response.
    fn select(&self, query: &RangeQuery, eager_bytes: usize, budget: &mut Budget) -> LazyRange {
        if query.count_only {
            return self.build_response(query, Vec::new(), false, self.store.count(&query.key, &query.range_end, query.read_revision()), 0);
        }
        let ((mut found, count), limit) = (self.candidates(query), query.keys_max());
        if query.sort_target == SortTarget::Value && !budget.charge(query.sort_memory_bytes(&found)) {
            return LazyRange::default();
        }
        query.sort(&self.store, &mut found, limit.saturating_add(1));
        let more = found.len() > limit;
        found.truncate(limit);
        let fits = match query.keys_only {
            true => found.iter().all(|(key, _)| budget.charge(key.len() + KEY_OVERHEAD_BYTES)),
            false => budget.charge_records(found.iter().map(|(_, version)| *version)),
        };
        if fits { self.build_response(query, found, more, count as u64, eager_bytes) } else { LazyRange::default() }
    }

    /// The keys from which the response is selected, and the total number of keys in the range.
    fn candidates<'a>(&'a self, query: &'a RangeQuery) -> (Vec<KeyVersion<'a>>, usize) {
        let mut keys = self.store.range(&query.key, &query.range_end, query.read_revision());
        let mut found: Vec<KeyVersion<'_>>;
        let count;
        if query.is_in_default_order() && !query.is_filtered() {
            // One key beyond the limit determines `more`; the rest are only counted.
            found = keys.by_ref().take(query.keys_max().saturating_add(1)).collect();
            count = found.len() + keys.count();
        } else {
            found = keys.collect();
            count = found.len();
            found.retain(|(_, version)| query.matches_filters(version));
        }
        (found, count)
    }

    /// Loads the values of the keys. Beyond `eager_bytes`, values that are not in memory are deferred.
    fn build_response(&self, query: &RangeQuery, found: Vec<KeyVersion<'_>>, more: bool, count: u64, eager_bytes: usize) -> LazyRange {
        let (mut stored, mut bytes) = (Vec::new(), 0);
        let key_value = |(index, (key, version)): (usize, KeyVersion<'_>)| {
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
            bytes += version.record_bytes();
            if bytes > eager_bytes
                && let Some(value) = self.store.values.deferred(key, version)
            {
                stored.push((index, value));
                return without_value(version.lease);
            }
            self.store.record((key, version)).key_value()
        };
        let kvs = found.into_iter().enumerate().map(key_value).collect();
        LazyRange { answer: RangeAnswer { revision: self.store.visible_revision(), kvs, more, count }, stored }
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

    fn read_revision(&self) -> Option<Revision> {
        Some(self.revision).filter(|&index| index > Revision::CURRENT)
    }

    fn keys_max(&self) -> usize {
        usize::try_from(self.limit).ok().filter(|&limit| limit > 0).unwrap_or(usize::MAX)
    }

    /// The peak memory use of [`sort_by_value`](Self::sort_by_value).
    fn sort_memory_bytes(&self, found: &[KeyVersion<'_>]) -> usize {
        let sizes = || found.iter().map(|(_, version)| version.record_bytes());
        let values_max = self.keys_max().saturating_add(1).saturating_mul(2);
        sizes().sum::<usize>().min(sizes().max().unwrap_or(0).saturating_mul(values_max))
    }

    fn matches_filters(&self, version: &Version) -> bool {
        let within = |value: Revision, min: Revision, max: Revision| {
            (min == Revision::CURRENT || value >= min) && (max == Revision::CURRENT || value <= max)
        };
        within(version.revision, self.min_mod_revision, self.max_mod_revision)
            && within(version.create_revision, self.min_create_revision, self.max_create_revision)
    }

    // A target other than the key sorts ascending by default. Ties stay in key order.
    fn sort(&self, store: &Store, found: &mut Vec<KeyVersion<'_>>, limit: usize) {
        let sort_key: fn(&Version) -> i64 = match self.sort_target {
            SortTarget::Key if self.sort_order == SortOrder::Descend => return found.reverse(),
            SortTarget::Key => return,
            SortTarget::Value => return self.sort_by_value(store, found, limit),
            SortTarget::Version => |version| version.version,
            SortTarget::Create => |version| version.create_revision.0,
            SortTarget::Mod => |version| version.revision.0,
        };
        found.sort_by(|(_, a), (_, b)| self.apply_direction(sort_key(a).cmp(&sort_key(b))));
    }

    /// Keeps the first `limit` keys by value, with at most twice as many values in memory.
    fn sort_by_value(&self, store: &Store, found: &mut Vec<KeyVersion<'_>>, limit: usize) {
        let mut smallest = Vec::new();
        for more in found.chunks(limit) {
            smallest.extend(more.iter().map(|&found| (store.record(found).key_value().value, found)));
            smallest.sort_by(|(a, _), (b, _)| self.apply_direction(a.cmp(b)));
            smallest.truncate(limit);
        }
        *found = smallest.into_iter().map(|(_, found)| found).collect();
    }

    fn apply_direction(&self, ascending: std::cmp::Ordering) -> std::cmp::Ordering {
        if self.sort_order == SortOrder::Descend { ascending.reverse() } else { ascending }
    }
}
