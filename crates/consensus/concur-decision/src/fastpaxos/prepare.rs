//! Phase 1 for every slot from the first undecided one on: promises and their votes, one message's worth at a time.
//!
//! A voter also reports its decided prefix. Those slots are learned rather than re-proposed, so a voter that has compacted decided slots
//! still responds correctly.

use super::messages::{Message, SlotReport};
use super::state::{FastPaxos, PrepareState, Role};
use super::{BACKLOG_MAX, is_main_ballot, only_replica};
use crate::slots::{CatchUp, Slot, StoredSlot, Vote};
use concur_base::{Ballot, Context, Phase, ReplicaId, ReplicaSet, Ticket, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

impl FastPaxos {
    /// Starts phase 1 at this replica's next ballot. Its own promise is durable before the ballot is sent, so the ballot is never reused
    /// after a restart.
    pub(super) fn start_prepare(&mut self, hold_down_ticks: Option<u32>, cx: &mut Context<Self>) {
        let ballot = Ballot { round: self.next_round(), owner: self.me };
        if !is_main_ballot(ballot) {
            return; // Ballot rounds are exhausted.
        }
        let promise_ticket = self.promise_ballot(ballot, None, cx);
        let first_slot = self.slots.decided_below();
        self.role = Role::PrepareState(Box::new(PrepareState {
            promise_ticket,
            hold_down_ticks,
            next_slot: BTreeMap::new(),
            first_slot,
            complete_voters: ReplicaSet::EMPTY,
            decided_below: BTreeMap::new(),
            votes: BTreeMap::new(),
            reported_end: first_slot,
            last_progress: cx.now,
        }));
        cx.send(cx.config.voters(), Message::Prepare { ballot, from: first_slot });
        self.start_ticking(cx);
    }

    /// Resends `Prepare` to the voters whose reports are incomplete, and steps down after two election timeouts without progress. The total
    /// time is unbounded: large values in many slots need many messages, and starting over would request all of them again.
    pub(super) fn retransmit_prepare(&mut self, cx: &mut Context<Self>) {
        let Role::PrepareState(prepare_state) = &self.role else { return };
        if cx.now.since(prepare_state.last_progress) >= cx.config.election * 2 + cx.link_delays.group_allowance() {
            return self.step_down(cx);
        }
        let ballot = self.promised_ballot;
        for id in cx.config.voters().minus(prepare_state.complete_voters).iter() {
            let from = prepare_state.next_slot.get(&id).copied().unwrap_or(prepare_state.first_slot);
            cx.send_after(prepare_state.promise_ticket, only_replica(id), Message::Prepare { ballot, from });
        }
    }

    /// Handles a candidate's phase 1a. Its ballot must not be lower than the promise for any slot.
    pub(super) fn handle_prepare(&mut self, from: ReplicaId, ballot: Ballot, slot: u64, cx: &mut Context<Self>) {
        let highest_promise = self.promised_ballot.max(self.highest_slot_promise());
        if ballot < highest_promise {
            return cx.send(only_replica(from), Message::Nack { ballot: highest_promise });
        }
        self.follow_coordinator(ballot, cx);
        let decided_below = self.slots.decided_below();
        let (to, slots) = self.collect_reports(slot.max(decided_below), cx.config.message_bytes_max);
        cx.send(only_replica(from), Message::Promise { ballot, from: slot, decided_below, to: to.max(slot + 1), slots });
    }

    fn highest_slot_promise(&self) -> Ballot {
        let slot_promises = self.slots.iter_from(self.slots.decided_below()).map(|(_, slot_state)| match slot_state {
            Slot::Open { promised_ballot, .. } => *promised_ballot,
            Slot::Decided(_) => Ballot::default(),
        });
        slot_promises.max().unwrap_or_default()
    }

    /// Returns the first slot of the next message, and as many votes and decisions starting at `from` as fit in one message.
    fn collect_reports(&self, from: u64, bytes_max: usize) -> (u64, Vec<SlotReport>) {
        let (mut reports, mut bytes) = (Vec::new(), 0);
        for (slot, slot_state) in self.slots.iter_from(from) {
            let state = match slot_state {
                Slot::Open { vote: None, .. } => continue,
                Slot::Open { promised_ballot, vote: Some((ballot, value)) } => {
                    StoredSlot::Open { promised_ballot: *promised_ballot, vote: Some(Vote { ballot: *ballot, value: Value::clone(value) }) }
                }
                Slot::Decided(value) => StoredSlot::Decided { value: Value::clone(value) },
            };
            bytes += 32 + size_bytes(&state);
            if !reports.is_empty() && bytes > bytes_max {
                return (slot, reports);
            }
            reports.push(SlotReport { slot, state });
        }
        (u64::MAX, reports)
    }

    /// Records a voter's promise and its reports for one range of slots.
    pub(super) fn handle_promise(
        &mut self,
        from: ReplicaId,
        ballot: Ballot,
        [slot, decided_below, to]: [u64; 3],
        slots: Vec<SlotReport>,
        cx: &mut Context<Self>,
    ) {
        let Role::PrepareState(prepare_state) = &mut self.role else { return };
        let expected_slot = *prepare_state.next_slot.entry(from).or_insert(prepare_state.first_slot);
        // No replica votes far beyond the decided slots, so valid reports are close together and their number is bounded by durable state.
        let mut previous_slot = decided_below.max(slot);
        let has_large_gap =
            slots.iter().any(|report| report.slot.saturating_sub(std::mem::replace(&mut previous_slot, report.slot)) > BACKLOG_MAX * 2);
        if ballot != self.promised_ballot || slot != expected_slot || prepare_state.complete_voters.contains(from) || has_large_gap {
            return;
        }
        prepare_state.next_slot.insert(from, to);
        prepare_state.last_progress = cx.now;
        let voter_decided_below = prepare_state.decided_below.entry(from).or_default();
        *voter_decided_below = decided_below.max(*voter_decided_below);
        let mut decisions = Vec::new();
        for SlotReport { slot, state } in slots {
            prepare_state.reported_end = prepare_state.reported_end.max(slot + 1);
            match state {
                StoredSlot::Open { vote, .. } => {
                    let vote = vote.map(|vote| (vote.ballot, Arc::new(vote.value)));
                    prepare_state.votes.entry(slot).or_default().extend(vote.map(|vote| (from, vote)));
                }
                StoredSlot::Decided { value } => decisions.push((slot, Arc::new(value))),
            }
        }
        if to == u64::MAX {
            prepare_state.complete_voters.insert(from);
        } else {
            cx.send_after(prepare_state.promise_ticket, only_replica(from), Message::Prepare { ballot, from: to });
        }
        let has_quorum = cx.config.quorums.is_quorum(Phase::Prepare, prepare_state.complete_voters);
        for (slot, value) in decisions {
            self.learn_decision(slot, value, cx);
        }
        if decided_below > self.slots.decided_below() {
            self.request_decisions(only_replica(from), cx);
        }
        if has_quorum {
            self.become_coordinator(cx);
        }
    }

    /// Requests the decisions from the first undecided slot on. A request makes no promise, so it waits for no record.
    pub(super) fn request_decisions(&mut self, to: ReplicaSet, cx: &mut Context<Self>) {
        self.has_requested_catch_up = true;
        cx.send_after(Ticket(0), to, Message::CatchUp(CatchUp::Request { from: self.slots.decided_below() }));
    }
}

fn size_bytes(slot_state: &StoredSlot) -> usize {
    match slot_state {
        StoredSlot::Open { vote, .. } => vote.as_ref().map_or(0, |vote| vote.value.size_bytes()),
        StoredSlot::Decided { value } => value.size_bytes(),
    }
}
