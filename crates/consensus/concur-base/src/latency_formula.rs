//! A protocol's own closed form of the write latency, for a path of messages that no [`CommitPath`](crate::CommitPath) describes.

use crate::{Phase, QuorumSystem, ReplicaId, nearest_quorum_rtt};
use std::time::Duration;

/// Computes the time from a write's arrival at a voter until that voter applies it; see
/// [`Protocol::latency_formula`](crate::Protocol::latency_formula).
pub type LatencyFormula = fn(&IdleWrite<'_>) -> Duration;

/// A single write in an idle group, in which only the network takes time.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct IdleWrite<'a> {
    /// The voters and their quorums.
    pub quorums: &'a QuorumSystem,
    /// The leader. A protocol without a leader ignores it.
    pub leader: ReplicaId,
    /// The voter that the client sends the write to.
    pub origin: ReplicaId,
    rtt: &'a [Vec<Duration>],
}

impl<'a> IdleWrite<'a> {
    /// Describes a write at `site`. The arguments are those of [`CommitPath::min_latency`](crate::CommitPath::min_latency).
    pub fn new(quorums: &'a QuorumSystem, rtt: &'a [Vec<Duration>], leader: usize, site: usize) -> Self {
        Self { quorums, leader: ReplicaId(leader as u8), origin: ReplicaId(site as u8), rtt }
    }

    /// The round-trip time between two voters. A message takes half of it.
    pub fn round_trip(&self, from: ReplicaId, to: ReplicaId) -> Duration {
        self.rtt[usize::from(from.0)][usize::from(to.0)]
    }

    /// The round-trip time from a voter to its nearest quorum for `phase`.
    pub fn quorum_round_trip(&self, phase: Phase, from: ReplicaId) -> Duration {
        nearest_quorum_rtt(self.quorums, phase, &self.rtt[usize::from(from.0)])
    }
}
