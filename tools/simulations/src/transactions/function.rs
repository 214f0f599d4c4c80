//! `FunctionPart` runs a transaction function's operations in one store, in order, through the real [`TrackedPart`].

use super::reference::{EXPIRING, Reads, TTL_S, limit_of};
use concur_kv::cross_txn::TrackedPart;
use concur_kv::{LeaseId, Op, Put, RangeAnswer, RangeQuery};

pub(super) struct FunctionPart {
    pub(super) tracked: TrackedPart,
    /// The results that the function has seen.
    pub(super) seen: Reads,
    pub(super) completed_count: usize,
}

impl FunctionPart {
    /// Runs the remaining operations until one needs the store, and returns its query. The next call takes the answer.
    pub(super) fn advance(&mut self, ops: &[Op], answer: &mut Option<RangeAnswer>) -> Option<RangeQuery> {
        for op in &ops[self.completed_count..] {
            match op {
                Op::Put(put) if put.lease == EXPIRING => self.tracked.put_with_ttl(Put { lease: LeaseId::NONE, ..put.clone() }, TTL_S),
                Op::Put(put) => self.tracked.put(put.clone()),
                Op::DeleteRange(delete) => self.tracked.delete(delete.key.clone()),
                Op::Range(range) => match self.tracked.get(&range.key).filter(|_| range.range_end.is_empty()) {
                    Some(value) => self.seen.push(Vec::from_iter(value.map(|value| (range.key.clone(), value)))),
                    None => {
                        let query = self.tracked.query(range.key.clone(), range.range_end.clone(), range.limit as u32);
                        let Some(answer) = answer.take() else { return Some(query) };
                        self.seen.push(self.tracked.record(&query, answer).into_iter().take(limit_of(range)).collect());
                    }
                },
                Op::Txn(_) => unreachable!("the workload nests no transactions"),
            }
            self.completed_count += 1;
        }
        None
    }
}
