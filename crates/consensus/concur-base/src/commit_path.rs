//! Closed forms (formulas that need no simulation) for the commit latency of an idle system, in terms of round-trip times.
//!
//! Idle means no queueing, no disk or CPU time, a stable leader (if the protocol has one), and a client colocated with a replica. A write
//! then waits only for the protocol's messages, and a simulator without jitter measures exactly these values.

use crate::{Phase, QuorumSystem, ReplicaId, ReplicaSet};
use std::ops::Add;
use std::time::Duration;

/// The messages that a write waits for until it commits, if its client is colocated with a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CommitPath {
    /// The round trip to the leader, and the leader's round trip to its nearest quorum.
    Leader,
    /// Two round trips to the nearest quorum: prepare, then accept.
    TwoRounds,
    /// Rotating slot ownership: a round trip to the nearest quorum, and one to every replica that has not yet skipped its slots before this
    /// write.
    Turns,
    /// A round trip to the nearest fast quorum; if commands collide, another one to the nearest quorum.
    Fast,
}

impl CommitPath {
    /// The minimum latency of a write from `site`. `rtt[a][b]` is the round-trip time between replicas `a` and `b`, and `leader` is the
    /// leader's index, if the protocol has a leader.
    ///
    /// # Panics
    ///
    /// If `rtt` has no row or column for `site` or `leader`.
    pub fn min_latency(self, quorums: &QuorumSystem, rtt: &[Vec<Duration>], leader: usize, site: usize) -> Duration {
        self.min_latency_with(|phase, site| nearest_quorum_rtt(quorums, phase, &rtt[site]), |a, b| rtt[a][b], leader, site)
    }

    /// Like [`min_latency`](Self::min_latency), with precomputed quorum round-trip times. Suits callers that evaluate many systems.
    pub fn min_latency_with<T: Add<Output = T>>(
        self,
        quorum_rtt: impl Fn(Phase, usize) -> T,
        rtt_between: impl Fn(usize, usize) -> T,
        leader: usize,
        site: usize,
    ) -> T {
        match self {
            Self::Leader => rtt_between(site, leader) + quorum_rtt(Phase::Accept, leader),
            Self::TwoRounds => quorum_rtt(Phase::Prepare, site) + quorum_rtt(Phase::Accept, site),
            Self::Turns => quorum_rtt(Phase::Accept, site),
            Self::Fast => quorum_rtt(Phase::Fast, site),
        }
    }

    /// The maximum latency of a write while clients at other sites also write, if it loses at most one collision and nothing else delays
    /// it.
    pub fn max_latency(self, quorums: &QuorumSystem, rtt: &[Vec<Duration>], leader: usize, site: usize) -> Duration {
        let min_latency = self.min_latency(quorums, rtt, leader, site);
        match self {
            Self::Leader => min_latency,
            Self::TwoRounds => min_latency * 2,
            Self::Turns => rtt[site].iter().copied().max().unwrap_or_default().max(min_latency),
            Self::Fast => min_latency + nearest_quorum_rtt(quorums, Phase::Accept, &rtt[site]),
        }
    }
}

/// A write under direct votes. It travels from its origin to the leader, on to the voters, and from each of them straight back.
///
/// All times have one unit, which the caller chooses.
#[derive(Debug, Clone, Copy)]
pub struct DirectWrite<'a> {
    /// The round-trip time from the leader to each replica.
    pub from_leader: &'a [f64],
    /// The round-trip time from the origin to each replica.
    pub from_origin: &'a [f64],
    /// The index of the replica that receives the write from its client.
    pub origin: usize,
    /// The round-trip time from the leader to its nearest accept quorum.
    pub leader_round: f64,
    /// Whether the leader sends the write only to that quorum and to the origin.
    pub is_thrifty: bool,
}

impl DirectWrite<'_> {
    /// When a voter's vote reaches the origin; infinite if the leader does not ask that voter.
    pub fn vote_arrival(&self, voter: usize) -> f64 {
        let is_asked = !self.is_thrifty || voter == self.origin || self.from_leader[voter] <= self.leader_round;
        if is_asked { self.circuit(voter) } else { f64::INFINITY }
    }

    /// When the origin knows that the write is committed, given when it has the votes of an accept quorum.
    pub fn commit_latency(&self, quorum_arrival: f64) -> f64 {
        // The origin needs the entry itself, and may still learn of the commit from the leader first.
        let leader_trip = self.from_leader[self.origin];
        quorum_arrival.max(leader_trip).min(leader_trip + self.leader_round)
    }

    /// When the origin learns that another voter has applied the write, which that voter does only after the leader's commit notice.
    pub fn confirmation_arrival(&self, voter: usize) -> f64 {
        self.leader_round + self.circuit(voter)
    }

    fn circuit(&self, voter: usize) -> f64 {
        (self.from_leader[self.origin] + self.from_leader[voter] + self.from_origin[voter]) / 2.0
    }
}

/// The round-trip time to the nearest quorum, given the round-trip time to each replica; [`Duration::MAX`] if there is no quorum.
pub fn nearest_quorum_rtt(quorums: &QuorumSystem, phase: Phase, rtt_row: &[Duration]) -> Duration {
    let mut replicas_by_rtt: Vec<(Duration, ReplicaId)> =
        rtt_row.iter().enumerate().map(|(n, &round_trip)| (round_trip, ReplicaId(n as u8))).collect();
    replicas_by_rtt.sort_unstable();
    let mut responders = ReplicaSet::EMPTY;
    for (round_trip, id) in replicas_by_rtt {
        responders.insert(id);
        if quorums.is_quorum(phase, responders) {
            return round_trip;
        }
    }
    Duration::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_bounds_follow_from_the_round_trips() {
        let quorums = QuorumSystem::majority(ReplicaSet::first(5));
        let row = |site: u64| (0..5_u64).map(|other| Duration::from_millis(10 * site.abs_diff(other))).collect();
        let rtt: Vec<Vec<Duration>> = (0..5).map(row).collect();
        let bounds_ms = |path: CommitPath, site| {
            let millis = |d: Duration| d.as_millis();
            (millis(path.min_latency(&quorums, &rtt, 2, site)), millis(path.max_latency(&quorums, &rtt, 2, site)))
        };
        assert_eq!(bounds_ms(CommitPath::Leader, 0), (30, 30));
        assert_eq!(bounds_ms(CommitPath::TwoRounds, 0), (40, 80));
        assert_eq!(bounds_ms(CommitPath::Turns, 0), (20, 40));
        assert_eq!(bounds_ms(CommitPath::Fast, 0), (30, 50));
        assert_eq!(bounds_ms(CommitPath::Turns, 2), (10, 20));
    }
}
