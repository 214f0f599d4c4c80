//! A system that could be run: a strategy, its replicas' regions, and who leads.

use concur::{DecisionMaking, Order};
use concur_core::{Phase, QuorumRule, QuorumSystem, ReplicaId, ReplicaSet};

/// A system that could be run.
#[derive(Debug, Clone, PartialEq)]
pub struct Candidate {
    /// How replicas decide.
    pub strategy: DecisionMaking,
    /// The region of each replica, as its number among the [places](crate::Places), in rising order.
    pub replicas: Vec<usize>,
    /// Which replica leads, if the strategy has leaders.
    pub leader: Option<usize>,
    /// The sizes of quorums (prepare, accept, fast), if they are not the strategy's own.
    pub quorums: Option<(usize, usize, usize)>,
    /// What is ordered.
    pub order: Order,
}

impl Candidate {
    /// Its quorums.
    pub fn quorum_system(&self) -> QuorumSystem {
        let voters = ReplicaSet::first(self.replicas.len());
        match self.quorums {
            Some((prepare, accept, fast)) => QuorumSystem { voters, rule: QuorumRule::Counts { prepare, accept, fast } },
            None => (self.strategy.0.quorums)(voters),
        }
    }

    /// The replicas in none of these regions.
    pub(crate) fn without(&self, lost: &[usize]) -> ReplicaSet {
        let left = self.replicas.iter().enumerate().filter(|(_, region)| !lost.contains(region));
        left.map(|(number, _)| ReplicaId(number as u8)).collect()
    }

    /// Whether writes go on, once those of these regions have failed.
    pub fn survives(&self, lost: &[usize]) -> bool {
        let (quorums, left) = (self.quorum_system(), self.without(lost));
        quorums.is_quorum(Phase::Prepare, left) && quorums.is_quorum(Phase::Accept, left)
    }

    /// The name of its strategy, as files and flags have it.
    pub fn name(&self) -> &'static str {
        self.strategy.0.traits.name
    }

    /// The regions with replicas, each once.
    pub(crate) fn regions(&self) -> Vec<usize> {
        let mut regions = self.replicas.clone();
        regions.dedup();
        regions
    }

    /// The regions whose loss alone stops it.
    pub(crate) fn critical_regions(&self) -> Vec<usize> {
        self.regions().into_iter().filter(|region| !self.survives(&[*region])).collect()
    }

    /// The leader's region.
    pub(crate) fn leader_region(&self) -> Option<usize> {
        self.leader.map(|leader| self.replicas[leader])
    }

    /// How complex it is to operate. Of two equally good candidates, the less complex one is recommended.
    pub(crate) fn complexity(&self) -> (usize, bool, bool, usize) {
        let position = concur::registry().iter().position(|strategy| strategy.traits.name == self.name());
        (self.replicas.len(), self.quorums.is_some(), !self.strategy.0.traits.has_leader, position.unwrap_or(usize::MAX))
    }
}
