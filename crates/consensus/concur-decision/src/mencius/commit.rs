//! Commit: a slot is decided once a quorum has accepted its value or its owner has skipped it. The decision is broadcast and delivered to
//! execution.

use super::{LEARNED_BY_CATCH_UP, Mencius, Message, OWN_VALUE_LOST, SlotRange, SlotValues};
use crate::slots::Slot;
use concur_base::{Context, Instance, Phase, Refusal, ReplicaId, ReplicaSet, Ticket, Value};
use std::sync::Arc;

/// The maximum number of slots in one response.
const RESPONSE_SLOTS_MAX: u64 = 4096;

impl Mencius {
    /// Counts a vote for this replica's proposal, and learns the slots that the voter skipped.
    pub(super) fn handle_accepted(&mut self, from: ReplicaId, slot: u64, skipped_ranges: &[SlotRange], cx: &mut Context<Self>) {
        self.learn_skips(from, skipped_ranges, cx);
        let Some(proposal) = self.proposals.get_mut(&slot) else { return };
        proposal.elapsed_ticks = 0;
        proposal.accepted_by.insert(from);
        if !cx.config.quorums.is_quorum(Phase::Accept, proposal.accepted_by) {
            return;
        }
        // Votes at ballot zero count even if this replica has since promised a higher ballot: that ballot's quorum includes one of these
        // voters, so the revoker proposes the same value.
        let value = Arc::clone(&proposal.value);
        // A quorum holds the value durably, so it stays decided whatever this replica loses in a crash.
        cx.send_after(Ticket(0), cx.config.others(), Message::Commit { slot });
        self.decide_slot(slot, &value, cx);
    }

    /// Learns that an owner's proposal is decided. Any local vote in the slot is for that value, because a vote at a higher ballot followed
    /// a phase 1 that found it. A replica without a vote requests the value.
    pub(super) fn handle_commit(&mut self, from: ReplicaId, slot: u64, cx: &mut Context<Self>) {
        if slot >= self.window_end() || self.slots.is_decided(slot) {
            return;
        }
        self.observe_used_below(slot + 1, cx);
        match self.slots.vote(slot).map(|(_, value)| Arc::clone(value)) {
            Some(value) => drop(self.decide_slot(slot, &value, cx)),
            None => {
                let span = SlotRange { from: slot, end: slot + 1 };
                cx.send_after(Ticket(0), ReplicaSet::one(from), Message::SlotRequest { owner: from, span }); // A request makes no promise.
            }
        }
    }

    /// Learns the decisions sent by a peer.
    pub(super) fn handle_decisions(&mut self, from: ReplicaId, slot_values: &SlotValues, cx: &mut Context<Self>) {
        if from == slot_values.owner {
            self.learn_skips(from, &slot_values.noops, cx);
        } else {
            self.decide_all(slot_values, cx);
        }
        for (slot, value) in &slot_values.values {
            if self.decide_slot(*slot, &Arc::new(value.clone()), cx) {
                cx.note(LEARNED_BY_CATCH_UP, Some(Instance::slot(*slot)));
            }
        }
    }

    /// Decides every slot in `slot_values`.
    pub(super) fn decide_all(&mut self, slot_values: &SlotValues, cx: &mut Context<Self>) {
        for (slot, value) in self.expand_undecided(slot_values) {
            self.decide_slot(slot, &value, cx);
        }
    }

    /// The slots in `slot_values` that are not known to be decided, with their values.
    pub(super) fn expand_undecided(&self, slot_values: &SlotValues) -> Vec<(u64, Arc<Value>)> {
        let mut slots = self.expand_from(slot_values, self.slots.decided_below());
        slots.retain(|(slot, _)| !self.slots.is_decided(*slot));
        slots
    }

    /// The slots in `slot_values` starting at `from`, with their values.
    pub(super) fn expand_from(&self, slot_values: &SlotValues, from: u64) -> Vec<(u64, Arc<Value>)> {
        let (index, noop) = (self.index_of(slot_values.owner), Arc::new(Value::Noop));
        let noops = slot_values.noops.iter().flat_map(|span| self.slots_of(index, SlotRange { from: span.from.max(from), ..*span }));
        let values = slot_values.values.iter().map(|(slot, value)| (*slot, Arc::new(value.clone())));
        let slots = noops.map(|slot| (slot, Arc::clone(&noop))).chain(values);
        slots.filter(|(slot, _)| (from..self.window_end()).contains(slot)).collect()
    }

    /// Records a slot's decision. Returns true if it is new.
    pub(super) fn decide_slot(&mut self, slot: u64, value: &Arc<Value>, cx: &mut Context<Self>) -> bool {
        let is_new = slot < self.window_end() && self.slots.decide(slot, Arc::clone(value));
        if is_new {
            self.deliver_decision(slot, value, cx);
        }
        is_new
    }

    /// Handles a new decision, and delivers it to execution if the slot is below `used_below`. A local proposal that lost the slot is
    /// rejected as lost.
    pub(super) fn deliver_decision(&mut self, slot: u64, value: &Arc<Value>, cx: &mut Context<Self>) {
        let index = slot % self.stride();
        if let Some(proposal) = self.proposals.remove(&slot)
            && let Some(id) = proposal.value.id()
        {
            self.proposal_slots.remove(&id);
            if value.id() != Some(id) {
                cx.note(OWN_VALUE_LOST, Some(Instance::slot(slot)));
                cx.refuse(id, Refusal::Lost);
            }
        }
        if slot < self.used_below {
            cx.decide(Instance::slot(slot), Value::clone(value), ());
        }
        self.abandon_if_contradicted(index, slot, value, cx);
        self.advance_first_undecided(index);
        if Some(index) == self.voter_index {
            self.advance_next_free();
        }
        if !value.is_noop() {
            self.observe_used_below(slot + 1, cx);
        }
    }

    /// Advances the first undecided slot of the owner at `index`.
    pub(super) fn advance_first_undecided(&mut self, index: u64) {
        let mut undecided_slot = self.first_slot_of(index, self.first_undecided[index as usize].max(self.slots.decided_below()));
        while self.slots.is_decided(undecided_slot) {
            undecided_slot += self.stride();
        }
        self.first_undecided[index as usize] = undecided_slot;
    }

    /// Sends a peer as many decisions in an owner's slots as fit in one message.
    pub(super) fn send_decisions(&self, to: ReplicaId, owner: ReplicaId, span: SlotRange, cx: &mut Context<Self>) {
        let (slot_values, _) = self.collect_decisions(owner, span, cx);
        self.send_slot_values(to, span, slot_values, cx);
    }

    /// Sends decisions from a requested span. This replica's own skips may not be durable yet, so the message waits for pending records.
    pub(super) fn send_slot_values(&self, to: ReplicaId, span: SlotRange, slot_values: SlotValues, cx: &mut Context<Self>) {
        if span.from < self.slots.base() {
            self.send_compacted(to, cx);
        }
        if !slot_values.is_empty() {
            cx.send(ReplicaSet::one(to), Message::Decisions { slot_values });
        }
    }

    /// Returns as many decisions in an owner's slots as fit in one message, and whether a value did not fit.
    pub(super) fn collect_decisions(&self, owner: ReplicaId, span: SlotRange, cx: &Context<Self>) -> (SlotValues, bool) {
        let (index, mut slot_values, mut bytes) = (self.index_of(owner), SlotValues::new(owner), 0);
        let from = span.from.max(self.slots.base());
        let end = span.end.min(from.saturating_add(RESPONSE_SLOTS_MAX.saturating_mul(self.stride())));
        for slot in self.slots_of(index, SlotRange { from, end }) {
            let value = match self.slots.get(slot) {
                Some(Slot::Decided(value)) => value,
                // A skip that is not durable yet.
                Some(Slot::Open { vote: Some((super::BALLOT_ZERO, value)), .. }) if value.is_noop() => value,
                _ => continue,
            };
            bytes += if value.is_noop() { 0 } else { value.size_bytes() };
            if bytes > cx.config.message_bytes_max && !slot_values.values.is_empty() {
                return (slot_values, true);
            }
            slot_values.push(slot, value, self.stride());
        }
        (slot_values, false)
    }
}
