//! The faults that a test injects into a [`CoreCluster`]. Each is allowed by the contract of [`Protocol`](concur_base::Protocol).

use super::{CoreCluster, Event, Node, nodes_of, replica_id};
use concur_base::{ModelDisk, ReplicaSet, Time};
use std::time::Duration;

/// The state of the links, disks and clocks.
#[derive(Debug, Clone)]
pub(crate) struct Conditions {
    /// For each node, the nodes that its messages reach.
    pub(crate) reachable: Vec<ReplicaSet>,
    /// The rates at which messages are lost, duplicated, and delayed by many round trips.
    pub(crate) loss_per_million: u32,
    pub(crate) duplicates_per_million: u32,
    pub(crate) slow_per_million: u32,
    /// The nodes whose syncs do not complete.
    pub(crate) stalled_disks: ReplicaSet,
    /// The nodes whose timers do not fire. They still handle messages and requests.
    pub(crate) stopped_clocks: ReplicaSet,
    /// Whether nodes store their applied state. Otherwise a restart loses it.
    pub(crate) stores_state: bool,
}

impl Conditions {
    pub(crate) fn healthy(replica_count: usize) -> Self {
        Self {
            reachable: vec![ReplicaSet::first(replica_count); replica_count],
            loss_per_million: 0,
            duplicates_per_million: 0,
            slow_per_million: 0,
            stalled_disks: ReplicaSet::EMPTY,
            stopped_clocks: ReplicaSet::EMPTY,
            stores_state: true,
        }
    }

    /// Links that lose, duplicate and delay some messages.
    pub(crate) fn lossy(replica_count: usize, loss_per_million: u32, duplicates_per_million: u32) -> Self {
        Self { loss_per_million, duplicates_per_million, slow_per_million: 50_000, ..Self::healthy(replica_count) }
    }

    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        from != to && !self.reachable[from].contains(replica_id(to))
    }

    /// The links, disks and clocks in one line, such as `links: r0 | r1 r2; clocks stop: r0`.
    fn describe(&self) -> String {
        let mut text = format!("links: {}", self.describe_links());
        for (label, set) in [("clocks stop", self.stopped_clocks), ("disks stall", self.stalled_disks)] {
            if !set.is_empty() {
                text += &format!("; {label}: {}", names(set));
            }
        }
        text
    }

    /// The sides of a partition, or else the links that are cut, such as `cut r0,r1→r4 r2→r0,r3`.
    fn describe_links(&self) -> String {
        let is_partition = self.reachable.iter().all(|set| set.iter().all(|id| self.reachable[usize::from(id.0)] == *set));
        // Senders that cannot reach the same receivers are named together.
        let mut cuts: Vec<(ReplicaSet, ReplicaSet)> = Vec::new();
        for (node, &reachable) in self.reachable.iter().enumerate() {
            let sender = replica_id(node);
            let unreachable = ReplicaSet::first(self.reachable.len()).minus(reachable).without(sender);
            match cuts.iter_mut().find(|(_, receivers)| *receivers == unreachable) {
                Some((senders, _)) => *senders = senders.with(sender),
                None if unreachable.is_empty() => {}
                None => cuts.push((ReplicaSet::one(sender), unreachable)),
            }
        }

        if cuts.is_empty() {
            return "all up".to_owned();
        }
        if is_partition {
            return cuts.iter().map(|&(side, _)| names(side)).collect::<Vec<_>>().join(" | ");
        }
        let describe_cut =
            |&(senders, receivers): &(ReplicaSet, ReplicaSet)| format!("{}→{}", names(senders), names(receivers)).replace(' ', ",");
        format!("cut {}", cuts.iter().map(describe_cut).collect::<Vec<_>>().join(" "))
    }
}

/// A node's monotonic clock, which may stop or leap ahead.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Clock {
    /// The clock showed `local_time` at `world_time`.
    local_time: Time,
    world_time: Time,
    is_stopped: bool,
}

impl Clock {
    pub(super) fn read(&self, now: Time) -> Time {
        if self.is_stopped { self.local_time } else { self.local_time + now.since(self.world_time) }
    }

    /// When the clock shows this time, unless it is stopped.
    pub(super) fn world_time_at(&self, local_time: Time) -> Option<Time> {
        (!self.is_stopped).then(|| self.world_time + local_time.since(self.local_time))
    }
}

impl CoreCluster {
    pub(crate) fn set_conditions(&mut self, conditions: Conditions) {
        let previous = std::mem::replace(&mut self.conditions, conditions);
        for node in 0..self.nodes.len() {
            let clock = &mut self.nodes[node].clock;
            let is_stopped = self.conditions.stopped_clocks.contains(replica_id(node));
            *clock = Clock { local_time: clock.read(self.now), world_time: self.now, is_stopped };
            if self.is_running(node) && previous.stalled_disks.contains(replica_id(node)) {
                self.schedule_sync(node);
            }
        }
        if let Some(trace) = &mut self.trace
            && previous.describe() != self.conditions.describe()
        {
            trace.push_global(self.now, self.conditions.describe());
        }
    }

    /// Lets a node's clock leap ahead, as after a pause of its process.
    pub(crate) fn advance_clock(&mut self, node: usize, duration: Duration) {
        let clock = &mut self.nodes[node].clock;
        clock.local_time = clock.local_time + duration;
    }

    /// Delivers a message that was sent earlier, even if its link is cut by now.
    pub(crate) fn deliver_late(&mut self, index: usize) {
        let delay = self.random_delay(0, 2_000);
        self.schedule_after(delay, Event::LateMessage { index });
    }

    /// The nodes that have unsynced records.
    pub(crate) fn syncing_nodes(&self) -> ReplicaSet {
        let is_syncing = |node: &usize| !self.nodes[*node].disk.unsynced.is_empty();
        (0..self.nodes.len()).filter(is_syncing).map(replica_id).collect()
    }

    pub(crate) fn crash(&mut self, node: usize) {
        self.crash_nodes(ReplicaSet::one(replica_id(node)));
    }

    /// Cuts the power of these nodes, and stops retrying their proposals, as their replicas do after a restart.
    pub(crate) fn crash_with_clients(&mut self, nodes: ReplicaSet) {
        self.crash_nodes(nodes);
        self.pending_proposals.retain(|id, _| !nodes.contains(id.origin));
    }

    /// Cuts the power of these nodes. In half of the crashes, a prefix of the unsynced records survives.
    fn crash_nodes(&mut self, nodes: ReplicaSet) {
        let running_nodes: ReplicaSet = nodes_of(nodes).filter(|&node| self.is_running(node)).map(replica_id).collect();
        let mut losers = ReplicaSet::EMPTY;
        for node in nodes_of(running_nodes) {
            let unsynced_count = self.nodes[node].disk.unsynced.len();
            let surviving_count = if self.rng.chance(500_000) { 0 } else { self.rng.below(unsynced_count as u64 + 1) as usize };
            if surviving_count < unsynced_count {
                losers.insert(replica_id(node));
            }
            self.stop(node, surviving_count);
        }
        if let Some(trace) = self.trace.as_mut().filter(|_| !running_nodes.is_empty()) {
            let loss = if losers.is_empty() { String::new() } else { format!("; unsynced records are lost at {}", names(losers)) };
            trace.push_global(self.now, format!("crash: {}{loss}", names(running_nodes)));
        }
    }

    fn stop(&mut self, node: usize, surviving_count: usize) {
        let stopped = &mut self.nodes[node];
        stopped.disk.crash(surviving_count);
        *stopped = Node {
            boot_count: stopped.boot_count,
            clock: stopped.clock,
            disk: ModelDisk::new(std::mem::take(&mut stopped.disk.durable)),
            checkpoint: stopped.checkpoint.take(),
            ballot: stopped.durable_ballot,
            durable_ballot: stopped.durable_ballot,
            ..Node::new(&self.cluster_config, &stopped.stored_mark, stopped.stored_chains.clone())
        };
    }
}

fn names(replicas: ReplicaSet) -> String {
    replicas.iter().map(|id| id.to_string()).collect::<Vec<_>>().join(" ")
}
