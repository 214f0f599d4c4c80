//! Commit: the proposer broadcasts a decision, and each replica delivers it to execution.

use super::messages::{BallotRange, Decision, Message, Record, iter_slots, push_slot};
use super::prepare::ResponseBatch;
use super::proposal::is_own_turn;
use super::{HOLE_FILLED, HOLE_RECOVERED, LEARNED_BY_CATCH_UP, Paxos, SLOT_DECIDED};
use concur_base::{Ballot, Context, Instance, ReplicaId, ReplicaSet, Ticket, Value};
use std::sync::Arc;

impl Paxos {
    /// Broadcasts decisions. A quorum has durably accepted them, so the message waits for no record. It carries only the ballots: nearly
    /// every replica has voted, even if its response is still in flight, and so has the value. A replica that lacks a value requests it.
    /// Each value thus crosses a link only once.
    pub(super) fn broadcast_decisions(&mut self, decisions: Vec<(u64, Ballot, Arc<Value>)>, cx: &mut Context<Self>) {
        let mut decided_ranges = Vec::new();
        for (slot, ballot, value) in decisions {
            let instance = Some(Instance::slot(slot));
            cx.note(SLOT_DECIDED, instance);
            if self.driven_slots.get(&slot).is_some_and(|driven_slot| driven_slot.is_hole) {
                cx.note(if value.is_noop() { HOLE_FILLED } else { HOLE_RECOVERED }, instance);
            }
            if is_own_turn(slot, cx) && self.local_values.get(&slot).is_some_and(|local_value| local_value.value == value) {
                self.slot_picker.record_won_turn();
            }
            push_slot(&mut decided_ranges, slot, ballot);
            self.learn_decision(slot, value, cx);
        }
        if !decided_ranges.is_empty() {
            cx.send_after(Ticket(0), cx.config.others(), Message::Decided { decided_ranges, values: Vec::new() });
        }
    }

    /// Learns decisions from a peer. A decision is final regardless of the ballot that this replica has promised.
    pub(super) fn handle_decided(
        &mut self,
        from: ReplicaId,
        decided_ranges: &[BallotRange],
        values: Vec<Decision>,
        cx: &mut Context<Self>,
    ) {
        let mut missing_ranges = Vec::new();
        for (slot, ballot) in iter_slots(decided_ranges).filter(|(slot, _)| !self.slots.is_decided(*slot)).collect::<Vec<_>>() {
            // Once a value is chosen at a ballot, every vote at a higher one is for the same value (Paxos Made Simple §2.2, P2b).
            match self.slots.vote(slot).filter(|(vote_ballot, _)| *vote_ballot >= ballot).map(|(_, value)| Arc::clone(value)) {
                Some(value) => self.learn_decision(slot, value, cx),
                None => {
                    self.slots.observe_slots_below(slot + 1);
                    push_slot(&mut missing_ranges, slot, ballot);
                }
            }
        }
        for Decision { slot, value } in values {
            if !self.slots.is_decided(slot) {
                cx.note(LEARNED_BY_CATCH_UP, Some(Instance::slot(slot)));
            }
            self.learn_decision(slot, Arc::new(value), cx);
        }
        if !missing_ranges.is_empty() {
            // A request makes no promise.
            cx.send_after(Ticket(0), ReplicaSet::one(from), Message::ValueRequest { decided_ranges: missing_ranges });
        }
        self.start_ticking(cx);
    }

    /// Sends a peer the decided values of slots in which it did not vote.
    pub(super) fn handle_value_request(&self, to: ReplicaId, decided_ranges: &[BallotRange], cx: &mut Context<Self>) {
        let mut responses = ResponseBatch::default();
        for (slot, _) in iter_slots(decided_ranges) {
            match self.slots.value(slot) {
                Some(value) => responses.add_decision(slot, value, cx.config.message_bytes_max),
                None if slot < self.slots.base() => responses.add_compaction_notice(),
                None => {}
            }
        }
        responses.send(to, &self.slots, cx);
    }

    /// Learns the decision of a slot.
    fn learn_decision(&mut self, slot: u64, value: Arc<Value>, cx: &mut Context<Self>) {
        let has_voted_for_value = self.slots.vote(slot).is_some_and(|(_, voted_value)| *voted_value == value);
        if self.slots.decide(slot, Arc::clone(&value)) {
            // No message waits for this record; it only avoids a catch-up request after a restart.
            cx.persist(if has_voted_for_value { Record::Chosen { slot } } else { Record::Decided { slot, value: Value::clone(&value) } });
            self.deliver_decision(slot, &value, cx);
        }
    }

    /// Delivers a new decision to execution and stops all work in progress on the slot.
    pub(super) fn deliver_decision(&mut self, slot: u64, value: &Arc<Value>, cx: &mut Context<Self>) {
        self.voted_below = self.voted_below.max(slot + 1);
        self.driven_slots.remove(&slot);
        self.watched_slots.remove(&slot);
        self.resolve_local_value(slot, value, cx);
        cx.decide(Instance::slot(slot), Value::clone(value), ());
    }

    /// Updates the locally submitted values after a decision: a value may have won this slot, won a slot other than the one it was waiting
    /// for, or lost its slot.
    fn resolve_local_value(&mut self, slot: u64, value: &Arc<Value>, cx: &mut Context<Self>) {
        if self.local_values.get(&slot).is_some_and(|local_value| local_value.value != *value) {
            self.reassign_value(slot, cx);
        }
        let Some(id) = value.id() else { return };
        if let Some(assigned_slot) = self.proposal_slots.remove(&id) {
            self.local_values.remove(&assigned_slot);
            self.unassigned_values.retain(|unassigned_value| unassigned_value.id() != Some(id));
        }
    }
}
