//! The quorums that the search tries for a strategy and a number of replicas.

use crate::model::search_space::SearchSpace;
use concur::{DecisionMaking, Level, Network, Quorums, System};
use concur_base::{CommitPath, Family, Phase, ReplicaSet};

/// The smallest quorum that the search tries. A single voter would commit or read alone.
const QUORUM_SIZE_MIN: usize = 2;

impl SearchSpace<'_> {
    /// The stated quorums if the strategy allows them. If none are stated: the strategy's own, quorums by region, and each pair of
    /// intersecting sizes whose smaller quorum can shorten an operation of this workload.
    pub(crate) fn quorum_choices(&self, strategy: DecisionMaking, count: usize) -> Vec<Quorums> {
        let is_allowed = |quorums: &Quorums| are_valid(*quorums, strategy, count);
        if let Some(stated) = self.stated_quorums {
            return Some(stated).filter(is_allowed).into_iter().collect();
        }
        let (defaults, commit_path) = ((strategy.0.quorums)(ReplicaSet::first(count)), strategy.0.traits.delay);
        let has_quorum_reads = self.workload.reads > 0.0 && matches!(self.workload.read_level(), Level::Strong | Level::Bounded(_));
        let small_accepts = (QUORUM_SIZE_MIN..defaults.size(Phase::Accept)).map(|accept| (count + 1 - accept, accept));
        let small_prepares = (QUORUM_SIZE_MIN..defaults.size(Phase::Prepare)).map(|prepare| (prepare, count + 1 - prepare));
        let pairs: Vec<(usize, usize)> = match commit_path {
            // Writes wait for an accept quorum, and reads for either kind.
            CommitPath::Leader => small_accepts.chain(small_prepares.filter(|_| has_quorum_reads)).collect(),
            // A write waits for a fast quorum or for every voter, so only reads can gain.
            CommitPath::Fast | CommitPath::Turns if !has_quorum_reads => Vec::new(),
            // Reads wait for a prepare quorum. A write of two rounds takes as long with the two sizes swapped.
            _ => small_prepares.collect(),
        };
        let with_smallest_fast_quorum = |(prepare, accept): (usize, usize)| {
            (prepare.max(accept)..=count).map(|fast| Quorums::Counts { prepare, accept, fast }).find(is_allowed)
        };
        [Quorums::Majority, Quorums::ByRegion]
            .into_iter()
            .filter(is_allowed)
            .chain(pairs.into_iter().filter_map(with_smallest_fast_quorum))
            .collect()
    }

    /// Whether quorums by region are tried for a placement. Unless they are stated, they must differ from majorities and survive the loss
    /// of a region.
    pub(crate) fn tries_quorums_by_region(&self, replicas: &[usize]) -> bool {
        self.stated_quorums.is_some() || (3..replicas.len()).contains(&replicas.chunk_by(PartialEq::eq).count())
    }
}

/// Whether [`System::validate`] accepts these quorums without a warning about them, for voters that all have a region.
fn are_valid(quorums: Quorums, strategy: DecisionMaking, count: usize) -> bool {
    match quorums {
        Quorums::Majority => true,
        Quorums::ByRegion => strategy.0.traits.has_leader && !strategy.0.has_own_quorums(ReplicaSet::first(count)),
        Quorums::Counts { .. } => {
            let system =
                System { quorum_size: count, decision_making: strategy, quorums, network: Network::InProcess, ..System::default() };
            // A protocol with its own quorums may be correct only with those. Validation checks the sizes of those with a fast path.
            let voters = ReplicaSet::first(count);
            let has_other_quorums = strategy.0.has_own_quorums(voters) && strategy.0.traits.family != Family::Optimistic;
            system.validate().is_ok() && (!has_other_quorums || system.quorum_system() == (strategy.0.quorums)(voters))
        }
    }
}
