//! Incremental apply: a command that deletes or scans many keys runs in slices, so that the replica can send heartbeats in between.
//!
//! A range delete, a transaction, a lease revocation or an erasure becomes a [`Job`]: a list of steps that make the same
//! writes in the same order as the direct path. The revision stays open until the last key is deleted, and the replica serves no reads meanwhile.

use crate::budget::Budget;
use crate::command::{Command, DeleteRange, Op, Query, Txn};
use crate::cost::{CostEstimate, RECORD_NS};
use crate::job::{Job, Step};
use crate::reply::{Answer, DeleteReply, OpReply, Reply, TxnReply};
use crate::txn::BranchPath;
use crate::{Kv, KvError, Revision};
use std::collections::VecDeque;

/// How many keys one slice deletes. A command that deletes at most this many is applied directly.
pub(crate) const SLICE_KEYS_MAX: usize = 4096;
/// The [cost](crate::cost) at which a slice ends.
pub(crate) const SLICE_NS: u64 = 16_000_000;

impl Kv {
    /// Plans a job for a validated command, if it does not fit into one slice.
    pub(crate) fn plan_job(&mut self, command: &Command, time_ms: u64) -> Result<Option<Job>, KvError> {
        let cost_ns = self.estimate(SLICE_NS, |cost| cost.add_command(command)).ns;
        self.record_work(cost_ns);
        let is_long_txn = cost_ns > SLICE_NS && txn_of(command).is_some();
        let deleted_key_count = match command {
            Command::DeleteRange(delete) => self.count_deleted_keys(delete),
            Command::Erase { key, range_end } => return Ok(Some(Job::for_erasure(key, range_end))),
            Command::Txn(txn) if !is_long_txn => self.count_deleted_keys_in_txn(txn),
            Command::LeaseRevoke { id } => self.leases.key_count(*id),
            Command::LeaseExpire { leases } => leases.iter().map(|due_lease| self.leases.key_count(due_lease.id)).sum(),
            _ => 0,
        };
        if deleted_key_count <= SLICE_KEYS_MAX && !is_long_txn {
            self.record_work(deleted_key_count as u64 * RECORD_NS);
            return Ok(None);
        }
        let mut steps = VecDeque::new();
        match command {
            Command::DeleteRange(delete) => steps.push_back(Step::Op(Op::DeleteRange(delete.clone()))),
            Command::Txn(txn) | Command::Read(Query::Txn(txn)) => steps.extend([Step::ChooseBranches(vec![txn.clone()]), Step::PlanOps]),
            Command::LeaseRevoke { id } => steps.push_back(Step::DeleteLeaseKeys(self.leases.take_keys(*id)?)),
            Command::LeaseExpire { leases } => steps.extend(leases.iter().map(|&due_lease| Step::ExpireLease(due_lease, time_ms))),
            _ => return Ok(None),
        }
        // Reserve now: a later reallocation would copy the whole vector within one slice.
        self.encoded_changes.reserve(deleted_key_count.min(self.store.live_key_count as usize) + SLICE_KEYS_MAX);
        Ok(Some(Job { command: command.clone(), branch_path: Vec::new(), steps, replies: Vec::new(), expired_lease_ids: Vec::new() }))
    }

    fn count_deleted_keys(&self, delete: &DeleteRange) -> usize {
        if delete.range_end.is_empty() { 1 } else { self.store.range(&delete.key, &delete.range_end, None).count() }
    }

    /// Estimates the deleted keys from both branches. Stops counting once the transaction is known to be large.
    fn count_deleted_keys_in_txn(&self, txn: &Txn) -> usize {
        txn.success.iter().chain(&txn.failure).fold(0, |key_count, op| match op {
            Op::DeleteRange(delete) if key_count <= SLICE_KEYS_MAX => key_count + self.count_deleted_keys(delete),
            Op::Txn(inner) if key_count <= SLICE_KEYS_MAX => key_count + self.count_deleted_keys_in_txn(inner),
            _ => key_count,
        })
    }

    /// Runs one slice of a job. Returns the reply once the job is complete.
    pub(crate) fn advance_job(&mut self, job: &mut Job, budget: &mut Budget) -> Option<Reply> {
        let slice_end = self.store.written_records.len() + SLICE_KEYS_MAX;
        let mut cost_ns = 0;
        while self.store.written_records.len() < slice_end && cost_ns < SLICE_NS {
            let Some(step) = job.steps.pop_front() else { return Some(self.job_reply(job)) };
            cost_ns += self.estimate(SLICE_NS, |cost| add_step_cost(&step, budget, cost)).ns;
            if let (Step::PlanOps, Some(txn)) = (&step, txn_of(&job.command))
                && let Err(error) = self.check_preconditions(txn, &mut job.branch_path.clone().into_iter())
            {
                return Some(if let Command::Read(_) = job.command { Reply::Read(Answer::Refused(error)) } else { Reply::Refused(error) });
            }
            if let Some(remaining_step) = self.run_step(step, job, budget) {
                let ends_slice = matches!(remaining_step, Step::RemoveVersions(_) | Step::FinishCompaction | Step::PurgeTombstones(_));
                job.steps.push_front(remaining_step);
                if ends_slice {
                    break;
                }
            }
        }
        self.encode_changes();
        None
    }

    /// Runs a step and returns its unfinished remainder.
    fn run_step(&mut self, step: Step, job: &mut Job, budget: &mut Budget) -> Option<Step> {
        match step {
            Step::ChooseBranches(mut txns) => {
                let compares = &mut txns.last_mut()?.compare;
                let succeeded = compares.is_empty();
                if succeeded || !self.evaluate_compare(&compares.remove(0)) {
                    let Txn { success, failure, .. } = txns.pop()?;
                    let ops = if succeeded { success } else { failure };
                    txns.extend(ops.into_iter().rev().filter_map(|op| if let Op::Txn(inner) = op { Some(inner) } else { None }));
                    job.branch_path.push(succeeded);
                }
                return Some(Step::ChooseBranches(txns));
            }
            Step::PlanOps => flatten_ops(txn_of(&job.command)?, &mut job.branch_path.clone().into_iter(), &mut job.steps),
            Step::Op(Op::DeleteRange(delete)) => {
                let reply = DeleteReply { prev_kvs: self.previous_values(&delete, budget), ..DeleteReply::default() };
                return Some(Step::DeleteRange(delete, reply));
            }
            Step::Op(op) => job.replies.push(self.execute_op(&op, &mut BranchPath::default(), budget)),
            Step::DeleteRange(delete, mut reply) => {
                let deleted_keys = self.delete_keys(&delete, SLICE_KEYS_MAX);
                reply.deleted += deleted_keys.len() as u64;
                if let Some(last_key) = deleted_keys.get(SLICE_KEYS_MAX - 1) {
                    return Some(Step::DeleteRange(DeleteRange { key: [last_key, &[0][..]].concat().into(), ..delete }, reply));
                }
                job.replies.push(OpReply::DeleteRange(DeleteReply { revision: self.store.visible_revision(), ..reply }));
            }
            Step::ExpireLease(due_lease, time_ms) if self.admit_expiry(due_lease, time_ms) => {
                job.expired_lease_ids.push(due_lease.id);
                return self.leases.take_keys(due_lease.id).ok().map(Step::DeleteLeaseKeys);
            }
            Step::ExpireLease(..) => {}
            Step::BeginErasure => return Some(self.begin_erasure(&job.command)),
            Step::RemoveVersions(mut removal) => {
                if !removal.advance(&mut self.store, SLICE_KEYS_MAX) {
                    return Some(Step::RemoveVersions(removal));
                }
                self.store.drop_compacted_empty_revisions();
            }
            Step::FinishCompaction => {
                self.continue_compaction(SLICE_KEYS_MAX);
                self.store.drop_compacted_empty_revisions();
                return self.is_compacting().then_some(Step::FinishCompaction);
            }
            Step::PurgeTombstones(from) => return self.purge_tombstones_from(&from, SLICE_KEYS_MAX).map(Step::PurgeTombstones),
            Step::DeleteLeaseKeys(mut keys) => {
                for key in keys.by_ref().take(SLICE_KEYS_MAX) {
                    self.store.write(&key, None);
                }
                if keys.len() > 0 {
                    return Some(Step::DeleteLeaseKeys(keys));
                }
                self.store.commit_revision();
            }
        }
        None
    }

    fn job_reply(&self, job: &mut Job) -> Reply {
        let (revision, mut replies) = (self.store.visible_revision(), std::mem::take(&mut job.replies).into_iter());
        match &job.command {
            Command::Txn(txn) | Command::Read(Query::Txn(txn)) => {
                let reply = TxnReply { revision, ..nest_replies(txn, &mut std::mem::take(&mut job.branch_path).into_iter(), &mut replies) };
                if let Command::Read(_) = job.command { Reply::Read(Answer::Txn(reply)) } else { Reply::Txn(reply) }
            }
            Command::LeaseExpire { .. } => Reply::LeasesExpired { revision, ids: std::mem::take(&mut job.expired_lease_ids) },
            _ => match replies.next() {
                Some(OpReply::DeleteRange(reply)) => Reply::DeleteRange(DeleteReply { revision, ..reply }),
                _ => Reply::Done { revision },
            },
        }
    }
}

fn txn_of(command: &Command) -> Option<&Txn> {
    if let Command::Txn(txn) | Command::Read(Query::Txn(txn)) = command { Some(txn) } else { None }
}

fn add_step_cost(step: &Step, budget: &Budget, cost: &mut CostEstimate<'_>) {
    match step {
        Step::ChooseBranches(txns) => txns.last().and_then(|txn| txn.compare.first()).into_iter().for_each(|next| cost.add_compare(next)),
        Step::Op(Op::Range(_)) if budget.is_exceeded() => {}
        Step::Op(op) => cost.add_op(op),
        _ => {}
    }
}

/// Lists the operations on a transaction's path, in order.
fn flatten_ops(txn: &Txn, branch_path: &mut BranchPath, steps: &mut VecDeque<Step>) {
    for op in txn.branch(branch_path.next().expect("the path has a branch for every transaction")) {
        match op {
            Op::Txn(inner) => flatten_ops(inner, branch_path, steps),
            op => steps.push_back(Step::Op(op.clone())),
        }
    }
}

/// Restores the transaction's nesting in the flat list of replies.
fn nest_replies(txn: &Txn, branch_path: &mut BranchPath, flat_replies: &mut impl Iterator<Item = OpReply>) -> TxnReply {
    let succeeded = branch_path.next().expect("the path has a branch for every transaction");
    let reply_for = |op: &Op| match op {
        Op::Txn(inner) => OpReply::Txn(nest_replies(inner, branch_path, flat_replies)),
        _ => flat_replies.next().expect("every operation on the path has a reply"),
    };
    TxnReply { revision: Revision(0), succeeded, replies: txn.branch(succeeded).iter().map(reply_for).collect() }
}
