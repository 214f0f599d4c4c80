//! Reading keys.

use crate::auth::Asker;
use crate::budget::{ANSWER_BYTES_MAX, Budget, Oversized};
use crate::check::check_range;
use crate::command::{Query, RangeQuery, SortOrder, SortTarget};
use crate::index::Version;
use crate::kv::KEY_OVERHEAD_BYTES;
use crate::reply::RangeAnswer;
use crate::store::{Found, Store};
use crate::{KeyValue, Kv, KvError, LeaseId, Ordering, Revision, StoredValue};
use bytes::Bytes;

/// How many bytes of a [`LazyRange`] are read from the disk at once.
const EAGER_BYTES: usize = 64 << 10;

/// The answer to a range, of which some values are still to be read. So an answer may be larger than memory.
#[derive(Debug, Clone, Default)]
pub struct LazyRange {
    /// The answer, in which those values are empty.
    pub answer: RangeAnswer,
    /// Those values, in order, each with its place among the answer's keys.
    pub stored: Vec<(usize, StoredValue)>,
}

impl LazyRange {
    /// Appends the next part of the same range.
    pub fn extend(&mut self, part: Self) {
        self.stored.extend(part.stored.into_iter().map(|(at, value)| (self.answer.kvs.len() + at, value)));
        self.answer.kvs.extend(part.answer.kvs);
        self.answer.more = part.answer.more;
    }
}

impl Kv {
    /// The keys of a range, at a revision.
    pub fn range(&self, query: &RangeQuery) -> Result<RangeAnswer, KvError> {
        self.range_within(query, &mut Budget::unlimited())
    }

    pub(crate) fn range_within(&self, query: &RangeQuery, budget: &mut Budget) -> Result<RangeAnswer, KvError> {
        check_range(query)?;
        self.check_readable(query.revision)?;
        Ok(self.range_in(query, budget))
    }

    /// Checks that a range which is [read lazily](Self::range_lazily_as) fits into memory. Only sorting by value holds values.
    ///
    /// # Errors
    /// If the sort would hold more than [`ANSWER_BYTES_MAX`].
    pub fn check_sort_size(&self, query: &RangeQuery) -> Result<(), Oversized> {
        let fits =
            query.sort_target != SortTarget::Value || query.count_only || query.sort_bytes(&self.candidates(query).0) <= ANSWER_BYTES_MAX;
        if fits { Ok(()) } else { Err(Oversized::read_only(self.revision())) }
    }

    /// A range, if the account may read it, without most of the values that are on the disk only.
    ///
    /// With `keys_max` it is a part: the first keys in key order, and whether there are more. That ignores the query's limit and order, and
    /// counts nothing.
    pub fn range_lazily_as(&self, asker: &Asker, query: &RangeQuery, keys_max: Option<usize>) -> Result<LazyRange, KvError> {
        if self.auth.is_enabled() {
            self.authorise_query(asker, &Query::Range(query.clone()))?;
        }
        check_range(query)?;
        self.check_readable(query.revision)?;
        let Some(keys_max) = keys_max else { return Ok(self.select(query, EAGER_BYTES, &mut Budget::unlimited())) };
        let mut keys = self.store.range(&query.key, &query.range_end, query.at());
        let found = keys.by_ref().take(keys_max).collect();
        Ok(self.fill(query, found, keys.next().is_some(), 0, EAGER_BYTES))
    }

    /// One key's current version, without the machinery of a range.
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

    /// The same inside a transaction, where a negative revision does not mean the current one.
    pub(crate) fn check_readable_in_txn(&self, revision: Revision) -> Result<(), KvError> {
        if revision < Revision::CURRENT && revision < self.store.compacted && self.store.ordering == Ordering::Total {
            return Err(KvError::Compacted);
        }
        self.check_readable(revision)
    }

    /// Executes a range that was checked. If it exceeds the budget, the answer is empty.
    pub(crate) fn range_in(&self, query: &RangeQuery, budget: &mut Budget) -> RangeAnswer {
        if budget.is_exceeded() { RangeAnswer::default() } else { self.select(query, usize::MAX, budget).answer }
    }

    /// Finds the keys in the index.
    fn select(&self, query: &RangeQuery, eager_bytes: usize, budget: &mut Budget) -> LazyRange {
        if query.count_only {
            return self.fill(query, Vec::new(), false, self.store.count(&query.key, &query.range_end, query.at()), 0);
        }
        let ((mut found, count), limit) = (self.candidates(query), query.keys_max());
        if query.sort_target == SortTarget::Value && !budget.charge(query.sort_bytes(&found)) {
            return LazyRange::default();
        }
        query.sort(&self.store, &mut found, limit.saturating_add(1));
        let more = found.len() > limit;
        found.truncate(limit);
        let fits = match query.keys_only {
            true => found.iter().all(|(key, _)| budget.charge(key.len() + KEY_OVERHEAD_BYTES)),
            false => budget.charge_records(found.iter().map(|(_, version)| *version)),
        };
        if fits { self.fill(query, found, more, count as u64, eager_bytes) } else { LazyRange::default() }
    }

    /// The keys among which a range's answer is chosen, and how many keys the range has.
    fn candidates<'a>(&'a self, query: &'a RangeQuery) -> (Vec<Found<'a>>, usize) {
        let mut keys = self.store.range(&query.key, &query.range_end, query.at());
        let mut found: Vec<Found<'_>>;
        let count;
        if query.is_in_default_order() && !query.is_filtered() {
            // One more than asked for tells whether there are more; the rest is only counted.
            found = keys.by_ref().take(query.keys_max().saturating_add(1)).collect();
            count = found.len() + keys.count();
        } else {
            found = keys.collect();
            count = found.len();
            found.retain(|(_, version)| query.passes(version));
        }
        (found, count)
    }

    /// Gives the keys their values. Beyond `eager_bytes` it leaves those that are not in memory for later.
    fn fill(&self, query: &RangeQuery, found: Vec<Found<'_>>, more: bool, count: u64, eager_bytes: usize) -> LazyRange {
        let (mut stored, mut bytes) = (Vec::new(), 0);
        let key_value = |(at, (key, version)): (usize, Found<'_>)| {
            let bare = |lease| KeyValue {
                key: Bytes::copy_from_slice(key),
                value: Bytes::new(),
                create_revision: version.create,
                mod_revision: version.revision,
                version: version.version,
                lease,
            };
            if query.keys_only {
                // etcd answers from its index, which has no leases. To sort by values it reads the records whole.
                return bare(if query.sort_target == SortTarget::Value { version.lease } else { LeaseId::NONE });
            }
            bytes += version.record_bytes();
            if bytes > eager_bytes
                && let Some(value) = self.store.values.deferred(key, version)
            {
                stored.push((at, value));
                return bare(version.lease);
            }
            self.store.record((key, version)).key_value()
        };
        let kvs = found.into_iter().enumerate().map(key_value).collect();
        LazyRange { answer: RangeAnswer { revision: self.store.seen(), kvs, more, count }, stored }
    }
}

impl RangeQuery {
    /// Whether no order is asked for, or that of the keys. The limit then says which keys are looked at, and a target without an order
    /// sorts only those (and the one that tells that there are more), as in etcd.
    pub fn is_in_default_order(&self) -> bool {
        self.sort_order == SortOrder::None || (self.sort_target == SortTarget::Key && self.sort_order == SortOrder::Ascend)
    }

    /// Whether results are filtered by their revisions.
    pub fn is_filtered(&self) -> bool {
        [self.min_mod_revision, self.max_mod_revision, self.min_create_revision, self.max_create_revision]
            .iter()
            .any(|&bound| bound != Revision::CURRENT)
    }

    fn at(&self) -> Option<Revision> {
        Some(self.revision).filter(|&at| at > Revision::CURRENT)
    }

    fn keys_max(&self) -> usize {
        usize::try_from(self.limit).ok().filter(|&limit| limit > 0).unwrap_or(usize::MAX)
    }

    /// The most bytes that [`sort_by_value`](Self::sort_by_value) holds at once.
    fn sort_bytes(&self, found: &[Found<'_>]) -> usize {
        let sizes = || found.iter().map(|(_, version)| version.record_bytes());
        let held = self.keys_max().saturating_add(1).saturating_mul(2);
        sizes().sum::<usize>().min(sizes().max().unwrap_or(0).saturating_mul(held))
    }

    fn passes(&self, view: &Version) -> bool {
        let within = |value: Revision, min: Revision, max: Revision| {
            (min == Revision::CURRENT || value >= min) && (max == Revision::CURRENT || value <= max)
        };
        within(view.revision, self.min_mod_revision, self.max_mod_revision)
            && within(view.create, self.min_create_revision, self.max_create_revision)
    }

    // A target other than the key with no order means ascending. Equal ones stay in key order.
    fn sort(&self, store: &Store, found: &mut Vec<Found<'_>>, wanted: usize) {
        let number: fn(&Version) -> i64 = match self.sort_target {
            SortTarget::Key if self.sort_order == SortOrder::Descend => return found.reverse(),
            SortTarget::Key => return,
            SortTarget::Value => return self.sort_by_value(store, found, wanted),
            SortTarget::Version => |version| version.version,
            SortTarget::Create => |version| version.create.0,
            SortTarget::Mod => |version| version.revision.0,
        };
        found.sort_by(|(_, a), (_, b)| self.directed(number(a).cmp(&number(b))));
    }

    /// Leaves the first `wanted`, and holds the values of twice as many at most.
    fn sort_by_value(&self, store: &Store, found: &mut Vec<Found<'_>>, wanted: usize) {
        let mut first = Vec::new();
        for more in found.chunks(wanted) {
            first.extend(more.iter().map(|&found| (store.record(found).key_value().value, found)));
            first.sort_by(|(a, _), (b, _)| self.directed(a.cmp(b)));
            first.truncate(wanted);
        }
        *found = first.into_iter().map(|(_, found)| found).collect();
    }

    fn directed(&self, ascending: std::cmp::Ordering) -> std::cmp::Ordering {
        if self.sort_order == SortOrder::Descend { ascending.reverse() } else { ascending }
    }
}
