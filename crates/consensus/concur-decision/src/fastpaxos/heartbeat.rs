//! The heartbeat tick: retransmission, coordinator failure detection and catch-up. The timer runs only while a slot is undecided, a read is
//! pending, a peer lags or a coordinator is missing.

use super::messages::Timer;
use super::state::{FastPaxos, Role};
use super::{NUMBER_MAX, only_replica};
use concur_base::{Context, Frontier, Instance, LaneId};

impl FastPaxos {
    /// Starts the heartbeat timer if it is stopped.
    pub(super) fn start_ticking(&mut self, cx: &mut Context<Self>) {
        if !self.is_ticking && self.voter_index.is_some() {
            self.is_ticking = true;
            cx.arm(Timer::Tick, cx.config.heartbeat);
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Context<Self>) {
        self.is_ticking = false;
        if self.voter_index.is_none() {
            return;
        }
        self.has_requested_catch_up = false;
        self.peers.tick();
        match self.role {
            Role::CoordinatorState(_) => self.tick_coordinator(cx),
            Role::PrepareState(_) => self.retransmit_prepare(cx),
            Role::Follower | Role::Candidate(_) => self.check_election_timeout(cx),
        }
        self.retransmit_proposals(cx);
        self.retry_reads(cx);
        self.catch_up(cx);
        self.compact(cx);
        if !matches!(self.role, Role::CoordinatorState(_)) {
            self.send_heartbeat(cx);
        }
        self.start_ticking_if_busy(cx);
    }

    /// Keeps the timer running while any work is pending.
    pub(super) fn start_ticking_if_busy(&mut self, cx: &mut Context<Self>) {
        if !self.is_ticking && self.is_busy(cx) {
            self.start_ticking(cx);
        }
    }

    fn is_busy(&self, cx: &Context<Self>) -> bool {
        let has_pending_work = self.has_holes()
            || !self.proposals.is_empty()
            || !self.reads.is_empty()
            || !self.peers.have_all_decided_below(self.slots.decided_below());
        let is_electing = matches!(self.role, Role::Candidate(_) | Role::PrepareState(_));
        let lacks_coordinator = matches!(self.role, Role::Follower) && self.needs_coordinator();
        has_pending_work || is_electing || lacks_coordinator || self.has_coordinator_work(cx)
    }

    /// Whether some known slot is undecided.
    pub(super) fn has_holes(&self) -> bool {
        self.slots.holes().next().is_some()
    }

    /// Requests missing decisions from the most advanced peer.
    fn catch_up(&mut self, cx: &mut Context<Self>) {
        if let Some(most_advanced_peer) = self.peers.most_advanced_peer(self.slots.decided_below()) {
            self.request_decisions(only_replica(most_advanced_peer), cx);
        }
    }

    /// Handles a slot that execution is blocked on.
    pub(super) fn handle_missing_decision(&mut self, instance: Instance, cx: &mut Context<Self>) {
        if instance.lane != LaneId(0) || instance.number >= NUMBER_MAX || self.voter_index.is_none() {
            return;
        }
        self.slots.observe_slots_below(instance.number + 1);
        // The slot is decided and compacted locally but not yet applied, so a peer's snapshot is needed.
        if instance.number < self.slots.base()
            && let Some(most_advanced_peer) = self.peers.most_advanced_peer(0)
        {
            cx.fetch(most_advanced_peer, Frontier::slots(cx.config.epoch, self.slots.base()));
        }
    }
}
