//! Catch-up: a lagging replica requests the next decisions, or fetches a snapshot from a peer that has compacted them.

use super::messages::{Message, NUMBER_MAX, Record};
use super::{LEARNED_BY_CATCH_UP, OWN_VALUE_LOST, Paxos, SNAPSHOT_FETCHED};
use crate::slots::{CatchUp, CatchUpOutcome};
use concur_base::{Context, Frontier, Instance, LaneId, Mark, Refusal, ReplicaId, ReplicaSet, Ticket, Value};

impl Paxos {
    /// Handles a progress summary, or a request or response for decisions.
    pub(super) fn handle_catch_up(&mut self, from: ReplicaId, message: CatchUp, cx: &mut Context<Self>) {
        match &message {
            CatchUp::Summary { decided_below, known_below } => {
                self.slot_picker.record_peer_decided(*decided_below);
                if (*decided_below, *known_below) != (self.slots.decided_below(), self.slots.known_below()) {
                    // Heartbeats continue until neither replica lags.
                    self.start_ticking(cx);
                }
            }
            CatchUp::Decisions { decided_below: below, .. } | CatchUp::Compacted { below } => self.slot_picker.record_peer_decided(*below),
            CatchUp::Request { .. } => {}
        }
        let CatchUpOutcome { new_decisions, response, fetch_below } = self.peers.handle_catch_up(from, message, &mut self.slots, cx);
        for (slot, value) in new_decisions {
            cx.note(LEARNED_BY_CATCH_UP, Some(Instance::slot(slot)));
            // No message waits for this record; it only avoids a catch-up request after a restart.
            cx.persist(Record::Decided { slot, value: Value::clone(&value) });
            self.deliver_decision(slot, &value, cx);
        }
        if let Some(answer) = response {
            // A quorum holds every decision durably and a request makes no promise, so neither waits for a record.
            cx.send_after(Ticket(0), ReplicaSet::one(from), Message::CatchUp(answer));
        }
        if let Some(below) = fetch_below {
            cx.fetch(from, Frontier::slots(cx.config.epoch, below));
            self.start_ticking(cx);
        }
    }

    /// Whether the numbers in the message are within bounds.
    pub(super) fn is_valid_catch_up(message: &CatchUp) -> bool {
        match message {
            CatchUp::Summary { decided_below, known_below } => decided_below <= known_below && *known_below < NUMBER_MAX,
            CatchUp::Request { from } => *from < NUMBER_MAX,
            CatchUp::Decisions { first, values, decided_below } => {
                *first < NUMBER_MAX && *decided_below < NUMBER_MAX && values.len() < 1 << 32
            }
            CatchUp::Compacted { below } => *below < NUMBER_MAX,
        }
    }

    /// Handles a peer's snapshot that is now installed and durable. It does not show whether this replica's values were decided in the
    /// covered slots; a client that resubmits them finds out.
    pub(super) fn handle_snapshot_installed(&mut self, mark: &Mark<()>, cx: &mut Context<Self>) {
        if mark.frontier.epoch != cx.config.epoch {
            return;
        }
        let below = mark.frontier.below(LaneId(0));
        self.needs_snapshot &= below < self.slots.base();
        if !self.slots.mark_applied(below) {
            return;
        }
        cx.note(SNAPSHOT_FETCHED, Some(Instance::slot(below)));
        self.voted_below = self.voted_below.max(self.slots.decided_below());
        self.driven_slots.retain(|&slot, _| slot >= below);
        self.watched_slots.retain(|&slot, _| slot >= below);
        let remaining_values = self.local_values.split_off(&below);
        for (slot, local_value) in std::mem::replace(&mut self.local_values, remaining_values) {
            let id = local_value.value.id().expect("a no-op is never submitted, so the value has an id");
            self.proposal_slots.remove(&id);
            cx.note(OWN_VALUE_LOST, Some(Instance::slot(slot)));
            cx.refuse(id, Refusal::Lost);
        }
        self.start_ticking(cx);
    }

    /// Handles a slot that execution is blocked on.
    pub(super) fn handle_missing_decision(&mut self, instance: Instance, cx: &mut Context<Self>) {
        if instance.lane != LaneId(0) || instance.number >= NUMBER_MAX {
            return;
        }
        self.needs_snapshot |= instance.number < self.slots.base();
        self.slots.observe_slots_below(instance.number + 1);
        self.start_ticking(cx);
    }

    /// Fetches a snapshot from a peer if the applied state ends before the first retained slot.
    pub(super) fn fetch_snapshot(&mut self, cx: &mut Context<Self>) {
        let base = self.slots.base();
        if self.needs_snapshot
            && let Some(from) = self.peers.most_advanced_peer(base.saturating_sub(1))
        {
            cx.fetch(from, Frontier::slots(cx.config.epoch, base));
        }
    }
}
