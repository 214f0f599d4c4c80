//! [`NodeSet`] is a bit set of numbered nodes, and [`Partition`] groups the nodes that share a label, a zone or a region.

/// A set of nodes, by their numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeSet(u128);

impl NodeSet {
    /// Twice the limit of nodes, because members of pinned namespaces become nodes unconditionally.
    pub(super) const CAPACITY: usize = u128::BITS as usize;
    pub(super) const EMPTY: Self = Self(0);

    /// The nodes `0..count`.
    pub(super) fn first(count: usize) -> Self {
        if count == Self::CAPACITY { Self(u128::MAX) } else { Self((1 << count) - 1) }
    }

    /// The set that contains only `node`.
    pub(super) fn one(node: usize) -> Self {
        Self(1 << node)
    }

    /// The nodes in any of these sets.
    pub(super) fn union_of(sets: impl IntoIterator<Item = Self>) -> Self {
        sets.into_iter().fold(Self::EMPTY, Self::union)
    }

    pub(super) fn contains(self, node: usize) -> bool {
        self.0 & (1 << node) != 0
    }

    pub(super) fn insert(&mut self, node: usize) {
        self.0 |= 1 << node;
    }

    pub(super) fn with(self, node: usize) -> Self {
        self.union(Self::one(node))
    }

    pub(super) fn without(self, node: usize) -> Self {
        self.minus(Self::one(node))
    }

    pub(super) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// The nodes that are not in `other`.
    pub(super) fn minus(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Whether the sets have a node in common.
    pub(super) fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Whether `other` contains every node of this set.
    pub(super) fn is_subset(self, other: Self) -> bool {
        self.0 & !other.0 == 0
    }

    pub(super) fn len(self) -> u32 {
        self.0.count_ones()
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The lowest node of a set that is not empty, such as a domain.
    pub(super) fn lowest(self) -> usize {
        self.0.trailing_zeros() as usize
    }

    /// The nodes, in ascending order.
    pub(super) fn iter(self) -> impl Iterator<Item = usize> {
        let mut remaining = self.0;
        std::iter::from_fn(move || {
            if remaining == 0 {
                return None;
            }
            let node = remaining.trailing_zeros() as usize;
            remaining &= remaining - 1;
            Some(node)
        })
    }
}

impl FromIterator<usize> for NodeSet {
    fn from_iter<I: IntoIterator<Item = usize>>(nodes: I) -> Self {
        nodes.into_iter().fold(Self::EMPTY, Self::with)
    }
}

/// The most voters that one domain may have if a majority is to survive its loss.
pub(super) fn minority_max(voter_count: u32) -> u32 {
    voter_count.saturating_sub(1) / 2
}

/// A division of the nodes into domains that fail together.
#[derive(Default)]
pub(super) struct Partition {
    /// The nodes of each domain.
    pub(super) domains: Vec<NodeSet>,
    /// For each node, the index of its domain.
    pub(super) indices: Vec<usize>,
    /// The nodes that also count in other domains than their own, because they may be in any of them.
    pub(super) shared: NodeSet,
}

impl Partition {
    /// `names` has the name of each node's domain.
    pub(super) fn new<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        let mut partition = Self::default();
        let mut known_names = Vec::new();
        for (node, name) in names.enumerate() {
            let index = known_names.iter().position(|known| *known == name).unwrap_or(known_names.len());
            if index == known_names.len() {
                known_names.push(name);
                partition.domains.push(NodeSet::EMPTY);
            }
            partition.domains[index].insert(node);
            partition.indices.push(index);
        }
        partition
    }

    /// Lets each of the `unzoned` nodes count in every zone of its region. This partition has the zones.
    pub(super) fn share_within_regions(mut self, unzoned: NodeSet, regions: &Self) -> Self {
        for zone in self.domains.iter_mut().filter(|zone| !zone.intersects(unzoned)) {
            let neighbours = regions.domain_of(zone.lowest()).intersection(unzoned);
            *zone = zone.union(neighbours);
            self.shared = self.shared.union(neighbours);
        }
        self
    }

    /// The nodes of a node's domain.
    pub(super) fn domain_of(&self, node: usize) -> NodeSet {
        self.domains[self.indices[node]]
    }

    /// The number of voters that may fail together with a node.
    pub(super) fn count_with(&self, node: usize, voters: NodeSet) -> u32 {
        self.fullest_domain_of(node, voters).intersection(voters).len()
    }

    /// Of the domains in which a node counts, the one that has the most voters.
    fn fullest_domain_of(&self, node: usize, voters: NodeSet) -> NodeSet {
        if !self.shared.contains(node) {
            return self.domain_of(node);
        }
        let domains = self.domains.iter().copied().filter(|domain| domain.contains(node));
        domains.max_by_key(|domain| domain.intersection(voters).len()).unwrap_or_default()
    }

    /// The number of voters in the largest domain, and the number of pairs that share a domain. Lower is better.
    pub(super) fn crowding(&self, voters: NodeSet) -> (u32, u32) {
        voters.iter().map(|node| self.count_with(node, voters)).fold((0, 0), |(max, sum), count| (max.max(count), sum + count))
    }

    /// The number of voters that would have to move for a majority to survive any one domain.
    pub(super) fn excess(&self, voters: NodeSet) -> u32 {
        voters.len() - self.take_at_most(voters, minority_max(voters.len())).len()
    }

    /// By how many voters a newcomer's domain would exceed `count_max`.
    pub(super) fn excess_with(&self, newcomer: usize, voters: NodeSet, count_max: u32) -> u32 {
        (self.count_with(newcomer, voters) + 1).saturating_sub(count_max)
    }

    /// As many of these nodes as fit, with at most `count_max` in each domain.
    pub(super) fn take_at_most(&self, nodes: NodeSet, count_max: u32) -> NodeSet {
        let mut taken = NodeSet::EMPTY;
        // A shared node uses up room in several domains, so it goes last.
        for node in nodes.minus(self.shared).iter().chain(nodes.intersection(self.shared).iter()) {
            if self.count_with(node, taken) < count_max {
                taken.insert(node);
            }
        }
        taken
    }

    /// The nodes of the domains that have at least `count_min` of these voters, and at least one.
    pub(super) fn domains_with(&self, voters: NodeSet, count_min: u32) -> NodeSet {
        let has_enough = |domain: &NodeSet| domain.intersection(voters).len() >= count_min.max(1);
        NodeSet::union_of(self.domains.iter().copied().filter(has_enough))
    }

    pub(super) fn survives_loss(&self, voters: NodeSet) -> bool {
        !voters.is_empty() && self.excess(voters) == 0
    }

    /// The number of domains whose loss leaves a majority of these voters.
    pub(super) fn survived_losses(&self, voters: NodeSet) -> u32 {
        let mut survivors = voters;
        let mut lost_count = 0;
        while let Some(node) = survivors.iter().max_by_key(|&node| self.count_with(node, survivors)) {
            survivors = survivors.minus(self.fullest_domain_of(node, survivors));
            if survivors.len() <= voters.len() / 2 {
                break;
            }
            lost_count += 1;
        }
        lost_count
    }
}

#[cfg(test)]
mod tests {
    use super::NodeSet;
    use concur_base::Rng;
    use std::collections::BTreeSet;

    #[test]
    fn operations_agree_with_those_of_a_tree_set() {
        let nodes_of = |set: NodeSet| BTreeSet::from_iter(set.iter());
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut draw_nodes = || BTreeSet::from_iter([0, 1, 63, 64, 127].into_iter().filter(|_| rng.below(2) == 0));
            let left_nodes: BTreeSet<usize> = draw_nodes();
            let right_nodes = draw_nodes();
            let left = NodeSet::from_iter(left_nodes.iter().copied());
            let right = NodeSet::from_iter(right_nodes.iter().copied());

            assert_eq!(nodes_of(left.union(right)), &left_nodes | &right_nodes);
            assert_eq!(nodes_of(left.intersection(right)), &left_nodes & &right_nodes);
            assert_eq!(nodes_of(left.minus(right)), &left_nodes - &right_nodes);
            assert_eq!(left.intersects(right), !left_nodes.is_disjoint(&right_nodes));
            assert_eq!(left.is_subset(right), left_nodes.is_subset(&right_nodes));
            assert_eq!(left.len() as usize, left_nodes.len());
            assert_eq!(left.contains(127), left_nodes.contains(&127));
        }
    }

    #[test]
    fn first_nodes_range_from_none_to_the_capacity() {
        for count in [0, 1, 64, NodeSet::CAPACITY] {
            assert!(NodeSet::first(count).iter().eq(0..count), "{count} nodes");
        }
    }
}
