//! The faults that last for a while. `network` and `agent` inject those that strike one message or one operation.

use crate::fault::Fault;
use crate::namespaces::node::{DIRECTORY_ID, node_name};
use crate::namespaces::operator::update;
use crate::namespaces::world::{Event, PRIMARY_ID, World};
use concur_core::{GroupId, Time};
use concur_directory::{AdminRequest, NodeState};
use std::time::Duration;

/// The faults that begin at a scheduled time.
pub(super) const EPISODE_FAULTS: [Fault; 7] =
    [Fault::Split, Fault::PowerLoss, Fault::PowerLossAll, Fault::Kill, Fault::Delay, Fault::SlowEngine, Fault::LostDisk];
/// The faults that may strike at any opportunity.
pub(super) const CONTINUOUS_FAULTS: [Fault; 5] = [Fault::Loss, Fault::Duplicate, Fault::Stale, Fault::Pause, Fault::Chase];

impl World {
    pub(super) fn begin_fault(&mut self, fault: Fault) {
        let Some(node) = self.choose_node(|_| true).filter(|_| self.faults.contains(&fault)) else { return };
        let duration = self.random_millis(500, 5000);
        match fault {
            Fault::Split => {
                self.sides = (0..self.nodes.len()).map(|other| other == node || self.rng.chance(250_000)).collect();
                self.note(node, |world| format!("is partitioned for {duration:.3?}: {:?}", world.sides));
                self.schedule(duration, Event::EndPartition);
                self.announce_connections();
            }
            Fault::PowerLoss => self.crash(node, duration / 2),
            Fault::PowerLossAll => {
                for node in 0..self.nodes.len() {
                    let duration = self.random_millis(20, 1000);
                    self.nodes[node].process.is_some().then(|| self.crash(node, duration));
                }
            }
            Fault::Kill => self.begin_absence(node),
            Fault::Delay => {
                self.note(node, |_| format!("gets no messages of the directory for {duration:.3?}"));
                self.nodes[node].directory_lags_until = self.now + duration;
            }
            Fault::SlowEngine if self.rng.chance(500_000) => {
                self.note(node, |_| format!("has a slow engine for {duration:.3?}"));
                self.nodes[node].slow_engine_until = self.now + duration;
            }
            Fault::SlowEngine => {
                // Its copy of the directory goes back by this much at its next crash.
                self.note(node, |_| format!("does not store the directory for {:.3?}", 2 * duration));
                self.nodes[node].stale_directory_until = self.now + 2 * duration;
                self.schedule(2 * duration - Duration::from_millis(1), Event::Crash { node });
            }
            Fault::LostDisk if self.can_lose_disk(node) => {
                self.crash(node, duration);
                self.note(node, |_| "loses its disk".into());
                self.lost_disk = self.nodes[node].disk.take().map(|disk| disk.incarnation);
            }
            _ => return,
        }
        self.coverage.insert(fault.name());
    }

    /// Keeps a node down while one of its namespaces is removed and created again, or changes all its other members.
    fn begin_absence(&mut self, node: usize) {
        let (name, directory) = (node_name(node), &self.ledger.directory);
        let namespaces = directory.live_namespaces().filter(|(_, namespace)| namespace.voters().contains(&name));
        let namespaces: Vec<_> = namespaces.map(|(group, namespace)| (group, namespace.name.clone(), namespace.voters())).collect();
        let active_nodes = directory.nodes.iter().filter(|(_, node)| node.state == NodeState::Active).map(|(name, _)| name.clone());
        let (active_nodes, duration): (Vec<String>, _) = (active_nodes.collect(), self.random_millis(3000, 8000));
        self.crash(node, duration);
        let Some((group, namespace, voters)) = self.choose(&namespaces) else { return };
        let requests = if group == PRIMARY_ID || self.rng.chance(300_000) {
            let (outsiders, insiders): (Vec<_>, Vec<_>) =
                active_nodes.into_iter().filter(|other| *other != name).partition(|other| !voters.contains(other));
            let members = [name].into_iter().chain(outsiders).chain(insiders).take(3).collect();
            vec![update(namespace, |update| update.members = Some(members))]
        } else {
            vec![
                AdminRequest::RemoveNamespace { name: namespace.clone(), force: true },
                self.creation(&namespace, 3),
                self.creation(&namespace, 2),
            ]
        };
        for (seconds, request) in (1..).zip(requests) {
            self.schedule(Duration::from_secs(seconds), Event::Request(Box::new(request)));
        }
    }

    /// A run loses at most one disk, which the directory knows, and without which every group has a quorum.
    fn can_lose_disk(&self, node: usize) -> bool {
        let incarnation = self.nodes[node].disk.as_ref().map_or(0, |disk| disk.incarnation);
        let is_registered = self.ledger.directory.nodes.get(&node_name(node)).is_some_and(|listed| listed.incarnation == incarnation);
        self.lost_disk.is_none() && is_registered && self.can_survive_without(incarnation)
    }

    /// Whether the directory and every namespace can continue without a disk.
    pub(super) fn can_survive_without(&self, lost_disk: u64) -> bool {
        let can_survive = |group: GroupId| self.ledger.groups[&group].can_survive_with(&self.strategy_of(group), |disk| disk != lost_disk);
        self.ledger.directory.live_namespaces().map(|(group, _)| group).chain([DIRECTORY_ID]).all(can_survive)
    }

    pub(super) fn handle_crash(&mut self, node: usize) {
        if !self.faults.is_empty() && self.nodes[node].process.is_some() {
            let duration = self.random_millis(20, 500);
            self.crash(node, duration);
        }
    }

    pub(super) fn end_partition(&mut self) {
        self.sides.fill(false);
        self.announce_connections();
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.faults.clear();
        self.end_partition();
        for index in 0..self.nodes.len() {
            let node = &mut self.nodes[index];
            let is_down = self.now < node.down_until;
            [node.down_until, node.directory_lags_until, node.slow_engine_until, node.stale_directory_until] = [Time(0); 4];
            if is_down {
                self.schedule(Duration::ZERO, Event::Start { node: index });
            }
        }
    }
}
