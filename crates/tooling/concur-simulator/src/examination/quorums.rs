//! Checks a protocol's quorums exhaustively for one to nine voters.

use super::ConformanceSuite;
use concur_base::{Phase, Protocol, QuorumSystem, ReplicaId, ReplicaSet};

impl<P: Protocol> ConformanceSuite<P> {
    /// Checks for 1 to 9 voters that:
    /// - all voters are a quorum, and the empty set is not;
    /// - a superset of a quorum is a quorum, and non-voters do not count;
    /// - every prepare quorum intersects every accept quorum and every fast quorum;
    /// - three or more voters tolerate one failure, unless the protocol [is not meant to](Self::tolerates_failures).
    pub fn quorums(&self) {
        for voter_count in 1..=9 {
            let quorums = P::quorums(ReplicaSet::first(voter_count));
            if let Err(problem) = check_quorum_system(&quorums, voter_count, self.tolerates_failures) {
                self.fail(
                    "quorums",
                    &format!("with {voter_count} voters, {problem}"),
                    "a later quorum must learn an earlier one's decisions, so they must share a voter; and a group that stops with one voter is no more available than that voter",
                    "see Protocol::quorums, and QuorumSystem::find_disjoint_quorums",
                    "required_quorums_intersect",
                );
            }
        }
    }
}

fn check_quorum_system(quorums: &QuorumSystem, voter_count: usize, tolerates_failures: bool) -> Result<(), String> {
    let voters = ReplicaSet::first(voter_count);
    if quorums.voters != voters {
        return Err(format!("the quorum system has the voters {:?}", quorums.voters));
    }
    let subsets: Vec<ReplicaSet> = (0..1_u64 << voter_count).map(ReplicaSet).collect();
    for phase in [Phase::Prepare, Phase::Accept, Phase::Fast] {
        let is_quorum = |set: ReplicaSet| quorums.is_quorum(phase, set);
        if !is_quorum(voters) || is_quorum(ReplicaSet::EMPTY) {
            return Err(format!("in {phase:?}, the set of all voters is not a quorum, or the empty set is one"));
        }
        let non_voter = ReplicaId(40);
        for &set in &subsets {
            if is_quorum(set) != is_quorum(set.with(non_voter)) {
                return Err(format!("a non-voter counts in {phase:?} when added to {set:?}"));
            }
            if is_quorum(set) && voters.iter().any(|id| !is_quorum(set.with(id))) {
                return Err(format!("{set:?} is a quorum of {phase:?}, but one of its supersets is not"));
            }
        }
    }
    for accept_phase in [Phase::Accept, Phase::Fast] {
        // Minimal quorums are enough: if two quorums intersect, so do their supersets.
        let minimal_quorums = |phase: Phase| {
            let is_quorum = move |set: ReplicaSet| quorums.is_quorum(phase, set);
            subsets.iter().copied().filter(move |&set| is_quorum(set) && set.iter().all(|id| !is_quorum(set.without(id))))
        };
        let accept_quorums: Vec<ReplicaSet> = minimal_quorums(accept_phase).collect();
        let disjoint =
            minimal_quorums(Phase::Prepare).find_map(|a| Some((a, accept_quorums.iter().find(|b| a.intersection(**b).is_empty())?)));
        if let Some((a, b)) = disjoint {
            return Err(format!("the prepare quorum {a:?} does not intersect the {accept_phase:?} quorum {b:?}"));
        }
    }
    match quorums.tolerated_failures() {
        0 if voter_count >= 3 && tolerates_failures => {
            Err("a single failure can stop the group; if that is by design, pass `tolerates_failures = false` to check_strategy!".into())
        }
        _ => Ok(()),
    }
}
