//! `TrackedPart` turns the reads and writes of a transaction function in one store into a part.
//!
//! The function reads current data without locks. The part's conditions hold only if every read would still give the same result, so the
//! function takes effect as if it had run at the instant of its commit.

use super::command::StoreId;
use super::part::Guard;
use crate::footprint::key_span;
use crate::{Compare, DeleteRange, KeyValue, LeaseId, Op, Ordering, Put, RangeAnswer, RangeQuery, Relation, Revision, Target, Txn};
use bytes::Bytes;
use concur_base::Footprint;
use std::collections::BTreeMap;

/// The reads and the buffered writes of one run of a function in one store.
#[derive(Debug)]
pub struct TrackedPart {
    ordering: Ordering,
    conditions: Vec<Compare>,
    guard: Guard,
    /// The single keys that were read.
    values: BTreeMap<Bytes, Option<TrackedValue>>,
    /// `None` deletes the key. A put may have a TTL.
    writes: BTreeMap<Bytes, Option<(Put, Option<i64>)>>,
}

/// A key's value and lease, as a function sees them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TrackedValue {
    /// The value.
    pub value: Bytes,
    /// The lease. A key that the function has written with a TTL has none yet.
    pub lease: LeaseId,
    /// The TTL in seconds, if the function has written the key with one.
    pub ttl_s: Option<i64>,
}

impl TrackedPart {
    /// Starts without reads. The store's id must have been obtained before the first read.
    pub fn new(store: StoreId, ordering: Ordering) -> Self {
        let guard = Guard { store: Some(store), ..Guard::default() };
        Self { ordering, conditions: Vec::new(), guard, values: BTreeMap::new(), writes: BTreeMap::new() }
    }

    /// The value or the absence that the function sees; `None` if the key must first be read.
    pub fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.get_with_lease(key).map(|known| known.map(|tracked| tracked.value))
    }

    /// Like [`get`](Self::get), with the key's lease.
    pub fn get_with_lease(&self, key: &[u8]) -> Option<Option<TrackedValue>> {
        let written = self.writes.get(key).map(|write| write.as_ref().map(TrackedValue::of_put));
        written.or_else(|| self.values.get(key).cloned())
    }

    /// Buffers a put.
    pub fn put(&mut self, put: Put) {
        self.writes.insert(put.key.clone(), Some((put, None)));
    }

    /// Buffers a put without a lease, whose key expires `ttl_s` seconds after it is applied.
    pub fn put_with_ttl(&mut self, put: Put, ttl_s: i64) {
        self.writes.insert(put.key.clone(), Some((put, Some(ttl_s))));
    }

    /// Adds conditions that no read has made, such as a lock's guard.
    pub fn require(&mut self, conditions: impl IntoIterator<Item = Compare>) {
        self.conditions.extend(conditions);
    }

    /// The keys of the latest read or condition.
    pub fn latest_read(&self) -> Footprint {
        let reads = self.conditions.last().map(|condition| key_span(&condition.key, &condition.range_end));
        Footprint::Spans { reads: Vec::from_iter(reads), writes: Vec::new() }
    }

    /// Buffers the deletion of a key.
    pub fn delete(&mut self, key: Bytes) {
        self.writes.insert(key, None);
    }

    /// The `strong` read that finds the first `limit` keys of a range despite the buffered deletions. A limit of 0 finds all.
    pub fn query(&self, key: Bytes, range_end: Bytes, limit: u32) -> RangeQuery {
        let span = key_span(&key, &range_end);
        let deleted_count = self.writes.iter().filter(|(key, write)| write.is_none() && span.contains(key)).count();
        let limit = if limit == 0 { 0 } else { i64::from(limit) + deleted_count as i64 };
        RangeQuery { key, range_end, limit, ..RangeQuery::default() }
    }

    /// Records the answer to a [`query`](Self::query). Returns the keys and values that the function sees, which may exceed its limit.
    pub fn record(&mut self, query: &RangeQuery, answer: RangeAnswer) -> BTreeMap<Bytes, Bytes> {
        self.record_with_leases(query, answer).into_iter().map(|(key, tracked)| (key, tracked.value)).collect()
    }

    /// Like [`record`](Self::record), with the keys' leases.
    pub fn record_with_leases(&mut self, query: &RangeQuery, answer: RangeAnswer) -> BTreeMap<Bytes, TrackedValue> {
        // The keys beyond a limit have not been read, and may change.
        let range_end = match answer.kvs.last() {
            Some(last) if answer.more => [&last.key[..], &[0]].concat().into(),
            _ => query.range_end.clone(),
        };
        if range_end.is_empty() {
            let entry = answer.kvs.first();
            self.require_key(&query.key, entry.map_or(Revision(0), |entry| entry.mod_revision));
            self.values.insert(query.key.clone(), entry.map(TrackedValue::of_stored));
        } else {
            self.require_range(&query.key, &range_end, &answer);
        }

        let span = key_span(&query.key, &range_end);
        let mut visible: BTreeMap<_, _> = answer.kvs.iter().map(|entry| (entry.key.clone(), TrackedValue::of_stored(entry))).collect();
        for (key, write) in self.writes.iter().filter(|(key, _)| span.contains(key)) {
            match write {
                Some(put) => visible.insert(key.clone(), TrackedValue::of_put(put)),
                None => visible.remove(key),
            };
        }
        visible
    }

    /// The part and its guard.
    pub fn finish(self) -> (Txn, Guard) {
        let mut guard = self.guard;
        let mut success = Vec::new();
        for (index, (key, write)) in (0..).zip(self.writes) {
            match write {
                Some((put, ttl_s)) => {
                    guard.ttls.extend(ttl_s.map(|ttl_s| (index, ttl_s)));
                    success.push(Op::Put(put));
                }
                None => success.push(Op::DeleteRange(DeleteRange { key, ..DeleteRange::default() })),
            }
        }
        (Txn { compare: self.conditions, success, failure: Vec::new() }, guard)
    }

    fn require_key(&mut self, key: &Bytes, revision: Revision) {
        self.conditions.push(Compare {
            key: key.clone(),
            range_end: Bytes::new(),
            relation: Relation::Equal,
            target: Target::Mod(revision),
        });
    }

    /// A range is unchanged if it has as many keys as before, and none is newer than the read.
    fn require_range(&mut self, key: &Bytes, range_end: &Bytes, answer: &RangeAnswer) {
        let (relation, target) = match self.ordering {
            Ordering::Total => (Relation::Less, Target::Mod(answer.revision.next())),
            // Revisions of different keys do not compare. The range's own condition is always true, and only carries the count.
            Ordering::PerKey => {
                answer.kvs.iter().for_each(|entry| self.require_key(&entry.key, entry.mod_revision));
                (Relation::Greater, Target::Version(-1))
            }
        };
        self.guard.counts.insert(self.conditions.len() as u32, answer.kvs.len() as u64);
        self.conditions.push(Compare { key: key.clone(), range_end: range_end.clone(), relation, target });
    }
}

impl TrackedValue {
    fn of_stored(entry: &KeyValue) -> Self {
        Self { value: entry.value.clone(), lease: entry.lease, ttl_s: None }
    }

    fn of_put((put, ttl_s): &(Put, Option<i64>)) -> Self {
        Self { value: put.value.clone(), lease: put.lease, ttl_s: *ttl_s }
    }
}
