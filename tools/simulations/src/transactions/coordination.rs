//! Drives a client's transaction: its function, the real coordinator, and a snapshot's reads from the history.

use super::clients::{Action, range_read};
use super::function::FunctionPart;
use super::ledger::require;
use super::network::{cross_request, user};
use super::reference::{EXPIRING, Reads, TTL_S};
use super::world::{Operation, Stage, Style, Transaction, World, store_id, store_of};
use crate::transactions::network::NetworkExt;
use crate::transactions::workload::WorkloadExt;
use bytes::Bytes;
use concur_base::Wire;
use concur_kv::cross_txn::{
    Age, Coordinator, CrossCommand, CrossReply, Decision, Guard, PartResult, SNAPSHOT_LEVEL, Step, TrackedPart, TxnId, TxnOutcome,
};
use concur_kv::{Answer, KvError, LeaseId, Op, ROOT, RangeAnswer, RangeQuery, Reply, Revision, Target, Txn};
use concur_simulator::{Violation, group_index};
use easy_ext::ext;
use std::collections::BTreeSet;
use std::time::Duration;

#[ext(CoordinationExt)]
pub(super) impl World<'_> {
    /// A transaction whose home is the first of its groups.
    fn transaction(&mut self, style: Style, groups: Vec<usize>, parts: Vec<Txn>) -> Option<Operation> {
        let node = self.choose_member(groups[0])?;
        let ticket = store_of(self.nodes[node].replica(groups[0])?).cross_status().ticket;
        let mut txn = Transaction {
            style,
            stage: self.start_function(&groups, &parts),
            groups,
            parts,
            ticket,
            age: Age { started_ms: self.wall_ms(node), nonce: self.next_id().into() },
            timeout: self.operation_timeout(),
            has_turn: false,
            locked_groups: BTreeSet::new(),
            reserved_groups: BTreeSet::new(),
            may_have_written: false,
        };

        if style != Style::Function {
            let parts = txn.groups.iter().zip(&txn.parts).map(|(&group, part)| with_ttls(self.with_revisions(group, part))).collect();
            txn.stage = self.start_commit(&txn, parts, &[]);
        }
        Some(Operation::Transaction(Box::new(txn)))
    }

    fn advance_coordination(&mut self, txn: &mut Transaction, replies: &[Option<Bytes>], elapsed: Duration) -> Result<Action, Violation> {
        match &mut txn.stage {
            Stage::Running(runs) => {
                let mut answer = replies.first().and_then(Option::as_ref).and_then(range_answer);
                for ((run, part), &group) in runs.iter_mut().zip(&txn.parts).zip(&txn.groups) {
                    if let Some(query) = run.advance(&part.success, &mut answer) {
                        return Ok(Action::Send(vec![(group, range_read(query))]));
                    }
                }
                let (parts, seen): (_, Vec<_>) = runs.drain(..).map(|run| (run.tracked.finish(), run.seen)).unzip();
                txn.stage = self.start_commit(txn, parts, &seen);
                Ok(Action::Sleep(Duration::ZERO))
            }
            Stage::Committing(coordinator) => {
                let replies = Vec::from_iter(replies.iter().map(|reply| reply.as_ref().map(CrossReply::decode)));
                let (step, id) = (coordinator.advance(replies.clone(), elapsed), coordinator.id());
                (txn.ticket, txn.has_turn) = (coordinator.ticket(), coordinator.has_turn());
                replies.iter().flatten().for_each(|reply| txn.record_reply(reply));
                match step {
                    Step::Send(commands) => Ok(self.send_commands(txn, commands)),
                    Step::Sleep(delay) => Ok(Action::Sleep(delay)),
                    Step::Done(outcome) => self.end_commit(txn, id, outcome),
                }
            }
            Stage::ReadingHistory { id, results, queried_parts } => {
                for (&part, reply) in queried_parts.iter().zip(replies) {
                    let Some(answer) = reply.as_ref().and_then(range_answer) else { return Ok(Action::Finish { has_succeeded: false }) };
                    results[part].reads.get_or_insert_default().push(answer);
                    self.coverage.insert("snapshot read from the history");
                }
                self.run.ledger.check_snapshot(*id, results)?;
                Ok(Action::Finish { has_succeeded: true })
            }
        }
    }

    fn start_function(&self, groups: &[usize], parts: &[Txn]) -> Stage {
        let start = |(&group, part): (&usize, &Txn)| {
            let mut tracked = TrackedPart::new(store_id(group), self.run.groups[group].ordering);
            tracked.require(part.compare.clone());
            FunctionPart { tracked, seen: Vec::new(), completed_count: 0 }
        };
        Stage::Running(groups.iter().zip(parts).map(start).collect())
    }

    /// Replaces some conditions on values by conditions on their revisions, which are equivalent because no value is written twice.
    fn with_revisions(&mut self, group: usize, part: &Txn) -> Txn {
        let mut part = part.clone();
        for condition in &mut part.compare {
            let entry = self.choose_member(group).and_then(|node| store_of(self.nodes[node].replica(group)?).get(&condition.key));
            if let Some(entry) = entry.filter(|entry| condition.target == Target::Value(entry.value.clone()) && self.rng.chance(700_000)) {
                condition.target = Target::Mod(entry.mod_revision);
            }
        }
        part
    }

    fn start_commit(&mut self, txn: &Transaction, parts: Vec<(Txn, Guard)>, seen: &[Reads]) -> Stage {
        let id = TxnId { ticket: txn.ticket, home: store_id(txn.groups[0]), nonce: self.run.ledger.begin(&txn.groups, &txn.parts, seen) };
        let (parts, guards) = parts.into_iter().unzip();
        let coordinator = Coordinator::new(parts, 0, id, txn.age.started_ms, txn.timeout).expect("the parts are valid");
        Stage::Committing(Box::new(match txn.style {
            Style::Legacy => coordinator,
            Style::Conditional => coordinator.with_guards(txn.age, guards),
            Style::Function => coordinator.with_guards(txn.age, guards).for_function(txn.has_turn),
        }))
    }

    fn send_commands(&mut self, txn: &mut Transaction, commands: Vec<(usize, CrossCommand)>) -> Action {
        let mut requests = Vec::new();
        for (part, command) in commands {
            let group = txn.groups[part];
            txn.record_command(group, &command);
            if let CrossCommand::Unlock { id, vote: Some(_) } = command {
                self.run.ledger.record_instant(id);
            }
            // During an upgrade, a member that is behind still logs commands with their earlier meaning.
            let level = SNAPSHOT_LEVEL - u32::from(self.rng.chance(300_000));
            requests.push((group, cross_request(group, &user(ROOT), &command, level)));
        }
        Action::Send(requests)
    }

    fn end_commit(&mut self, txn: &mut Transaction, id: TxnId, outcome: TxnOutcome) -> Result<Action, Violation> {
        self.note(0, |_| format!("{id} ends with {outcome:?}"));
        txn.check_releases(id, &outcome)?;
        match outcome {
            TxnOutcome::Committed { parts, .. } if txn.style != Style::Legacy && txn.is_read_only() => {
                return Ok(self.read_history(txn, id, parts));
            }
            _ => self.run.ledger.check_outcome(id, &outcome)?,
        }

        // The turn is left to expire.
        if txn.has_turn && !self.run.ledger.latest(txn.groups[0]).satisfies(&txn.parts[0]) {
            self.coverage.insert("required lock lost");
        } else if txn.has_turn {
            self.coverage.insert("function ran again");
            txn.stage = self.start_function(&txn.groups, &txn.parts);
            return Ok(Action::Sleep(Duration::ZERO));
        }
        Ok(Action::Finish { has_succeeded: matches!(outcome, TxnOutcome::Committed { .. }) })
    }

    /// Treats some of a snapshot's reads as too large for `Lock`.
    fn read_history(&mut self, txn: &mut Transaction, id: TxnId, mut results: Vec<PartResult>) -> Action {
        let (mut requests, mut queried_parts) = (Vec::new(), Vec::new());
        for (part, result) in results.iter_mut().enumerate().filter(|_| txn.style == Style::Conditional && self.rng.chance(500_000)) {
            if let (Some(revision @ Revision(1..)), [Op::Range(range)]) = (result.revision, &txn.parts[part].success[..]) {
                result.reads = None;
                requests.push((txn.groups[part], range_read(RangeQuery { revision, ..range.clone() })));
                queried_parts.push(part);
            }
        }

        txn.stage = Stage::ReadingHistory { id, results, queried_parts };
        if requests.is_empty() { Action::Sleep(Duration::ZERO) } else { Action::Send(requests) }
    }
}

impl Transaction {
    fn is_read_only(&self) -> bool {
        self.parts.iter().all(Txn::is_read_only)
    }

    fn record_command(&mut self, group: usize, command: &CrossCommand) {
        match command {
            CrossCommand::Commit { .. } | CrossCommand::CommitGuarded { .. } => self.may_have_written = !self.is_read_only(),
            CrossCommand::Resolve { .. } | CrossCommand::Unlock { .. } => _ = self.locked_groups.remove(&group),
            CrossCommand::Reserve { .. } => _ = self.reserved_groups.insert(group),
            CrossCommand::Release { .. } => _ = self.reserved_groups.remove(&group),
            _ => {}
        }
    }

    fn record_reply(&mut self, reply: &CrossReply) {
        match reply {
            CrossReply::Prepared { vote, .. } | CrossReply::Locked { vote, .. } if self.groups.len() > 1 => {
                self.locked_groups.insert(group_index(vote.store.group));
            }
            CrossReply::Decided { decision: Decision::Committed(_), .. } if self.style != Style::Legacy => {
                self.reserved_groups.remove(&self.groups[0]);
            }
            CrossReply::NotApplied => self.may_have_written = false,
            _ => {}
        }
    }

    /// Only a write whose `Commit` may have reached the home may leave locks behind.
    fn check_releases(&self, id: TxnId, outcome: &TxnOutcome) -> Result<(), Violation> {
        let (locked, reserved) = (&self.locked_groups, &self.reserved_groups);
        let are_locks_valid = if matches!(outcome, TxnOutcome::Unknown { .. }) { self.may_have_written } else { locked.is_empty() };
        require(are_locks_valid && (self.has_turn || reserved.is_empty()), "release", || {
            format!("{id} ended with {outcome:?}, locks in the stores {locked:?} and reservations in {reserved:?}")
        })
    }
}

/// Moves the TTLs of the workload's puts to a guard.
fn with_ttls(mut part: Txn) -> (Txn, Guard) {
    let mut guard = Guard::default();
    for (index, op) in (0..).zip(&mut part.success) {
        if let Op::Put(put) = op
            && put.lease == EXPIRING
        {
            put.lease = LeaseId::NONE;
            guard.ttls.insert(index, TTL_S);
        }
    }
    (part, guard)
}

/// `None` if an erasure has compacted the revision.
fn range_answer(reply: &Bytes) -> Option<RangeAnswer> {
    match Reply::from_bytes(reply) {
        Ok(Reply::Read(Answer::Range(answer))) => Some(answer),
        Ok(Reply::Read(Answer::Refused(KvError::Compacted))) => None,
        reply => panic!("a valid range got {reply:?}"),
    }
}
