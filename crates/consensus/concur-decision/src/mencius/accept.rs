//! Accepting owners' proposals at ballot zero, and the skips that this triggers.

use super::{BALLOT_ZERO, Mencius, Message, OWN_SLOTS_SKIPPED, Record, SlotRange, SlotValues, Timer};
use crate::slots::CatchUp;
use concur_base::{Context, Instance, ReplicaId, ReplicaSet, Value};
use std::sync::Arc;

/// Unsent skips are broadcast as soon as they occupy this many ranges.
const UNSENT_SKIPS_MAX: usize = 64;

impl Mencius {
    /// Accepts an owner's proposal and skips all of this replica's free slots below it (the paper's Rule 1). Both are durable before the
    /// response is sent. A duplicate gets the same response; a different value for the same slot gets none.
    pub(super) fn handle_accept(&mut self, from: ReplicaId, slot: u64, value: Value, skipped_ranges: &[SlotRange], cx: &mut Context<Self>) {
        self.learn_skips(from, skipped_ranges, cx);
        let span = SlotRange { from: slot, end: slot.saturating_add(1) };
        if slot >= self.window_end() {
            return;
        }
        if slot < self.slots.base() {
            return self.send_compacted(from, cx);
        }
        if self.slots.is_decided(slot) {
            return self.send_decisions(from, from, SlotRange { end: u64::MAX, ..span }, cx);
        }
        self.mark_active(from);
        let promised_ballot = self.slots.promised_ballot(slot);
        if promised_ballot > BALLOT_ZERO {
            let span = SlotRange { end: self.end_of_promised(from, slot), ..span };
            return cx.send(ReplicaSet::one(from), Message::Nack { owner: from, span, ballot: promised_ballot });
        }
        let previous_value = self.slots.vote(slot).map(|(_, value)| Arc::clone(value));
        if previous_value.as_ref().is_some_and(|previous_value| **previous_value != value) {
            return;
        }
        if previous_value.is_none() {
            cx.persist(Record::Accepted { slot, value: value.clone() });
            self.slots.accept(slot, BALLOT_ZERO, Arc::new(value));
            self.observe_used_below(slot + 1, cx);
        }
        cx.send(ReplicaSet::one(from), Message::Accepted { slot, skipped_ranges: self.unsent_skips.clone() });
    }

    /// The end of the run of an owner's slots that are promised to a revoker, and so can no longer be accepted at ballot zero.
    fn end_of_promised(&self, owner: ReplicaId, slot: u64) -> u64 {
        let remaining_range = SlotRange { from: slot, end: u64::MAX };
        let undecided_slot = self
            .slots_of(self.index_of(owner), remaining_range)
            .find(|&slot| !self.slots.is_decided(slot) && self.slots.promised_ballot(slot) == BALLOT_ZERO);
        undecided_slot.unwrap_or_else(|| self.window_end()).max(slot + 1)
    }

    /// Skips all of this replica's free slots below `bound`. A skip is a vote for a no-op, and decides the slot once it is durable.
    pub(super) fn skip_below(&mut self, bound: u64, cx: &mut Context<Self>) {
        if self.voter_index.is_none() || self.next_free_slot >= bound {
            return;
        }
        let (mut slot_values, stride, noop) = (SlotValues::new(self.me), self.stride(), Arc::new(Value::Noop));
        cx.note(OWN_SLOTS_SKIPPED, Some(Instance::slot(self.next_free_slot)));
        while self.next_free_slot < bound {
            assert!(self.is_free(self.next_free_slot), "an owner must propose or skip once in a slot");
            self.slots.accept(self.next_free_slot, BALLOT_ZERO, Arc::clone(&noop));
            slot_values.push(self.next_free_slot, &noop, stride);
            self.advance_next_free();
        }
        cx.persist(Record::Skipped { spans: slot_values.noops.clone() });
        for span in &slot_values.noops {
            match self.unsent_skips.last_mut() {
                Some(last) if last.end == span.from => last.end = span.end,
                _ => self.unsent_skips.push(*span),
            }
        }
        cx.send(ReplicaSet::one(self.me), Message::Decisions { slot_values });
        if self.unsent_skips.len() >= UNSENT_SKIPS_MAX {
            self.flush_skips(cx);
        } else if !std::mem::replace(&mut self.is_flush_scheduled, true) {
            cx.arm(Timer::FlushSkips, cx.config.heartbeat / 4);
        }
    }

    /// Broadcasts the unsent skips. A replica that misses the message requests them later.
    pub(super) fn flush_skips(&mut self, cx: &mut Context<Self>) {
        self.is_flush_scheduled = false;
        let noops = std::mem::take(&mut self.unsent_skips);
        if !noops.is_empty() {
            let slot_values = SlotValues { owner: self.me, noops, values: Vec::new() };
            cx.send(cx.config.others(), Message::Decisions { slot_values });
        }
    }

    /// Prepares for shutdown by skipping ahead, which no other replica could do as quickly. Pending proposals continue.
    pub(super) fn handle_leave(&mut self, cx: &mut Context<Self>) {
        self.is_leaving = true;
        self.skip_below(self.used_below.saturating_add(super::REVOCATION_LOOKAHEAD).min(self.window_end()), cx);
        self.flush_skips(cx);
    }

    /// Learns that an owner has skipped these slots.
    pub(super) fn learn_skips(&mut self, owner: ReplicaId, spans: &[SlotRange], cx: &mut Context<Self>) {
        let (index, noop) = (self.index_of(owner), Arc::new(Value::Noop));
        for &span in spans {
            for slot in self.slots_of(index, SlotRange { from: span.from.max(self.slots.decided_below()), ..span }) {
                self.decide_slot(slot, &noop, cx);
            }
        }
        if !spans.is_empty() {
            self.mark_active(owner);
        }
    }

    /// Clears an owner's `is_slow` flag, because it has used or skipped a slot.
    pub(super) fn mark_active(&mut self, owner: ReplicaId) {
        let index = self.index_of(owner) as usize;
        self.owner_progress[index].is_slow = false;
    }

    /// Responds that the requested slots are decided and compacted.
    pub(super) fn send_compacted(&self, to: ReplicaId, cx: &mut Context<Self>) {
        self.send_catch_up(ReplicaSet::one(to), CatchUp::Compacted { below: self.slots.base() }, cx);
    }
}
