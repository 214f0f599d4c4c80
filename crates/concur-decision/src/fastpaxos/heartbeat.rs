//! The heartbeat tick: retransmission, coordinator failure detection and catch-up. The timer runs only while a slot is undecided, a read is
//! pending, a peer lags or a coordinator is missing.

use super::messages::Timer;
use super::state::{FastPaxos, Role};
use super::{NUMBERS_MAX, one};
use concur_core::{Context, Frontier, Instance, LaneId};

impl FastPaxos {
    /// Starts the heartbeat timer if it is stopped.
    pub(super) fn start_ticking(&mut self, cx: &mut Context<Self>) {
        if !self.ticking && self.voter_index.is_some() {
            self.ticking = true;
            cx.arm(Timer::Tick, cx.config.heartbeat);
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Context<Self>) {
        self.ticking = false;
        if self.voter_index.is_none() {
            return;
        }
        self.catch_up_requested = false;
        self.peers.tick();
        match self.role {
            Role::Leading(_) => self.tick_coordinator(cx),
            Role::Preparing(_) => self.retransmit_prepare(cx),
            Role::Follower | Role::Candidate(_) => self.check_election_timeout(cx),
        }
        self.retransmit_proposals(cx);
        self.retry_reads(cx);
        self.catch_up(cx);
        self.compact(cx);
        if !matches!(self.role, Role::Leading(_)) {
            self.send_heartbeat(cx);
        }
        self.start_ticking_if_busy(cx);
    }

    /// Keeps the timer running while any work is pending.
    pub(super) fn start_ticking_if_busy(&mut self, cx: &mut Context<Self>) {
        if !self.ticking && self.is_busy(cx) {
            self.start_ticking(cx);
        }
    }

    fn is_busy(&self, cx: &Context<Self>) -> bool {
        let has_pending =
            self.has_holes() || !self.proposals.is_empty() || !self.reads.is_empty() || !self.peers.all_decided_to(self.slots.decided());
        let is_electing = matches!(self.role, Role::Candidate(_) | Role::Preparing(_));
        let lacks_coordinator = matches!(self.role, Role::Follower) && self.needs_coordinator();
        has_pending || is_electing || lacks_coordinator || self.has_coordinator_work(cx)
    }

    /// Whether some known slot is undecided.
    pub(super) fn has_holes(&self) -> bool {
        self.slots.holes().next().is_some()
    }

    /// Requests missing decisions from the most advanced peer.
    fn catch_up(&mut self, cx: &mut Context<Self>) {
        if let Some(most_advanced) = self.peers.most_advanced(self.slots.decided()) {
            self.request_decisions(one(most_advanced), cx);
        }
    }

    /// Handles a slot that execution is blocked on.
    pub(super) fn handle_wanted(&mut self, instance: Instance, cx: &mut Context<Self>) {
        if instance.lane != LaneId(0) || instance.number >= NUMBERS_MAX || self.voter_index.is_none() {
            return;
        }
        self.slots.observe_slots_below(instance.number + 1);
        // The slot is decided and compacted locally but not yet applied, so a peer's snapshot is needed.
        if instance.number < self.slots.base()
            && let Some(most_advanced) = self.peers.most_advanced(0)
        {
            cx.fetch(most_advanced, Frontier::slots(cx.config.epoch, self.slots.base()));
        }
    }
}
