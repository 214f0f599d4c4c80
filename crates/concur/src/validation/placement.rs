//! Chooses plausible voters for the namespaces of a node list, so that a file can be validated and predicted without a cluster.
//!
//! The cluster's own planner makes the choice, as for the first namespace on idle nodes. A running cluster also considers the load, so it
//! may choose other nodes that are as good.

use crate::system::VOTERS_MAX;
use crate::{Member, Namespace, Route, System};
use concur_base::{Phase, REPLICAS_MAX, ReplicaId, ReplicaSet};
use concur_directory::{Command, Directory, FailureDomains, NamespaceSpec, Placement, RegionRule, Survival};
use concur_regions::canonical_name;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The keys with which a planned namespace or a route asks for nodes.
pub(crate) struct PlacementKeys<'a> {
    /// The path of their table.
    pub(crate) table: String,
    pub(crate) replicas: Option<u32>,
    pub(crate) survive: Survival,
    pub(crate) regions: &'a [String],
    pub(crate) jurisdiction: &'a str,
    pub(crate) lead: &'a [String],
    /// The nodes that cannot vote, because they observe.
    pub(crate) observers: ReplicaSet,
}

/// A system's nodes and their failure domains. It remembers its answers, because thousands of namespaces may ask the same.
pub(crate) struct Placements<'s> {
    pub(crate) system: &'s System,
    /// The [numbered members](System::numbered_members).
    pub(crate) nodes: Vec<Member>,
    pub(crate) domains: FailureDomains,
    allowed_by_rule: RefCell<HashMap<(Vec<String>, String), ReplicaSet>>,
    voters_by_request: RefCell<HashMap<VoterRequest, ReplicaSet>>,
}

/// Everything on which the planner's choice depends.
#[derive(PartialEq, Eq, Hash)]
struct VoterRequest {
    candidates: ReplicaSet,
    observers: ReplicaSet,
    replicas: usize,
    survive: &'static str,
    lead: Vec<String>,
}

impl<'a> PlacementKeys<'a> {
    pub(crate) fn of_namespace(system: &'a System, table: String, namespace: &'a Namespace) -> Self {
        let Namespace { replicas, survive, regions, jurisdiction, lead, .. } = namespace;
        let lead = match lead.as_slice() {
            _ if system.allows_any_leader(namespace) => &[],
            [] => system.lead.as_slice(),
            own => own,
        };
        let observers = system.members_named(&namespace.observers);
        Self { table, replicas: *replicas, survive: *survive, regions, jurisdiction, lead, observers }
    }

    pub(crate) fn of_route(table: String, route: &'a Route) -> Self {
        let Route { replicas, survive, regions, jurisdiction, lead, .. } = route;
        Self { table, replicas: *replicas, survive: *survive, regions, jurisdiction, lead, observers: ReplicaSet::EMPTY }
    }

    pub(crate) fn replica_count(&self) -> usize {
        self.replicas.unwrap_or(self.survive.default_replicas()) as usize
    }
}

impl<'s> Placements<'s> {
    pub(crate) fn new(system: &'s System) -> Self {
        let mut nodes = system.numbered_members();
        nodes.truncate(REPLICAS_MAX);
        Self {
            system,
            nodes,
            domains: system.failure_domains(),
            allowed_by_rule: RefCell::default(),
            voters_by_request: RefCell::default(),
        }
    }

    /// The voters and the observers of a namespace in a node list.
    pub(crate) fn of_namespace(&self, namespace: &Namespace) -> (ReplicaSet, ReplicaSet) {
        let system = self.system;
        let keys = PlacementKeys::of_namespace(system, String::new(), namespace);
        if namespace.name == system.primary_name() {
            let all_nodes = ReplicaSet::first(self.nodes.len());
            let preferred: ReplicaSet = match system.voters.is_empty() {
                true => self.preferred_leader(keys.lead).into_iter().collect(),
                false => resolve_voters(&system.voters, &self.nodes, &self.domains).into_iter().flatten().collect(),
            };
            let voters = spread_voters(&self.domains, &self.labels(all_nodes), preferred, all_nodes, system.primary_voter_count());
            return (voters, all_nodes.minus(voters));
        }

        let is_planned = namespace.members.is_empty();
        let voters = if is_planned { self.planned_voters(&keys, self.candidates(&keys)) } else { system.members_named(&namespace.members) };
        (voters, keys.observers.minus(voters))
    }

    /// A node that the most preferred entry of `lead` names.
    fn preferred_leader(&self, lead: &[String]) -> Option<ReplicaId> {
        let find = |entry: &String| self.nodes.iter().position(|node| node.name == *entry || self.domains.names(entry, &node.region));
        lead.iter().find_map(find).map(|index| ReplicaId(index as u8))
    }

    /// The nodes that may vote.
    pub(crate) fn candidates(&self, keys: &PlacementKeys<'_>) -> ReplicaSet {
        let rule = (keys.regions.to_vec(), keys.jurisdiction.to_owned());
        let mut allowed_by_rule = self.allowed_by_rule.borrow_mut();
        allowed_by_rule.entry(rule).or_insert_with(|| self.system.nodes_allowed_by(keys.regions, keys.jurisdiction)).minus(keys.observers)
    }

    /// The planner's choice among the candidates. If it would refuse, or the nodes are unknown, they are spread as far as possible.
    pub(crate) fn planned_voters(&self, keys: &PlacementKeys<'_>, candidates: ReplicaSet) -> ReplicaSet {
        let request = VoterRequest {
            candidates,
            observers: keys.observers,
            replicas: keys.replica_count(),
            survive: keys.survive.name(),
            lead: keys.lead.to_vec(),
        };
        let spread = || {
            let labels = self.labels(ReplicaSet::first(self.nodes.len()));
            spread_voters(&self.domains, &labels, ReplicaSet::EMPTY, candidates, keys.replica_count())
        };
        *self.voters_by_request.borrow_mut().entry(request).or_insert_with(|| self.ask_planner(keys, candidates).unwrap_or_else(spread))
    }

    fn ask_planner(&self, keys: &PlacementKeys<'_>, candidates: ReplicaSet) -> Option<ReplicaSet> {
        if self.system.has_unknown_nodes() || !(1..=VOTERS_MAX).contains(&keys.replica_count()) {
            return None;
        }
        let mut spec = NamespaceSpec::default();
        spec.placement = Placement::Planned { replicas: keys.replica_count() as u32, survive: keys.survive };
        spec.settings.lead = Some(keys.lead.to_vec());
        spec.regions = RegionRule::Regions(self.labels(candidates).into_iter().map(String::from).collect());

        // A third site is outside the rule, so the planner needs those nodes too.
        let voters = self.directory_of(ReplicaSet::first(self.nodes.len()).minus(keys.observers))?.predict_voters(&spec).ok()?;
        Some(candidates.iter().filter(|id| voters.contains(&self.nodes[usize::from(id.0)].name)).collect())
    }

    /// A directory in which these nodes have joined, and hold nothing.
    fn directory_of(&self, nodes: ReplicaSet) -> Option<Directory> {
        let mut directory = Directory::default();
        directory.execute(Command::AdoptZones { zones: self.system.stated_zones() }).ok()?;
        for member in nodes.iter().map(|id| &self.nodes[usize::from(id.0)]) {
            if !member.region.is_empty() {
                directory.regions.entry(member.region.clone()).or_default();
            }
            let node = directory.nodes.entry(member.name.clone()).or_default();
            node.region.clone_from(&member.region);
            node.incarnation = 1;
            node.is_explicit = true;
        }
        Some(directory)
    }

    /// A region of these voters whose loss would also stop the directory or the primary namespace, so that no tie could be broken.
    pub(crate) fn region_without_arbiter(&self, voters: ReplicaSet) -> Option<&str> {
        let all_nodes = ReplicaSet::first(self.nodes.len());
        let all_labels = self.labels(all_nodes);
        let directory_voter_count = chosen_voter_count(&self.domains, &all_labels);
        let directory = self.labels(spread_voters(&self.domains, &all_labels, ReplicaSet::EMPTY, all_nodes, directory_voter_count));

        // The primary namespace may have quorums of its own.
        let table = self.system.namespaces.iter().find(|namespace| namespace.name == self.system.primary_name());
        let primary = table.map_or_else(|| self.system.quorum_system(), |namespace| self.system.namespace_quorums(namespace));

        let is_survived = |label: &&str| {
            let survivors = primary.voters.minus(self.nodes_in_region(label));
            let has_primary = primary.is_quorum(Phase::Prepare, survivors) && primary.is_quorum(Phase::Accept, survivors);
            has_primary && self.domains.survives_region(directory.iter().copied(), label)
        };
        self.labels(voters).into_iter().find(|label| !is_survived(label)).map(|label| self.region_name(label))
    }

    /// The label of each of these nodes.
    pub(crate) fn labels(&self, nodes: ReplicaSet) -> Vec<&str> {
        nodes.iter().map(|id| self.nodes[usize::from(id.0)].region.as_str()).collect()
    }

    /// The nodes that are lost with the region of a label.
    pub(crate) fn nodes_in_region(&self, label: &str) -> ReplicaSet {
        let region = self.domains.region_of(label);
        let nodes = self.nodes.iter().enumerate().filter(|(_, node)| self.domains.region_of(&node.region) == region);
        nodes.map(|(index, _)| ReplicaId(index as u8)).collect()
    }

    /// The name of a label's region, in the file's own spelling if a node has one.
    pub(crate) fn region_name<'a>(&'a self, label: &'a str) -> &'a str {
        let region = self.domains.region_of(label);
        let mut labels = self.nodes.iter().map(|node| node.region.as_str());
        labels.find(|other| self.domains.region_of(other) == region && !self.domains.is_zone(other)).unwrap_or(region)
    }

    /// The nodes that have a label, by region.
    pub(crate) fn nodes_by_region(&self) -> BTreeMap<String, ReplicaSet> {
        let labels: BTreeSet<&str> = self.nodes.iter().map(|node| node.region.as_str()).filter(|label| !label.is_empty()).collect();
        labels.into_iter().map(|label| (self.region_name(label).to_owned(), self.nodes_in_region(label))).collect()
    }
}

impl System {
    /// The name of the namespace that the etcd API serves. In a node list, every node holds it.
    pub(crate) fn primary_name(&self) -> &str {
        if self.etcd_namespace.is_empty() { "default" } else { &self.etcd_namespace }
    }

    /// Whether this is a node list whose nodes come from `--nodes`, so that their names and regions are unknown.
    pub(crate) fn has_unknown_nodes(&self) -> bool {
        self.node_list && self.members.is_empty()
    }

    /// The number of voters that a namespace in a node list asks for.
    pub(crate) fn listed_voter_count(&self, namespace: &Namespace) -> usize {
        if namespace.name == self.primary_name() {
            self.primary_voter_count()
        } else if namespace.members.is_empty() {
            namespace.replicas.unwrap_or(namespace.survive.default_replicas()) as usize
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

        let labels: Vec<&str> = self.members.iter().map(|member| member.region.as_str()).collect();
        chosen_voter_count(&self.failure_domains(), &labels)
    }

    /// The nodes in which a residency rule allows data.
    pub(crate) fn nodes_allowed_by(&self, regions: &[String], jurisdiction: &str) -> ReplicaSet {
        let labels: Vec<&str> = regions.iter().map(|name| spelling_of(name, &self.members)).collect();
        let is_allowed = |node: &Member| {
            let is_in_regions = regions.is_empty() || labels.contains(&node.region.as_str());
            let is_in_jurisdiction = jurisdiction.is_empty() || self.is_in_jurisdiction(&node.region, jurisdiction);
            self.has_unknown_nodes() || (is_in_regions && is_in_jurisdiction)
        };
        let nodes = self.numbered_members().into_iter().take(REPLICAS_MAX).enumerate();
        nodes.filter(|(_, node)| is_allowed(node)).map(|(index, _)| ReplicaId(index as u8)).collect()
    }

    /// The nodes that have exactly this label.
    pub(crate) fn nodes_labelled(&self, label: &str) -> ReplicaSet {
        let nodes = self.numbered_members().into_iter().take(REPLICAS_MAX).enumerate();
        nodes.filter(|(_, node)| node.region == label).map(|(index, _)| ReplicaId(index as u8)).collect()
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

/// The node that each entry of `voters` stands for, or `None` if no node is left for it. A node's name takes precedence over a region's,
/// and a region's own nodes over those of its zones.
pub(crate) fn resolve_voters(voters: &[String], nodes: &[Member], domains: &FailureDomains) -> Vec<Option<ReplicaId>> {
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

    // Regions choose among their zones last, so that they take no node which another entry needs.
    for (name, node) in voters.iter().zip(&mut resolved) {
        if node.is_some() || nodes.iter().any(|node| node.name == *name) {
            continue;
        }
        let neighbours =
            |index: &usize| (0..nodes.len()).filter(|&other| is_taken[other] && nodes[other].region == nodes[*index].region).count();
        let free_nodes = (0..nodes.len()).filter(|&index| !is_taken[index] && domains.names(name, &nodes[index].region));
        if let Some(index) = free_nodes.min_by_key(neighbours) {
            is_taken[index] = true;
            *node = Some(ReplicaId(index as u8));
        }
    }
    resolved
}

/// The number of voters that the cluster chooses for the directory, and for the primary namespace, on nodes with these labels.
fn chosen_voter_count(domains: &FailureDomains, labels: &[&str]) -> usize {
    let labels = &labels[..labels.len().min(REPLICAS_MAX)];
    let tolerance = |count: usize| {
        let voters = spread_voters(domains, labels, ReplicaSet::EMPTY, ReplicaSet::first(labels.len()), count);
        domains.tolerance_of_labels(voters.iter().map(|id| labels[usize::from(id.0)]))
    };
    if labels.len() >= 5 && tolerance(5).covers(tolerance(3)) { 5 } else { labels.len().min(3) }
}

/// Adds candidates to `voters` until there are `count`, each from a region and then a zone with the fewest voters. `labels` has the label
/// of every node.
pub(crate) fn spread_voters(
    domains: &FailureDomains,
    labels: &[&str],
    mut voters: ReplicaSet,
    candidates: ReplicaSet,
    count: usize,
) -> ReplicaSet {
    let regions: Vec<&str> = labels.iter().map(|label| domains.region_of(label)).collect();
    let zones: Vec<&str> = labels.iter().map(|label| domains.zone_of(label)).collect();
    while voters.len() < count {
        let neighbours = |places: &[&str], candidate: ReplicaId| {
            voters.iter().filter(|voter| places[usize::from(voter.0)] == places[usize::from(candidate.0)]).count()
        };
        let crowding = |candidate: &ReplicaId| (neighbours(&regions, *candidate), neighbours(&zones, *candidate));
        let Some(next) = candidates.minus(voters).iter().min_by_key(crowding) else { break };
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
