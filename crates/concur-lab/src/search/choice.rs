//! The rule by which the lab chooses among candidates.
//!
//! The *plain* system has a stable leader without direct votes, at most three voters, and majorities. Anything else is a *departure*. A
//! candidate is *justified* if it [gains noticeably](is_noticeable) over every candidate that lacks one of its departures and is otherwise
//! no more complex. The lab chooses the simplest justified candidate over which the best justified one gains nothing noticeable.

use crate::model::candidate::Candidate;
use crate::model::search_space::SearchSpace;
use crate::search::candidate_result::MODEL_ERROR;
use concur::{Objective, Quorums};
use concur_base::CommitPath;

/// The number of voters of the plain system.
pub(crate) const PLAIN_VOTERS: usize = 3;
/// Users do not notice a smaller gain in latency, whatever its share.
pub(crate) const NOTICEABLE_MS: f64 = 5.0;

/// A way in which a system can differ from Raft with three voters and majorities.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DepartureKind {
    /// Direct votes, or a protocol without a stable leader.
    Protocol,
    /// More than three voters.
    Voters,
    /// Quorums other than the protocol's own.
    Quorums,
}

impl DepartureKind {
    /// The departures of a candidate. `voters_min` is the [plain number of voters](plain_voter_count).
    pub(crate) fn all_of(candidate: &Candidate, voters_min: usize) -> Vec<Self> {
        let departures = [
            (Self::Protocol, !has_plain_protocol(candidate)),
            (Self::Voters, candidate.replicas.len() > voters_min),
            (Self::Quorums, candidate.quorums.is_some()),
        ];
        departures.into_iter().filter(|(_, is_present)| *is_present).map(|(kind, _)| kind).collect()
    }

    /// Whether `other` lacks this departure of `candidate`, and is no more complex in the other respects.
    pub(crate) fn is_counterpart(self, candidate: &Candidate, other: &Candidate, voters_min: usize) -> bool {
        let keeps_protocol = self != Self::Protocol && other.is_same_family(candidate);
        let keeps_quorums = self != Self::Quorums && candidate.quorums.is_some();
        let voters_max = if self == Self::Voters { voters_min } else { candidate.replicas.len() };

        (keeps_protocol || has_plain_protocol(other)) && (keeps_quorums || other.quorums.is_none()) && other.replicas.len() <= voters_max
    }
}

/// The index of the chosen one of `candidates`, which are sorted with the best first. `beats(a, b)` tells whether the candidate at index
/// `a` gains noticeably over that at `b`. Without candidates, it returns 0.
pub(crate) fn choose(space: &SearchSpace<'_>, candidates: &[&Candidate], beats: impl Fn(usize, usize) -> bool) -> usize {
    let mut eligible: Vec<usize> = (0..candidates.len()).collect();
    if candidates.iter().any(|candidate| !sacrifices_tolerance(space, candidate)) {
        eligible.retain(|&index| !sacrifices_tolerance(space, candidates[index]));
    }

    let voters_min = plain_voter_count(eligible.iter().map(|&index| candidates[index]));
    let pays = |index: usize, departure: DepartureKind| {
        let mut counterparts = eligible.iter().filter(|&&other| departure.is_counterpart(candidates[index], candidates[other], voters_min));
        counterparts.all(|&other| beats(index, other))
    };
    let is_justified = |&index: &usize| DepartureKind::all_of(candidates[index], voters_min).into_iter().all(|kind| pays(index, kind));
    let justified: Vec<usize> = eligible.iter().copied().filter(is_justified).collect();

    let close = justified.iter().copied().filter(|&index| !beats(justified[0], index));
    close.min_by_key(|&index| preference(space, candidates[index])).unwrap_or_default()
}

/// Whether a score improves on another by more than the model's error and, if they are latencies, by [`NOTICEABLE_MS`].
pub(crate) fn is_noticeable(objective: Objective, score: f64, other_score: f64) -> bool {
    score < noticeable_score(objective, other_score)
}

/// The score below which a candidate gains noticeably over one with this score.
pub(crate) fn noticeable_score(objective: Objective, score: f64) -> f64 {
    let gain_min = if is_latency(objective) { NOTICEABLE_MS } else { 0.0 };
    (score * (1.0 - MODEL_ERROR)).min(score - gain_min)
}

pub(crate) fn is_latency(objective: Objective) -> bool {
    !matches!(objective, Objective::Throughput | Objective::Cost)
}

/// Three, or the fewest voters among these candidates if the constraints demand more.
pub(crate) fn plain_voter_count<'c>(candidates: impl IntoIterator<Item = &'c Candidate>) -> usize {
    candidates.into_iter().map(|candidate| candidate.replicas.len()).min().unwrap_or_default().max(PLAIN_VOTERS)
}

/// Whether quorums that the scenario does not state tolerate fewer failures than majorities of the same voters. An operator who pays for
/// five voters expects to survive two failures, so the lab chooses such quorums only if nothing else meets the constraints.
pub(crate) fn sacrifices_tolerance(space: &SearchSpace<'_>, candidate: &Candidate) -> bool {
    if candidate.quorums.is_none() || space.stated_quorums.is_some() {
        return false;
    }
    candidate.quorum_system().tolerated_failures() < tolerance_of_majorities(candidate)
}

pub(crate) fn tolerance_of_majorities(candidate: &Candidate) -> usize {
    candidate.clone().with_quorum_rule(Quorums::Majority).quorum_system().tolerated_failures()
}

/// The order among candidates without a noticeable difference: the simpler first, then those in the scenario's own regions.
pub(crate) fn preference(space: &SearchSpace<'_>, candidate: &Candidate) -> (impl Ord + use<>, bool) {
    let uses_added_regions = candidate.replicas.iter().any(|&region| space.is_added(region));
    (simplicity(candidate), uses_added_regions)
}

/// Sorts the simplest candidate first.
pub(crate) fn simplicity(candidate: &Candidate) -> impl Ord + use<> {
    (departure_weight(candidate), candidate.complexity())
}

/// The number of a candidate's departures. Giving up the leader counts as more than one.
pub(crate) fn departure_weight(candidate: &Candidate) -> u8 {
    let (protocol_weight, voter_count, has_custom_quorums) = candidate.complexity();
    protocol_weight + u8::from(voter_count > PLAIN_VOTERS) + u8::from(has_custom_quorums)
}

pub(crate) fn has_plain_protocol(candidate: &Candidate) -> bool {
    candidate.write_path() == (CommitPath::Leader, false) && candidate.has_usual_path()
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur::{Order, Scenario};

    /// Chooses among systems such as `("raft 4 2", 90.0)`: a strategy, its voters and optionally its accept quorum, with a score.
    fn chosen<'a>(systems: &[(&'a str, f64)]) -> &'a str {
        let mut systems = systems.to_vec();
        systems.sort_by(|a, b| a.1.total_cmp(&b.1));
        let parse = |(system, _): &(&str, f64)| {
            let words: Vec<&str> = system.split(' ').collect();
            let strategy = concur::find(words[0]).unwrap();
            let voter_count: usize = words[1].parse().unwrap();
            let accept: Option<usize> = words.get(2).map(|size| size.parse().unwrap());
            Candidate {
                strategy: strategy.into(),
                replicas: vec![0; voter_count],
                leader: strategy.traits.has_leader.then_some(0),
                quorums: accept.map(|accept| (voter_count + 1 - accept, accept, voter_count)),
                order: Order::Total,
            }
        };
        let candidates: Vec<Candidate> = systems.iter().map(parse).collect();

        let scenario = Scenario::from_toml("clients = { ohio = 1 }").unwrap();
        let beats = |a: usize, b: usize| is_noticeable(Objective::Mean, systems[a].1, systems[b].1);
        systems[choose(&SearchSpace::new(&scenario).unwrap(), &Vec::from_iter(&candidates), beats)].0
    }

    #[test]
    fn departure_is_not_chosen_for_being_close_to_the_fastest() {
        assert_eq!(chosen(&[("raft 3", 100.0), ("raft 4 2", 98.0), ("raft-direct 3", 92.0), ("raft-direct 4 2", 89.0)]), "raft 3");
    }

    #[test]
    fn only_the_departures_that_pay_are_chosen() {
        assert_eq!(chosen(&[("raft 3", 100.0), ("raft-direct 3", 80.0), ("raft-direct 5", 75.0)]), "raft-direct 3");
        assert_eq!(chosen(&[("raft 3", 100.0), ("raft-direct 3", 80.0), ("raft-direct 5", 70.0)]), "raft-direct 5");
        assert_eq!(chosen(&[("raft 3", 100.0), ("raft 5", 75.0), ("raft-direct 5", 70.0)]), "raft 5");
    }

    #[test]
    fn leaderless_protocol_must_beat_plain_raft_and_any_justified_leader() {
        assert_eq!(chosen(&[("raft 3", 100.0), ("raft-direct 3", 92.0), ("epaxos 3", 85.0)]), "epaxos 3");
        assert_eq!(chosen(&[("raft 3", 100.0), ("raft-direct 3", 88.0), ("epaxos 3", 85.0)]), "raft-direct 3");
    }

    #[test]
    fn large_share_of_a_tiny_latency_does_not_pay() {
        assert_eq!(chosen(&[("raft 3", 3.9), ("raft-direct 3", 2.8)]), "raft 3");
    }

    #[test]
    fn five_voters_tolerate_two_failures_unless_nothing_else_is_possible() {
        assert_eq!(chosen(&[("raft 3", 100.0), ("raft 4 2", 80.0), ("raft 5 2", 60.0)]), "raft 4 2");
        assert_eq!(chosen(&[("raft 5 2", 60.0)]), "raft 5 2");
    }
}
