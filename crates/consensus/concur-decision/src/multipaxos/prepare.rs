//! Phase 1, for all slots at once.
//!
//! The candidate requests the votes from its first undecided slot on. An acceptor durably promises the ballot and reports its last vote or
//! the decision for each slot, as many as fit in one message. The candidate then requests the rest. The promise prevents the acceptor from
//! adding votes below the ballot between two chunks, so all chunks form one consistent response. The acceptor keeps no state between
//! chunks, and the candidate re-requests a lost chunk.
//!
//! The slots below an acceptor's base are decided and compacted, so it cannot report their values. The candidate therefore leads only once
//! it knows every slot below the bases of all acceptors in its quorum, from other reports or from a snapshot. From the highest base on it
//! has a quorum's votes in every slot.

use super::messages::{Message, SlotReport};
use super::state::{Candidate, MultiPaxos, PromiseProgress, Role};
use super::{LEADERSHIP_TRANSFERRED, LEARNED_IN_PHASE_1, PROMISE_CHUNKED, SPAN_MAX, VALUE_REPROPOSED};
use crate::slots::Slot;
use concur_base::{Ballot, Context, Instance, Phase, ReplicaId, ReplicaSet, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The approximate size of a report, excluding its value.
const REPORT_BYTES: usize = 24;

impl MultiPaxos {
    /// Requests a promise, or its next chunk, from these acceptors.
    pub(super) fn send_prepare(&self, to: ReplicaSet, cx: &mut Context<Self>) {
        let Role::Candidate(candidate) = &self.role else { return };
        let Candidate { is_transfer, .. } = **candidate;
        for id in to.iter() {
            if let Some(from) = candidate.next_slot_for(id) {
                // Sent once this replica's own promise is durable, so that the ballot is not reused after a restart.
                cx.send(ReplicaSet::one(id), Message::Prepare { ballot: self.promised_ballot, from, is_transfer });
            }
        }
    }

    /// Handles a candidate's phase 1a, including the candidate's message to itself.
    pub(super) fn handle_prepare(&mut self, from: ReplicaId, ballot: Ballot, slot: u64, is_transfer: bool, cx: &mut Context<Self>) {
        if ballot < self.promised_ballot {
            return cx.send(ReplicaSet::one(from), Message::StaleBallot { ballot: self.promised_ballot });
        }
        if ballot > self.promised_ballot {
            // A replica with a live leader ignores other candidates.
            if self.has_live_leader(cx) && !is_transfer {
                return;
            }
            self.promise_ballot(ballot, cx);
            self.become_follower(cx);
        }
        if let Role::Follower(follower) = &mut self.role
            && follower.leader.is_none()
        {
            // The candidate is making progress, so the acceptors that it polls must not start their own elections.
            (follower.last_contact, follower.last_prepare) = (cx.now, Some(cx.now));
        }
        let (reports, next_slot) = self.collect_reports(slot, cx.config.message_bytes_max);
        if next_slot.is_some() {
            cx.note(PROMISE_CHUNKED, None);
        }
        let base = self.slots.base();
        // Sent once the promise and every reported vote are durable.
        cx.send(ReplicaSet::one(from), Message::Promise { ballot, from: slot, reports, next_slot, base });
    }

    /// Returns the votes and decisions starting at `from`, up to `bytes_max` but at least one, and the first slot of the next chunk.
    fn collect_reports(&self, from: u64, bytes_max: usize) -> (Vec<SlotReport>, Option<u64>) {
        let (mut reports, mut bytes) = (Vec::new(), 0);
        for (slot, slot_state) in self.slots.iter_from(from) {
            let (ballot, value) = match slot_state {
                Slot::Open { vote: None, .. } => continue,
                Slot::Open { vote: Some((ballot, value)), .. } => (Some(*ballot), value),
                Slot::Decided(value) => (None, value),
            };
            bytes += REPORT_BYTES + value.size_bytes();
            if bytes > bytes_max && !reports.is_empty() {
                return (reports, Some(slot));
            }
            reports.push(SlotReport { slot, ballot, value: Value::clone(value) });
        }
        (reports, None)
    }

    /// Records one chunk of an acceptor's promise.
    pub(super) fn handle_promise(
        &mut self,
        from: ReplicaId,
        ballot: Ballot,
        slot: u64,
        reports: Vec<SlotReport>,
        (next_slot, base): (Option<u64>, u64),
        cx: &mut Context<Self>,
    ) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        if ballot != self.promised_ballot || candidate.next_slot_for(from) != Some(slot) {
            return;
        }
        candidate.promises.insert(from, PromiseProgress { next_slot, base });
        candidate.last_progress = cx.now;
        candidate.reported_end = reports.last().map_or(candidate.reported_end, |last| candidate.reported_end.max(last.slot + 1));
        let mut decisions = Vec::new();
        for SlotReport { slot, ballot, value } in reports {
            match ballot {
                _ if self.slots.is_decided(slot) => {}
                Some(ballot) => candidate.record_vote(slot, ballot, value),
                None => decisions.push((slot, Arc::new(value))),
            }
        }
        for (slot, value) in decisions {
            if self.slots.decide(slot, Arc::clone(&value)) {
                cx.note(LEARNED_IN_PHASE_1, Some(Instance::slot(slot)));
                self.deliver_decision(slot, &value, cx);
            }
        }
        self.reset_election_timer(cx);
        if next_slot.is_some() {
            return self.send_prepare(ReplicaSet::one(from), cx);
        }
        if base > self.slots.decided_below() {
            self.fetch_snapshot_from(from, base, cx);
        }
        self.check_promise_quorum(cx);
    }

    /// Becomes the leader if a quorum has promised and reported completely, and this replica has every slot that one of them has compacted.
    pub(super) fn check_promise_quorum(&mut self, cx: &mut Context<Self>) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        let has_quorum = cx.config.quorums.is_quorum(Phase::Prepare, candidate.complete_voters());
        if !has_quorum || candidate.highest_base().is_some_and(|(_, base)| base > self.slots.decided_below()) {
            return;
        }
        if candidate.is_transfer {
            cx.note(LEADERSHIP_TRANSFERRED, None);
        }
        let (votes, reported_end) = (std::mem::take(&mut candidate.votes), candidate.reported_end);
        self.become_leader(votes, reported_end, cx);
    }

    /// The new leader's first proposals. Each slot below `reported_end` gets the value of the vote with the highest ballot (Paxos Made
    /// Simple §2.2). A slot without a reported vote gets a no-op, because no value was or can still be chosen there.
    pub(super) fn recovered_proposals(
        &self,
        mut votes: BTreeMap<u64, (Ballot, Arc<Value>)>,
        reported_end: u64,
        cx: &mut Context<Self>,
    ) -> Vec<(u64, Arc<Value>)> {
        let undecided_slots = (self.slots.decided_below()..reported_end).filter(|&slot| !self.slots.is_decided(slot));
        let mut proposals = Vec::new();
        for slot in undecided_slots {
            let value = match votes.remove(&slot) {
                Some((_, value)) => {
                    cx.note(VALUE_REPROPOSED, Some(Instance::slot(slot)));
                    value
                }
                None => Arc::new(Value::Noop),
            };
            proposals.push((slot, value));
        }
        proposals
    }

    /// Re-requests the snapshot that the candidate is waiting for, if any.
    pub(super) fn fetch_snapshot_as_candidate(&self, cx: &mut Context<Self>) {
        let Role::Candidate(candidate) = &self.role else { return };
        if let Some((from, base)) = candidate.highest_base().filter(|&(_, base)| base > self.slots.decided_below()) {
            self.fetch_snapshot_from(from, base, cx);
        }
    }
}

/// Whether a promise is well-formed: its slots are ordered and within bounds, its votes are below the ballot, and the next chunk begins
/// after this one.
pub(super) fn is_valid_promise(ballot: Ballot, from: u64, reports: &[SlotReport], (next_slot, base): (Option<u64>, u64)) -> bool {
    let mut slot_min = from.max(base);
    for report in reports {
        let is_within_span = report.slot.checked_sub(slot_min).is_some_and(|gap| gap <= SPAN_MAX);
        if !is_within_span || report.slot == u64::MAX || report.ballot.is_some_and(|vote_ballot| vote_ballot >= ballot) {
            return false;
        }
        slot_min = report.slot + 1;
    }
    next_slot.is_none_or(|next_slot| next_slot >= slot_min && next_slot > from)
}
