//! The order of the decisions that a forced recovery makes without a quorum.
//!
//! Such a decision may lack a dependency on a conflicting command, so the graph adds that edge. An added edge never closes a cycle, whose
//! order by lane could put an older write last. Nor does it lead to a blocked instance, which would drop the command.

use super::{DependencyGraph, Node};
use concur_base::Instance;
use concur_base::helpers::CollectMap;
use std::collections::BTreeMap;

impl DependencyGraph {
    /// Orders each of the `forced` decisions after the conflicting ones that a quorum made or that are earlier in `forced`, unless their
    /// dependencies require the opposite. Call it after adding all of them, and before [`next`](Self::next).
    ///
    /// It traverses the graph at most once for each forced decision.
    pub fn order_forced_decisions(&mut self, forced: &[Instance]) {
        let ranks: BTreeMap<Instance, usize> = forced.iter().copied().zip(0..).collect_map();
        let mut instances = self.unblocked_instances();
        instances.sort_unstable_by_key(|instance| (ranks.get(instance), *instance));

        let mut reverse_graph = ReverseGraph::new(self, &instances);
        let mut forced_edges = Vec::new();
        for (index, &instance) in instances.iter().enumerate().filter(|(_, instance)| ranks.contains_key(instance)) {
            let mut edges = self.edges(instance, reverse_graph.nodes[index].1);
            edges.extend(reverse_graph.add_missing_edges(index).into_iter().map(|target| instances[target]));
            forced_edges.push((instance, edges));
        }

        for (instance, edges) in forced_edges {
            self.node_mut(instance).expect("the instance is not ordered yet").edges = Some(edges);
        }
    }

    /// The unordered instances that can be ordered without a further decision.
    fn unblocked_instances(&self) -> Vec<Instance> {
        let mut trial = self.clone();
        trial.ready_queue.clear();
        while let Some(root) = trial.search_queue.pop_front() {
            trial.search_from(root);
        }
        trial.ready_queue.iter().map(|ready| ready.instance).collect()
    }
}

/// The unblocked instances in their preferred order, with the edges that lead to each. Indices refer to `nodes`.
struct ReverseGraph<'a> {
    nodes: Vec<(Instance, &'a Node)>,
    dependents: Vec<Vec<usize>>,
}

impl<'a> ReverseGraph<'a> {
    fn new(graph: &'a DependencyGraph, instances: &[Instance]) -> Self {
        let with_node = |&instance: &Instance| (instance, graph.node(instance).expect("the instance is not ordered yet"));
        let nodes = Vec::from_iter(instances.iter().map(with_node));
        let indices: BTreeMap<Instance, usize> = instances.iter().copied().zip(0..).collect();

        let mut dependents = vec![Vec::new(); nodes.len()];
        for (index, &(instance, node)) in nodes.iter().enumerate() {
            for dependency in graph.edges(instance, node) {
                dependents[indices[&dependency]].push(index);
            }
        }
        Self { nodes, dependents }
    }

    /// Makes a node depend on the earlier ones that conflict with it, unless they already have an order. Returns those nodes.
    fn add_missing_edges(&mut self, index: usize) -> Vec<usize> {
        let (instance, node) = self.nodes[index];
        let is_unordered_conflict = |&earlier: &usize| {
            let (other_instance, other) = self.nodes[earlier];
            !node.covers(other_instance) && !other.covers(instance) && node.value.interferes(&other.value)
        };
        let mut targets = Vec::from_iter((0..index).filter(is_unordered_conflict));
        if targets.is_empty() {
            return targets;
        }

        let is_successor = self.find_successors(index);
        targets.retain(|&target| !is_successor[target]);
        for &target in &targets {
            self.dependents[target].push(index);
        }
        targets
    }

    /// For each node, whether it reaches `root` through edges and required positions.
    fn find_successors(&self, root: usize) -> Vec<bool> {
        let position_of = |index: usize| Some((index, self.nodes[index].1.required_frontier.as_ref()?));
        let mut required_positions = Vec::from_iter((0..self.nodes.len()).filter_map(position_of));

        let (mut is_reached, mut pending) = (vec![false; self.nodes.len()], vec![root]);
        while let Some(index) = pending.pop() {
            let waiters = required_positions.extract_if(.., |(_, position)| position.contains(self.nodes[index].0));
            for successor in waiters.map(|(waiter, _)| waiter).chain(self.dependents[index].iter().copied()) {
                if !std::mem::replace(&mut is_reached[successor], true) {
                    pending.push(successor);
                }
            }
        }
        is_reached
    }
}

impl Node {
    /// Whether the instance is below this node's bound for its lane.
    fn covers(&self, instance: Instance) -> bool {
        self.deps.get(usize::from(instance.lane.0)).is_some_and(|&bound| instance.number < bound)
    }
}
