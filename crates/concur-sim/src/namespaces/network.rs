//! The links between nodes: messages, and each node's belief about its connections.

use crate::checkers::ledger::Violation;
use crate::fault::Fault;
use crate::namespaces::node::{DIRECTORY_ID, Node};
use crate::namespaces::world::{Event, World};
use bytes::Bytes;
use concur_core::{GroupId, Health};
use concur_replica::Event as ReplicaEvent;
use std::time::Duration;

const LOSSES_PER_MILLION: u32 = 30_000;
const DUPLICATES_PER_MILLION: u32 = 10_000;
const STALE_MESSAGES_PER_MILLION: u32 = 5_000;

impl World {
    /// Sends a message that leaves after `delay`.
    pub(super) fn send_message(&mut self, from: usize, to: usize, group: GroupId, bytes: Bytes, delay: Duration) {
        if !self.are_connected(from, to) || self.strikes(Fault::Loss, LOSSES_PER_MILLION) {
            return;
        }
        let (delay_min, delay_max) = self.parameters.delay;
        let mut delay = delay + Duration::from_nanos(self.rng.between(delay_min.as_nanos() as u64, delay_max.as_nanos() as u64));
        if self.strikes(Fault::Stale, STALE_MESSAGES_PER_MILLION) {
            delay += self.random_millis(100, 4000);
        }
        if self.strikes(Fault::Duplicate, DUPLICATES_PER_MILLION) {
            let delay = delay + self.random_millis(0, 200);
            self.schedule(delay, Event::Message { from, to, group, bytes: bytes.clone() });
        }
        self.schedule(delay, Event::Message { from, to, group, bytes });
    }

    pub(super) fn handle_message(&mut self, from: usize, to: usize, group: GroupId, bytes: Bytes) -> Result<(), Violation> {
        let is_withheld = group == DIRECTORY_ID && self.now < self.nodes[to].directory_lags_until;
        let Some(local) = self.nodes[to].replica_mut(group).filter(|_| !is_withheld) else { return Ok(()) };
        let Some(&from) = local.ids_by_node.get(&from) else {
            self.query_unknown_peer(to, from);
            return Ok(());
        };
        local.input.message_count += 1;
        local.input.bytes += bytes.len() as u64;
        local.offer(ReplicaEvent::Message { from, bytes });
        self.step_soon(to)
    }

    /// A node asks a peer for its configurations only if none of its own groups lists that peer.
    fn query_unknown_peer(&mut self, node: usize, peer: usize) {
        let replicas = |node: usize| self.nodes[node].process.iter().flat_map(|process| &process.replicas);
        if replicas(node).any(|(_, local)| local.configuration().member_by_name(&self.nodes[peer].identity.name).is_some()) {
            return;
        }
        for (group, configuration) in Vec::from_iter(replicas(peer).map(|(&group, local)| (group, local.configuration().clone()))) {
            if let Some(local) = self.nodes[node].replica_mut(group).filter(|local| local.configuration().epoch < configuration.epoch) {
                local.learn_members(&configuration);
            }
        }
    }

    /// Whether `to` runs, on the same side of any partition.
    pub(super) fn are_connected(&self, from: usize, to: usize) -> bool {
        self.nodes[to].process.is_some() && self.sides[from] == self.sides[to]
    }

    /// Lets every node notice, a little later, that a process has started or ended, or that a partition has.
    pub(super) fn announce_connections(&mut self) {
        for node in 0..self.nodes.len() {
            let delay = self.random_millis(1, 200);
            self.schedule(delay, Event::Connections { node });
        }
    }

    pub(super) fn update_connections(&mut self, node: usize) {
        let connections: Vec<bool> = (0..self.nodes.len()).map(|peer| self.are_connected(node, peer)).collect();
        let hellos: Vec<_> = self.nodes.iter().map(Node::hello).collect();
        let Some(process) = self.nodes[node].process.as_mut().filter(|process| process.connections != connections) else { return };
        for peer in (0..connections.len()).filter(|&peer| peer != node && connections[peer] != process.connections[peer]) {
            for local in process.replicas.values_mut() {
                hellos[peer].clone().filter(|_| connections[peer]).into_iter().for_each(|hello| local.offer(hello));
                if let Some(&id) = local.ids_by_node.get(&peer) {
                    local.offer(ReplicaEvent::PeerHealth(id, if connections[peer] { Health::Up } else { Health::Down }));
                }
            }
        }
        process.connections = connections;
        self.request_step(node, self.now);
        self.request_pass(node);
    }
}
