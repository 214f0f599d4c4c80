//! The planner decides which nodes vote in each namespace. It is a pure function of the directory and of the nodes' availability.
//!
//! A step changes one member of one namespace. Broken rules come first, then absent nodes, then drains (`repair`), then a better place
//! (`improvement`), then differences in load (`balance`). Residency and tolerance outrank `lead`, `lead` outranks distance, and distance
//! outranks load. `first_voters` places a new namespace by the same order.
//!
//! The planner runs on a node's main thread, so it numbers the nodes and works on bit sets.

mod balance;
mod first_voters;
mod geography;
mod improvement;
mod needs;
mod node_set;
mod repair;
mod two_regions;

pub(crate) use first_voters::{choose_shard_voters, choose_voters};
pub use needs::UnmetNeeds;

use crate::placement::extensions::NamespaceNeeds;
use crate::{
    Availability, Directory, Holder, Lifecycle, NAMESPACES_PER_NODE_MAX, Namespace, NamespaceSpec, NodeState, Placement, RegionRule,
    Survival,
};
use concur_base::{GroupId, wire_struct};
use concur_peers::Role;
use geography::{Geography, Intent};
use node_set::NodeSet;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of namespaces that one node receives, or gives away, at a time.
pub(crate) const TRANSFERS_PER_NODE_MAX: usize = 2;
/// The maximum number of steps in a [`Plan`].
const PLAN_STEPS_MAX: usize = 4096;

/// A change of one namespace's voters.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlannedMove {
    /// The namespace's id.
    pub id: GroupId,
    /// Its name.
    pub namespace: String,
    /// The node that leaves, if any.
    pub from: Option<String>,
    /// The node that joins, if any.
    pub to: Option<String>,
    /// The reason.
    pub reason: String,
    /// The voters after the move.
    pub target: BTreeSet<String>,
}

/// Everything that the planner would do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// The moves, in order.
    pub moves: Vec<PlannedMove>,
    /// The namespaces that need a move and have nowhere to go, each with the reason.
    pub blocked: Vec<(String, String)>,
}

/// The next move that may start now.
pub fn plan_step(directory: &Directory, availability: &Availability) -> Option<PlannedMove> {
    if pause_reason(directory, availability).is_some() {
        return None;
    }
    let planner = Planner::new(directory, availability, true);
    let step_in = |phase| planner.groups.iter().find_map(|group| Some(planner.describe(group, &planner.step(group, phase)?)));
    PHASES.into_iter().find_map(step_in)
}

/// Why the planner starts no move at all.
pub(crate) fn pause_reason(directory: &Directory, availability: &Availability) -> Option<String> {
    if directory.is_paused() {
        return Some(crate::recovery::directory::PAUSE_REASON.into());
    }
    // So many nodes are more likely cut off than lost. Nodes that an operator has removed do not count.
    let expected = directory.nodes.iter().filter(|(_, node)| node.incarnation != 0 && node.state != NodeState::Leaving);
    let unreachable: Vec<&str> =
        expected.clone().map(|(name, _)| name.as_str()).filter(|name| availability.unreachable.contains(*name)).collect();
    (unreachable.len() > 1 && 3 * unreachable.len() >= expected.count()).then(|| {
        format!(
            "the planner is paused while a third of the nodes or more are unreachable ({}): start them, or run `concur node remove --force` \
             for those that are lost",
            unreachable.join(", ")
        )
    })
}

/// The nodes at which a namespace's move holds a transfer slot. A move that cannot proceed holds none.
pub(crate) fn transfer_nodes<'a>(directory: &'a Directory, availability: &Availability, id: GroupId) -> Vec<&'a String> {
    let Some(namespace @ Namespace { target: Some(target), .. }) = directory.namespaces.get(&id) else { return Vec::new() };
    let newcomers = target.iter().filter(|name| !namespace.has_vote(name));
    let is_unusable = |name: &String| {
        availability.unreachable.contains(name)
            || availability.out_of_space.contains(name)
            || !directory.allows_node(&namespace.spec.regions, name)
    };
    if availability.idle_moves.contains(&id) || newcomers.clone().any(is_unusable) || directory.lacks_quorum(namespace, availability) {
        return Vec::new();
    }
    let voters = namespace.configuration.members.iter().filter(|member| member.role != Role::Observer).map(|member| &member.name);
    newcomers.chain(voters.filter(|name| !target.contains(*name))).collect()
}

/// All moves until the placement is stable, if each of them succeeded.
pub fn plan(directory: &Directory, availability: &Availability) -> Plan {
    let (mut planner, mut plan) = (Planner::new(directory, availability, false), Plan::default());
    while PHASES.into_iter().any(|phase| planner.run_phase(phase, &mut plan.moves)) {}
    for group in planner.groups.iter().filter(|group| group.is_planned() || !directory.replaces_own_voters(group.id)) {
        if let Some(reason) = planner.unmet_need(group).filter(|_| plan.moves.len() < PLAN_STEPS_MAX || !group.is_planned()) {
            let remedy = match group.is_planned() {
                true if group.unsupporting.intersects(planner.receivers()) => {
                    "no other node can take it: add one with its kind, its machine's version and its strategy"
                }
                true if group.intent.survive == Survival::EitherRegion => {
                    "no other node can take it: add one, so that each of its two regions has two nodes that its rule allows"
                }
                true if planner.could_drain_within_zones(group) => {
                    "no other node keeps it surviving a region: add one in an allowed region, or settle for `--survive zone`"
                }
                true if group.voters.intersects(planner.draining) && group.intent.replicas > 1 => {
                    "no other node can take it: add one in an allowed region, or lower its `replicas`"
                }
                true => "no other node can take it: add one in an allowed region",
                false if directory.is_on_every_node(group.id) => "it keeps three voters: add a node",
                false => "its members are pinned: change them, or let the planner choose with `--replicas`",
            };
            plan.blocked.push((group.namespace.name.clone(), format!("{}, and {remedy}", planner.explain(group, reason))));
        }
    }
    plan
}

/// A kind of move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    BrokenRule,
    Absence,
    Drain,
    /// Moves for the sake of real zones and regions, `lead` or distance.
    Improvement,
    /// Balancing of the shards of one route.
    Route,
    /// Balancing that relieves only the nodes above the mean load. It goes first, so that few namespaces move twice.
    Overload,
    Balance,
}

/// The phases, most urgent first.
const PHASES: [Phase; 7] =
    [Phase::BrokenRule, Phase::Absence, Phase::Drain, Phase::Improvement, Phase::Route, Phase::Overload, Phase::Balance];

#[derive(Debug, Clone, Copy)]
enum Reason {
    ReplicaCount,
    Survival,
    TwoPairs,
    Lead,
    Distance,
    /// This voter must leave.
    Unfit(usize),
    Load(usize, usize),
    RouteLoad(usize, usize),
}

struct Step {
    from: Option<usize>,
    to: Option<usize>,
    reason: Reason,
}

/// A live namespace.
struct Group<'a> {
    id: GroupId,
    namespace: &'a Namespace,
    intent: Intent,
    follows_geography: bool,
    /// The voters that it has or is moving to.
    voters: NodeSet,
    /// Those of `voters` that do not vote yet.
    newcomers: NodeSet,
    allowed: NodeSet,
    diverged: NodeSet,
    /// The nodes that lack its kind or its strategy.
    unsupporting: NodeSet,
    lacks_quorum: bool,
    /// The number of a shard's route.
    route: Option<usize>,
    /// Whether it is a shard that a growth will replace. It is repaired, but not moved for balance.
    is_outgoing: bool,
}

impl Group<'_> {
    fn is_planned(&self) -> bool {
        self.namespace.spec.placement != Placement::Pinned
    }

    fn voters_after(&self, from: Option<usize>, to: Option<usize>) -> NodeSet {
        self.voters.minus(NodeSet::from_iter(from)).union(NodeSet::from_iter(to))
    }
}

#[derive(Default)]
struct Planner<'a> {
    /// Whether only moves that can start now count.
    is_paced: bool,
    /// The nodes' names, sorted.
    names: Vec<&'a str>,
    /// Each node's label.
    labels: Vec<&'a str>,
    geography: Geography,
    /// The nodes that each entry of the namespaces' `lead` names.
    nodes_by_lead: BTreeMap<&'a str, NodeSet>,
    loads: Vec<usize>,
    /// For each route, the number of its shards on each node.
    route_loads: Vec<Vec<usize>>,
    nodes_by_region: BTreeMap<&'a str, NodeSet>,
    nodes_by_jurisdiction: BTreeMap<&'a str, NodeSet>,
    unreachable: NodeSet,
    absent: NodeSet,
    down: NodeSet,
    out_of_space: NodeSet,
    short_of_space: NodeSet,
    learners: NodeSet,
    leaving: NodeSet,
    draining: NodeSet,
    without_disk: NodeSet,
    full: NodeSet,
    /// The nodes that have the maximum number of moves in progress.
    busy: NodeSet,
    /// The nodes that may receive a namespace, by rising load.
    receivers_by_load: Vec<usize>,
    mean_load: usize,
    groups: Vec<Group<'a>>,
}

impl<'a> Planner<'a> {
    fn new(directory: &'a Directory, availability: &Availability, is_paced: bool) -> Self {
        let mut planner = Self { is_paced, ..Self::default() };
        let nodes = || directory.nodes.iter().take(NodeSet::CAPACITY);
        for (index, (name, node)) in nodes().enumerate() {
            planner.names.push(name);
            planner.labels.push(&node.region);
            match node.state {
                NodeState::Active => {}
                NodeState::Draining => planner.draining.insert(index),
                NodeState::Leaving => planner.leaving.insert(index),
            }
            if !node.has_disk() || directory.awaits_node(name) {
                planner.without_disk.insert(index);
            }
            planner.nodes_by_region.entry(&node.region).or_default().insert(index);
            for jurisdiction in directory.regions.get(&node.region).into_iter().flat_map(|region| &region.jurisdictions) {
                planner.nodes_by_jurisdiction.entry(jurisdiction).or_default().insert(index);
            }
        }
        planner.geography = Geography::new(directory.failure_domains(), &planner.labels);
        (planner.unreachable, planner.absent) = (planner.set_of(&availability.unreachable), planner.set_of(&availability.absent));
        planner.down = planner.set_of(&availability.down).intersection(planner.unreachable);
        planner.out_of_space = planner.set_of(&availability.out_of_space);
        planner.short_of_space = planner.set_of(&availability.short_of_space);
        planner.learners = planner.set_of(directory.learner_nodes());
        let rebuilt = planner.set_of(nodes().filter(|(_, node)| node.lost_incarnation.is_some()).map(|(name, _)| name));
        planner.loads = vec![0; planner.names.len()];
        let (mut transfers, mut routes) = (planner.loads.clone(), BTreeMap::new());
        for (id, namespace) in directory.live_namespaces() {
            for entry in namespace.spec.settings.lead.iter().flatten() {
                planner.nodes_by_lead.insert(entry, planner.lead_nodes(entry));
            }
            let members = |has_role: fn(Role) -> bool| {
                planner.set_of(namespace.configuration.members.iter().filter(|member| has_role(member.role)).map(|member| &member.name))
            };
            let current = members(|role| role != Role::Observer);
            let voters = namespace.target.as_ref().map_or(current, |target| planner.set_of(target));
            let newcomers = if namespace.target.is_some() { voters.minus(members(Role::votes)) } else { NodeSet::EMPTY };
            let diverged =
                planner.set_of(namespace.holders.iter().filter(|(_, holder)| **holder == Holder::Diverged).map(|(name, _)| name));
            planner.set_of(transfer_nodes(directory, availability, id)).iter().for_each(|node| transfers[node] += 1);
            voters.iter().for_each(|node| planner.loads[node] += 1);
            let route = directory.route_key(&namespace.name).map(|key| *routes.entry(key).or_insert(planner.route_loads.len()));
            if let Some(route) = route {
                planner.route_loads.resize_with(routes.len(), || vec![0; transfers.len()]);
                voters.iter().for_each(|node| planner.route_loads[route][node] += 1);
            }
            let unfit_nodes = availability.missing_extensions.unfit_nodes(&NamespaceNeeds::of(&namespace.configuration));
            planner.groups.push(Group {
                route,
                is_outgoing: directory.is_outgoing_parent(&namespace.name),
                id,
                namespace,
                intent: planner.intent_of(&namespace.spec),
                follows_geography: directory.follows_geography(id),
                voters,
                newcomers,
                allowed: planner.allowed_nodes(&namespace.spec.regions),
                diverged,
                unsupporting: planner.set_of(unfit_nodes.into_keys()),
                lacks_quorum: directory.succession(&namespace.name).is_some()
                    || current.intersects(planner.unreachable.union(rebuilt)) && directory.lacks_quorum(namespace, availability),
            });
        }
        planner.busy = (0..transfers.len()).filter(|&node| is_paced && transfers[node] >= TRANSFERS_PER_NODE_MAX).collect();
        planner.rank_nodes();
        planner
    }

    fn intent_of(&self, spec: &NamespaceSpec) -> Intent {
        let leads = spec.settings.lead.iter().flatten().map(|entry| self.lead_nodes(entry)).collect();
        match spec.placement {
            Placement::Planned { replicas, survive } => Intent { replicas, survive, leads },
            Placement::Pinned => Intent { leads, ..Intent::default() },
        }
    }

    /// The nodes that an entry of `lead` names. A name that is both a node's and a region's means the node.
    fn lead_nodes(&self, entry: &str) -> NodeSet {
        if let Some(&nodes) = self.nodes_by_lead.get(entry) {
            return nodes;
        }
        if let Ok(node) = self.names.binary_search(&entry) {
            return NodeSet::one(node);
        }
        let named_labels = self.nodes_by_region.iter().filter(|(label, _)| self.geography.domains.names(entry, label));
        NodeSet::union_of(named_labels.map(|(_, nodes)| *nodes))
    }

    fn rank_nodes(&mut self) {
        self.full = (0..self.loads.len()).filter(|&node| self.loads[node] >= NAMESPACES_PER_NODE_MAX).collect();
        let mut receivers: Vec<usize> = self.receivers().iter().collect();
        receivers.sort_by_key(|&node| self.loads[node]);
        self.mean_load = self.loads.iter().sum::<usize>().div_ceil(receivers.len().max(1));
        self.receivers_by_load = receivers;
    }

    /// Gives every namespace one move of a phase, and assumes that it succeeds. Returns whether there was any.
    fn run_phase(&mut self, phase: Phase, moves: &mut Vec<PlannedMove>) -> bool {
        let initial_count = moves.len();
        for index in 0..self.groups.len() {
            let group = &self.groups[index];
            let Some(step) = self.step(group, phase).filter(|_| moves.len() < PLAN_STEPS_MAX) else { continue };
            moves.push(self.describe(group, &step));
            let voters = group.voters_after(step.from, step.to);
            self.groups[index].newcomers = group.newcomers.intersection(voters);
            self.groups[index].voters = voters;
            for loads in self.groups[index].route.map(|route| &mut self.route_loads[route]).into_iter().chain([&mut self.loads]) {
                step.from.into_iter().for_each(|node| loads[node] -= 1);
                step.to.into_iter().for_each(|node| loads[node] += 1);
            }
            self.rank_nodes();
        }
        moves.len() > initial_count
    }

    fn step(&self, group: &Group<'_>, phase: Phase) -> Option<Step> {
        if !group.is_planned() || (self.is_paced && group.namespace.lifecycle != Lifecycle::Ready) {
            return None;
        }
        // A move in progress is changed only if its newcomer has become unusable.
        let is_moving = self.is_paced && group.namespace.target.is_some();
        // Such moves would all start at once when the quorums return.
        if self.is_paced && !is_moving && group.lacks_quorum {
            return None;
        }
        let replaceable = if is_moving { group.newcomers } else { group.voters };
        match phase {
            Phase::BrokenRule if is_moving => self.exclude_newcomer(group),
            Phase::BrokenRule => self.repair_placement(group),
            Phase::Absence => self.replace_absent(group, replaceable),
            Phase::Drain => self.replace_any(group, replaceable.intersection(self.draining)),
            // A move briefly needs every member, and neither a better place nor balance is worth the risk.
            _ if is_moving || group.voters.intersects(self.unreachable) || group.lacks_quorum => None,
            Phase::Improvement => self.improve(group),
            Phase::Route | Phase::Overload | Phase::Balance if group.is_outgoing => None,
            Phase::Route => self.balance_route(group),
            Phase::Overload => self.balance(group, self.mean_load + 1),
            Phase::Balance => self.balance(group, 0),
        }
    }

    /// Why a namespace cannot stay as it is.
    fn unmet_need(&self, group: &Group<'_>) -> Option<Reason> {
        let unfit = NodeSet::union_of([self.forbidden_nodes(group), self.absent, self.departing_nodes()]);
        let unfit_voter = group.voters.intersection(unfit).iter().next().map(Reason::Unfit);
        unfit_voter.or(match group.namespace.spec.placement {
            Placement::Planned { survive: Survival::EitherRegion, .. } if !self.geography.is_two_and_two(group.voters) => {
                Some(Reason::TwoPairs)
            }
            Placement::Planned { replicas, .. } if group.voters.len() != replicas => Some(Reason::ReplicaCount),
            Placement::Planned { survive, .. } if !self.geography.is_acceptable(survive, group.voters) => Some(Reason::Survival),
            Placement::Planned { .. } | Placement::Pinned => None,
        })
    }

    fn route_load(&self, group: &Group<'_>, node: usize) -> usize {
        group.route.map_or(0, |route| self.route_loads[route][node])
    }

    fn describe(&self, group: &Group<'_>, step: &Step) -> PlannedMove {
        let [from, to] = [step.from, step.to].map(|node| node.map(|node| self.names[node].to_owned()));
        let (reason, target) = (self.explain(group, step.reason), self.names_of(group.voters_after(step.from, step.to)));
        PlannedMove { id: group.id, namespace: group.namespace.name.clone(), from, to, reason, target }
    }

    fn explain(&self, group: &Group<'_>, reason: Reason) -> String {
        match reason {
            Reason::ReplicaCount => {
                let voters = concur_base::helpers::pluralise(group.voters.len() as usize, "voter");
                format!("it has {voters}, and should have {}", group.namespace.spec.placement)
            }
            Reason::Survival if group.intent.survive == Survival::Region => "it would not survive the loss of a region".into(),
            Reason::Survival => "too many of its voters are in one zone".into(),
            Reason::TwoPairs if self.geography.is_two_and_two(group.voters) => "its rule or its `lead` asks for another region".into(),
            Reason::TwoPairs => "it does not have two voters in each of its two regions".into(),
            Reason::Lead => "none of its voters is where it prefers its leader".into(),
            Reason::Distance => "a nearer voter makes its quorum faster".into(),
            Reason::Unfit(node) => {
                let causes = [
                    (self.forbidden_nodes(group), "outside the allowed regions"),
                    (self.absent, "absent"),
                    (self.leaving, "leaving"),
                    (self.draining, "draining"),
                    (self.out_of_space, "out of disk space"),
                ];
                let cause = causes.into_iter().find(|(set, _)| set.contains(node)).map_or("unreachable", |(_, cause)| cause);
                format!("{} is {cause}", self.names[node])
            }
            Reason::RouteLoad(from, to) => {
                let [from_load, to_load] = [from, to].map(|node| self.route_load(group, node));
                format!("{} has {from_load} shards of its route, and {} has {to_load}", self.names[from], self.names[to])
            }
            Reason::Load(from, to) => {
                format!("{} has {} namespaces, and {} has {}", self.names[from], self.loads[from], self.names[to], self.loads[to])
            }
        }
    }

    fn all_nodes(&self) -> NodeSet {
        NodeSet::first(self.names.len())
    }

    /// The nodes that drain or leave.
    fn departing_nodes(&self) -> NodeSet {
        self.leaving.union(self.draining)
    }

    /// The nodes outside a namespace's rule.
    fn forbidden_nodes(&self, group: &Group<'_>) -> NodeSet {
        self.all_nodes().minus(group.allowed)
    }

    fn receivers(&self) -> NodeSet {
        let unfit = NodeSet::union_of([self.unreachable, self.absent, self.departing_nodes(), self.without_disk, self.full]);
        self.all_nodes().minus(unfit)
    }

    fn candidates(&self, group: &Group<'_>) -> NodeSet {
        self.receivers().intersection(group.allowed).minus(group.voters).minus(group.diverged).minus(group.unsupporting)
    }

    /// The candidates for a move that is not urgent.
    fn willing_candidates(&self, group: &Group<'_>) -> NodeSet {
        self.candidates(group).minus(self.short_of_space).minus(self.out_of_space).minus(self.learners)
    }

    /// The nodes that may take a voter's place. Under either-region, those are in its own region.
    fn successors_of(&self, group: &Group<'_>, voter: usize) -> NodeSet {
        match group.intent.survive {
            Survival::EitherRegion => self.geography.regions.domain_of(voter),
            _ => self.all_nodes(),
        }
    }

    fn allowed_nodes(&self, rule: &RegionRule) -> NodeSet {
        match rule {
            RegionRule::Anywhere => self.all_nodes(),
            RegionRule::Regions(regions) => {
                NodeSet::union_of(regions.iter().filter_map(|region| self.nodes_by_region.get(region.as_str()).copied()))
            }
            RegionRule::Jurisdiction(name) => self.nodes_by_jurisdiction.get(name.to_lowercase().as_str()).copied().unwrap_or_default(),
        }
    }

    fn set_of<'n>(&self, names: impl IntoIterator<Item = &'n String>) -> NodeSet {
        names.into_iter().filter_map(|name| self.names.binary_search(&name.as_str()).ok()).collect()
    }

    fn names_of(&self, set: NodeSet) -> BTreeSet<String> {
        set.iter().map(|node| self.names[node].to_owned()).collect()
    }

    fn list(&self, set: NodeSet) -> String {
        if set.is_empty() { "none".to_owned() } else { Vec::from_iter(self.names_of(set)).join(", ") }
    }
}

wire_struct!(PlannedMove { id, namespace, from, to, reason, target });
wire_struct!(Plan { moves, blocked });
