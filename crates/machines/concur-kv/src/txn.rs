//! Transaction execution.
//!
//! A transaction runs in three phases. First, all compares on the path taken, including nested ones, are evaluated against the state before
//! the transaction. Second, every operation on that path is checked. Third, the operations are applied in order, and each sees the earlier
//! writes. The third phase cannot fail.

use crate::budget::Budget;
use crate::command::{Compare, Op, Relation, Target, Txn};
use crate::reply::{OpReply, TxnReply};
use crate::store::{KeyVersion, Store};
use crate::validation::check_txn;
use crate::{Kv, KvError, LeaseId, Revision};
use std::cmp::Ordering::{self, Equal, Greater, Less};

/// The branch that each transaction takes, in pre-order.
pub(crate) type BranchPath = std::vec::IntoIter<bool>;

impl Kv {
    pub(crate) fn run_txn(&mut self, txn: &Txn, budget: &mut Budget) -> Result<TxnReply, KvError> {
        let branch_path = self.plan_txn(txn)?;
        let reply = self.execute_txn(txn, &mut branch_path.into_iter(), budget);
        Ok(TxnReply { revision: self.store.visible_revision(), ..reply })
    }

    /// Executes a read-only transaction.
    ///
    /// # Errors
    ///
    /// [`KvError::NotReadOnly`] if the transaction writes, or an error if it is invalid or reads a revision that is not readable.
    pub fn read_txn(&self, txn: &Txn) -> Result<TxnReply, KvError> {
        self.read_txn_with_budget(txn, &mut Budget::unlimited())
    }

    pub(crate) fn read_txn_with_budget(&self, txn: &Txn, budget: &mut Budget) -> Result<TxnReply, KvError> {
        if !txn.is_read_only() {
            return Err(KvError::NotReadOnly);
        }
        check_txn(txn, self.config.txn_ops_max)?;
        let branch_path = self.plan_txn(txn)?;
        let reply = self.execute_read_txn(txn, &mut branch_path.into_iter(), budget);
        Ok(TxnReply { revision: self.store.visible_revision(), ..reply })
    }

    pub(crate) fn plan_txn(&self, txn: &Txn) -> Result<Vec<bool>, KvError> {
        let mut branch_path = Vec::with_capacity(1);
        self.choose_branches(txn, &mut branch_path);
        self.check_preconditions(txn, &mut branch_path.clone().into_iter())?;
        Ok(branch_path)
    }

    fn choose_branches(&self, txn: &Txn, branch_path: &mut Vec<bool>) {
        let succeeded = txn.compare.iter().all(|compare| self.evaluate_compare(compare));
        branch_path.push(succeeded);
        for op in txn.branch(succeeded) {
            if let Op::Txn(inner) = op {
                self.choose_branches(inner, branch_path);
            }
        }
    }

    pub(crate) fn check_preconditions(&self, txn: &Txn, branch_path: &mut BranchPath) -> Result<(), KvError> {
        let succeeded = branch_path.next().expect("the path has a branch for every transaction");
        txn.branch(succeeded).iter().try_for_each(|op| match op {
            Op::Range(range) => self.check_readable_in_txn(range.revision),
            Op::Put(put) => self.check_put_preconditions(put),
            Op::DeleteRange(_) => Ok(()),
            Op::Txn(inner) => self.check_preconditions(inner, branch_path),
        })
    }

    fn execute_txn(&mut self, txn: &Txn, branch_path: &mut BranchPath, budget: &mut Budget) -> TxnReply {
        let succeeded = branch_path.next().expect("the path has a branch for every transaction");
        let replies = txn.branch(succeeded).iter().map(|op| self.execute_op(op, branch_path, budget)).collect();
        TxnReply { revision: Revision(0), succeeded, replies }
    }

    pub(crate) fn execute_op(&mut self, op: &Op, branch_path: &mut BranchPath, budget: &mut Budget) -> OpReply {
        match op {
            Op::Range(range) => OpReply::Range(self.execute_range(range, budget)),
            Op::Put(put) => OpReply::Put(self.apply_put(put, budget)),
            Op::DeleteRange(delete) => OpReply::DeleteRange(self.delete_range(delete, budget)),
            Op::Txn(inner) => OpReply::Txn(self.execute_txn(inner, branch_path, budget)),
        }
    }

    fn execute_read_txn(&self, txn: &Txn, branch_path: &mut BranchPath, budget: &mut Budget) -> TxnReply {
        let succeeded = branch_path.next().expect("the path has a branch for every transaction");
        let execute_read = |op: &Op| match op {
            Op::Range(range) => OpReply::Range(self.execute_range(range, budget)),
            Op::Txn(inner) => OpReply::Txn(self.execute_read_txn(inner, branch_path, budget)),
            Op::Put(_) | Op::DeleteRange(_) => unreachable!("the transaction was checked to be read-only"),
        };
        TxnReply { revision: Revision(0), succeeded, replies: txn.branch(succeeded).iter().map(execute_read).collect() }
    }

    pub(crate) fn evaluate_compare(&self, compare: &Compare) -> bool {
        let mut key_versions = self.store.range(&compare.key, &compare.range_end, None).peekable();
        if key_versions.peek().is_none() {
            return compare.evaluate_missing_key();
        }
        key_versions.all(|key_version| compare.evaluate(&self.store, key_version))
    }
}

impl Txn {
    pub(crate) fn branch(&self, succeeded: bool) -> &[Op] {
        if succeeded { &self.success } else { &self.failure }
    }
}

impl Compare {
    fn evaluate(&self, store: &Store, (key, indexed_version): KeyVersion<'_>) -> bool {
        self.relation.matches(match &self.target {
            Target::Version(version) => indexed_version.version.cmp(version),
            Target::Create(revision) => indexed_version.create_revision.cmp(revision),
            Target::Mod(revision) => indexed_version.revision.cmp(revision),
            // Values of different lengths are unequal, so the stored value need not be read.
            Target::Value(value)
                if matches!(self.relation, Relation::Equal | Relation::NotEqual) && indexed_version.value_bytes(key) != value.len() =>
            {
                Less
            }
            Target::Value(value) => store.record((key, indexed_version)).value().cmp(value),
            Target::Lease(lease) => indexed_version.lease.cmp(lease),
        })
    }

    // A missing key has no value to compare with, not even an empty one.
    fn evaluate_missing_key(&self) -> bool {
        self.relation.matches(match &self.target {
            Target::Version(version) => 0.cmp(version),
            Target::Create(revision) | Target::Mod(revision) => Revision(0).cmp(revision),
            Target::Lease(lease) => LeaseId::NONE.cmp(lease),
            Target::Value(_) => return false,
        })
    }
}

impl Relation {
    fn matches(self, ordering: Ordering) -> bool {
        match self {
            Self::Equal => ordering == Equal,
            Self::Greater => ordering == Greater,
            Self::Less => ordering == Less,
            Self::NotEqual => ordering != Equal,
        }
    }
}
