//! Incremental apply: a command that deletes many keys runs in slices, so that the replica can send heartbeats in between.
//!
//! A range delete, a transaction that contains one, or a lease revocation becomes a [`Job`]: a list of steps that make the same writes in
//! the same order as the direct path. The revision stays open until the last key is deleted, and the replica serves no reads meanwhile.

use crate::budget::Budget;
use crate::command::{Command, DeleteRange, Op, Txn};
use crate::job::{Job, Step};
use crate::reply::{DeleteReply, OpReply, Reply, TxnReply};
use crate::txn::BranchPath;
use crate::{Kv, KvError, Revision};
use std::collections::VecDeque;

/// How many keys one slice deletes. A command that deletes at most this many is applied directly.
pub(crate) const SLICE_KEYS: usize = 4096;

impl Kv {
    /// Plans a job for a validated command, if it deletes more keys than fit into one slice.
    pub(crate) fn plan_job(&mut self, command: &Command, time_ms: u64) -> Result<Option<Job>, KvError> {
        let keys = match command {
            Command::DeleteRange(delete) => self.count_deleted(delete),
            Command::Txn(txn) => self.count_deleted_in_txn(txn),
            Command::LeaseRevoke { id } => self.leases.key_count(*id),
            Command::LeaseExpire { leases } => leases.iter().map(|due| self.leases.key_count(due.id)).sum(),
            _ => 0,
        };
        if keys <= SLICE_KEYS {
            return Ok(None);
        }
        let (mut path, mut steps) = (Vec::new(), VecDeque::new());
        match command {
            Command::DeleteRange(delete) => steps.push_back(Step::Op(Op::DeleteRange(delete.clone()))),
            Command::Txn(txn) => {
                path = self.plan_txn(txn)?;
                flatten_ops(txn, &mut path.clone().into_iter(), &mut steps);
            }
            Command::LeaseRevoke { id } => steps.push_back(Step::DeleteLeaseKeys(self.leases.take_keys(*id)?)),
            Command::LeaseExpire { leases } => steps.extend(leases.iter().map(|&due| Step::Expire(due, time_ms))),
            _ => return Ok(None),
        }
        // Reserve now: a later reallocation would copy the whole vector within one slice.
        self.encoded_changes.reserve(keys.min(self.store.live as usize) + SLICE_KEYS);
        Ok(Some(Job { command: command.clone(), path, steps, replies: Vec::new(), expired: Vec::new() }))
    }

    fn count_deleted(&self, delete: &DeleteRange) -> usize {
        if delete.range_end.is_empty() { 1 } else { self.store.count(&delete.key, &delete.range_end, None) as usize }
    }

    /// Estimates the deleted keys from both branches. Stops counting once the transaction is known to be large.
    fn count_deleted_in_txn(&self, txn: &Txn) -> usize {
        txn.success.iter().chain(&txn.failure).fold(0, |keys, op| match op {
            Op::DeleteRange(delete) if keys <= SLICE_KEYS => keys + self.count_deleted(delete),
            Op::Txn(inner) if keys <= SLICE_KEYS => keys + self.count_deleted_in_txn(inner),
            _ => keys,
        })
    }

    /// Runs one slice of a job. Returns the reply once the job is complete.
    pub(crate) fn advance_job(&mut self, job: &mut Job, budget: &mut Budget) -> Option<Reply> {
        let end = self.store.written.len() + SLICE_KEYS;
        while self.store.written.len() < end {
            let Some(step) = job.steps.pop_front() else { return Some(self.job_reply(job)) };
            if let Some(rest) = self.run_step(step, job, budget) {
                job.steps.push_front(rest);
            }
        }
        self.encode_changes();
        None
    }

    /// Runs a step and returns its unfinished remainder.
    fn run_step(&mut self, step: Step, job: &mut Job, budget: &mut Budget) -> Option<Step> {
        match step {
            Step::Op(Op::DeleteRange(delete)) => {
                let reply = DeleteReply { prev_kvs: self.previous_values(&delete, budget), ..DeleteReply::default() };
                return Some(Step::DeleteRange(delete, reply));
            }
            Step::Op(op) => job.replies.push(self.execute_op(&op, &mut BranchPath::default(), budget)),
            Step::DeleteRange(delete, mut reply) => {
                let deleted = self.delete_keys(&delete, SLICE_KEYS);
                reply.deleted += deleted.len() as u64;
                if let Some(last) = deleted.get(SLICE_KEYS - 1) {
                    return Some(Step::DeleteRange(DeleteRange { key: [last, &[0][..]].concat().into(), ..delete }, reply));
                }
                job.replies.push(OpReply::DeleteRange(DeleteReply { revision: self.store.visible_revision(), ..reply }));
            }
            Step::Expire(due, time_ms) if self.leases.is_still_due(due, time_ms) => {
                job.expired.push(due.id);
                return self.leases.take_keys(due.id).ok().map(Step::DeleteLeaseKeys);
            }
            Step::Expire(..) => {}
            Step::DeleteLeaseKeys(mut keys) => {
                for key in keys.by_ref().take(SLICE_KEYS) {
                    self.store.write(&key, None);
                }
                if keys.len() > 0 {
                    return Some(Step::DeleteLeaseKeys(keys));
                }
                self.store.commit();
            }
        }
        None
    }

    fn job_reply(&self, job: &mut Job) -> Reply {
        let (revision, mut replies) = (self.store.visible_revision(), std::mem::take(&mut job.replies).into_iter());
        match &job.command {
            Command::Txn(txn) => {
                Reply::Txn(TxnReply { revision, ..nest_replies(txn, &mut std::mem::take(&mut job.path).into_iter(), &mut replies) })
            }
            Command::LeaseExpire { .. } => Reply::LeasesExpired { revision, ids: std::mem::take(&mut job.expired) },
            _ => match replies.next() {
                Some(OpReply::DeleteRange(reply)) => Reply::DeleteRange(reply),
                _ => Reply::Done { revision },
            },
        }
    }
}

/// Lists the operations on a transaction's path, in order.
fn flatten_ops(txn: &Txn, path: &mut BranchPath, steps: &mut VecDeque<Step>) {
    for op in txn.branch(path.next().expect("the path has a branch for every transaction")) {
        match op {
            Op::Txn(inner) => flatten_ops(inner, path, steps),
            op => steps.push_back(Step::Op(op.clone())),
        }
    }
}

/// Restores the transaction's nesting in the flat list of replies.
fn nest_replies(txn: &Txn, path: &mut BranchPath, flat: &mut impl Iterator<Item = OpReply>) -> TxnReply {
    let succeeded = path.next().expect("the path has a branch for every transaction");
    let reply = |op: &Op| match op {
        Op::Txn(inner) => OpReply::Txn(nest_replies(inner, path, flat)),
        _ => flat.next().expect("a reply for every operation"),
    };
    TxnReply { revision: Revision(0), succeeded, replies: txn.branch(succeeded).iter().map(reply).collect() }
}
