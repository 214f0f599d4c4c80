//! Proposals: a value goes into the owner's lowest free slot, at ballot zero, without a phase 1.

use super::{BACKLOG_MAX, BALLOT_ZERO, Mencius, Message, Proposal, Record};
use concur_base::{BatchId, Context, Refusal, ReplicaSet, Value};
use std::sync::Arc;

impl Mencius {
    /// Proposes a batch or reconfiguration entry.
    pub(super) fn submit(&mut self, value: Value, cx: &mut Context<Self>) {
        let Some(id) = value.id() else { return };
        if self.proposal_slots.contains_key(&id) {
            return;
        }
        match self.rejection_reason(cx) {
            Some(reason) => cx.refuse(id, reason),
            None => self.propose(id, value, cx),
        }
    }

    /// The reason why this replica cannot propose, if any.
    fn rejection_reason(&self, cx: &Context<Self>) -> Option<Refusal> {
        if self.voter_index.is_none() {
            return Some(Refusal::Redirect(None));
        }
        let is_backlog_full = self.next_free_slot >= self.slots.decided_below().saturating_add(BACKLOG_MAX);
        let is_window_full = self.proposals.len() >= cx.config.window_max.max(1);
        (is_backlog_full || is_window_full || self.is_leaving).then_some(Refusal::Busy)
    }

    /// Proposes in the next free slot. The proposal is sent once it is durable, so that the slot is known to be taken after a restart. It
    /// goes to every voter regardless of load, because every voter has slots to skip.
    fn propose(&mut self, id: BatchId, value: Value, cx: &mut Context<Self>) {
        let slot = self.next_free_slot;
        assert!(self.is_free(slot), "an owner must propose or skip once in a slot");
        let shared_value = Arc::new(value.clone());
        cx.persist(Record::Accepted { slot, value: value.clone() });
        self.slots.accept(slot, BALLOT_ZERO, Arc::clone(&shared_value));
        self.advance_next_free();
        self.proposal_slots.insert(id, slot);
        self.proposals.insert(
            slot,
            Proposal { value: shared_value, accepted_by: ReplicaSet::EMPTY, rejected_by: ReplicaSet::EMPTY, elapsed_ticks: 0 },
        );
        self.observe_used_below(slot + 1, cx);
        let skipped_ranges = std::mem::take(&mut self.unsent_skips);
        cx.send(cx.config.others(), Message::Accept { slot, value, skipped_ranges });
        cx.send(ReplicaSet::one(self.me), Message::Accepted { slot, skipped_ranges: Vec::new() });
        self.start_ticking(cx);
    }
}
