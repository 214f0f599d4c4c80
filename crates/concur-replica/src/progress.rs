//! Progress reports: members exchange their applied and durable frontiers.

use crate::state::peers::Peer;
use crate::{Output, Replica};
use concur_core::{AnyInput, Frontier, Health, REPLICAS_MAX, ReplicaId, ReplicaSet, StateMachine};
use concur_network::Body;

/// The number of heartbeats after which a replica repeats an unchanged progress report.
const PROGRESS_REPEAT_HEARTBEATS: u32 = 16;
/// The minimum number of heartbeats between two reports of changed progress.
const PROGRESS_MIN_HEARTBEATS: u32 = 2;

impl<M: StateMachine> Replica<M> {
    /// Records that a message from a member arrived.
    pub(crate) fn record_contact(&mut self, from: ReplicaId) {
        if self.other_members().contains(from) {
            let peer = self.peers.entry(from).or_default();
            peer.last_contact = self.now;
            peer.down = false;
        }
    }

    /// Handles a member's progress report.
    pub(crate) fn handle_progress(&mut self, from: ReplicaId, executed: Frontier, stored: Frontier, incarnation: u64, out: &mut Output) {
        if stored.lanes.len().max(executed.lanes.len()) > REPLICAS_MAX {
            return;
        }
        let (epoch, peer_epoch) = (self.epoch(), executed.epoch);
        self.transfers.close_if_stored(from, &stored);
        let is_member = |id| self.settings.configuration.member(id).is_some();
        // A removed member stops once it learns that the others have stored this epoch.
        let was_removed = peer_epoch == epoch && !is_member(from) && is_member(self.me());
        if peer_epoch < epoch || was_removed {
            self.send_progress_to(from, out);
        }
        self.record_incarnation(from, incarnation);
        let Some(peer) = self.peers.get_mut(&from) else { return self.observe_epoch(from, peer_epoch, out) };
        if incarnation < peer.incarnation {
            return; // The report is from an earlier incarnation of its disk.
        }
        peer.has_no_durable_state = false;
        let entered = peer_epoch == epoch && peer.executed.as_ref().is_some_and(|before| before.epoch < epoch);
        for (known, reported) in [(&mut peer.executed, executed), (&mut peer.stored, stored)] {
            match known {
                Some(known) => known.join(&reported),
                None => *known = Some(reported),
            }
        }
        if entered && self.settings.config.voters().contains(from) {
            // The peer now accepts messages that it previously had to drop.
            self.inputs.push_back(AnyInput::Peer(from, Health::Up));
        }
        self.observe_epoch(from, peer_epoch, out);
        self.advance_floor();
    }

    /// Handles a member's report that it has no durable state yet, or has not verified it.
    pub(crate) fn handle_no_durable_state(&mut self, from: ReplicaId, incarnation: u64) {
        self.record_incarnation(from, incarnation);
        if let Some(peer) = self.peers.get_mut(&from).filter(|peer| peer.incarnation == incarnation) {
            // From a joining member, this may arrive after its first progress report.
            peer.has_no_durable_state = self.settings.config.voters().contains(from);
        }
    }

    /// Records a member's disk incarnation. An earlier incarnation's state is lost, so the member no longer counts as caught up.
    fn record_incarnation(&mut self, from: ReplicaId, incarnation: u64) {
        if let Some(peer) = self.peers.get_mut(&from).filter(|peer| peer.incarnation < incarnation) {
            (peer.executed, peer.stored, peer.incarnation) = (None, None, incarnation);
        }
    }

    /// The silence after which a member is presumed down. Members report their progress more often than this.
    pub(crate) fn liveness_timeout(&self) -> std::time::Duration {
        self.settings.config.election * 4 + self.settings.config.heartbeat * 2 * PROGRESS_REPEAT_HEARTBEATS
    }

    /// The members that have been silent for an election timeout longer than a live member can be. Their connections may still be open.
    pub fn unresponsive(&self) -> ReplicaSet {
        let config = &self.settings.config;
        let silence_max = config.heartbeat * (PROGRESS_REPEAT_HEARTBEATS + PROGRESS_MIN_HEARTBEATS) + config.election;
        self.peers.iter().filter(|(_, peer)| self.now.since(peer.last_contact) > silence_max).map(|(&id, _)| id).collect()
    }

    /// The number of decisions by which a member is known to lag the most advanced member. `None` if it is in another epoch or has not
    /// reported.
    pub(crate) fn lag(&self, peer: &Peer) -> Option<u64> {
        Some(self.highest_applied_count().saturating_sub(self.applied_in_epoch(peer)?))
    }

    /// The number of decisions by which this replica lags the most advanced member.
    pub(crate) fn own_lag(&self) -> u64 {
        self.highest_applied_count() - self.sequencer.applied_count()
    }

    /// The number of this epoch's decisions that a member has applied, if it is in this epoch.
    fn applied_in_epoch(&self, peer: &Peer) -> Option<u64> {
        peer.executed.as_ref().filter(|executed| executed.epoch == self.epoch()).map(Frontier::count)
    }

    /// The highest number of this epoch's decisions that any member is known to have applied.
    pub(crate) fn highest_applied_count(&self) -> u64 {
        let others = self.peers.values().filter_map(|peer| self.applied_in_epoch(peer)).max();
        self.sequencer.applied_count().max(others.unwrap_or(0))
    }

    /// Reports this replica's progress to the members after it has changed, and periodically otherwise.
    pub(crate) fn report_progress_if_due(&mut self, out: &mut Output) {
        let interval = self.settings.config.heartbeat * (PROGRESS_REPEAT_HEARTBEATS - PROGRESS_MIN_HEARTBEATS);
        // Members that wait for this replica to catch up need a prompt report.
        let is_urgent = self.stored != self.reported_progress || self.reported_lagging;
        let due = if is_urgent { self.progress_due - interval } else { self.progress_due };
        if self.now < due {
            return;
        }
        self.broadcast_progress(self.other_members(), out);
    }

    /// Sends this replica's progress to these members.
    pub(crate) fn broadcast_progress(&mut self, to: ReplicaSet, out: &mut Output) {
        self.reported_progress.clone_from(&self.stored);
        self.reported_lagging = self.own_lag() > self.settings.caught_up_lag_max;
        self.progress_due = self.now + self.settings.config.heartbeat * PROGRESS_REPEAT_HEARTBEATS;
        // A replica whose state is not durable yet reports no progress, because others would rely on state that a crash could lose.
        let incarnation = self.settings.incarnation;
        let has_durable_state = !self.lifecycle.has_no_durable_state() && !self.flush_state.engine_verifying;
        self.send_body(to, false, if has_durable_state { self.progress_message() } else { Body::NoDurableState { incarnation } }, out);
    }

    /// Sends this replica's progress to a member in an earlier epoch, with rate limiting.
    pub(crate) fn send_progress_to(&mut self, to: ReplicaId, out: &mut Output) {
        let (now, interval) = (self.now, self.settings.config.heartbeat / 2);
        let peer = self.peers.entry(to).or_default();
        if peer.next_report_at > now || self.lifecycle.has_no_durable_state() {
            return;
        }
        peer.next_report_at = now + interval;
        self.send_body(ReplicaSet::one(to), false, self.progress_message(), out);
    }

    fn progress_message(&self) -> Body {
        Body::Progress { executed: self.sequencer.frontier(), stored: self.stored.clone(), incarnation: self.settings.incarnation }
    }
}
