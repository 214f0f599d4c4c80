//! Quorum systems: majorities, weighted votes and flexible quorums.
//!
//! A protocol tests whether a set of replicas is a quorum for a phase, and never compares sizes itself. The same protocol therefore works
//! with every quorum system. [`QuorumSystem::find_disjoint_quorums`] finds two quorums that violate a required intersection.

use crate::{ReplicaId, ReplicaSet};

/// The phases of a decision that need a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    /// Phase 1: elect, prepare, recover, and every check that a ballot is still the highest.
    Prepare,
    /// Phase 2: accept, append.
    Accept,
    /// A fast round: any replica proposes to all acceptors without phase 1.
    Fast,
}

/// The voters, and which sets of them form a quorum.
///
/// ```
/// # use concur_base as concur_core;
/// use concur_core::{Phase, QuorumSystem, ReplicaSet};
///
/// let quorums = QuorumSystem::majority(ReplicaSet::first(5));
/// assert!(quorums.is_quorum(Phase::Accept, ReplicaSet::first(3)));
/// assert!(!quorums.is_quorum(Phase::Accept, ReplicaSet::first(2)));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct QuorumSystem {
    /// The voters.
    pub voters: ReplicaSet,
    /// Which sets of them form a quorum.
    pub rule: QuorumRule,
}

/// Which sets of voters form a quorum in each phase.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum QuorumRule {
    /// More than half in every phase; in a fast round three quarters, rounded up (Lamport 2006 §2.2: ⌈3N/4⌉).
    Majority,
    /// At least this many in each phase (flexible quorums, Howard, Malkhi and Spiegelman 2016).
    Counts {
        /// Phase 1.
        prepare: usize,
        /// Phase 2.
        accept: usize,
        /// A fast round.
        fast: usize,
    },
    /// More than half of the sum of the weights; `weights[i]` belongs to replica `i`.
    Weighted {
        /// The weights, by replica number.
        weights: Vec<u64>,
    },
    /// A majority of the regions, with a majority of the voters in each (hierarchical quorums, Kumar 1991). There are no fast rounds.
    Regions {
        /// The voters of each region. The sets are disjoint, and none is empty.
        regions: Vec<ReplicaSet>,
    },
}

impl QuorumRule {
    /// The rule that counts by region, for voters with their regions' names. Letter case is ignored.
    pub fn by_region<'a>(voters: impl IntoIterator<Item = (ReplicaId, &'a str)>) -> Self {
        let mut regions: Vec<(&str, ReplicaSet)> = Vec::new();
        for (id, name) in voters {
            match regions.iter_mut().find(|(other, _)| other.eq_ignore_ascii_case(name)) {
                Some((_, region)) => *region = region.with(id),
                None => regions.push((name, ReplicaSet::one(id))),
            }
        }
        Self::Regions { regions: regions.into_iter().map(|(_, region)| region).collect() }
    }
}

impl QuorumSystem {
    /// Majorities of `voters`.
    pub fn majority(voters: ReplicaSet) -> Self {
        Self { voters, rule: QuorumRule::Majority }
    }

    /// Whether `set` is a quorum for `phase`. Only voters count.
    pub fn is_quorum(&self, phase: Phase, set: ReplicaSet) -> bool {
        let set = set.intersection(self.voters);
        match &self.rule {
            QuorumRule::Weighted { weights } => 2 * total_weight(weights, set) > total_weight(weights, self.voters),
            QuorumRule::Regions { regions } => {
                2 * regions.iter().filter(|region| 2 * region.intersection(set).len() > region.len()).count() > regions.len()
            }
            _ => !set.is_empty() && set.len() >= self.size(phase),
        }
    }

    /// Whether a fast round may have chosen a value, given that `responders` responded and `value_voters` of them voted for it. It may if
    /// the non-responders could complete a fast quorum (Lamport 2006 §2.2, O4).
    ///
    /// For example, a fast quorum is 4 of 5. If replicas 0, 1 and 2 respond and only 0 and 1 voted for `v`, then 3 and 4 may also have
    /// voted for it: `v` may be chosen. If only 0 voted for `v`, it has at most 3 votes and is not chosen.
    pub fn may_be_chosen(&self, responders: ReplicaSet, value_voters: ReplicaSet) -> bool {
        self.is_quorum(Phase::Fast, self.voters.minus(responders).union(value_voters))
    }

    /// Whether recovery from a fast round finds at most one value that may be chosen: any two fast quorums and any prepare quorum must
    /// share a voter (Lamport 2006 §3.1). Quorums by weight or by region have no fast rounds.
    pub fn supports_fast_rounds(&self) -> bool {
        let (voters, prepare, fast) = (self.voters.len(), self.size(Phase::Prepare), self.size(Phase::Fast));
        let is_counted = matches!(self.rule, QuorumRule::Majority | QuorumRule::Counts { .. });
        is_counted && fast <= voters && prepare.saturating_add(fast.saturating_mul(2)) > 2 * voters
    }

    /// The size of the smallest quorum of `phase`.
    pub fn size(&self, phase: Phase) -> usize {
        let n = self.voters.len();
        match (&self.rule, phase) {
            (QuorumRule::Majority, Phase::Fast) => (3 * n).div_ceil(4),
            (QuorumRule::Majority, _) => n / 2 + 1,
            (QuorumRule::Counts { prepare, .. }, Phase::Prepare) => *prepare,
            (QuorumRule::Counts { accept, .. }, Phase::Accept) => *accept,
            (QuorumRule::Counts { fast, .. }, Phase::Fast) => *fast,
            (QuorumRule::Weighted { weights }, _) => smallest_weighted_quorum_size(weights, self.voters),
            (QuorumRule::Regions { regions }, _) => sum_of_smallest(regions, regions.len() / 2 + 1, |size| size / 2 + 1),
        }
    }

    /// The number of arbitrary replica failures after which the prepare and accept phases still have a quorum.
    pub fn tolerated_failures(&self) -> usize {
        if let QuorumRule::Regions { regions } = &self.rule {
            // The fewest failures that leave no quorum take half of the voters in half of the regions.
            return sum_of_smallest(regions, regions.len().div_ceil(2), |size| size.div_ceil(2)).saturating_sub(1);
        }
        let sort_by_weight = |set: ReplicaSet| {
            let mut ids: Vec<ReplicaId> = set.iter().collect();
            if let QuorumRule::Weighted { weights } = &self.rule {
                ids.sort_by_key(|id| weights.get(usize::from(id.0)).copied().unwrap_or(0));
            }
            ids
        };
        let ids = sort_by_weight(self.voters);
        let has_quorum_without = |failure_count: usize| {
            let survivors: ReplicaSet = ids[..ids.len() - failure_count].iter().copied().collect();
            self.is_quorum(Phase::Prepare, survivors) && self.is_quorum(Phase::Accept, survivors)
        };
        (0..ids.len()).take_while(|&failure_count| has_quorum_without(failure_count)).last().unwrap_or(0)
    }

    /// Finds two disjoint quorums, one of each phase, if any exist. Every protocol needs prepare quorums to intersect accept quorums; only
    /// some need two accept quorums, or two prepare quorums, to intersect.
    pub fn find_disjoint_quorums(&self, a: Phase, b: Phase) -> Option<(ReplicaSet, ReplicaSet)> {
        match &self.rule {
            // Two majorities always intersect: of the weights, or of the regions and then within a shared region.
            QuorumRule::Weighted { .. } | QuorumRule::Regions { .. } => None,
            _ => {
                let (size_a, size_b) = (self.size(a), self.size(b));
                if size_a.saturating_add(size_b) > self.voters.len() {
                    return None;
                }
                let quorum_a: ReplicaSet = self.voters.iter().take(size_a).collect();
                let quorum_b = self.voters.iter().skip(size_a).take(size_b).collect();
                Some((quorum_a, quorum_b))
            }
        }
    }
}

/// Sums `voters_of(size)` over the `count` smallest regions.
fn sum_of_smallest(regions: &[ReplicaSet], count: usize, voters_of: fn(usize) -> usize) -> usize {
    let mut sizes: Vec<usize> = regions.iter().map(|region| region.len()).collect();
    sizes.sort_unstable();
    sizes.into_iter().take(count).map(voters_of).sum()
}

/// The sum is a `u128`, so that it cannot overflow even with weights that have not been validated yet.
fn total_weight(weights: &[u64], set: ReplicaSet) -> u128 {
    set.iter().map(|id| u128::from(weights.get(usize::from(id.0)).copied().unwrap_or(0))).sum()
}

fn smallest_weighted_quorum_size(weights: &[u64], voters: ReplicaSet) -> usize {
    let mut descending_weights: Vec<u64> = voters.iter().map(|id| weights.get(usize::from(id.0)).copied().unwrap_or(0)).collect();
    descending_weights.sort_unstable_by(|a, b| b.cmp(a));
    let total = total_weight(weights, voters);
    let mut sum = 0;
    let last_needed_index = descending_weights.iter().position(|weight| {
        sum += u128::from(*weight);
        2 * sum > total
    });
    last_needed_index.map_or(voters.len().max(1), |i| i + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica_set(ids: &[u8]) -> ReplicaSet {
        ids.iter().map(|&n| ReplicaId(n)).collect()
    }

    #[test]
    fn majority_is_more_than_half_of_the_voters() {
        let quorums = QuorumSystem::majority(ReplicaSet::first(4));
        assert!(!quorums.is_quorum(Phase::Accept, replica_set(&[0, 1])));
        assert!(quorums.is_quorum(Phase::Accept, replica_set(&[0, 1, 3])));
        assert!(!quorums.is_quorum(Phase::Accept, replica_set(&[0, 1, 9])));
        assert_eq!(quorums.tolerated_failures(), 1);
        assert_eq!(quorums.find_disjoint_quorums(Phase::Prepare, Phase::Accept), None);
    }

    #[test]
    fn quorums_that_share_no_voter_are_found() {
        let rule = QuorumRule::Counts { prepare: 2, accept: 2, fast: 4 };
        let quorums = QuorumSystem { voters: ReplicaSet::first(4), rule };
        assert_eq!(quorums.find_disjoint_quorums(Phase::Prepare, Phase::Accept), Some((replica_set(&[0, 1]), replica_set(&[2, 3]))));
    }

    #[test]
    fn largest_weights_do_not_overflow() {
        let quorums = QuorumSystem { voters: ReplicaSet::first(3), rule: QuorumRule::Weighted { weights: vec![u64::MAX; 3] } };
        assert!(quorums.is_quorum(Phase::Accept, ReplicaSet::first(2)) && !quorums.is_quorum(Phase::Accept, ReplicaSet::first(1)));
        assert_eq!(smallest_weighted_quorum_size(&[u64::MAX; 3], quorums.voters), 2);
    }

    #[test]
    fn weighted_quorum_counts_weights_not_voters() {
        let rule = QuorumRule::Weighted { weights: vec![3, 1, 1, 1] };
        let quorums = QuorumSystem { voters: ReplicaSet::first(4), rule };
        assert!(quorums.is_quorum(Phase::Accept, replica_set(&[0, 2])));
        assert!(!quorums.is_quorum(Phase::Accept, replica_set(&[1, 2, 3])));
        assert_eq!(quorums.size(Phase::Accept), 2);
    }

    #[test]
    fn region_quorums_intersect_and_match_their_formulas() {
        for layout in ["aaabbbccc", "abc", "aabbc", "aaaab", "aabbccdd", "aAbB", "a"] {
            let rule = QuorumRule::by_region((0..layout.len()).map(|i| (ReplicaId(i as u8), &layout[i..=i])));
            let quorums = QuorumSystem { voters: ReplicaSet::first(layout.len()), rule };
            let subset = |bits: u32| quorums.voters.iter().filter(|id| bits >> id.0 & 1 == 1).collect::<ReplicaSet>();
            let (all_quorums, others): (Vec<_>, Vec<_>) =
                (0..1 << layout.len()).map(subset).partition(|set| quorums.is_quorum(Phase::Accept, *set));
            assert!(all_quorums.iter().all(|set| !quorums.is_quorum(Phase::Prepare, quorums.voters.minus(*set))), "{layout}");
            assert_eq!(Some(quorums.size(Phase::Accept)), all_quorums.iter().map(|set| set.len()).min(), "{layout}");
            assert_eq!(Some(layout.len() - quorums.tolerated_failures() - 1), others.iter().map(|set| set.len()).max(), "{layout}");
        }
    }

    #[test]
    fn fast_value_may_be_chosen_if_non_responders_complete_its_quorum() {
        let quorums = QuorumSystem::majority(ReplicaSet::first(5)); // A fast quorum is 4 of 5.
        assert!(quorums.may_be_chosen(replica_set(&[0, 1, 2]), replica_set(&[0, 1])));
        assert!(!quorums.may_be_chosen(replica_set(&[0, 1, 2]), replica_set(&[0])));
    }
}
