//! Catch-up: fetching missed decisions from a peer that retains them, or a snapshot from a peer that has compacted them.

use super::messages::Message;
use super::state::{Leader, MultiPaxos, Role};
use super::{LEARNED_BY_CATCH_UP, SNAPSHOT_INSTALLED};
use crate::slots::CatchUp;
use concur_base::{Context, Frontier, Instance, LaneId, Mark, ReplicaId, ReplicaSet, Ticket};

impl MultiPaxos {
    /// Handles a catch-up request or response. A leader serves requests but never learns from peers; see the `multipaxos` module docs.
    pub(super) fn handle_catch_up(&mut self, from: ReplicaId, message: CatchUp, cx: &mut Context<Self>) {
        if matches!(self.role, Role::Leader(_)) && !matches!(message, CatchUp::Request { .. }) {
            return;
        }
        let outcome = self.peers.handle_catch_up(from, message, &mut self.slots, cx);
        for (slot, value) in &outcome.new_decisions {
            cx.note(LEARNED_BY_CATCH_UP, Some(Instance::slot(*slot)));
            self.deliver_decision(*slot, value, cx);
        }
        if let Some(response) = outcome.response {
            // A quorum holds every decision durably and a request makes no promise, so neither waits for a record.
            cx.send_after(Ticket(0), ReplicaSet::one(from), Message::CatchUp(response));
        }
        if let Some(below) = outcome.fetch_below {
            self.fetch_snapshot_from(from, below, cx);
        }
        self.advance_election(cx);
    }

    /// Makes the replica fetch from `from` a snapshot that covers every slot below `below`.
    pub(super) fn fetch_snapshot_from(&self, from: ReplicaId, below: u64, cx: &mut Context<Self>) {
        cx.fetch(from, Frontier::slots(cx.config.epoch, below));
    }

    /// Handles a peer's snapshot that is now installed and durable. The covered slots are decided, but this replica knows neither their
    /// values nor whether its own proposals are among them.
    pub(super) fn handle_snapshot_installed(&mut self, mark: &Mark<()>, cx: &mut Context<Self>) {
        if mark.frontier.epoch != cx.config.epoch {
            return;
        }
        let applied_below = mark.frontier.below(LaneId(0));
        self.needs_snapshot &= applied_below < self.slots.base();
        if !self.slots.mark_applied(applied_below) {
            return;
        }
        cx.note(SNAPSHOT_INSTALLED, Some(Instance::slot(applied_below)));
        let covered_slots: Vec<u64> = self.local_proposals.range(..applied_below).map(|(&slot, _)| slot).collect();
        for slot in covered_slots {
            self.fail_proposal(slot, cx);
        }
        // Another leader has decided a slot that this one has not.
        if let Role::Leader(_) = self.role {
            self.become_follower(cx);
        }
        self.advance_election(cx);
    }

    /// Handles a missed or compacted decision that execution is blocked on.
    pub(super) fn handle_missing_decision(&mut self, instance: Instance, cx: &mut Context<Self>) {
        if instance.number < self.slots.base() {
            self.needs_snapshot = true;
            return self.fetch_snapshot(cx);
        }
        if let Some(leader) = self.leader() {
            // A request makes no promise.
            cx.send_after(Ticket(0), ReplicaSet::one(leader), Message::CatchUp(CatchUp::Request { from: self.slots.decided_below() }));
        }
    }

    /// Fetches a snapshot from a peer if the applied state ends before the first retained slot.
    pub(super) fn fetch_snapshot(&self, cx: &mut Context<Self>) {
        if !self.needs_snapshot {
            return;
        }
        let base = self.slots.base();
        let most_advanced = |leader: &Leader| {
            let others = leader.peers.iter().filter(|peer| peer.id != cx.config.me);
            others.max_by_key(|peer| (peer.decided_below, peer.last_contact)).map(|peer| peer.id)
        };
        let from = match &self.role {
            Role::Leader(leader) => most_advanced(leader),
            _ => self.leader(),
        };
        if let Some(from) = from {
            self.fetch_snapshot_from(from, base, cx);
        }
    }
}
