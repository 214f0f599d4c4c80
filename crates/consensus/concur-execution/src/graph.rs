//! Dependency graph ordering: strongly connected components in topological order.
//!
//! A decided instance carries one bound per lane, and depends on every conflicting instance below that bound. It can be ordered once
//! everything below its bounds is decided, and the same holds transitively for its dependencies. The graph then finds the strongly
//! connected components reachable from the instance. Tarjan's algorithm yields each component after its dependencies; within a component
//! the order is by lane and number, with reconfiguration entries last. Of two conflicting commands at least one depends on the other, so
//! either one's component comes first or they share a component. All replicas see the same edges, and so apply the two in the same order.
//!
//! A no-op conflicts with nothing. It has no edges, and is applied as soon as it is decided.
//!
//! Most edges can be omitted. To find the edges into a lane, the graph scans downwards from the instance's bound for that lane. If it finds
//! a conflicting instance whose footprint is the same, or `Everything`, then every conflict further down also conflicts with that instance
//! and is reachable through it. Likewise, the part of its own lane that the found instance depends on need not be scanned again. The
//! components and their order depend only on reachability, so they are unchanged.
//!
//! The graph is event-driven. An instance that cannot be ordered waits on one bound in one lane, and is re-examined when everything below
//! that bound is decided.
//!
//! An instance may also have to follow a position that some replica had applied before the instance was proposed, whether or not they
//! conflict: its client has observed that position, so no client may observe the instance without it. The instance waits until that whole
//! position is ordered. Instances applied by then never depend on later proposals, so this cannot deadlock.
//!
//! **Components are atomic.** [`DependencyGraph::next`] returns the instances of a component one by one, and [`DependencyGraph::frontier`]
//! includes each as it is returned. State may be saved or sent only between components ([`DependencyGraph::is_between_components`]),
//! because the rest of a component may be ordered differently on its own. Calling `next` until it returns `None` ends between components.
//!
//! Nothing is returned after a reconfiguration entry, because it ends the epoch. Out of scope: applying commands, and limiting the size of
//! components, which proposers must keep small.

mod forced_order;

use concur_base::{Footprint, Frontier, Instance, LaneId, Value};
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of undecided instances requested at once per lane.
const MISSING_DECISIONS_MAX: usize = 1 << 12;

/// Orders decisions by their dependencies.
///
/// Assertions check that an instance is decided only one way, that it is ordered once, and that a component is complete before it is
/// ordered.
#[derive(Debug, Clone)]
pub struct DependencyGraph {
    lanes: Vec<Lane>,
    /// The returned instances.
    applied_frontier: Frontier,
    /// The instances that were returned or are ready.
    ordered_frontier: Frontier,
    /// The ordered instances that have not been returned yet.
    ready_queue: VecDeque<ReadyInstance>,
    /// The applied no-ops that [`DependencyGraph::take_noops`] has not returned yet.
    noops: Vec<Instance>,
    /// The instances to examine.
    search_queue: VecDeque<Instance>,
    /// For each unordered instance, the instances that are waiting for it to be ordered.
    waiters_by_instance: BTreeMap<Instance, Vec<Instance>>,
    /// The number of the current search, which marks the nodes that it visits.
    search_id: u64,
    /// Whether the last returned instance's component has more instances.
    is_inside_component: bool,
    has_epoch_ended: bool,
}

#[derive(Debug, Clone, Default)]
struct Lane {
    /// The decided instances that are not ordered.
    nodes: BTreeMap<u64, Node>,
    /// Every instance below this number is decided.
    decided_below: u64,
    /// The instances that wait until everything below a number is decided.
    waiters_by_bound: BTreeMap<u64, Vec<Instance>>,
}

#[derive(Debug, Clone)]
struct Node {
    value: Value,
    deps: Vec<u64>,
    /// The position that must be ordered before this node, in addition to its dependencies.
    required_frontier: Option<Frontier>,
    /// Its dependencies, once all of them are decided.
    edges: Option<Vec<Instance>>,
    /// The condition that blocks this node or a node reachable from it.
    blocker: Option<Blocker>,
    /// The last search that visited this node, followed by its Tarjan index and lowlink in that search.
    search_id: u64,
    index: usize,
    lowlink: usize,
}

/// A condition that an instance is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Blocker {
    /// Everything below this number of the lane is decided.
    Decided(LaneId, u64),
    /// This instance is ordered.
    Ordered(Instance),
}

#[derive(Debug, Clone)]
struct ReadyInstance {
    instance: Instance,
    value: Value,
    /// Whether it is the last of its component.
    is_last_in_component: bool,
}

/// The state of one run of Tarjan's algorithm.
#[derive(Default)]
struct TarjanSearch {
    /// The current path, with the next edge to follow from each node.
    path: Vec<(Instance, usize)>,
    /// Tarjan's stack: the visited nodes whose component is not complete.
    stack: Vec<Instance>,
    visited_count: usize,
}

impl DependencyGraph {
    /// Creates a graph that continues from the applied instances in `frontier`.
    pub fn new(frontier: Frontier) -> Self {
        let mut graph = Self {
            lanes: Vec::new(),
            applied_frontier: Frontier::start(frontier.epoch),
            ordered_frontier: Frontier::start(frontier.epoch),
            ready_queue: VecDeque::new(),
            noops: Vec::new(),
            search_queue: VecDeque::new(),
            waiters_by_instance: BTreeMap::new(),
            search_id: 0,
            is_inside_component: false,
            has_epoch_ended: false,
        };
        graph.install_snapshot(frontier);
        graph
    }

    /// Adds a decided instance, which follows every conflicting instance below `deps[lane]` in each lane. Adding it again has no effect;
    /// adding it with a different decision panics.
    pub fn add_decision(&mut self, instance: Instance, value: Value, deps: Vec<u64>) {
        self.add_decision_after(instance, value, deps, None);
    }

    /// Like [`add_decision`](Self::add_decision), for an instance that must follow a position that some replica had applied before the
    /// instance was proposed.
    pub fn add_decision_after(&mut self, instance: Instance, value: Value, deps: Vec<u64>, required_frontier: Option<Frontier>) {
        // A position in an earlier epoch is already applied.
        let required_frontier = required_frontier.filter(|required_frontier| required_frontier.epoch == self.ordered_frontier.epoch);
        self.ensure_lanes(
            (usize::from(instance.lane.0) + 1)
                .max(deps.len())
                .max(required_frontier.as_ref().map_or(0, |required_frontier| required_frontier.lanes.len())),
        );
        if self.ordered_frontier.contains(instance) {
            return;
        }
        if let Some(node) = self.node(instance) {
            assert!(node.value == value && node.deps == deps, "{instance} must not be decided twice, differently");
            return;
        }
        if value.is_noop() {
            self.applied_frontier.insert(instance);
            self.mark_ordered(instance);
            self.noops.push(instance);
        } else {
            let node = Node { value, deps, required_frontier, edges: None, blocker: None, search_id: 0, index: 0, lowlink: 0 };
            self.lane_mut(instance.lane).nodes.insert(instance.number, node);
            self.search_queue.push_back(instance);
        }
        self.advance_decided_prefix(instance.lane);
    }

    /// The next instance to apply. Call this until it returns `None` before you save state.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Option<(Instance, Value)> {
        if self.has_epoch_ended {
            return None;
        }
        while self.ready_queue.is_empty() {
            let root = self.search_queue.pop_front()?;
            self.search_from(root);
        }
        let ready_instance = self.ready_queue.pop_front()?;
        self.applied_frontier.insert(ready_instance.instance);
        self.is_inside_component = !ready_instance.is_last_in_component;
        self.has_epoch_ended = ready_instance.value.is_reconfig();
        Some((ready_instance.instance, ready_instance.value))
    }

    /// The no-ops decided since the last call. They count as applied and are not returned by `next`.
    pub fn take_noops(&mut self) -> Vec<Instance> {
        std::mem::take(&mut self.noops)
    }

    /// The applied instances: those returned, and the no-ops.
    pub fn frontier(&self) -> &Frontier {
        &self.applied_frontier
    }

    /// Whether every component was returned completely or not at all.
    pub fn is_between_components(&self) -> bool {
        !self.is_inside_component
    }

    /// The undecided instances that decided ones wait for, at most 4,096 in each lane.
    pub fn missing_decisions(&self) -> impl Iterator<Item = Instance> + '_ {
        self.lanes.iter().enumerate().flat_map(|(index, lane)| {
            let to = lane.waiters_by_bound.last_key_value().map_or(0, |(&bound, _)| bound);
            let id = LaneId(index as u8);
            let undecided_instances =
                (lane.decided_below..to).map(move |number| Instance { lane: id, number }).filter(|&instance| !self.is_decided(instance));
            let blocking_instances =
                self.waiters_by_instance.range(Instance { lane: id, number: to }..=Instance { lane: id, number: u64::MAX });
            let blocking_instances = blocking_instances.map(|(&instance, _)| instance).filter(|&instance| !self.is_decided(instance));
            undecided_instances.take(MISSING_DECISIONS_MAX).chain(blocking_instances)
        })
    }

    /// The first unordered instance in `other`, if it is also undecided. For the instances that block a decided one, see
    /// [`DependencyGraph::missing_decisions`].
    pub fn undecided_in(&self, other: &Frontier) -> Option<Instance> {
        let missing_instance = if other.epoch == self.ordered_frontier.epoch { self.ordered_frontier.first_missing(other) } else { None };
        missing_instance.filter(|&instance| !self.is_decided(instance))
    }

    /// Marks the instances covered by an installed snapshot as applied.
    pub fn install_snapshot(&mut self, frontier: Frontier) {
        self.ensure_lanes(frontier.lanes.len());
        for (lane, applied) in self.lanes.iter_mut().zip(&frontier.lanes) {
            lane.nodes.retain(|number, _| !applied.contains(*number));
        }
        self.ready_queue.retain(|ready_instance| !frontier.contains(ready_instance.instance));
        self.is_inside_component = self.is_inside_component && !self.ready_queue.is_empty();
        self.applied_frontier.join(&frontier);
        self.ordered_frontier.join(&frontier);
        let ordered = &self.ordered_frontier;
        self.waiters_by_instance.retain(|&instance, waiters| {
            if ordered.contains(instance) {
                self.search_queue.extend(waiters.drain(..));
            }
            !waiters.is_empty()
        });
        for index in 0..self.lanes.len() {
            self.advance_decided_prefix(LaneId(index as u8));
        }
    }

    /// The number of decided instances that are waiting for others.
    pub fn waiting_count(&self) -> usize {
        self.lanes.iter().map(|lane| lane.nodes.len()).sum::<usize>() + self.ready_queue.len()
    }

    fn ensure_lanes(&mut self, lanes: usize) {
        if self.lanes.len() < lanes {
            self.lanes.resize_with(lanes, Lane::default);
        }
    }

    fn lane_mut(&mut self, lane: LaneId) -> &mut Lane {
        &mut self.lanes[usize::from(lane.0)]
    }

    fn node(&self, instance: Instance) -> Option<&Node> {
        self.lanes.get(usize::from(instance.lane.0))?.nodes.get(&instance.number)
    }

    fn node_mut(&mut self, instance: Instance) -> Option<&mut Node> {
        self.lanes.get_mut(usize::from(instance.lane.0))?.nodes.get_mut(&instance.number)
    }

    /// Marks an instance as ordered and wakes the instances waiting for it.
    fn mark_ordered(&mut self, instance: Instance) {
        self.ordered_frontier.insert(instance);
        self.search_queue.extend(self.waiters_by_instance.remove(&instance).into_iter().flatten());
    }

    fn is_decided(&self, instance: Instance) -> bool {
        self.ordered_frontier.contains(instance) || self.node(instance).is_some()
    }

    /// Advances a lane's contiguous decided prefix and wakes the instances waiting for it.
    fn advance_decided_prefix(&mut self, lane: LaneId) {
        let mut number = self.lanes[usize::from(lane.0)].decided_below.max(self.ordered_frontier.below(lane));
        while self.is_decided(Instance { lane, number }) {
            number += 1;
        }
        let state = self.lane_mut(lane);
        state.decided_below = number;
        let remaining_waiters = state.waiters_by_bound.split_off(&(number + 1));
        let woken_waiters = std::mem::replace(&mut state.waiters_by_bound, remaining_waiters);
        self.search_queue.extend(woken_waiters.into_values().flatten());
    }

    /// Orders every component reachable from `root`; incomplete ones keep waiting (Tarjan 1972, without recursion).
    fn search_from(&mut self, root: Instance) {
        self.search_id += 1;
        let mut tarjan = TarjanSearch::default();
        if self.node(root).is_none() {
            return;
        }
        if let Some(blocker) = self.enter_node(root, &mut tarjan) {
            return self.block_nodes(blocker, tarjan.stack);
        }
        while let Some((at, edge)) = tarjan.path.last_mut() {
            let at = *at;
            let next = self.node(at).and_then(|node| node.edges.as_ref()).and_then(|edges| edges.get(*edge)).copied();
            *edge += 1;
            let Some(next) = next else {
                self.leave_node(&mut tarjan);
                continue;
            };
            match self.node(next).map(|node| (node.search_id == self.search_id, node.index)) {
                None => {} // Already ordered.
                Some((true, index)) => self.update_lowlink(at, index),
                Some((false, _)) => {
                    if let Some(blocker) = self.enter_node(next, &mut tarjan) {
                        return self.block_nodes(blocker, tarjan.stack);
                    }
                }
            }
        }
    }

    /// Visits a node, or returns the condition that blocks it or a node reachable from it.
    fn enter_node(&mut self, instance: Instance, tarjan: &mut TarjanSearch) -> Option<Blocker> {
        tarjan.stack.push(instance);
        let (lanes, ordered) = (&self.lanes, &self.ordered_frontier);
        let is_unmet = |blocker: &Blocker| match *blocker {
            Blocker::Decided(lane, bound) => lanes[usize::from(lane.0)].decided_below < bound,
            Blocker::Ordered(instance) => !ordered.contains(instance),
        };
        let node = self.node(instance).expect("only unordered nodes are entered");
        let undecided_dependency =
            || node.deps.iter().enumerate().map(|(lane, &bound)| Blocker::Decided(LaneId(lane as u8), bound)).find(is_unmet);
        let unordered_predecessor =
            || node.required_frontier.as_ref().and_then(|required_frontier| ordered.first_missing(required_frontier)).map(Blocker::Ordered);
        if let Some(blocker) = node.blocker.filter(is_unmet).or_else(undecided_dependency).or_else(unordered_predecessor) {
            return Some(blocker);
        }
        let edges = if node.edges.is_none() { Some(self.edges(instance, node)) } else { None };
        let (search, index) = (self.search_id, tarjan.visited_count);
        let node = self.node_mut(instance).expect("the node was found above");
        node.edges = edges.or(node.edges.take());
        (node.blocker, node.search_id, node.index, node.lowlink) = (None, search, index, index);
        tarjan.visited_count += 1;
        tarjan.path.push((instance, 0));
        None
    }

    /// The dependencies that are not ordered yet, without those that are reached through another edge. All of them are decided.
    fn edges(&self, instance: Instance, node: &Node) -> Vec<Instance> {
        let mut edges = Vec::new();
        for (index, &bound) in node.deps.iter().enumerate() {
            let lane = LaneId(index as u8);
            for (&number, other) in self.lanes[index].nodes.range(..bound).rev() {
                let dependency = Instance { lane, number };
                if dependency == instance || !node.value.interferes(&other.value) {
                    continue;
                }
                edges.push(dependency);
                if subsumes(other.value.footprint(), node.value.footprint()) {
                    // The dependencies of `other` in its own lane are reachable through it, so only the range between that bound and
                    // `other` remains to be scanned.
                    let covered_below = other.deps.get(index).copied().unwrap_or(0).min(number);
                    let remaining_nodes = self.lanes[index].nodes.range(covered_below..number).map(|(&number, node)| (number, &node.value));
                    let uncovered_conflicts = remaining_nodes.filter(|(_, value)| node.value.interferes(value));
                    edges.extend(
                        uncovered_conflicts.map(|(number, _)| Instance { lane, number }).filter(|&candidate| candidate != instance),
                    );
                    break;
                }
            }
        }
        edges
    }

    /// Leaves the last node of the path. If it is the root of a component, orders that component.
    fn leave_node(&mut self, tarjan: &mut TarjanSearch) {
        let (at, _) = tarjan.path.pop().expect("a node is left only after it was entered");
        let node = self.node(at).expect("nodes on the path are not ordered yet");
        let (index, lowlink) = (node.index, node.lowlink);
        if let Some(&(parent, _)) = tarjan.path.last() {
            self.update_lowlink(parent, lowlink);
        }
        if lowlink == index {
            let start = tarjan.stack.iter().rposition(|&stacked| stacked == at).expect("nodes on the path are on the stack");
            let component = tarjan.stack.split_off(start);
            self.order_component(component);
        }
    }

    fn update_lowlink(&mut self, instance: Instance, lowlink: usize) {
        let node = self.node_mut(instance).expect("nodes on the path are not ordered yet");
        node.lowlink = node.lowlink.min(lowlink);
    }

    /// Orders a component. Everything that it depends on is already ordered.
    fn order_component(&mut self, component: Vec<Instance>) {
        let mut component: Vec<(bool, Instance, Value)> = component
            .into_iter()
            .map(|instance| {
                let node = self.lane_mut(instance.lane).nodes.remove(&instance.number).expect("an instance must be ordered once");
                (node.value.is_reconfig(), instance, node.value)
            })
            .collect();
        component.sort_unstable_by_key(|&(is_reconfig, instance, _)| (is_reconfig, instance));
        let size = component.len();
        for (position, (_, instance, value)) in component.into_iter().enumerate() {
            self.mark_ordered(instance);
            self.ready_queue.push_back(ReadyInstance { instance, value, is_last_in_component: position + 1 == size });
        }
    }

    /// Blocks every node on the stack, since all of them reach a blocked node. They are re-examined once the condition is met.
    fn block_nodes(&mut self, blocker: Blocker, stack: Vec<Instance>) {
        for instance in stack {
            let previous_blocker = self.node_mut(instance).expect("nodes on the stack are not ordered yet").blocker.replace(blocker);
            if previous_blocker == Some(blocker) {
                continue;
            }
            match blocker {
                Blocker::Decided(lane, bound) => self.lane_mut(lane).waiters_by_bound.entry(bound).or_default().push(instance),
                Blocker::Ordered(other) => self.waiters_by_instance.entry(other).or_default().push(instance),
            }
        }
    }
}

/// Whether everything that conflicts with `footprint` also conflicts with `other`.
fn subsumes(other: &Footprint, footprint: &Footprint) -> bool {
    *other == Footprint::Everything || other == footprint
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use concur_base::{Batch, BatchId, BootCount, Epoch, ReconfigEntry, ReplicaId, Rng, Span};

    fn instance_at(lane: u8, number: u64) -> Instance {
        Instance { lane: LaneId(lane), number }
    }

    fn id(instance: Instance) -> BatchId {
        BatchId { origin: ReplicaId(instance.lane.0), boot: BootCount(1), number: instance.number }
    }

    fn batch(instance: Instance, footprint: Footprint) -> Value {
        Value::Batch(Batch { id: id(instance), logged_ms: 0, footprint, commands: Bytes::new() })
    }

    fn graph() -> DependencyGraph {
        DependencyGraph::new(Frontier::start(Epoch(1)))
    }

    fn drain(graph: &mut DependencyGraph) -> Vec<Instance> {
        std::iter::from_fn(|| graph.next()).map(|(instance, _)| instance).collect()
    }

    #[test]
    fn forced_decision_precedes_a_preferred_one_that_requires_its_position() {
        let (preferred, observed) = (instance_at(0, 0), instance_at(1, 0));
        let (mut graph, mut position) = (graph(), Frontier::start(Epoch(1)));
        position.insert(observed);
        graph.add_decision_after(preferred, batch(preferred, Footprint::Everything), vec![0, 0], Some(position));
        graph.add_decision(observed, batch(observed, Footprint::Everything), vec![0, 0]);

        graph.order_forced_decisions(&[preferred, observed]);
        assert_eq!(drain(&mut graph), [observed, preferred]);
    }

    /// Random decisions in which one of two conflicting instances always depends on the other, as the protocol guarantees.
    fn random_decisions(rng: &mut Rng, lanes: usize, per_lane: u64) -> Vec<(Instance, Value, Vec<u64>)> {
        let mut decisions = Vec::new();
        let keys = 1 + rng.below(6);
        for number in 0..per_lane {
            for lane in 0..lanes {
                let instance = instance_at(lane as u8, number);
                let key = |rng: &mut Rng| Span::Key(Bytes::from(vec![b'a' + rng.below(keys) as u8]));
                let value = match rng.below(20) {
                    0 | 1 => Value::Noop,
                    2 => batch(instance, Footprint::Everything),
                    3 => batch(instance, Footprint::Spans { reads: vec![key(rng), key(rng)], writes: vec![] }),
                    _ => batch(instance, Footprint::Spans { reads: vec![key(rng)], writes: vec![key(rng), key(rng)] }),
                };
                let nearby_bound = |rng: &mut Rng| (number + rng.below(4)).saturating_sub(2).min(per_lane);
                let mut deps: Vec<u64> = (0..lanes).map(|_| if rng.below(3) == 0 { 0 } else { nearby_bound(rng) }).collect();
                deps[lane] = number;
                decisions.push((instance, value, deps));
            }
        }
        for a in 0..decisions.len() {
            for b in 0..a {
                let ((left, right), has_conflict) = ((decisions[a].0, decisions[b].0), decisions[a].1.interferes(&decisions[b].1));
                let depends_on = |dependent: usize, other: Instance| other.number < decisions[dependent].2[usize::from(other.lane.0)];
                if has_conflict && !depends_on(a, right) && !depends_on(b, left) {
                    let (from, to) = if rng.below(8) > 0 { (a, right) } else { (b, left) };
                    decisions[from].2[usize::from(to.lane.0)] = to.number + 1;
                }
            }
        }
        for (_, value, deps) in &mut decisions {
            if value.is_noop() {
                deps.fill(0);
            }
        }
        decisions
    }

    fn shuffle<T>(rng: &mut Rng, items: &mut [T], distance_max: usize) {
        for i in 0..items.len() {
            let j = i + rng.below(distance_max.min(items.len() - i) as u64) as usize;
            items.swap(i, j);
        }
    }

    #[test]
    fn conflicts_are_ordered_identically_on_every_replica() {
        for seed in 0..600 {
            let mut rng = Rng::new(seed);
            let (lanes, per_lane) = (2 + rng.below(4) as usize, 4 + rng.below(12));
            let decisions = random_decisions(&mut rng, lanes, per_lane);
            let mut orders = Vec::new();
            for _ in 0..3 {
                let mut delivery_order = decisions.clone();
                let distance_max = [3, 20, 1000][rng.below(3) as usize];
                shuffle(&mut rng, &mut delivery_order, distance_max);
                let (mut graph, mut order) = (graph(), Vec::new());
                for (instance, value, deps) in delivery_order {
                    graph.add_decision(instance, value.clone(), deps.clone());
                    graph.add_decision(instance, value, deps);
                    order.extend(drain(&mut graph));
                    assert!(graph.is_between_components());
                }
                assert_eq!((graph.waiting_count(), graph.missing_decisions().count()), (0, 0), "seed {seed}");
                assert_eq!(graph.frontier().count(), lanes as u64 * per_lane, "seed {seed}");
                orders.push(order);
            }
            let position = |order: &Vec<Instance>, target| order.iter().position(|&instance| instance == target);
            for (a, (left, value, _)) in decisions.iter().enumerate() {
                for (right, other, _) in &decisions[..a] {
                    let first: Vec<bool> = orders.iter().map(|order| position(order, *left) < position(order, *right)).collect();
                    assert!(!value.interferes(other) || first.iter().all(|&f| f == first[0]), "seed {seed}: {left} and {right}");
                }
            }
        }
    }

    #[test]
    fn graph_returns_nothing_before_its_dependencies_are_decided() {
        let mut graph = graph();
        let write = |instance| batch(instance, Footprint::write(Bytes::from_static(b"k")));
        graph.add_decision(instance_at(0, 0), write(instance_at(0, 0)), vec![0, 1, 0]);
        graph.add_decision(instance_at(1, 0), write(instance_at(1, 0)), vec![1, 0, 2]);
        graph.add_decision(instance_at(2, 1), write(instance_at(2, 1)), vec![0, 0, 1]);
        assert_eq!(drain(&mut graph), []);
        assert_eq!(graph.missing_decisions().collect::<Vec<_>>(), [instance_at(2, 0)]);
        graph.add_decision(instance_at(2, 0), Value::Noop, vec![0, 0, 0]);
        assert_eq!(drain(&mut graph), [instance_at(2, 1), instance_at(0, 0), instance_at(1, 0)]);
    }

    #[test]
    fn reconfig_entry_is_returned_last() {
        let mut graph = graph();
        let write = |instance| batch(instance, Footprint::write(Bytes::from_static(b"k")));
        let reconfig_entry = Value::Seal(ReconfigEntry { id: id(instance_at(0, 0)), body: Bytes::new() });
        graph.add_decision(instance_at(0, 0), reconfig_entry, vec![0, 1]);
        graph.add_decision(instance_at(1, 0), write(instance_at(1, 0)), vec![1, 0]);
        graph.add_decision(instance_at(1, 1), write(instance_at(1, 1)), vec![1, 1]);
        assert_eq!(drain(&mut graph), [instance_at(1, 0), instance_at(0, 0)]);
        assert!(!graph.frontier().contains(instance_at(1, 1)));
    }

    #[test]
    fn snapshot_unblocks_waiting_instances() {
        let mut graph = graph();
        let write = |instance| batch(instance, Footprint::write(Bytes::from_static(b"k")));
        graph.add_decision(instance_at(0, 3), write(instance_at(0, 3)), vec![3, 2]);
        assert_eq!(drain(&mut graph), []);
        let mut frontier = Frontier::start(Epoch(1));
        for instance in [instance_at(0, 0), instance_at(0, 1), instance_at(0, 2), instance_at(1, 0), instance_at(1, 1)] {
            frontier.insert(instance);
        }
        graph.install_snapshot(frontier);
        assert_eq!(drain(&mut graph), [instance_at(0, 3)]);
        assert_eq!(graph.frontier().count(), 6);
    }

    #[test]
    fn instance_waits_for_the_position_its_client_observed() {
        let write = |instance, key: &'static [u8]| batch(instance, Footprint::write(Bytes::from_static(key)));
        let (mut observed_frontier, mut earlier_epoch_frontier) = (Frontier::start(Epoch(1)), Frontier::start(Epoch(0)));
        observed_frontier.insert(instance_at(0, 0));
        observed_frontier.insert(instance_at(2, 1));
        earlier_epoch_frontier.insert(instance_at(0, 7));
        let mut graph = graph();
        graph.add_decision_after(instance_at(1, 0), write(instance_at(1, 0), b"b"), vec![], Some(observed_frontier.clone()));
        graph.add_decision(instance_at(1, 1), write(instance_at(1, 1), b"b"), vec![0, 1]);
        graph.add_decision_after(instance_at(1, 2), write(instance_at(1, 2), b"c"), vec![], Some(earlier_epoch_frontier));
        assert_eq!(drain(&mut graph), [instance_at(1, 2)], "an earlier epoch is over");
        assert_eq!(graph.missing_decisions().collect::<Vec<_>>(), [instance_at(0, 0)]);
        graph.add_decision(instance_at(0, 0), write(instance_at(0, 0), b"a"), vec![]);
        assert_eq!(drain(&mut graph), [instance_at(0, 0)]);
        assert_eq!(graph.missing_decisions().collect::<Vec<_>>(), [instance_at(2, 1)]);
        let mut copy = graph.clone();
        graph.add_decision(instance_at(2, 1), Value::Noop, vec![]);
        assert_eq!(drain(&mut graph), [instance_at(1, 0), instance_at(1, 1)]);
        copy.install_snapshot(observed_frontier);
        assert_eq!(drain(&mut copy), [instance_at(1, 0), instance_at(1, 1)]);
        assert_eq!((graph.waiting_count(), graph.missing_decisions().count()), (0, 0));
    }

    #[test]
    fn hot_key_needs_few_searches() {
        let mut rng = Rng::new(5);
        let (lanes, per_lane) = (3, 3_000u64);
        let mut decisions = Vec::new();
        for number in 0..per_lane {
            for lane in 0..lanes {
                let nearby_bound = |rng: &mut Rng| (number + 1).saturating_sub(rng.below(60));
                let instance = instance_at(lane as u8, number);
                let deps = (0..lanes).map(|other| if other == lane { number } else { nearby_bound(&mut rng) }).collect();
                decisions.push((instance, batch(instance, Footprint::write(Bytes::from_static(b"k"))), deps));
            }
        }
        shuffle(&mut rng, &mut decisions, 200);
        let (mut graph, mut applied_count) = (graph(), 0);
        for (instance, value, deps) in decisions {
            graph.add_decision(instance, value, deps);
            applied_count += drain(&mut graph).len();
        }
        assert_eq!(applied_count, 9_000);
        assert!(graph.search_id < 9_000 * 40, "{} searches", graph.search_id);
    }
}
