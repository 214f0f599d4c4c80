//! `Context` holds the state that every component of a replica reads: its settings, its lifecycle state and the time of the current step.

use crate::api::{Divergence, MemberState, Output, RelayRoute, Settings};
use crate::lifecycle::Lifecycle;
use crate::network_delay::NetworkDelay;
use crate::residency::Residency;
use concur_base::{BatchId, Epoch, Inspection, LinkDelays, Pieces, ReconfigEntry, ReplicaId, ReplicaSet, Rng, Time, Wire};
use concur_network::{Body, Envelope};
use concur_peers::{Configuration, Role};
use std::time::Duration;

/// The minimum retry delay. It guarantees that each step terminates, whatever the configured timeouts.
pub(crate) const RETRY_DELAY_MIN: Duration = Duration::from_millis(1);

/// The first feature level with messages about congestion, the members' speed, and relays.
const GRAY_FAILURE_LEVEL: u32 = 4;

/// A commit passes through about this many steps, each of which may wait for a paused process.
const PAUSES_PER_COMMIT: u32 = 4;

/// The state that every component reads.
pub(crate) struct Context {
    pub(crate) settings: Settings,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) now: Time,
    pub(crate) wall_ms: u64,
    /// The time for which sleep has stopped the protocol's clock.
    pub(crate) paused_for: Duration,
    /// The node is about to stop.
    pub(crate) is_stopping: bool,
    pub(crate) rng: Rng,
    /// The queueing delays of saturated links.
    pub(crate) link_delays: LinkDelays,
    pub(crate) network_delay: NetworkDelay,
    /// The length of this process's recurring pauses. Every delay that it measures includes some of them.
    pub(crate) process_pause: Duration,
    /// The members to which the driver has no connection.
    pub(crate) disconnected_members: ReplicaSet,
    /// A member of a later epoch has reported that this replica was removed, and it lags too far to apply that entry.
    pub(crate) is_evicted: bool,
    /// The route of a voter that cannot reach the leader directly.
    pub(crate) relay: Option<RelayRoute>,
    /// The live voters that are nearest to a non-voter; empty if distance does not matter.
    pub(crate) nearest_voters: ReplicaSet,
    pub(crate) residency: Residency,
    pub(crate) divergence: Divergence,
}

impl Context {
    pub(crate) fn me(&self) -> ReplicaId {
        self.settings.config.me
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.settings.config.epoch
    }

    /// The reading of the protocol's clock.
    pub(crate) fn protocol_now(&self) -> Time {
        self.now - self.paused_for
    }

    /// All members except this one.
    pub(crate) fn other_members(&self) -> ReplicaSet {
        self.settings.configuration.replica_ids().without(self.me())
    }

    /// Whether this run of this replica proposed the batch.
    pub(crate) fn is_local(&self, batch: BatchId) -> bool {
        batch.origin == self.me() && batch.boot == self.settings.boot_count
    }

    /// The protocol's view of its state; empty if the replica is not a voter.
    pub(crate) fn inspect(&self) -> Inspection {
        self.lifecycle.protocol().map(|protocol| protocol.inspect()).unwrap_or_default()
    }

    /// Whether this replica knows that it is no longer a member.
    pub(crate) fn is_removed(&self) -> bool {
        self.is_evicted || (!self.lifecycle.is_empty() && self.settings.configuration.member(self.me()).is_none())
    }

    /// Whether this replica's state differs from the majority's.
    pub(crate) fn is_diverged(&self) -> bool {
        self.divergence.diverged_members.contains(self.me())
    }

    /// Whether this replica applies nothing until it has a snapshot: it has no state, or its diverged state is being rebuilt.
    pub(crate) fn needs_snapshot(&self) -> bool {
        let role = || self.settings.configuration.member(self.me()).map(|member| member.role);
        self.lifecycle.is_empty() || (self.is_diverged() && matches!(role(), Some(Role::Promised { .. })))
    }

    /// Whether a peer is denied this replica's state. Below feature level 4, a removed member that lags can learn of its removal only from
    /// a snapshot, which it gets unless the group has allowed regions.
    pub(crate) fn denies_snapshot_to(&self, peer: ReplicaId) -> bool {
        self.is_diverged() || self.reports_removal_to(peer) || self.payload_recipients(ReplicaSet::one(peer)).is_empty()
    }

    /// Whether a peer is not a member, and its release understands a message that says so.
    pub(crate) fn reports_removal_to(&self, peer: ReplicaId) -> bool {
        self.settings.configuration.level >= concur_peers::DIRECTORY_LEVEL && self.settings.configuration.member(peer).is_none()
    }

    /// The leader, if this replica leads or is connected to it.
    pub(crate) fn reachable_leader(&self) -> Option<ReplicaId> {
        self.inspect().leader.filter(|&leader| !self.disconnected_members.contains(leader))
    }

    /// Whether every member understands the messages about congestion, the members' speed, and relays.
    pub(crate) fn handles_gray_failures(&self) -> bool {
        self.settings.configuration.level >= GRAY_FAILURE_LEVEL
    }

    /// This replica's state as a member of the group.
    pub(crate) fn member_state(&self) -> MemberState {
        match &self.lifecycle {
            _ if self.is_evicted => MemberState::Removed,
            Lifecycle::Empty => MemberState::Joining,
            Lifecycle::Voter(_) => MemberState::Voter,
            Lifecycle::ChangingEpoch(_) => MemberState::ChangingEpoch,
            Lifecycle::Removed => MemberState::Removed,
            Lifecycle::Outdated(_) => MemberState::Outdated,
            // A voter whose disk may not vote yet is still joining.
            Lifecycle::Learner => match self.settings.configuration.member(self.me()) {
                Some(member) if member.role == Role::Observer => MemberState::Observer,
                _ => MemberState::Joining,
            },
        }
    }

    /// Whether a reconfiguration entry from a peer leads to an epoch that this replica could enter.
    pub(crate) fn is_valid_reconfig(&self, reconfig: &ReconfigEntry) -> bool {
        Configuration::from_bytes(&reconfig.body).is_ok_and(|next| {
            self.settings.configuration.may_precede(next.epoch) && self.settings.is_valid_configuration(&next, next.epoch)
        })
    }

    /// The length of this epoch's read leases, if the group has local reads.
    pub(crate) fn read_lease(&self) -> Option<Duration> {
        self.settings.configuration.local_reads_ms.map(Duration::from_millis)
    }

    /// How long each decision of this epoch waits before it is applied. It exceeds a lease by the margin for the clocks' drift.
    pub(crate) fn decision_delay(&self) -> Duration {
        match self.read_lease() {
            Some(length) if !self.settings.is_replaying_log => length + length / 4,
            _ => Duration::ZERO,
        }
    }

    /// The part of a commit's latency that pauses explain.
    pub(crate) fn pause_allowance(&self) -> Duration {
        self.process_pause * PAUSES_PER_COMMIT
    }

    /// The minimum interval between retries while the protocol knows no leader.
    pub(crate) fn leader_poll_interval(&self) -> Duration {
        (self.settings.config.heartbeat / 4).max(RETRY_DELAY_MIN)
    }

    /// Sends a message to peers immediately. A payload goes only to those that may have the group's data.
    pub(crate) fn send_body(&self, to: ReplicaSet, is_urgent: bool, body: Body, out: &mut Output) {
        let to = if body.is_payload() { self.payload_recipients(to) } else { to };
        self.send_unchecked(to, is_urgent, body, out);
    }

    /// Sends a message whose recipients the caller has checked.
    pub(crate) fn send_unchecked(&self, to: ReplicaSet, is_urgent: bool, body: Body, out: &mut Output) {
        if to.is_empty() {
            return;
        }
        let config = &self.settings.config;
        out.push_sends(to, is_urgent, Envelope { group: config.group, epoch: config.epoch, body }.encode_in_pieces());
    }

    /// Like [`send_body`](Self::send_body), for a message of the protocol.
    pub(crate) fn send_protocol_message(&self, to: ReplicaSet, is_urgent: bool, message: Pieces, out: &mut Output) {
        let to = self.payload_recipients(to);
        if !to.is_empty() {
            out.push_sends(to, is_urgent, Envelope::encode_protocol_message(self.settings.config.group, self.epoch(), message));
        }
    }
}

/// A duration in milliseconds, for a message.
pub(crate) fn to_millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
