//! A common interface to slot order, dependency order, and the order of another replica.

use crate::{DependencyGraph, SlotSequencer};
use bytes::Bytes;
use concur_base::{Frontier, Instance, Mark, Ordering, Run, Value};

/// Turns decisions into a single apply order.
#[derive(Debug, Clone)]
pub enum Sequencer {
    /// By slot number.
    Slots(SlotSequencer),
    /// By dependencies.
    Graph(DependencyGraph),
    /// In the order in which another replica applied them; this replica decides nothing.
    Follower(SourcePosition),
}

/// The applied position in a source replica's order. Any source can continue from it, because all replicas apply conflicting instances in
/// the same order.
#[derive(Debug, Clone)]
pub struct SourcePosition {
    mark: Mark<Bytes>,
}

/// The next decision to apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NextDecision {
    /// The instance.
    pub instance: Instance,
    /// The decided value.
    pub value: Value,
    /// The encoded order, for protocols that need the order of the last applied instance.
    pub order: Bytes,
}

impl Sequencer {
    /// Creates a sequencer that continues from the applied position.
    pub fn new(order: Ordering, mark: &Mark<Bytes>) -> Self {
        match order {
            Ordering::Total => Self::Slots(SlotSequencer::new(mark)),
            Ordering::Partial => Self::Graph(DependencyGraph::new(mark.frontier.clone())),
        }
    }

    /// Creates a sequencer that follows a source's order from the applied position.
    pub fn new_follower(mark: Mark<Bytes>) -> Self {
        Self::Follower(SourcePosition { mark })
    }

    /// Adds a run of decided instances.
    pub fn add_decision(&mut self, run: Run, value: Value, order: Bytes, dependencies: Option<Vec<u64>>) {
        self.add_decision_after(run, value, order, dependencies, None);
    }

    /// Like [`add_decision`](Self::add_decision), for instances that must follow the position `required_frontier`. Slot order guarantees
    /// this anyway, because everything applied was decided earlier.
    pub fn add_decision_after(
        &mut self,
        run: Run,
        value: Value,
        order: Bytes,
        dependencies: Option<Vec<u64>>,
        required_frontier: Option<Frontier>,
    ) {
        match self {
            Self::Slots(slots) => slots.add_decision(run, value, order),
            Self::Graph(graph) => {
                assert_eq!(run.count, 1, "a graph must decide its instances one by one");
                graph.add_decision_after(run.first, value, dependencies.unwrap_or_default(), required_frontier);
            }
            Self::Follower(_) => unreachable!("a non-voting replica decides nothing"),
        }
    }

    /// See [`DependencyGraph::order_forced_decisions`]. Slots need no further order.
    pub fn order_forced_decisions(&mut self, forced: &[Instance]) {
        if let Self::Graph(graph) = self {
            graph.order_forced_decisions(forced);
        }
    }

    /// The next instance to apply.
    pub fn pop(&mut self) -> Option<NextDecision> {
        match self {
            Self::Slots(slots) => slots.pop().map(|(instance, value, order)| NextDecision { instance, value, order }),
            Self::Graph(graph) => graph.next().map(|(instance, value)| NextDecision { instance, value, order: Bytes::new() }),
            Self::Follower(_) => None,
        }
    }

    /// Records that the next instance in the source's order was applied. Valid only for [`Sequencer::Follower`].
    pub fn record_applied(&mut self, instance: Instance, order: Bytes) {
        let Self::Follower(SourcePosition { mark }) = self else { unreachable!("a voter determines the order itself") };
        let lane = usize::from(instance.lane.0);
        mark.frontier.insert(instance);
        if !order.is_empty() {
            if mark.orders.len() <= lane {
                mark.orders.resize(lane + 1, None);
            }
            mark.orders[lane] = Some(order);
        }
    }

    /// The no-ops applied since the last call without being returned by `pop`.
    pub fn take_noops(&mut self) -> Vec<Instance> {
        match self {
            Self::Slots(_) | Self::Follower(_) => Vec::new(),
            Self::Graph(graph) => graph.take_noops(),
        }
    }

    /// The undecided instances that execution waits for.
    pub fn missing_decisions(&self) -> Vec<Instance> {
        match self {
            Self::Slots(slots) => slots.missing_decisions().into_iter().collect(),
            Self::Graph(graph) => graph.missing_decisions().collect(),
            Self::Follower(_) => Vec::new(),
        }
    }

    /// The first instance in `other` that this replica must request. Slot protocols deliver every decision to every replica without a
    /// request.
    pub fn undecided_in(&self, other: &Frontier) -> Option<Instance> {
        match self {
            Self::Graph(graph) => graph.undecided_in(other),
            Self::Slots(_) | Self::Follower(_) => None,
        }
    }

    /// The applied instances.
    pub fn frontier(&self) -> Frontier {
        match self {
            Self::Slots(slots) => slots.frontier(),
            Self::Graph(graph) => graph.frontier().clone(),
            Self::Follower(source_position) => source_position.mark.frontier.clone(),
        }
    }

    /// Whether everything in `other` is applied.
    pub fn covers(&self, other: &Frontier) -> bool {
        match self {
            Self::Slots(slots) => slots.covers(other),
            Self::Graph(graph) => graph.frontier().covers(other),
            Self::Follower(source_position) => source_position.mark.frontier.covers(other),
        }
    }

    /// Whether one instance of this epoch is applied.
    pub fn contains(&self, instance: Instance) -> bool {
        match self {
            Self::Slots(slots) => instance.lane.0 == 0 && instance.number < slots.applied_below(),
            Self::Graph(graph) => graph.frontier().contains(instance),
            Self::Follower(source_position) => source_position.mark.frontier.contains(instance),
        }
    }

    /// The number of applied instances.
    pub fn applied_count(&self) -> u64 {
        match self {
            Self::Slots(slots) => slots.applied_below(),
            Self::Graph(graph) => graph.frontier().count(),
            Self::Follower(source_position) => source_position.mark.frontier.count(),
        }
    }

    /// The applied position.
    pub fn mark(&self) -> Mark<Bytes> {
        match self {
            Self::Slots(slots) => slots.mark(),
            Self::Graph(graph) => Mark { frontier: graph.frontier().clone(), orders: Vec::new() },
            Self::Follower(source_position) => source_position.mark.clone(),
        }
    }

    /// Advances to the position of an installed snapshot.
    pub fn install_snapshot(&mut self, mark: &Mark<Bytes>) {
        match self {
            Self::Slots(slots) => slots.install_snapshot(mark),
            Self::Graph(graph) => graph.install_snapshot(mark.frontier.clone()),
            Self::Follower(source_position) if source_position.mark.frontier.covers(&mark.frontier) => {}
            Self::Follower(source_position) => source_position.mark = mark.clone(),
        }
    }

    /// The number of decided instances that are waiting for others.
    pub fn waiting_count(&self) -> usize {
        match self {
            Self::Slots(slots) => slots.waiting_count(),
            Self::Graph(graph) => graph.waiting_count(),
            Self::Follower(_) => 0,
        }
    }
}
