//! Checks that the nodes of a list have room for all its namespaces and shards.
//!
//! The cluster chooses most voters itself, so the rule counts only the replicas that every placement puts on a set of nodes. For example,
//! three replicas among four nodes put at least two on any three of them.

use super::placement::{PlacementKeys, Placements};
use crate::system::VOTERS_MAX;
use crate::{Finding, System};
use concur_base::ReplicaSet;
use concur_directory::{NAMESPACES_PER_NODE_MAX, SHARDS_PER_ROUTE_MAX, Survival};
use std::collections::{BTreeMap, BTreeSet};

/// The nodes that one namespace or shard needs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Demand {
    replicas: usize,
    /// The nodes that may hold a replica, by failure domain.
    domains: BTreeSet<ReplicaSet>,
    replicas_per_domain_max: usize,
}

pub(super) fn check_node_capacity(system: &System, findings: &mut Vec<Finding>) {
    if !system.node_list || system.has_unknown_nodes() {
        return;
    }

    let placements = Placements::new(system);
    let demands = count_demands(&placements);
    let mut node_sets = BTreeSet::new();
    for demand in demands.keys() {
        node_sets.insert(demand.candidates());
        node_sets.extend(&demand.domains);
    }
    node_sets.insert(ReplicaSet::first(placements.nodes.len()));

    let load_of = |nodes| demands.iter().map(|(demand, count)| demand.fewest_replicas_on(nodes) * count).sum::<usize>();
    let overloaded = node_sets.into_iter().filter(|nodes| load_of(*nodes) > nodes.len() * NAMESPACES_PER_NODE_MAX);
    let Some(nodes) = overloaded.max_by_key(|nodes| (load_of(*nodes).div_ceil(nodes.len()), nodes.len())) else { return };

    let names = Vec::from_iter(nodes.iter().map(|id| placements.nodes[usize::from(id.0)].name.as_str())).join(", ");
    let subject = if nodes.len() == 1 { names } else { format!("one of {names}") };
    let load = load_of(nodes).div_ceil(nodes.len());
    let what = format!("{subject} would hold at least {load} namespaces and shards, but a node's limit is {NAMESPACES_PER_NODE_MAX}");
    let field = if system.keyspaces.is_empty() { "namespace" } else { "keyspace" };
    let fix = "add members that may hold them, or use fewer namespaces, shards or replicas";
    findings.push(Finding::error("C093", field, what, "the cluster would refuse to create the last ones", fix));
}

/// The number of namespaces and shards that have each demand.
fn count_demands(placements: &Placements<'_>) -> BTreeMap<Demand, usize> {
    let system = placements.system;
    let mut demands = BTreeMap::new();
    let mut named_nodes = Vec::from_iter(ReplicaSet::first(placements.nodes.len()).iter());

    // Every node holds the primary namespace, which the list above stands for.
    for namespace in system.namespaces.iter().filter(|namespace| namespace.name != system.primary_name()) {
        let keys = PlacementKeys::of_namespace(system, String::new(), namespace);
        named_nodes.extend(system.members_named(&namespace.members).union(keys.observers).iter());
        if namespace.members.is_empty() {
            *demands.entry(Demand::planned(placements, &keys)).or_default() += 1;
        }
    }
    for route in system.keyspaces.iter().flat_map(|keyspace| &keyspace.routes) {
        let demand = Demand::planned(placements, &PlacementKeys::of_route(String::new(), route));
        *demands.entry(demand).or_default() += route.shards.min(SHARDS_PER_ROUTE_MAX) as usize;
    }

    for id in named_nodes {
        let demand = Demand { replicas: 1, domains: BTreeSet::from([ReplicaSet::one(id)]), replicas_per_domain_max: 1 };
        *demands.entry(demand).or_default() += 1;
    }
    demands
}

impl Demand {
    fn planned(placements: &Placements<'_>, keys: &PlacementKeys<'_>) -> Self {
        let candidates = placements.candidates(keys);
        let replicas = keys.replica_count().min(VOTERS_MAX).min(candidates.len());
        let minority = replicas.saturating_sub(1) / 2;

        let labels = BTreeSet::from_iter(placements.labels(candidates));
        let regions = || labels.iter().map(|label| placements.nodes_in_region(label)).collect();
        let (domains, replicas_per_domain_max): (Vec<ReplicaSet>, _) = match keys.survive {
            Survival::Region => (regions(), minority),
            Survival::EitherRegion => (regions(), replicas / 2),
            Survival::Zone => (labels.iter().map(|label| placements.system.nodes_labelled(label)).collect(), minority),
            _ => (vec![candidates], replicas),
        };
        let domains = domains.into_iter().map(|domain| domain.intersection(candidates)).collect();
        Self { replicas, domains, replicas_per_domain_max }
    }

    fn candidates(&self) -> ReplicaSet {
        self.domains.iter().copied().fold(ReplicaSet::EMPTY, ReplicaSet::union)
    }

    fn fewest_replicas_on(&self, nodes: ReplicaSet) -> usize {
        let room_outside =
            |excluded| -> usize { self.domains.iter().map(|domain| domain.minus(excluded).len().min(self.replicas_per_domain_max)).sum() };
        // A placement that is impossible anyway has a finding of its own.
        self.replicas.min(room_outside(ReplicaSet::EMPTY)).saturating_sub(room_outside(nodes))
    }
}

#[cfg(test)]
mod tests {
    use crate::System;

    /// The error for nodes in these regions, with `count` namespaces that have these keys.
    fn refusal(regions: &[&str], count: usize, keys: &str, rest: &str) -> Option<String> {
        let mut text = String::from("[system]\nnode_list = true\n");
        for (number, region) in (1..).zip(regions) {
            text += &format!("[[members]]\nname = 'n{number}'\nregion = '{region}'\npeer = '127.0.0.1:{}'\n", 7000 + 2 * number);
        }
        text += &format!("[[namespace]]\nname = 'a'\n{keys}\n{rest}");

        let mut system = System::from_toml(&text).unwrap();
        let model = system.namespaces.remove(0);
        system.namespaces.extend((0..count).map(|index| crate::Namespace { name: format!("a{index}"), ..model.clone() }));

        let mut findings = Vec::new();
        super::check_node_capacity(&system, &mut findings);
        findings.pop().map(|finding| finding.what)
    }

    #[test]
    fn node_holds_512_namespaces_however_they_are_placed() {
        let five_nodes = ["ohio", "ohio", "oregon", "oregon", "virginia"];
        let shards = "[[keyspace]]\nname = 'k'\n[[keyspace.route]]\nprefix = ''\nshards = 256";
        let cases: [(&[&str], usize, &str, &str, &str); 7] = [
            (&["ohio"; 3], 511, "", "", "one of n1, n2, n3"),
            (&["ohio"; 3], 255, "", shards, "one of n1, n2, n3"),
            (&five_nodes, 851, "", "", "one of n1, n2, n3, n4, n5"),
            (&five_nodes, 511, "members = ['n2']", "", "n2"),
            (&five_nodes, 511, "observers = ['n3']\nreplicas = 1", "", "n3"),
            (&five_nodes, 511, "regions = ['ohio', 'virginia']", "", "one of n1, n2, n5"),
            (&five_nodes, 511, "survive = 'region'", "", "n5"),
        ];
        for (regions, count_max, keys, rest, subject) in cases {
            assert_eq!(refusal(regions, count_max, keys, rest), None, "{keys}");
            let error = refusal(regions, count_max + 1, keys, rest).unwrap();
            assert!(error.starts_with(&format!("{subject} would hold at least 513 ")), "{keys}: {error}");
        }
    }
}
