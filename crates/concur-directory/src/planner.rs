//! The planner decides which nodes vote in each namespace. It is a pure function of the directory and of the nodes' availability.
//!
//! A step changes one member of one namespace. Broken rules come first, then absent nodes, then drains, then differences in load. No step
//! lowers the number of region failures that a namespace survives. A node's load is the number of its namespaces.

use crate::{
    Directory, DirectoryError, Holder, Lifecycle, NAMESPACES_PER_NODE_MAX, Namespace, NamespaceSpec, NodeState, Placement, Survival,
};
use concur_core::{GroupId, wire_struct};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of namespaces that one node receives, or gives away, at a time.
const TRANSFERS_PER_NODE_MAX: usize = 2;
/// The maximum number of steps in a [`Plan`].
const PLAN_STEPS_MAX: usize = 4096;

/// The nodes that the planner cannot use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Availability {
    /// The nodes that are unreachable now. They get no new namespace.
    pub unreachable: BTreeSet<String>,
    /// Those that have been unreachable for so long that they are replaced.
    pub absent: BTreeSet<String>,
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

/// Why a namespace needs a move, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    BrokenRule,
    Absence,
    Drain,
}

/// The next move that may start now.
pub fn plan_step(directory: &Directory, availability: &Availability) -> Option<PlannedMove> {
    let planner = Planner::new(directory, availability);
    // So many nodes are more likely cut off than lost. An operator's explicit order still counts.
    let expected_nodes = || directory.nodes.iter().filter(|(_, node)| node.incarnation != 0 && node.state != NodeState::Leaving);
    let unreachable_count = expected_nodes().filter(|(name, _)| availability.unreachable.contains(*name)).count();
    if unreachable_count > 1 && 3 * unreachable_count >= expected_nodes().count() {
        return None;
    }
    planner.next_move(true)
}

/// All moves until the placement is stable, if each of them succeeded.
pub fn plan(directory: &Directory, availability: &Availability) -> Plan {
    let (mut planner, mut plan) = (Planner::new(directory, availability), Plan::default());
    while let Some(next_move) = planner.next_move(false).filter(|_| plan.moves.len() < PLAN_STEPS_MAX) {
        planner.assume(&next_move);
        plan.moves.push(next_move);
    }
    for (id, namespace) in directory.live_namespaces() {
        if let Some((_, _, reason)) = planner.need(id, namespace) {
            let remedy = match namespace.spec.placement {
                Placement::Pinned => "its members are pinned: change them, or let the planner choose with `--replicas`",
                Placement::Planned { .. } => "no other node can take it: add one in an allowed region",
            };
            plan.blocked.push((namespace.name.clone(), format!("{reason}, and {remedy}")));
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
    let Placement::Planned { replicas, survive } = spec.placement else { return Ok(current.clone()) };
    let (planner, mut voters) = (Planner::new(directory, availability), BTreeSet::new());
    let is_usable = |name: &&String| planner.is_allowed(name, spec) && (current.contains(*name) || planner.takes_namespaces(name));
    let usable_nodes: Vec<&String> = directory.nodes.keys().filter(is_usable).collect();
    while voters.len() < replicas as usize {
        let key = |name: &&String| (planner.count_in_region_of(name, &voters), !current.contains(*name), planner.load_of(name));
        let Some(next) = usable_nodes.iter().copied().filter(|name| !voters.contains(*name)).min_by_key(key) else {
            let names = if voters.is_empty() { "none".to_owned() } else { Vec::from_iter(voters).join(", ") };
            return Err(DirectoryError::Impossible(format!(
                "{replicas} replicas need as many nodes that are active, reachable, in an allowed region and below {NAMESPACES_PER_NODE_MAX} \
                 namespaces, and those are: {names}; add nodes, or ask for fewer replicas"
            )));
        };
        voters.insert(next.clone());
    }
    if survive == Survival::Region && !planner.survives_region(&voters) {
        return Err(DirectoryError::Impossible(format!(
            "{replicas} replicas on the usable nodes cannot survive the loss of a region: that takes at least three replicas, in three regions"
        )));
    }
    Ok(voters)
}

struct Planner<'a> {
    directory: &'a Directory,
    availability: &'a Availability,
    /// The voters that each live namespace has or is moving to.
    voters: BTreeMap<GroupId, BTreeSet<String>>,
    loads: BTreeMap<String, usize>,
    /// The number of moves in progress to or from each node.
    transfers: BTreeMap<String, usize>,
}

impl<'a> Planner<'a> {
    fn new(directory: &'a Directory, availability: &'a Availability) -> Self {
        let (voters, loads, transfers) = Default::default();
        let mut planner = Self { directory, availability, voters, loads, transfers };
        for (id, namespace) in directory.live_namespaces() {
            let current = namespace.voters();
            let voters = namespace.target.clone().unwrap_or_else(|| current.clone());
            let is_joining = |name: &&String| namespace.configuration.member_by_name(name).is_none_or(|member| !member.role.votes());
            let moving_nodes = voters.iter().filter(is_joining).chain(current.difference(&voters)).filter(|_| namespace.target.is_some());
            moving_nodes.for_each(|name| *planner.transfers.entry(name.clone()).or_default() += 1);
            voters.iter().for_each(|name| *planner.loads.entry(name.clone()).or_default() += 1);
            planner.voters.insert(id, voters);
        }
        planner
    }

    fn assume(&mut self, planned_move: &PlannedMove) {
        planned_move.from.iter().for_each(|name| *self.loads.entry(name.clone()).or_insert(1) -= 1);
        planned_move.to.iter().for_each(|name| *self.loads.entry(name.clone()).or_default() += 1);
        self.voters.insert(planned_move.id, planned_move.target.clone());
    }

    /// The most urgent move. With `is_paced`, only a move that can start now.
    fn next_move(&self, is_paced: bool) -> Option<PlannedMove> {
        let is_planned = |(_, namespace): &(GroupId, &Namespace)| namespace.spec.placement != Placement::Pinned;
        let namespaces = self.directory.live_namespaces().filter(is_planned);
        let namespaces: Vec<_> = namespaces.filter(|(_, namespace)| !is_paced || namespace.lifecycle == Lifecycle::Ready).collect();
        let mut needs: Vec<_> = namespaces.iter().filter_map(|&(id, namespace)| Some((self.need(id, namespace)?, id, namespace))).collect();
        needs.sort_by_key(|((need, _, _), _, _)| *need);
        let repair = needs.into_iter().find_map(|((_, leaver, reason), id, namespace)| {
            // A move in progress is changed only if its newcomer has become unusable.
            let is_newcomer = |name: &String| namespace.configuration.member_by_name(name).is_none_or(|member| !member.role.votes());
            let may_start = !is_paced || namespace.target.is_none() || leaver.as_ref().is_some_and(is_newcomer);
            self.replace(id, namespace, leaver, reason, is_paced).filter(|_| may_start)
        });
        let mut settled = namespaces.iter().filter(|(_, namespace)| !is_paced || namespace.target.is_none());
        repair.or_else(|| settled.find_map(|&(id, namespace)| self.balance(id, namespace, is_paced)))
    }

    /// Why a namespace needs a move, the voter that must leave, and a description.
    fn need(&self, id: GroupId, namespace: &Namespace) -> Option<(Need, Option<String>, String)> {
        let voters = &self.voters[&id];
        let state_of = |name: &String| self.directory.nodes.get(name).map_or(NodeState::Leaving, |node| node.state);
        let needs = voters.iter().filter_map(|name| {
            let (need, reason) = match () {
                () if !self.is_allowed(name, &namespace.spec) => (Need::BrokenRule, "is outside the allowed regions"),
                () if self.availability.absent.contains(name) => (Need::Absence, "is absent"),
                () if state_of(name) == NodeState::Leaving => (Need::Absence, "is leaving"),
                () if state_of(name) == NodeState::Draining => (Need::Drain, "is draining"),
                () => return None,
            };
            Some((need, Some(name.clone()), format!("{name} {reason}")))
        });
        let member_need = needs.min_by_key(|(need, _, _)| *need);
        let Placement::Planned { replicas, survive } = namespace.spec.placement else { return member_need };
        let most_crowded = || voters.iter().max_by_key(|name| (self.count_in_region_of(name, voters), self.load_of(name))).cloned();
        let count_reason = || format!("it has {} of {replicas} replicas", voters.len());
        match voters.len().cmp(&(replicas as usize)) {
            std::cmp::Ordering::Less => Some((Need::BrokenRule, None, count_reason())),
            std::cmp::Ordering::Greater => {
                Some((Need::BrokenRule, member_need.and_then(|(_, leaver, _)| leaver).or_else(most_crowded), count_reason()))
            }
            std::cmp::Ordering::Equal if member_need.is_none() && survive == Survival::Region && !self.survives_region(voters) => {
                Some((Need::BrokenRule, most_crowded(), "it would not survive the loss of a region".into()))
            }
            std::cmp::Ordering::Equal => member_need,
        }
    }

    /// Replaces `leaver` with the best node, or only adds or removes a voter if their number is wrong.
    fn replace(&self, id: GroupId, namespace: &Namespace, leaver: Option<String>, reason: String, is_paced: bool) -> Option<PlannedMove> {
        let Placement::Planned { replicas, survive } = namespace.spec.placement else { return None };
        let voters = &self.voters[&id];
        let mut target: BTreeSet<String> = voters.iter().filter(|name| Some(*name) != leaver.as_ref()).cloned().collect();
        let mut newcomer = None;
        if target.len() < replicas as usize {
            let candidates = self.directory.nodes.keys().filter(|name| self.can_join(name, id, namespace));
            let best = candidates.min_by_key(|name| (self.count_in_region_of(name, &target), self.load_of(name)))?;
            // The best node is awaited, because a worse one would have to be replaced again.
            if is_paced && self.is_busy(best) {
                return None;
            }
            target.insert(best.clone());
            newcomer = Some(best.clone());
        }
        let is_leaver_fit = leaver.as_ref().is_some_and(|name| self.is_allowed(name, &namespace.spec) && self.stays(name));
        let (old_crowding, new_crowding) = (self.crowding(voters), self.crowding(&target));
        let is_swap = leaver.is_some() && newcomer.is_some();
        let breaks_survival = survive == Survival::Region && self.survives_region(voters) && !self.survives_region(&target);
        let is_useless = is_swap && is_leaver_fit && new_crowding >= old_crowding;
        (!(is_swap && breaks_survival) && !is_useless).then(|| PlannedMove {
            id,
            namespace: namespace.name.clone(),
            from: leaver,
            to: newcomer,
            reason,
            target,
        })
    }

    /// Moves a voter to a node whose load is lower by more than a tenth, and by more than one namespace.
    fn balance(&self, id: GroupId, namespace: &Namespace, is_paced: bool) -> Option<PlannedMove> {
        let voters = &self.voters[&id];
        // A move briefly needs every member, and balance is not worth the risk.
        if voters.iter().any(|name| self.availability.unreachable.contains(name)) {
            return None;
        }
        let candidates = || self.directory.nodes.keys().filter(|name| self.can_join(name, id, namespace));
        let pairs = voters.iter().flat_map(|from| candidates().map(move |to| (from, to)));
        let is_worthwhile = |(from, to): &(&String, &String)| {
            let difference = self.load_of(from).saturating_sub(self.load_of(to));
            difference > 1 && 10 * difference > self.load_of(from) && !(is_paced && (self.is_busy(from) || self.is_busy(to)))
        };
        let swap = |from: &String, to: &String| voters.iter().filter(|name| *name != from).chain([to]).cloned().collect::<BTreeSet<_>>();
        let keeps_spread = |(from, to): &(&String, &String)| self.crowding(&swap(from, to)) <= self.crowding(voters);
        let (from, to) = pairs
            .filter(is_worthwhile)
            .filter(keeps_spread)
            .min_by_key(|(from, to)| (self.load_of(to), usize::MAX - self.load_of(from)))?;
        let reason = format!("{from} has {} namespaces, and {to} has {}", self.load_of(from), self.load_of(to));
        Some(PlannedMove {
            id,
            namespace: namespace.name.clone(),
            from: Some(from.clone()),
            to: Some(to.clone()),
            reason,
            target: swap(from, to),
        })
    }

    fn can_join(&self, name: &String, id: GroupId, namespace: &Namespace) -> bool {
        let has_diverged_copy = namespace.holders.get(name) == Some(&Holder::Diverged);
        !self.voters[&id].contains(name) && !has_diverged_copy && self.takes_namespaces(name) && self.is_allowed(name, &namespace.spec)
    }

    fn takes_namespaces(&self, name: &str) -> bool {
        let has_disk =
            self.directory.nodes.get(name).is_some_and(|node| node.incarnation != 0 && node.lost_incarnation != Some(node.incarnation));
        has_disk && self.stays(name) && !self.availability.unreachable.contains(name) && self.load_of(name) < NAMESPACES_PER_NODE_MAX
    }

    fn stays(&self, name: &str) -> bool {
        self.directory.nodes.get(name).is_some_and(|node| node.state == NodeState::Active) && !self.availability.absent.contains(name)
    }

    fn is_busy(&self, name: &str) -> bool {
        self.transfers.get(name).is_some_and(|count| *count >= TRANSFERS_PER_NODE_MAX)
    }

    fn is_allowed(&self, name: &str, spec: &NamespaceSpec) -> bool {
        self.directory.allowed_regions(&spec.regions).is_none_or(|regions| regions.contains(self.region_of(name)))
    }

    fn load_of(&self, name: &str) -> usize {
        self.loads.get(name).copied().unwrap_or(0)
    }

    fn region_of(&self, name: &str) -> &str {
        self.directory.nodes.get(name).map_or("", |node| &node.region)
    }

    fn count_in_region_of(&self, name: &str, voters: &BTreeSet<String>) -> usize {
        voters.iter().filter(|voter| self.region_of(voter) == self.region_of(name)).count()
    }

    /// The size of the largest region among the voters, and the number of pairs that share a region. Lower is better.
    fn crowding(&self, voters: &BTreeSet<String>) -> (usize, usize) {
        let counts = || voters.iter().map(|name| self.count_in_region_of(name, voters));
        (counts().max().unwrap_or(0), counts().sum())
    }

    fn survives_region(&self, voters: &BTreeSet<String>) -> bool {
        voters.len() - self.crowding(voters).0 > voters.len() / 2
    }
}

wire_struct!(Availability { unreachable, absent });
wire_struct!(PlannedMove { id, namespace, from, to, reason, target });
wire_struct!(Plan { moves, blocked });
