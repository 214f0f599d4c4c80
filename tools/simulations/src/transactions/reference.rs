//! `Reference` is one store's share of the reference store: a plain map without locks.

use bytes::Bytes;
use concur_kv::{LeaseId, Op, RangeAnswer, RangeQuery, Target, Txn};
use std::collections::BTreeMap;

pub(super) const KEY_COUNT: u64 = 4;
/// Every key and value begins with this text and the index of its store, or of its shard's route.
pub(super) const MARKER: &str = "store-";
/// In the workload's parts and in the reference, this lease stands for a TTL of [`TTL_S`].
pub(super) const EXPIRING: LeaseId = LeaseId(-1);
pub(super) const TTL_S: i64 = 1;

/// The keys and values that each read of a request returns.
pub(super) type Reads = Vec<Vec<(Bytes, Bytes)>>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Reference(pub(super) BTreeMap<Bytes, (Bytes, LeaseId)>);

impl Reference {
    pub(super) fn value(&self, key: &Bytes) -> Option<Bytes> {
        self.0.get(key).map(|(value, _)| value.clone())
    }

    pub(super) fn lease(&self, key: &Bytes) -> LeaseId {
        self.0.get(key).map_or(LeaseId::NONE, |(_, lease)| *lease)
    }

    /// The workload's conditions require a value, or that the key is absent.
    pub(super) fn satisfies(&self, txn: &Txn) -> bool {
        txn.compare
            .iter()
            .all(|compare| self.value(&compare.key) == if let Target::Value(value) = &compare.target { Some(value.clone()) } else { None })
    }

    pub(super) fn read(&self, txn: &Txn) -> Reads {
        self.clone().apply(txn)
    }

    /// Applies the operations in order.
    pub(super) fn apply(&mut self, txn: &Txn) -> Reads {
        let mut reads = Vec::new();
        for op in &txn.success {
            match op {
                Op::Put(put) => drop(self.0.insert(put.key.clone(), (put.value.clone(), put.lease))),
                Op::DeleteRange(delete) => self.0.retain(|key, _| !is_in_range(key, &delete.key, &delete.range_end)),
                Op::Range(range) => {
                    let entries = self.0.iter().filter(|(key, _)| is_in_range(key, &range.key, &range.range_end));
                    reads.push(entries.take(limit_of(range)).map(|(key, (value, _))| (key.clone(), value.clone())).collect());
                }
                Op::Txn(_) => {}
            }
        }
        reads
    }
}

/// A store's key or value with this number.
pub(super) fn marked(group: usize, number: u64) -> Bytes {
    format!("{MARKER}{group}/{number}").into()
}

pub(super) fn reads_of<'a>(answers: impl IntoIterator<Item = &'a RangeAnswer>) -> Reads {
    answers.into_iter().map(|answer| answer.kvs.iter().map(|kv| (kv.key.clone(), kv.value.clone())).collect()).collect()
}

pub(super) fn limit_of(range: &RangeQuery) -> usize {
    if range.limit > 0 { range.limit as usize } else { usize::MAX }
}

fn is_in_range(key: &Bytes, start: &Bytes, end: &Bytes) -> bool {
    key == start || (start..end).contains(&key)
}
