//! The planner decides which nodes vote in each namespace. It is a pure function of the directory and of the nodes' availability.
//!
//! A step changes one member of one namespace. Broken rules come first, then absent nodes, then drains, then differences in load. A namespace
//! that must survive the loss of a region is never moved to voters that would not, and balancing never concentrates voters in fewer regions.
//! A node's load is the number of its namespaces. Each route of a keyspace is balanced first, because one route may have all the traffic.
//!
//! The planner runs on a node's main thread, so it numbers the nodes and works on bit sets.

use crate::placement::extensions::NamespaceNeeds;
use crate::{
    Directory, DirectoryError, Holder, Lifecycle, MissingExtensions, NAMESPACES_PER_NODE_MAX, Namespace, NamespaceSpec, NodeState,
    Placement, RegionRule, Survival,
};
use concur_core::{GroupId, Malformed, Reader, Wire, wire_struct};
use concur_peers::Role;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of namespaces that one node receives, or gives away, at a time.
pub(crate) const TRANSFERS_PER_NODE_MAX: usize = 2;
/// The maximum number of steps in a [`Plan`].
const PLAN_STEPS_MAX: usize = 4096;

/// The nodes that the planner cannot use, and the moves that it does not wait for. The encoding has only the first two fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Availability {
    /// The nodes that are unreachable now. The planner moves no namespace to them.
    pub unreachable: BTreeSet<String>,
    /// Those that have been unreachable for so long that they are replaced.
    pub absent: BTreeSet<String>,
    /// Those that have been unreachable for longer than a restart takes. Moves to them get another destination.
    pub down: BTreeSet<String>,
    /// Those that have been unreachable for so long that they are removed if they have retired.
    pub stopped: BTreeSet<String>,
    /// The namespaces whose moves have had no transfer for as long, for example because their leaders pause or their changes are refused.
    pub idle_moves: BTreeSet<GroupId>,
    /// The nodes whose disks are full or have failed. No move to them starts, and those in progress get another destination.
    pub out_of_space: BTreeSet<String>,
    /// Those, and the nodes whose disks were full recently. Other nodes are preferred, because a move would probably fill them again.
    pub short_of_space: BTreeSet<String>,
    /// The nodes that lack a kind or a strategy. They get no namespace that needs it.
    pub missing_extensions: MissingExtensions,
}

impl Availability {
    /// Lets `choose` place a namespace on the nodes that can run it. Its error also names the others.
    pub(crate) fn among_fit_nodes<T>(
        &self,
        needs: &NamespaceNeeds<'_>,
        choose: impl FnOnce(&Self) -> Result<T, DirectoryError>,
    ) -> Result<T, DirectoryError> {
        let (mut narrowed, mut notes) = (self.clone(), String::new());
        for (node, extension) in self.missing_extensions.unfit_nodes(needs) {
            if narrowed.unreachable.insert(node.clone()) {
                notes += &format!("; {node} lacks the {extension}");
            }
        }

        choose(&narrowed).map_err(|error| match error {
            DirectoryError::Impossible(reason) => DirectoryError::Impossible(reason + &notes),
            error => error,
        })
    }
}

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
                true if group.unsupporting & planner.receivers() != 0 => {
                    "no other node can take it: add one with its kind, its machine's version and its strategy"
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

/// The voters of a new namespace, or of one whose placement changes. It keeps as many of its `current` voters as it can.
pub(crate) fn choose_voters(
    directory: &Directory,
    spec: &NamespaceSpec,
    current: &BTreeSet<String>,
    availability: &Availability,
) -> Result<BTreeSet<String>, DirectoryError> {
    if spec.placement == Placement::Pinned {
        return Ok(current.clone());
    }
    let planner = Planner::new(directory, availability, false);
    Ok(planner.names_of(planner.choose_voters(spec, planner.set_of(current), &[])?))
}

/// The voters of each shard of a new route.
pub(crate) fn choose_shard_voters(
    directory: &Directory,
    spec: &NamespaceSpec,
    shard_count: u32,
    availability: &Availability,
) -> Result<Vec<BTreeSet<String>>, DirectoryError> {
    let mut planner = Planner::new(directory, availability, false);
    let mut route_loads = vec![0; planner.names.len()];
    let place_shard = |_| {
        let voters = planner.choose_voters(spec, 0, &route_loads)?;
        for node in nodes_in(voters) {
            planner.loads[node] += 1;
            route_loads[node] += 1;
        }
        planner.rank_nodes();
        Ok(planner.names_of(voters))
    };
    (0..shard_count).map(place_shard).collect()
}

/// A set of nodes, by their numbers. It has room for twice the limit, because members of pinned namespaces become nodes unconditionally.
type NodeSet = u128;

fn bit(node: usize) -> NodeSet {
    1 << node
}

fn nodes_in(mut set: NodeSet) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let node = (set != 0).then(|| set.trailing_zeros() as usize)?;
        set &= set - 1;
        Some(node)
    })
}

/// A kind of move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    BrokenRule,
    Absence,
    Drain,
    /// Balancing of the shards of one route.
    Route,
    /// Balancing that relieves only the nodes above the mean load. It goes first, so that few namespaces move twice.
    Overload,
    Balance,
}

/// The phases, most urgent first.
const PHASES: [Phase; 6] = [Phase::BrokenRule, Phase::Absence, Phase::Drain, Phase::Route, Phase::Overload, Phase::Balance];

#[derive(Debug, Clone, Copy)]
enum Reason {
    ReplicaCount,
    Survival,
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
}

impl Group<'_> {
    fn is_planned(&self) -> bool {
        self.namespace.spec.placement != Placement::Pinned
    }

    fn voters_after(&self, from: Option<usize>, to: Option<usize>) -> NodeSet {
        self.voters & !from.map_or(0, bit) | to.map_or(0, bit)
    }
}

#[derive(Default)]
struct Planner<'a> {
    /// Whether only moves that can start now count.
    is_paced: bool,
    /// The nodes' names, sorted.
    names: Vec<&'a str>,
    /// For each node, the nodes of its region.
    neighbours: Vec<NodeSet>,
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
        let nodes = || directory.nodes.iter().take(NodeSet::BITS as usize);
        for (index, (name, node)) in nodes().enumerate() {
            let bit_if = |condition: bool| if condition { bit(index) } else { 0 };
            planner.names.push(name);
            planner.leaving |= bit_if(node.state == NodeState::Leaving);
            planner.draining |= bit_if(node.state == NodeState::Draining);
            planner.without_disk |= bit_if(!node.has_disk() || directory.awaits_node(name));
            *planner.nodes_by_region.entry(&node.region).or_default() |= bit(index);
            for jurisdiction in directory.regions.get(&node.region).into_iter().flat_map(|region| &region.jurisdictions) {
                *planner.nodes_by_jurisdiction.entry(jurisdiction).or_default() |= bit(index);
            }
        }
        planner.neighbours = nodes().map(|(_, node)| planner.nodes_by_region[node.region.as_str()]).collect();
        (planner.unreachable, planner.absent) = (planner.set_of(&availability.unreachable), planner.set_of(&availability.absent));
        planner.down = planner.set_of(&availability.down) & planner.unreachable;
        planner.out_of_space = planner.set_of(&availability.out_of_space);
        planner.short_of_space = planner.set_of(&availability.short_of_space);
        planner.learners = planner.set_of(directory.learner_nodes());
        let rebuilt = planner.set_of(nodes().filter(|(_, node)| node.lost_incarnation.is_some()).map(|(name, _)| name));
        planner.loads = vec![0; planner.names.len()];
        let (mut transfers, mut routes) = (planner.loads.clone(), BTreeMap::new());
        for (id, namespace) in directory.live_namespaces() {
            let members = |has_role: fn(Role) -> bool| {
                planner.set_of(namespace.configuration.members.iter().filter(|member| has_role(member.role)).map(|member| &member.name))
            };
            let current = members(|role| role != Role::Observer);
            let voters = namespace.target.as_ref().map_or(current, |target| planner.set_of(target));
            let newcomers = if namespace.target.is_some() { voters & !members(Role::votes) } else { 0 };
            let diverged =
                planner.set_of(namespace.holders.iter().filter(|(_, holder)| **holder == Holder::Diverged).map(|(name, _)| name));
            nodes_in(planner.set_of(transfer_nodes(directory, availability, id))).for_each(|node| transfers[node] += 1);
            nodes_in(voters).for_each(|node| planner.loads[node] += 1);
            let route = directory.route_key(&namespace.name).map(|key| *routes.entry(key).or_insert(planner.route_loads.len()));
            if let Some(route) = route {
                planner.route_loads.resize_with(routes.len(), || vec![0; transfers.len()]);
                nodes_in(voters).for_each(|node| planner.route_loads[route][node] += 1);
            }
            let unfit_nodes = availability.missing_extensions.unfit_nodes(&NamespaceNeeds::of(&namespace.configuration));
            planner.groups.push(Group {
                route,
                id,
                namespace,
                voters,
                newcomers,
                allowed: planner.allowed_nodes(&namespace.spec.regions),
                diverged,
                unsupporting: planner.set_of(unfit_nodes.into_keys()),
                lacks_quorum: directory.succession(&namespace.name).is_some()
                    || current & (planner.unreachable | rebuilt) != 0 && directory.lacks_quorum(namespace, availability),
            });
        }
        planner.busy = (0..transfers.len()).filter(|&node| is_paced && transfers[node] >= TRANSFERS_PER_NODE_MAX).map(bit).sum();
        planner.rank_nodes();
        planner
    }

    fn choose_voters(&self, spec: &NamespaceSpec, current: NodeSet, route_loads: &[usize]) -> Result<NodeSet, DirectoryError> {
        let Placement::Planned { replicas, survive } = spec.placement else { return Ok(current) };
        let mut voters = NodeSet::MIN;
        let usable = self.allowed_nodes(&spec.regions) & (current | self.receivers());
        while voters.count_ones() < replicas {
            let key = |&node: &usize| {
                let is_last_resort = (self.short_of_space | self.learners) & bit(node) != 0;
                (self.count_in_region_of(node, voters), current & bit(node) == 0, is_last_resort, route_loads.get(node), self.loads[node])
            };
            let Some(next) = nodes_in(usable & !voters).min_by_key(key) else {
                let names = if voters == 0 { "none".to_owned() } else { Vec::from_iter(self.names_of(voters)).join(", ") };
                return Err(DirectoryError::Impossible(format!(
                    "{replicas} replicas need as many nodes that are active, reachable, in an allowed region and below {NAMESPACES_PER_NODE_MAX} \
                 namespaces, and those are: {names}; add nodes, or ask for fewer replicas"
                )));
            };
            voters |= bit(next);
        }
        if survive == Survival::Region && !self.survives_region(voters) {
            return Err(DirectoryError::Impossible(format!(
                "{replicas} replicas on the usable nodes cannot survive the loss of a region: that takes at least three replicas, in three regions"
            )));
        }
        Ok(voters)
    }

    fn rank_nodes(&mut self) {
        self.full = (0..self.loads.len()).filter(|&node| self.loads[node] >= NAMESPACES_PER_NODE_MAX).map(bit).sum();
        let mut receivers: Vec<usize> = nodes_in(self.receivers()).collect();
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
            self.groups[index].voters = group.voters_after(step.from, step.to);
            for loads in self.groups[index].route.map(|route| &mut self.route_loads[route]).into_iter().chain([&mut self.loads]) {
                step.from.into_iter().for_each(|node| loads[node] -= 1);
                step.to.into_iter().for_each(|node| loads[node] += 1);
            }
            self.rank_nodes();
        }
        moves.len() > initial_count
    }

    fn step(&self, group: &Group<'_>, phase: Phase) -> Option<Step> {
        let Placement::Planned { replicas, survive } = group.namespace.spec.placement else { return None };
        if self.is_paced && group.namespace.lifecycle != Lifecycle::Ready {
            return None;
        }
        // A move in progress is changed only if its newcomer has become unusable.
        let is_moving = self.is_paced && group.namespace.target.is_some();
        // Such moves would all start at once when the quorums return.
        if self.is_paced && !is_moving && group.lacks_quorum {
            return None;
        }
        let replace_any = |unfit: NodeSet| {
            let leavers = unfit & if is_moving { group.newcomers } else { group.voters };
            self.replace_any(group, leavers, survive)
        };
        let count = group.voters.count_ones();
        match phase {
            // A newcomer outside the rule gets no data, so the move can end only without it.
            Phase::BrokenRule if is_moving => replace_any(!group.allowed).or_else(|| {
                let excluded = nodes_in(group.newcomers & !group.allowed).next()?;
                let to = if count > 1 { None } else { Some(self.best_current_voter(group)?) };
                Some(Step { from: Some(excluded), to, reason: Reason::Unfit(excluded) })
            }),
            Phase::BrokenRule if count > replicas => self.shrink(group, survive),
            Phase::BrokenRule if count < replicas => {
                Some(Step { from: None, to: Some(self.best_newcomer(group, group.voters)?), reason: Reason::ReplicaCount })
            }
            Phase::BrokenRule => replace_any(!group.allowed).or_else(|| self.spread(group, survive)),
            Phase::Absence => replace_any(self.absent | self.leaving | self.down & group.newcomers).or_else(|| {
                replace_any(self.out_of_space & group.newcomers).filter(|step| step.to.map_or(0, bit) & self.short_of_space == 0)
            }),
            Phase::Drain => replace_any(self.draining),
            // A move briefly needs every member, and balance is not worth the risk.
            _ if is_moving || group.voters & self.unreachable != 0 || group.lacks_quorum => None,
            Phase::Route => self.balance_route(group),
            Phase::Overload => self.balance(group, self.mean_load + 1),
            Phase::Balance => self.balance(group, 0),
        }
    }

    fn unmet_need(&self, group: &Group<'_>) -> Option<Reason> {
        let unfit_voter = nodes_in(group.voters & (!group.allowed | self.absent | self.leaving | self.draining)).next().map(Reason::Unfit);
        unfit_voter.or(match group.namespace.spec.placement {
            Placement::Planned { replicas, .. } if group.voters.count_ones() != replicas => Some(Reason::ReplicaCount),
            Placement::Planned { survive: Survival::Region, .. } if !self.survives_region(group.voters) => Some(Reason::Survival),
            Placement::Planned { .. } | Placement::Pinned => None,
        })
    }

    /// Replaces one of these voters. The most crowded region goes first, because the newcomer may crowd another.
    fn replace_any(&self, group: &Group<'_>, leavers: NodeSet, survive: Survival) -> Option<Step> {
        let mut leavers: Vec<usize> = nodes_in(leavers).collect();
        leavers.sort_by_key(|&node| (self.unreachable & bit(node) == 0, Reverse(self.count_in_region_of(node, group.voters))));
        leavers.into_iter().find_map(|leaver| self.replace(group, leaver, survive, Reason::Unfit(leaver)))
    }

    fn replace(&self, group: &Group<'_>, leaver: usize, survive: Survival, reason: Reason) -> Option<Step> {
        let (from, to) = (Some(leaver), Some(self.best_newcomer(group, group.voters & !bit(leaver))?));
        let breaks_survival =
            survive == Survival::Region && self.survives_region(group.voters) && !self.survives_region(group.voters_after(from, to));
        (!breaks_survival).then_some(Step { from, to, reason })
    }

    /// Moves a voter out of the most crowded region, if the namespace would not survive the loss of that region.
    fn spread(&self, group: &Group<'_>, survive: Survival) -> Option<Step> {
        if survive != Survival::Region || self.survives_region(group.voters) {
            return None;
        }
        let leaver = nodes_in(group.voters).max_by_key(|&node| (self.count_in_region_of(node, group.voters), self.loads[node]))?;
        let step = self.replace(group, leaver, survive, Reason::Survival)?;
        (self.crowding(group.voters_after(step.from, step.to)) < self.crowding(group.voters)).then_some(step)
    }

    /// Removes the voter that is least useful. If the rest would survive fewer regions than both the present voters and the final ones,
    /// another voter goes first, or a voter outside the rule is replaced first. An unreachable voter is never kept for that reason.
    fn shrink(&self, group: &Group<'_>, survive: Survival) -> Option<Step> {
        let key = |&node: &usize| {
            let (is_in, crowding) = (|set: NodeSet| set & bit(node) != 0, self.count_in_region_of(node, group.voters));
            let required_spread = if survive == Survival::Region { crowding } else { 0 };
            let is_lost = is_in(!group.allowed | self.absent);
            (
                is_lost,
                required_spread,
                is_in(self.unreachable),
                is_in(self.leaving | self.draining),
                crowding,
                self.route_load(group, node),
                self.loads[node],
            )
        };
        let removal = |node| Step { from: Some(node), to: None, reason: Reason::ReplicaCount };
        let least_useful = nodes_in(group.voters).max_by_key(key)?;
        if self.unreachable & bit(least_useful) != 0 {
            return Some(removal(least_useful));
        }

        let unfit = self.absent | self.leaving | self.draining;
        let final_voters = self.choose_voters(&group.namespace.spec, group.voters & !unfit, &[]).unwrap_or(0);
        let floor = self.regions_survived(group.voters).min(self.regions_survived(final_voters));
        let keeps_floor = |node: &usize| self.regions_survived(group.voters & !bit(*node)) >= floor;
        if let Some(node) = nodes_in(group.voters).filter(keeps_floor).max_by_key(key) {
            return Some(removal(node));
        }

        let leavers = group.voters & (!group.allowed | unfit);
        match self.replace_any(group, leavers, survive) {
            Some(step) if self.crowding(group.voters_after(step.from, step.to)) < self.crowding(group.voters) => Some(step),
            // The best newcomer may be a busy node.
            None if leavers != 0 && self.candidates(group) & self.busy != 0 => None,
            _ => Some(removal(least_useful)),
        }
    }

    /// The best node to join the voters that stay. A busy one is awaited, because a worse one would have to be replaced again.
    fn best_newcomer(&self, group: &Group<'_>, staying: NodeSet) -> Option<usize> {
        let key = |&node: &usize| {
            let is_in = |set: NodeSet| set & bit(node) != 0;
            (
                is_in(self.out_of_space),
                self.count_in_region_of(node, staying),
                is_in(self.short_of_space),
                is_in(self.learners),
                self.route_load(group, node),
                self.loads[node],
                is_in(self.busy),
            )
        };
        let awaited = self.busy | if self.is_paced { self.out_of_space } else { 0 };
        nodes_in(self.candidates(group)).min_by_key(key).filter(|&node| awaited & bit(node) == 0)
    }

    /// The voter that stays if a namespace's only newcomer is dropped.
    fn best_current_voter(&self, group: &Group<'_>) -> Option<usize> {
        let voters = group.namespace.configuration.members.iter().filter(|member| member.role.votes()).map(|member| &member.name);
        let unfit_sets = [self.absent | self.without_disk, !group.allowed, self.unreachable, self.leaving | self.draining];
        nodes_in(self.set_of(voters)).min_by_key(|&node| unfit_sets.map(|set| set & bit(node) != 0))
    }

    /// Moves a voter with at least `load_min` to a node whose load is lower by more than a tenth, and by more than one namespace.
    fn balance(&self, group: &Group<'_>, load_min: usize) -> Option<Step> {
        let candidates = self.candidates(group) & !(self.busy | self.short_of_space | self.learners);
        let best_pair = |from: usize| {
            let is_worthwhile = |to: &usize| {
                let difference = self.loads[from].saturating_sub(self.loads[*to]);
                difference > 1 && 10 * difference > self.loads[from]
            };
            let keeps_route_balance = |to: usize| group.route.is_none() || self.route_load(group, to) < self.route_load(group, from);
            let mut receivers = self.receivers_by_load.iter().copied().take_while(is_worthwhile);
            receivers
                .find(|to| candidates & bit(*to) != 0 && self.keeps_spread(group, from, *to) && keeps_route_balance(*to))
                .map(|to| (from, to))
        };
        let pairs = nodes_in(group.voters & !self.busy).filter(|&from| self.loads[from] >= load_min).filter_map(best_pair);
        let (from, to) = pairs.min_by_key(|&(from, to)| (self.loads[to], Reverse(self.loads[from])))?;
        Some(Step { from: Some(from), to: Some(to), reason: Reason::Load(from, to) })
    }

    /// Moves a shard to a node that has at least two fewer of its route. Busy nodes are awaited, so that few shards move twice.
    fn balance_route(&self, group: &Group<'_>) -> Option<Step> {
        let (loads, candidates) = (&self.route_loads[group.route?], self.candidates(group) & !(self.short_of_space | self.learners));
        let is_busy = |(from, to): (usize, usize)| self.busy & (bit(from) | bit(to)) != 0;
        let pairs = nodes_in(group.voters).flat_map(|from| nodes_in(candidates).map(move |to| (from, to)));
        let pairs = pairs.filter(|&(from, to)| loads[from] > loads[to] + 1 && self.keeps_spread(group, from, to));
        let (from, to) = pairs.min_by_key(|&(from, to)| (loads[to], Reverse(loads[from]), is_busy((from, to)), self.loads[to]))?;
        (!is_busy((from, to))).then_some(Step { from: Some(from), to: Some(to), reason: Reason::RouteLoad(from, to) })
    }

    fn route_load(&self, group: &Group<'_>, node: usize) -> usize {
        group.route.map_or(0, |route| self.route_loads[route][node])
    }

    /// Whether a move leaves the voters in at least as many regions.
    fn keeps_spread(&self, group: &Group<'_>, from: usize, to: usize) -> bool {
        let staying = group.voters & !bit(from);
        self.count_in_region_of(to, staying) <= self.count_in_region_of(from, staying)
    }

    fn describe(&self, group: &Group<'_>, step: &Step) -> PlannedMove {
        let [from, to] = [step.from, step.to].map(|node| node.map(|node| self.names[node].to_owned()));
        let (reason, target) = (self.explain(group, step.reason), self.names_of(group.voters_after(step.from, step.to)));
        PlannedMove { id: group.id, namespace: group.namespace.name.clone(), from, to, reason, target }
    }

    fn explain(&self, group: &Group<'_>, reason: Reason) -> String {
        match reason {
            Reason::ReplicaCount => {
                let voters = concur_core::internal::pluralise(group.voters.count_ones() as usize, "voter");
                format!("it has {voters}, and should have {}", group.namespace.spec.placement)
            }
            Reason::Survival => "it would not survive the loss of a region".into(),
            Reason::Unfit(node) => {
                let causes = [
                    (!group.allowed, "outside the allowed regions"),
                    (self.absent, "absent"),
                    (self.leaving, "leaving"),
                    (self.draining, "draining"),
                    (self.out_of_space, "out of disk space"),
                ];
                let cause = causes.into_iter().find(|(set, _)| set & bit(node) != 0).map_or("unreachable", |(_, cause)| cause);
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
        NodeSet::MAX.checked_shr(NodeSet::BITS - self.names.len() as u32).unwrap_or(0)
    }

    fn receivers(&self) -> NodeSet {
        self.all_nodes() & !(self.unreachable | self.absent | self.leaving | self.draining | self.without_disk | self.full)
    }

    fn candidates(&self, group: &Group<'_>) -> NodeSet {
        self.receivers() & group.allowed & !group.voters & !group.diverged & !group.unsupporting
    }

    fn allowed_nodes(&self, rule: &RegionRule) -> NodeSet {
        match rule {
            RegionRule::Anywhere => self.all_nodes(),
            RegionRule::Regions(regions) => {
                regions.iter().filter_map(|region| self.nodes_by_region.get(region.as_str())).fold(0, |all, nodes| all | nodes)
            }
            RegionRule::Jurisdiction(name) => self.nodes_by_jurisdiction.get(name.to_lowercase().as_str()).copied().unwrap_or(0),
        }
    }

    fn set_of<'n>(&self, names: impl IntoIterator<Item = &'n String>) -> NodeSet {
        names.into_iter().filter_map(|name| self.names.binary_search(&name.as_str()).ok()).fold(0, |set, node| set | bit(node))
    }

    fn names_of(&self, set: NodeSet) -> BTreeSet<String> {
        nodes_in(set).map(|node| self.names[node].to_owned()).collect()
    }

    fn count_in_region_of(&self, node: usize, voters: NodeSet) -> u32 {
        (self.neighbours[node] & voters).count_ones()
    }

    /// The size of the largest region among the voters, and the number of pairs that share a region. Lower is better.
    fn crowding(&self, voters: NodeSet) -> (u32, u32) {
        nodes_in(voters).map(|node| self.count_in_region_of(node, voters)).fold((0, 0), |(max, sum), count| (max.max(count), sum + count))
    }

    /// The number of regions whose loss leaves a majority of these voters.
    fn regions_survived(&self, voters: NodeSet) -> u32 {
        let mut survivors = voters;
        let mut lost_count = 0;
        while let Some(node) = nodes_in(survivors).max_by_key(|&node| self.count_in_region_of(node, survivors)) {
            survivors &= !self.neighbours[node];
            if survivors.count_ones() <= voters.count_ones() / 2 {
                break;
            }
            lost_count += 1;
        }
        lost_count
    }

    fn survives_region(&self, voters: NodeSet) -> bool {
        voters.count_ones() - self.crowding(voters).0 > voters.count_ones() / 2
    }
}

impl Wire for Availability {
    fn put(&self, out: &mut Vec<u8>) {
        self.unreachable.put(out);
        self.absent.put(out);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let (unreachable, absent) = Wire::get(r)?;
        Ok(Self { unreachable, absent, ..Self::default() })
    }
}

wire_struct!(PlannedMove { id, namespace, from, to, reason, target });
wire_struct!(Plan { moves, blocked });
