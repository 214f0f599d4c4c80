//! The replica determines whether it is idle, and tells its components when it [sleeps](crate::sleep) and wakes.

use super::Replica;
use crate::api::{MemberState, Output};
use crate::sleep::{SLEEP_LEVEL, STARVATION_ALLOWANCE};
use concur_base::{AnyInput, Health, ReplicaId, ReplicaSet, StateMachine};
use concur_network::{Body, IdlePosition, SleepMessage};
use concur_peers::Role;
use std::time::Duration;

impl<M: StateMachine> Replica<M> {
    /// Whether the replica has agreed with the other members to sleep.
    pub fn is_asleep(&self) -> bool {
        self.sleep.is_asleep()
    }

    /// Whether the driver must offer [`Event::Wake`](crate::Event::Wake), at a pace of its choice.
    pub fn awaits_wake(&self) -> bool {
        self.sleep.awaits_wake
    }

    /// Accounts for the time since the last step of a paused replica.
    pub(super) fn pass_paused_time(&mut self, elapsed: Duration) {
        self.sleep.pause_clock(elapsed, &mut self.cx);
        if elapsed > self.cx.settings.config.election * 2 + STARVATION_ALLOWANCE {
            // The process has missed its housekeeping, so its driver has heard nobody either. If the peers have noticed a shorter
            // pause, they wake this replica.
            self.sleep.awaits_wake = true;
        } else if self.sleep.is_asleep() {
            self.peers.presume_contact(self.sleep.responsive_members, self.cx.now);
            self.feeds.sender.presume_contact(self.sleep.responsive_members, self.cx.now);
        }
    }

    pub(super) fn handle_responsive_members(&mut self, members: ReplicaSet) {
        let previous_members = std::mem::replace(&mut self.sleep.responsive_members, members);
        if members == previous_members {
            return;
        }

        let (silent_members, leader) = (previous_members.minus(members), self.cx.inspect().leader);
        let has_lost_leader = leader.is_some_and(|leader| silent_members.contains(leader) || !self.sleep.has_quorum(&self.cx));
        // A protocol reacts to a broken connection without a timeout.
        if has_lost_leader && !silent_members.is_subset(self.cx.disconnected_members) {
            self.sleep.count_silence(&mut self.cx);
        }

        if self.sleep.is_asleep() {
            self.peers.record_silence(silent_members, &self.cx);
            self.housekeeping_at = self.cx.now;
            self.sleep.awaits_wake |= has_lost_leader || leader.is_none() || !members.is_subset(previous_members);
        } else if !self.sleep.is_starting() {
            self.sleep.record_position(None, self.cx.now);
        }
    }

    /// Keeps a change of a connection from the protocol until the wake.
    pub(super) fn defer_peer_health(&mut self, id: ReplicaId, health: Health) {
        let is_leader = self.cx.inspect().leader == Some(id);
        self.sleep.changed_links.insert(id);
        self.sleep.awaits_wake |= health == Health::Up || is_leader;
        if is_leader && health == Health::Up && self.cx.disconnected_members.contains(id) {
            // The leader has probably restarted, and the protocol will learn only that it is connected.
            self.sleep.count_silence(&mut self.cx);
        }
    }

    /// Wakes for any message, except those that sleeping members send.
    pub(super) fn wake_for_message(&mut self, from: ReplicaId, body: &Body) {
        match body {
            Body::Sleep(_) | Body::Term { .. } => {}
            Body::Progress { applied_frontier, .. } if self.is_asleep() && *applied_frontier == self.state.sequencer.frontier() => {}
            _ => self.sleep.record_message(from, &self.cx),
        }
    }

    pub(super) fn handle_sleep_message(&mut self, from: ReplicaId, message: SleepMessage, out: &mut Output) {
        let was_asleep = self.is_asleep();
        self.sleep.record_position(self.idle_position(), self.cx.now);
        self.sleep.handle_message(from, message, &self.cx, out);
        if self.is_asleep() && !was_asleep {
            self.broadcast_progress(self.sleep.participants(&self.cx).without(self.cx.me()), out);
        }
    }

    pub(super) fn run_sleep_timers(&mut self, out: &mut Output) {
        if self.cx.settings.sleep_after.is_some() {
            self.sleep.record_position(self.idle_position(), self.cx.now);
            self.sleep.run_timers(self.peers.view(&self.state.sequencer, &self.cx).caught_up_members(), &self.cx, out);
        }
    }

    pub(super) fn wake_if_needed(&mut self, out: &mut Output) {
        if self.has_requests() || self.cx.is_stopping {
            self.sleep.record_position(None, self.cx.now);
        } else if !self.sleep.is_awake() && !self.sleep.is_starting() {
            self.sleep.record_position(self.idle_position(), self.cx.now);
        }
        if !std::mem::take(&mut self.sleep.must_wake) {
            return;
        }

        if self.sleep.is_starting() {
            // The comparisons of all groups would otherwise be due together.
            self.divergence_detector.restart_interval(self.cx.now);
        }
        self.sleep.wake(&self.cx, out);
        self.housekeeping_at = self.cx.now + self.cx.settings.config.heartbeat;

        for id in std::mem::take(&mut self.sleep.changed_links).intersection(self.cx.settings.config.voters()).iter() {
            let health = if self.cx.disconnected_members.contains(id) { Health::Down } else { Health::Up };
            self.replication.push_earlier_input(AnyInput::Peer(id, health));
        }
        self.replication.tick_if_due(&self.cx);
        self.feeds.receiver.request_if_due(self.snapshots.receiver.is_active(), self.peers.view(&self.state.sequencer, &self.cx), out);
    }

    fn has_requests(&self) -> bool {
        !self.proposer.is_idle() || !self.reads.is_idle() || !self.lock_waiters.is_idle()
    }

    /// The replica's position, if it has nothing to do but to wait.
    fn idle_position(&self) -> Option<IdlePosition> {
        let (cx, protocol) = (&self.cx, self.cx.inspect());
        let configuration = &cx.settings.configuration;
        let has_stable_role = match cx.member_state() {
            MemberState::Voter if cx.relay.is_some() || self.feeds.receiver.source().is_some() => false,
            MemberState::Voter => protocol.leader.is_some() || !cx.settings.strategy.traits.has_leader,
            state => state == MemberState::Observer,
        };
        let mut newcomers = configuration.members.iter().filter(|member| matches!(member.role, Role::Promised { .. }));

        let has_work = self.has_requests()
            || self.confirmations.waiter.wake_at(cx).is_some()
            || protocol.undecided > 0
            || !self.applier.delayed_decisions.is_empty()
            || self.state.sequencer.waiting_count() > 0
            || self.is_applying()
            || self.snapshots.receiver.is_active()
            || self.storage.is_engine_verifying()
            || self.granted_pair().is_some()
            || !self.full_disks.members(cx).is_empty()
            || newcomers.any(|member| self.sleep.responsive_members.contains(member.id));
        let is_idle = configuration.level >= SLEEP_LEVEL && has_stable_role && !has_work;
        is_idle.then(|| IdlePosition { frontier: self.state.sequencer.frontier(), leader: protocol.leader })
    }
}
