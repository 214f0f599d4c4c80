//! Transactions.
//!
//! A transaction takes three steps. First all compares on the path taken, nested ones included, are evaluated on the state before the
//! transaction. Then every operation on that path is checked. Then the operations are applied in order, and each sees what was written
//! before it. Nothing can fail in the third step.

use crate::budget::Budget;
use crate::check::check_txn;
use crate::command::{Compare, Op, Relation, Target, Txn};
use crate::reply::{OpReply, TxnReply};
use crate::store::{Found, Store};
use crate::{Kv, KvError, LeaseId, Revision};
use std::cmp::Ordering::{self, Equal, Greater, Less};

/// Which branch each transaction takes: the outer one first, then those inside, in order.
pub(crate) type Path = std::vec::IntoIter<bool>;

impl Kv {
    pub(crate) fn txn(&mut self, txn: &Txn, budget: &mut Budget) -> Result<TxnReply, KvError> {
        let path = self.judge_and_check(txn)?;
        let reply = self.execute_txn(txn, &mut path.into_iter(), budget);
        Ok(TxnReply { revision: self.store.seen(), ..reply })
    }

    /// Answers a transaction that writes nothing.
    pub fn read_txn(&self, txn: &Txn) -> Result<TxnReply, KvError> {
        self.read_txn_within(txn, &mut Budget::unlimited())
    }

    pub(crate) fn read_txn_within(&self, txn: &Txn, budget: &mut Budget) -> Result<TxnReply, KvError> {
        if !txn.is_read_only() {
            return Err(KvError::NotReadOnly);
        }
        check_txn(txn, self.config.txn_ops_max)?;
        let path = self.judge_and_check(txn)?;
        let reply = self.answer_txn(txn, &mut path.into_iter(), budget);
        Ok(TxnReply { revision: self.store.seen(), ..reply })
    }

    pub(crate) fn judge_and_check(&self, txn: &Txn) -> Result<Vec<bool>, KvError> {
        let mut path = Vec::with_capacity(1);
        self.judge(txn, &mut path);
        self.check_in_state(txn, &mut path.clone().into_iter())?;
        Ok(path)
    }

    fn judge(&self, txn: &Txn, path: &mut Vec<bool>) {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        path.push(succeeded);
        for op in txn.branch(succeeded) {
            if let Op::Txn(inner) = op {
                self.judge(inner, path);
            }
        }
    }

    fn check_in_state(&self, txn: &Txn, path: &mut Path) -> Result<(), KvError> {
        let succeeded = path.next().expect("a verdict for every transaction");
        txn.branch(succeeded).iter().try_for_each(|op| match op {
            Op::Range(range) => self.check_readable_in_txn(range.revision),
            Op::Put(put) => self.check_put_in_state(put),
            Op::DeleteRange(_) => Ok(()),
            Op::Txn(inner) => self.check_in_state(inner, path),
        })
    }

    fn execute_txn(&mut self, txn: &Txn, path: &mut Path, budget: &mut Budget) -> TxnReply {
        let succeeded = path.next().expect("a verdict for every transaction");
        let replies = txn.branch(succeeded).iter().map(|op| self.execute_op(op, path, budget)).collect();
        TxnReply { revision: Revision(0), succeeded, replies }
    }

    pub(crate) fn execute_op(&mut self, op: &Op, path: &mut Path, budget: &mut Budget) -> OpReply {
        match op {
            Op::Range(range) => OpReply::Range(self.range_in(range, budget)),
            Op::Put(put) => OpReply::Put(self.put_checked(put, budget)),
            Op::DeleteRange(delete) => OpReply::DeleteRange(self.delete_range(delete, budget)),
            Op::Txn(inner) => OpReply::Txn(self.execute_txn(inner, path, budget)),
        }
    }

    fn answer_txn(&self, txn: &Txn, path: &mut Path, budget: &mut Budget) -> TxnReply {
        let succeeded = path.next().expect("a verdict for every transaction");
        let answer = |op: &Op| match op {
            Op::Range(range) => OpReply::Range(self.range_in(range, budget)),
            Op::Txn(inner) => OpReply::Txn(self.answer_txn(inner, path, budget)),
            Op::Put(_) | Op::DeleteRange(_) => unreachable!("refused as it is not read-only"),
        };
        TxnReply { revision: Revision(0), succeeded, replies: txn.branch(succeeded).iter().map(answer).collect() }
    }

    fn holds(&self, compare: &Compare) -> bool {
        let mut records = self.store.range(&compare.key, &compare.range_end, None).peekable();
        if records.peek().is_none() {
            return compare.holds_for_missing();
        }
        records.all(|found| compare.holds_for(&self.store, found))
    }
}

impl Txn {
    pub(crate) fn branch(&self, succeeded: bool) -> &[Op] {
        if succeeded { &self.success } else { &self.failure }
    }
}

impl Compare {
    fn holds_for(&self, store: &Store, (key, view): Found<'_>) -> bool {
        self.relation.holds(match &self.target {
            Target::Version(version) => view.version.cmp(version),
            Target::Create(revision) => view.create.cmp(revision),
            Target::Mod(revision) => view.revision.cmp(revision),
            // Values of different lengths are unequal, which saves reading them.
            Target::Value(value)
                if matches!(self.relation, Relation::Equal | Relation::NotEqual) && view.value_bytes(key) != value.len() =>
            {
                Less
            }
            Target::Value(value) => store.record((key, view)).value().cmp(value),
            Target::Lease(lease) => view.lease.cmp(lease),
        })
    }

    // A missing key has no value to compare with, not even an empty one.
    fn holds_for_missing(&self) -> bool {
        self.relation.holds(match &self.target {
            Target::Version(version) => 0.cmp(version),
            Target::Create(revision) | Target::Mod(revision) => Revision(0).cmp(revision),
            Target::Lease(lease) => LeaseId::NONE.cmp(lease),
            Target::Value(_) => return false,
        })
    }
}

impl Relation {
    fn holds(self, ordering: Ordering) -> bool {
        match self {
            Self::Equal => ordering == Equal,
            Self::Greater => ordering == Greater,
            Self::Less => ordering == Less,
            Self::NotEqual => ordering != Equal,
        }
    }
}
