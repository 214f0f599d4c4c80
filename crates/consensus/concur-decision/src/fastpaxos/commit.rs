//! Decisions: broadcasting them, delivering them to execution, and catching up on missed ones.

use super::messages::{Message, Progress};
use super::state::{FastPaxos, Role};
use super::{BACKLOG_MAX, LEARNED_BY_CATCH_UP, SNAPSHOT_FETCHED, only_replica};
use crate::slots::{CatchUp, CatchUpOutcome, Slot};
use concur_base::{BatchId, Context, Frontier, Instance, ReplicaId, ReplicaSet, Ticket, Value};
use std::sync::Arc;

impl FastPaxos {
    /// Records a slot's decision, and delivers it to execution if it is new.
    pub(super) fn learn_decision(&mut self, slot: u64, value: Arc<Value>, cx: &mut Context<Self>) {
        if self.slots.decide(slot, Arc::clone(&value)) {
            self.deliver_decision(slot, &value, cx);
        }
    }

    fn deliver_decision(&mut self, slot: u64, value: &Value, cx: &mut Context<Self>) {
        cx.decide(Instance::slot(slot), value.clone(), ());
        self.record_decision(slot);
        self.resolve_proposal(slot, value.id(), cx);
    }

    /// Broadcasts a decision: voters that accepted the value get its id, the others the full value. The message waits for no record,
    /// because a quorum has durably accepted the value.
    pub(super) fn broadcast_decision(&self, slot: u64, value: &Value, accepted_by: ReplicaSet, cx: &mut Context<Self>) {
        let others = cx.config.others();
        cx.send_after(Ticket(0), others.intersection(accepted_by), Message::Decided { slot, id: value.id() });
        let decisions = CatchUp::Decisions { first: slot, values: vec![value.clone()], decided_below: self.slots.decided_below() };
        cx.send_after(Ticket(0), others.minus(accepted_by), Message::CatchUp(decisions));
    }

    /// Sends a slot's decision in response to a request about that slot.
    pub(super) fn send_decision(&self, to: ReplicaId, slot: u64, cx: &mut Context<Self>) {
        let catch_up = match self.slots.get(slot) {
            Some(Slot::Decided(value)) => {
                CatchUp::Decisions { first: slot, values: vec![Value::clone(value)], decided_below: self.slots.decided_below() }
            }
            _ => CatchUp::Compacted { below: self.slots.base() },
        };
        // Either a quorum holds the decision durably, or it is compacted and durably applied here.
        cx.send_after(Ticket(0), only_replica(to), Message::CatchUp(catch_up));
    }

    /// Handles the decision of a value that this replica accepted.
    pub(super) fn handle_decided(&mut self, from: ReplicaId, slot: u64, id: Option<BatchId>, cx: &mut Context<Self>) {
        if self.slots.is_decided(slot) {
            return;
        }
        match self.value_of(slot, id) {
            Some(value) => self.learn_decision(slot, value, cx),
            None => {
                self.slots.observe_slots_below(slot + 1);
                self.request_decisions(only_replica(from), cx);
            }
        }
    }

    /// Handles a catch-up message. At most one request is sent per tick, except to follow up a response that contained new decisions.
    pub(super) fn handle_catch_up(&mut self, from: ReplicaId, message: CatchUp, cx: &mut Context<Self>) {
        let has_decisions = matches!(message, CatchUp::Decisions { .. });
        if let CatchUp::Decisions { first, .. } = &message
            && *first >= self.slots.decided_below().saturating_add(BACKLOG_MAX)
        {
            return;
        }
        let CatchUpOutcome { new_decisions, response, fetch_below } = self.peers.handle_catch_up(from, message, &mut self.slots, cx);
        for (slot, value) in new_decisions {
            cx.note(LEARNED_BY_CATCH_UP, Some(Instance::slot(slot)));
            self.deliver_decision(slot, &value, cx);
        }
        if let Some(below) = fetch_below {
            cx.note(SNAPSHOT_FETCHED, None);
            // A snapshot is being fetched.
            if let Role::CoordinatorState(coordinator) = &mut self.role {
                coordinator.catch_up_stall_ticks = 0;
            }
            cx.fetch(from, Frontier::slots(cx.config.epoch, below));
        }
        match response {
            Some(CatchUp::Request { .. }) if self.has_requested_catch_up && !has_decisions => {}
            Some(CatchUp::Request { .. }) => self.request_decisions(only_replica(from), cx),
            // A quorum holds every decision durably.
            Some(answer) => cx.send_after(Ticket(0), only_replica(from), Message::CatchUp(answer)),
            None => {}
        }
    }

    /// Records a peer's progress. If this replica is not ticking it responds with its own, which the peer is waiting for. A coordinator
    /// responds with `Lead`, which it sends anyway while it ticks.
    pub(super) fn handle_heartbeat(&mut self, from: ReplicaId, progress: Progress, cx: &mut Context<Self>) {
        self.record_peer_progress(from, progress, cx);
        if self.is_ticking || from == self.me {
            return;
        }
        if matches!(self.role, Role::CoordinatorState(_)) {
            return self.send_lead(only_replica(from), cx);
        }
        // The summary is only a hint that prompts a lagging peer to request decisions, so it waits for no record.
        let summary = CatchUp::Summary { decided_below: self.slots.decided_below(), known_below: self.slots.known_below() };
        cx.send_after(Ticket(0), only_replica(from), Message::CatchUp(summary));
    }

    /// Broadcasts this replica's progress.
    pub(super) fn send_heartbeat(&self, cx: &mut Context<Self>) {
        // The heartbeat is only a hint that prompts a lagging peer to request decisions, so it waits for no record.
        cx.send_after(Ticket(0), cx.config.others(), Message::Heartbeat { progress: self.progress() });
    }

    pub(super) fn progress(&self) -> Progress {
        Progress { decided_below: self.slots.decided_below(), known_below: self.slots.known_below(), floor: self.floor }
    }

    pub(super) fn record_peer_progress(&mut self, from: ReplicaId, progress: Progress, cx: &mut Context<Self>) {
        let floor = self.peer_floors.entry(from).or_default();
        *floor = progress.floor.max(*floor);
        self.handle_catch_up(from, CatchUp::Summary { decided_below: progress.decided_below, known_below: progress.known_below }, cx);
    }
}
