//! The selection of the quorum with the shortest round trip.

use concur_base::{Phase, QuorumSystem, ReplicaId, ReplicaSet};
use std::time::Duration;

/// A quorum, and the round trip to its most distant voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NearestQuorum {
    /// The voters, including the sender.
    pub voters: ReplicaSet,
    /// The time until all of them have responded.
    pub round_trip: Duration,
}

impl NearestQuorum {
    /// Selects the quorum for `phase` that responds to `me` first. It has no other voter that it does not need. `round_trip_to` returns
    /// `None` for a voter that must not be selected; the result is `None` if the remaining voters form no quorum.
    ///
    /// The `current` selection is kept unless it has such a voter, or the new one is at least a fifth faster.
    pub fn select(
        quorums: &QuorumSystem,
        phase: Phase,
        me: ReplicaId,
        current: Option<ReplicaSet>,
        round_trip_to: impl Fn(ReplicaId) -> Option<Duration>,
    ) -> Option<Self> {
        let measure = |voters: ReplicaSet| {
            let round_trip = voters.without(me).iter().try_fold(Duration::ZERO, |longest, id| Some(longest.max(round_trip_to(id)?)))?;
            quorums.is_quorum(phase, voters).then_some(Self { voters, round_trip })
        };
        let mut candidates: Vec<_> = quorums.voters.without(me).iter().filter_map(|id| Some((round_trip_to(id)?, id))).collect();
        candidates.sort_unstable();
        // Removing the most distant voters first leaves the shortest round trip.
        let mut voters = candidates.iter().map(|&(_, id)| id).collect::<ReplicaSet>().with(me);
        for &(_, id) in candidates.iter().rev() {
            if quorums.is_quorum(phase, voters.without(id)) {
                voters.remove(id);
            }
        }
        let nearest = measure(voters)?;
        let is_near_enough = |current: &Self| nearest.round_trip * 5 > current.round_trip * 4;
        Some(current.and_then(measure).filter(is_near_enough).unwrap_or(nearest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::QuorumRule;

    /// The selection of replica 0. A round trip of 0 marks a voter that is down.
    fn select(quorums: &QuorumSystem, current: &[u8], round_trips_ms: [u64; 5]) -> Option<Vec<u8>> {
        let current = (!current.is_empty()).then(|| current.iter().map(|&id| ReplicaId(id)).collect());
        let round_trip_to = |id: ReplicaId| Some(Duration::from_millis(round_trips_ms[usize::from(id.0)])).filter(|time| !time.is_zero());
        let quorum = NearestQuorum::select(quorums, Phase::Accept, ReplicaId(0), current, round_trip_to)?;
        Some(quorum.voters.iter().map(|id| id.0).collect())
    }

    #[test]
    fn nearest_live_voters_are_selected() {
        let quorums = QuorumSystem::majority(ReplicaSet::first(5));
        assert_eq!(select(&quorums, &[], [0, 90, 80, 20, 10]), Some(vec![0, 3, 4]));
        assert_eq!(select(&quorums, &[0, 3, 4], [0, 90, 80, 20, 0]), Some(vec![0, 2, 3]));
        assert_eq!(select(&quorums, &[0, 3, 4], [0, 0, 0, 20, 0]), None);
    }

    #[test]
    fn selection_changes_only_for_a_gain_of_a_fifth() {
        let quorums = QuorumSystem::majority(ReplicaSet::first(5));
        assert_eq!(select(&quorums, &[0, 1, 2], [0, 10, 100, 81, 200]), Some(vec![0, 1, 2]));
        assert_eq!(select(&quorums, &[0, 1, 2], [0, 10, 100, 80, 200]), Some(vec![0, 1, 3]));
    }

    #[test]
    fn near_voters_that_the_quorum_does_not_need_are_dropped() {
        let quorums = QuorumSystem { voters: ReplicaSet::first(5), rule: QuorumRule::Weighted { weights: vec![2, 1, 1, 4, 3] } };
        assert_eq!(select(&quorums, &[], [0, 10, 20, 30, 40]), Some(vec![0, 3]));
    }
}
