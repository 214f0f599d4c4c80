//! Proposals: a value goes into the owner's lowest free slot, at ballot zero, without a phase 1.

use super::{BACKLOG_MAX, Mencius, Message, Proposal, Record, ZERO};
use concur_core::{BatchId, Context, Refusal, ReplicaSet, Value};
use std::sync::Arc;

impl Mencius {
    /// Proposes a batch or reconfiguration entry.
    pub(super) fn submit(&mut self, value: Value, cx: &mut Context<Self>) {
        let Some(id) = value.id() else { return };
        if self.proposed.contains_key(&id) {
            return;
        }
        match self.refusal_reason(cx) {
            Some(reason) => cx.refuse(id, reason),
            None => self.propose(id, value, cx),
        }
    }

    /// The reason why this replica cannot propose, if any.
    fn refusal_reason(&self, cx: &Context<Self>) -> Option<Refusal> {
        if self.voter_index.is_none() {
            return Some(Refusal::Redirect(None));
        }
        let backlog_full = self.next >= self.slots.decided().saturating_add(BACKLOG_MAX);
        let full = self.proposals.len() >= cx.config.window_max.max(1);
        (backlog_full || full || self.leaving).then_some(Refusal::Busy)
    }

    /// Proposes in the next free slot. The proposal is sent once it is durable, so that the slot is known to be taken after a restart. It
    /// goes to every voter regardless of load, because every voter has slots to skip.
    fn propose(&mut self, id: BatchId, value: Value, cx: &mut Context<Self>) {
        let slot = self.next;
        assert!(self.is_free(slot), "an owner must propose or skip once in a slot");
        let shared = Arc::new(value.clone());
        cx.persist(Record::Accepted { slot, value: value.clone() });
        self.slots.accept(slot, ZERO, Arc::clone(&shared));
        self.advance_next_free();
        self.proposed.insert(id, slot);
        self.proposals.insert(slot, Proposal { value: shared, oks: ReplicaSet::EMPTY, rejected_by: ReplicaSet::EMPTY, ticks: 0 });
        self.observe_used(slot + 1, cx);
        let skipped = std::mem::take(&mut self.unsent_skips);
        cx.send(cx.config.others(), Message::Accept { slot, value, skipped });
        cx.send(ReplicaSet::one(self.me), Message::Accepted { slot, skipped: Vec::new() });
        self.start_ticking(cx);
    }
}
