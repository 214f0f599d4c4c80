//! Where a namespace's replicas are, and which failures they survive.

use crate::{QuorumChoice, RegionRule};
use concur_core::internal::pluralise;
use concur_core::{Phase, QuorumSystem, ReplicaSet, Strategy};
use concur_peers::Configuration;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A namespace's consensus group at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Layout {
    /// The name of its strategy.
    pub strategy: String,
    /// Its quorums.
    pub quorums: QuorumChoice,
    /// The members that vote.
    pub voters: Vec<Replica>,
    /// The other members.
    pub observers: Vec<Replica>,
    /// Its preferred leaders.
    pub lead: Vec<String>,
    /// The failures that it survives.
    pub tolerance: Tolerance,
    /// Its residency rule.
    pub rule: RegionRule,
    /// Whether the cluster chooses its voters. A predicted choice is then one of several that are equally good.
    pub is_planned: bool,
}

/// A member of a [`Layout`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replica {
    /// The name of its node.
    pub name: String,
    /// Its region, or empty.
    pub region: String,
    /// The weight of its vote.
    pub weight: u64,
}

/// The numbers of simultaneous failures after which a namespace still has a quorum, whichever nodes or regions fail.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tolerance {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of regions. The nodes without a region count as one.
    pub regions: usize,
}

impl Layout {
    /// The regions of its members, which all hold its data.
    pub fn data_regions(&self) -> BTreeSet<&str> {
        let regions = self.voters.iter().chain(&self.observers).map(|replica| replica.region.as_str());
        regions.filter(|region| !region.is_empty()).collect()
    }
}

impl Tolerance {
    /// The tolerance of a configuration's voters.
    pub fn of(configuration: &Configuration, strategy: &Strategy) -> Self {
        let quorums = configuration.quorums(strategy);
        let mut voters_by_region = BTreeMap::<&str, ReplicaSet>::new();
        for member in configuration.members.iter().filter(|member| member.role.votes()) {
            voters_by_region.entry(&member.region).or_default().insert(member.id);
        }

        // Under every quorum rule, the loss of the heaviest regions is the worst.
        let weight_of = |region: &ReplicaSet| -> u64 {
            let members = configuration.members.iter().filter(|member| region.contains(member.id));
            members.map(|member| member.weight).sum()
        };
        let mut regions: Vec<ReplicaSet> = voters_by_region.into_values().collect();
        regions.sort_by_key(|region| std::cmp::Reverse(weight_of(region)));
        Self { nodes: quorums.tolerated_failures(), regions: count_survived_losses(&quorums, &regions) }
    }

    /// Whether it survives at least as many nodes and at least as many regions as `other`.
    pub fn covers(self, other: Self) -> bool {
        self.nodes >= other.nodes && self.regions >= other.regions
    }

    /// The failures that both survive.
    #[must_use]
    pub fn weakest(self, other: Self) -> Self {
        Self { nodes: self.nodes.min(other.nodes), regions: self.regions.min(other.regions) }
    }
}

/// How many of these regions can fail, in this order, before the rest has no quorum.
fn count_survived_losses(quorums: &QuorumSystem, regions: &[ReplicaSet]) -> usize {
    let mut survivors = quorums.voters;
    for (count, region) in regions.iter().enumerate() {
        survivors = survivors.minus(*region);
        if !quorums.is_quorum(Phase::Prepare, survivors) || !quorums.is_quorum(Phase::Accept, survivors) {
            return count;
        }
    }
    0
}

impl fmt::Display for Tolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.nodes, self.regions) {
            (0, 0) => f.write_str("no failure"),
            (nodes, 0) => write!(f, "{}, but no region", pluralise(nodes, "node")),
            (nodes, regions) => write!(f, "{} or {}", pluralise(nodes, "node"), pluralise(regions, "region")),
        }
    }
}
