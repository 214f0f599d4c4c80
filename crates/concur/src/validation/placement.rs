//! Chooses plausible voters for the namespaces of a node list, so that a file can be validated and predicted without a cluster.
//!
//! The cluster spreads voters over regions in the same way. Within a region it also considers the load, so it may choose other nodes.

use crate::regions::canonical_name;
use crate::system::VOTERS_MAX;
use crate::{Member, Namespace, System};
use concur_core::{REPLICAS_MAX, ReplicaId, ReplicaSet};
use std::collections::{BTreeMap, BTreeSet};

/// The number of voters of a planned namespace or shard that does not state one.
pub(crate) const DEFAULT_REPLICAS: u32 = 3;

impl System {
    /// The name of the namespace that the etcd API serves. In a node list, every node holds it.
    pub(crate) fn primary_name(&self) -> &str {
        if self.etcd_namespace.is_empty() { "default" } else { &self.etcd_namespace }
    }

    /// Whether this is a node list whose nodes come from `--nodes`, so that their names and regions are unknown.
    pub(crate) fn has_unknown_nodes(&self) -> bool {
        self.node_list && self.members.is_empty()
    }

    /// The voters and the observers of a namespace in a node list.
    pub(crate) fn listed_placement(&self, namespace: &Namespace) -> (ReplicaSet, ReplicaSet) {
        let nodes = self.numbered_members();
        let all_nodes = ReplicaSet::first(nodes.len().min(REPLICAS_MAX));

        if namespace.name == self.primary_name() {
            let preferred: ReplicaSet = resolve_voters(&self.voters, &nodes).into_iter().flatten().collect();
            let voters = spread_voters(&nodes, preferred, all_nodes, self.primary_voter_count());
            return (voters, all_nodes.minus(voters));
        }

        let observers = self.members_named(&namespace.observers);
        let voters = if namespace.members.is_empty() {
            let candidates = self.nodes_allowed_by(&namespace.regions, &namespace.jurisdiction).minus(observers);
            spread_voters(&nodes, ReplicaSet::EMPTY, candidates, self.listed_voter_count(namespace))
        } else {
            self.members_named(&namespace.members)
        };
        (voters, observers.minus(voters))
    }

    /// The number of voters that a namespace in a node list asks for.
    pub(crate) fn listed_voter_count(&self, namespace: &Namespace) -> usize {
        if namespace.name == self.primary_name() {
            self.primary_voter_count()
        } else if namespace.members.is_empty() {
            namespace.replicas.unwrap_or(DEFAULT_REPLICAS) as usize
        } else {
            namespace.members.len()
        }
    }

    /// The number of `voters`. Without them the cluster chooses five, unless only three would survive the loss of a region.
    pub(crate) fn primary_voter_count(&self) -> usize {
        if !self.voters.is_empty() {
            return self.voters.len();
        }
        if self.members.is_empty() {
            return if self.quorum_size >= 5 { 5 } else { self.quorum_size.min(3) };
        }

        let mut region_sizes = BTreeMap::<&str, usize>::new();
        for member in &self.members {
            *region_sizes.entry(&member.region).or_default() += 1;
        }
        let votes_per_region_max = if region_sizes.len() >= 3 { 2 } else { 5 };
        let votes: usize = region_sizes.into_values().map(|size| size.min(votes_per_region_max)).sum();
        if votes >= 5 { 5 } else { self.members.len().min(3) }
    }

    /// The nodes in which a residency rule allows data.
    pub(crate) fn nodes_allowed_by(&self, regions: &[String], jurisdiction: &str) -> ReplicaSet {
        let is_allowed = |node: &Member| {
            let is_in_regions = regions.is_empty() || regions.iter().any(|name| spelling_of(name, &self.members) == node.region);
            let is_in_jurisdiction = jurisdiction.is_empty() || self.is_in_jurisdiction(&node.region, jurisdiction);
            self.has_unknown_nodes() || (is_in_regions && is_in_jurisdiction)
        };
        let nodes = self.numbered_members().into_iter().take(REPLICAS_MAX).enumerate();
        nodes.filter(|(_, node)| is_allowed(node)).map(|(index, _)| ReplicaId(index as u8)).collect()
    }

    /// Stand-ins for the nodes of `--nodes`: those that the file names, and as many more as its namespaces need.
    pub(crate) fn assumed_nodes(&self) -> Vec<Member> {
        let (voter_regions, voter_names): (Vec<_>, Vec<_>) = self.voters.iter().partition(|name| self.is_known_region(name));
        let pinned_names = self.namespaces.iter().flat_map(|namespace| namespace.members.iter().chain(&namespace.observers));
        let names: BTreeSet<&String> = voter_names.into_iter().chain(pinned_names).collect();
        let mut nodes: Vec<Member> = names.iter().take(REPLICAS_MAX).map(|name| Member::new(*name, "", "")).collect();

        let needed_count = |namespace: &Namespace| self.listed_voter_count(namespace).min(VOTERS_MAX) + namespace.observers.len();
        let node_count = self.namespaces.iter().map(needed_count).fold(self.quorum_size, usize::max);
        let node_count = node_count.max(nodes.len() + voter_regions.len()).min(REPLICAS_MAX);

        let mut regions = voter_regions.into_iter();
        let unused_names = (1..).map(|number| format!("n{number}")).filter(|name| !names.contains(name));
        for name in unused_names.take(node_count - nodes.len()) {
            let region = regions.next().cloned().unwrap_or_default();
            nodes.push(Member { region, ..Member::new(name, "", "") });
        }
        nodes
    }
}

/// The name that the nodes use for a region. A file may use any name of a cloud region, but a cluster compares them as text.
pub(crate) fn spelling_of<'a>(region: &'a str, nodes: &'a [Member]) -> &'a str {
    if nodes.iter().any(|node| node.region == region) {
        return region;
    }
    nodes.iter().find(|node| canonical_name(&node.region) == canonical_name(region)).map_or(region, |node| &node.region)
}

/// The node that each entry of `voters` stands for, or `None` if no node is left for it. A node's name takes precedence over a region's.
pub(crate) fn resolve_voters(voters: &[String], nodes: &[Member]) -> Vec<Option<ReplicaId>> {
    let nodes = &nodes[..nodes.len().min(REPLICAS_MAX)];
    let mut is_taken = vec![false; nodes.len()];
    let mut resolved = Vec::new();

    // Validation rejects a longer list by its length.
    let voters = &voters[..voters.len().min(REPLICAS_MAX)];
    for name in voters {
        let named_node = nodes.iter().position(|node| node.name == *name);
        let region = spelling_of(name, nodes);
        let is_free_in_region =
            |index: &usize| nodes[*index].region == region && !is_taken[*index] && !voters.contains(&nodes[*index].name);
        let index = named_node.or_else(|| (0..nodes.len()).find(is_free_in_region)).filter(|index| !is_taken[*index]);
        if let Some(index) = index {
            is_taken[index] = true;
        }
        resolved.push(index.map(|index| ReplicaId(index as u8)));
    }
    resolved
}

/// Adds candidates to `voters` until there are `count`, each from a region with the fewest voters.
pub(crate) fn spread_voters(nodes: &[Member], mut voters: ReplicaSet, candidates: ReplicaSet, count: usize) -> ReplicaSet {
    let region_of = |id: ReplicaId| &nodes[usize::from(id.0)].region;
    while voters.len() < count {
        let voters_in_region = |candidate: &ReplicaId| voters.iter().filter(|voter| region_of(*voter) == region_of(*candidate)).count();
        let Some(next) = candidates.minus(voters).iter().min_by_key(voters_in_region) else { break };
        voters.insert(next);
    }
    voters
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Quorums;

    fn node_list(regions: &[&str]) -> System {
        let member = |(index, region): (usize, &&str)| Member {
            region: (*region).into(),
            ..Member::new(format!("n{}", index + 1), format!("127.0.0.1:{}", 7001 + 2 * index), "")
        };
        System { node_list: true, members: regions.iter().enumerate().map(member).collect(), ..System::default() }
    }

    fn numbers(voters: ReplicaSet) -> Vec<u8> {
        voters.iter().map(|id| id.0 + 1).collect()
    }

    #[test]
    fn cluster_chooses_three_or_five_voters_of_any_number_of_nodes() {
        for (regions, voter_count) in [(&[""; 4][..], 3), (&[""; 32], 5), (&["ohio", "ohio", "ohio", "oregon", "tokyo"], 3)] {
            assert_eq!(node_list(regions).validate().unwrap().prediction.voters, voter_count, "{regions:?}");
        }
        assert_eq!(node_list(&[""; 33]).validate().unwrap_err().findings[0].code, "C091");
    }

    #[test]
    fn region_in_voters_stands_for_a_node_that_is_not_named() {
        let voters = ["us-east-2", "n1", "tokyo"].map(String::from).into();
        let system = System { voters, ..node_list(&["ohio", "ohio", "ohio", "oregon", "tokyo"]) };
        assert_eq!(numbers(system.quorum_system().voters), [1, 2, 5]);
    }

    #[test]
    fn planned_namespace_obeys_its_rule_and_inherits_no_quorums() {
        let quorums = Quorums::Counts { prepare: 4, accept: 2, fast: 5 };
        let system = System { quorums, ..node_list(&["tokyo", "ohio", "ohio", "ohio", "oregon", "tokyo"]) };
        let planned = system.namespace_quorums(&Namespace { jurisdiction: "US".into(), ..Namespace::new("orders") });
        assert_eq!(numbers(planned.voters), [2, 3, 5]);
        assert_eq!(planned.tolerated_failures(), 1);
    }

    #[test]
    fn list_without_members_may_name_any_node() {
        let file = r#"
            system = { node_list = true, voters = ["db1", "ohio", "ohio", "db2", "db3"], lead = ["db9"] }
            quorums = { prepare = 4, accept = 2 }
            namespace = [{ name = "a", members = ["db4"], jurisdiction = "EU" }, { name = "b", replicas = 9, survive = "region" }]
        "#;
        let system = System::from_toml(file).unwrap();
        assert_eq!(system.predict().voters, 5);
        assert_eq!(system.predict().namespaces["b"].voters, 9);
        assert_eq!(System::from_toml(&system.to_toml()), Ok(system));
    }
}
