//! Estimates of the time that a request takes, in nanoseconds, computed from the index alone.
//!
//! Only work that is not proportional to the request's size counts. An estimate decides whether a request is
//! [admitted](crate::admission) and where it [yields](crate::incremental_apply), and never affects the result of a logged command.

use crate::Kv;
use crate::command::{Command, Compare, Op, Put, Query, RangeQuery, Relation, SortOrder, SortTarget, Target, Txn};
use std::sync::atomic::Ordering::Relaxed;

/// The cost of visiting a key in the index, and of sorting, hashing or authorising one.
pub(crate) const KEY_NS: u64 = 10;
pub(crate) const PROCESSED_KEY_NS: u64 = 80;
/// The cost of reading or writing a record, and of each of its bytes.
pub(crate) const RECORD_NS: u64 = 1000;
const BYTE_NS: u64 = 2;

/// The cost of a request. Counting stops above a limit, so the estimate is itself cheap.
pub(crate) struct CostEstimate<'a> {
    kv: &'a Kv,
    ns_max: u64,
    pub(crate) ns: u64,
    /// The number of ranges and stored values that the request reads.
    pub(crate) scan_count: u64,
    /// The number of puts so far, each of which may add a key to a later range.
    put_count: u64,
}

impl Kv {
    /// The estimate for everything that `add` adds, which is exact up to `ns_max`.
    pub(crate) fn estimate<'a>(&'a self, ns_max: u64, add: impl FnOnce(&mut CostEstimate<'a>)) -> CostEstimate<'a> {
        let mut estimate = CostEstimate { kv: self, ns_max, ns: 0, scan_count: 0, put_count: 0 };
        add(&mut estimate);
        estimate
    }

    /// Counts work towards the replica's current step.
    pub(crate) fn record_work(&self, ns: u64) {
        self.work_ns.fetch_add(ns, Relaxed);
    }
}

impl CostEstimate<'_> {
    pub(crate) fn add_command(&mut self, command: &Command) {
        match command {
            Command::Put(put) => self.add_put(put),
            Command::DeleteRange(delete) => self.add_keys(&delete.key, &delete.range_end, KEY_NS),
            Command::Txn(txn) => self.add_txn(txn),
            Command::Read(query) => self.add_query(query),
            Command::Forget => self.add_keys(&[], &[0], KEY_NS),
            Command::Auth(_) => self.ns += self.kv.auth.entry_count() * PROCESSED_KEY_NS,
            _ => {}
        }
    }

    pub(crate) fn add_query(&mut self, query: &Query) {
        match query {
            Query::Range(range) => self.add_page(range),
            Query::Txn(txn) => self.add_txn(txn),
            Query::Revalidate { key, range_end, revision } if *revision != self.kv.revision() => self.add_keys(key, range_end, KEY_NS),
            Query::HashAt { .. } => self.add_keys(&[], &[0], PROCESSED_KEY_NS),
            Query::Leases => self.ns += self.kv.leases.len() as u64 * PROCESSED_KEY_NS,
            Query::User { .. } | Query::Users | Query::Role { .. } | Query::Roles => self.ns += self.kv.auth.size_bytes() as u64,
            _ => {}
        }
    }

    /// Counts both branches, because the compares are not evaluated.
    pub(crate) fn add_txn(&mut self, txn: &Txn) {
        txn.compare.iter().for_each(|compare| self.add_compare(compare));
        txn.success.iter().chain(&txn.failure).for_each(|op| self.add_op(op));
    }

    pub(crate) fn add_op(&mut self, op: &Op) {
        match op {
            Op::Range(range) => self.add_range(range),
            Op::Put(put) => self.add_put(put),
            Op::DeleteRange(delete) => self.add_keys(&delete.key, &delete.range_end, KEY_NS),
            Op::Txn(txn) => self.add_txn(txn),
        }
    }

    pub(crate) fn add_compare(&mut self, Compare { key, range_end, relation, target }: &Compare) {
        // A test for equality reads one key's value only if it is as long as the operand.
        let is_bounded_by_operand = range_end.is_empty() && matches!(relation, Relation::Equal | Relation::NotEqual);
        if matches!(target, Target::Value(_)) && !is_bounded_by_operand {
            self.add_values(key, range_end, None)
        } else {
            self.add_keys(key, range_end, KEY_NS)
        }
    }

    fn add_put(&mut self, put: &Put) {
        self.put_count += 1;
        if put.ignore_value || put.ignore_lease {
            self.add_values(&put.key, &[], None);
        }
    }

    /// A query that continues from a cursor visits only a part of its range.
    fn add_page(&mut self, range: &RangeQuery) {
        match self.kv.store.shortcut_visit_count(range, self.ns_max / KEY_NS) {
            Some(visit_count) => self.ns += visit_count * if range.is_filtered() { PROCESSED_KEY_NS } else { KEY_NS },
            None => self.add_range(range),
        }
    }

    /// The response's budget bounds the values that a range returns.
    fn add_range(&mut self, range: &RangeQuery) {
        match (range.sort_target, range.sort_order) {
            (SortTarget::Value, _) => self.add_values(&range.key, &range.range_end, range.read_revision()),
            (SortTarget::Key, _) | (_, SortOrder::None) if !range.is_filtered() => self.add_keys(&range.key, &range.range_end, KEY_NS),
            _ => self.add_keys(&range.key, &range.range_end, PROCESSED_KEY_NS),
        }
    }

    fn add_keys(&mut self, key: &[u8], range_end: &[u8], key_ns: u64) {
        self.scan_count += u64::from(!range_end.is_empty());
        if !range_end.is_empty() && self.ns <= self.ns_max {
            self.ns += (self.kv.store.keys.range_len(key, range_end) as u64 + self.put_count) * key_ns;
        }
    }

    fn add_values(&mut self, key: &[u8], range_end: &[u8], revision: Option<crate::Revision>) {
        self.add_keys(key, range_end, PROCESSED_KEY_NS);
        self.scan_count += u64::from(range_end.is_empty());
        let mut versions = self.kv.store.range(key, range_end, revision);
        while self.ns <= self.ns_max
            && let Some((_, version)) = versions.next()
        {
            self.ns += RECORD_NS + version.size_bytes() * BYTE_NS;
        }
    }
}
