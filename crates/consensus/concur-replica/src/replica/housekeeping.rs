//! Housekeeping: periodic work that runs once per heartbeat interval, and once per election timeout during sleep.

use super::Replica;
use crate::api::{Output, Refused};
use concur_base::{ReplicaSet, StateMachine};

impl<M: StateMachine> Replica<M> {
    /// Expires requests and idle sessions, reports progress, and proposes automatic changes.
    pub(super) fn run_housekeeping(&mut self, out: &mut Output) {
        let is_paused = self.sleep.is_paused();
        self.snapshots.receiver.request_chunk_if_due(&self.peers, &self.cx, out);
        if !is_paused {
            self.feeds.receiver.request_if_due(self.snapshots.receiver.is_active(), self.peers.view(&self.state.sequencer, &self.cx), out);
        }
        if self.cx.now < self.housekeeping_at {
            return;
        }
        let config = &self.cx.settings.config;
        self.housekeeping_at = self.cx.now + if is_paused { config.election } else { config.heartbeat };
        if self.sleep.is_starting() {
            return;
        }
        if self.proposer.is_window_bound() {
            self.congestion.report_window_bound(&self.cx, out);
        }
        self.publish_congestion();
        self.full_disks.report_if_due(&self.cx, out);
        if !is_paused {
            self.relay.maintain_route(&mut self.cx, out);
        }
        self.feeds.receiver.follow_relay(&self.cx);
        if !is_paused {
            self.feeds.receiver.follow_nearest(self.snapshots.receiver.is_active(), self.peers.view(&self.state.sequencer, &self.cx), out);
        }
        self.cx.nearest_voters = self.feeds.receiver.nearest_voters(self.peers.view(&self.state.sequencer, &self.cx));
        self.relay.notify_protocol(self.storage.durable_frontier(), &self.state.sequencer, &mut self.replication);
        self.proposer.expire_inflight(self.cx.now, out);
        self.reads.expire(self.cx.now, out);
        self.lock_waiters.reject(self.cx.now, Refused::Expired, out);
        self.confirmations.waiter.send_latest_round(&self.cx, out);
        self.proposer.expire_queued(self.cx.now, out);
        // Instances that reads and commands wait for may have been decided without this replica's knowledge.
        if self.reads.awaited_frontiers().chain(self.proposer.awaited_frontiers()).next().is_some() {
            self.applier.recheck_missing_instances();
        }
        self.replication.deferred_send.probe_all_voters();
        self.snapshots.sender.close_idle_views(&self.feeds.sender, &self.cx);
        self.advance_floor();
        self.group_time.expire_sessions(&self.state, &mut self.proposer, &self.cx, out);
        self.session_evictor.propose_if_due(&self.state.applied_table, &mut self.proposer, &self.cx, out);
        self.peers.sample_progress(&self.state.sequencer, &self.cx);
        let (commit_latency, applied_count) = (self.proposer.take_commit_latency(), self.state.sequencer.applied_count());
        self.slow_members.start_round_if_due(commit_latency, applied_count, &self.congestion, &self.cx, out);
        self.membership.tie_break.observe(&self.peers, &self.sleep, &self.replication, &self.cx);
        let awaits_wake = self.awaits_wake();
        let (membership, mut components) = self.split_membership();
        membership.propose_automatic_change(&mut components, out);
        membership.transfer_from_diverged_leader(&mut components, out);
        membership.transfer_from_slow_leader(&mut components, out);
        if !awaits_wake {
            membership.transfer_to_preferred_leader(&mut components, out);
        }
        let leader = self.cx.inspect().leader;
        self.group_time.update_tick_delay(leader, &self.peers, &self.cx);
        self.group_time.track_members(&self.peers, &self.cx);
        self.proposer.record_leader(leader, &self.cx);
        self.applier.reconciler.reconcile(&self.state, &self.storage, &self.peers, &mut self.proposer, &self.cx, out);
        self.propose_digest_items(out);
        if !is_paused {
            self.membership.terms.send_term_if_due(&self.cx, out);
        }
        self.peers.report_progress_if_due(is_paused, &self.state.sequencer, &self.storage, &self.cx, out);
        self.run_sleep_timers(out);
    }

    /// Sends this replica's progress to these members now.
    pub(super) fn broadcast_progress(&mut self, to: ReplicaSet, out: &mut Output) {
        self.peers.broadcast_progress(to, &self.state.sequencer, &self.storage, &self.cx, out);
    }

    /// Passes the links' delays to the components that adapt to them.
    pub(super) fn publish_congestion(&mut self) {
        self.congestion.publish_delays(&mut self.cx);
        self.proposer.record_saturation(self.congestion.saturated_at());
    }

    /// Recomputes the truncation point.
    pub(super) fn advance_floor(&mut self) {
        self.storage.advance_floor(&self.peers, &self.snapshots.sender, &self.relay, &mut self.replication, &self.cx);
    }
}
