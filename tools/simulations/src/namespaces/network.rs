//! What a node knows about its peers: their member ids, and the handshakes of its connections.

use crate::namespaces::world::World;
use crate::namespaces::world::WorldExt;
use concur_base::{GroupId, Health};
use concur_replica::{Event as ReplicaEvent, PeerIdentity};
use concur_simulator::{Fault, InflightMessage, Violation, group_index, node_name};
use easy_ext::ext;

#[ext(NetworkExt)]
pub(super) impl World<'_> {
    /// Gives a message the member id under which its receiver knows the sender, or says why it is dropped.
    fn identify_sender(&mut self, node: usize, group: GroupId, message: &mut InflightMessage) -> Result<(), &'static str> {
        if self.run.ledger.is_directory(group) && self.is_affected(node, Fault::Delay) {
            return Err("the directory's messages are withheld");
        }
        let local = self.run.hosts[node].replicas.get_mut(&group).ok_or("the receiver does not run the group")?;
        let Some(&from) = local.ids_by_node.get(&message.sender) else {
            self.query_unknown_peer(node, message.sender);
            return Err("the sender is unknown");
        };
        message.from = from;
        local.input.message_count += 1;
        local.input.bytes += message.bytes.len() as u64;
        Ok(())
    }

    /// A node asks a peer for its configurations only if none of its own groups lists that peer.
    fn query_unknown_peer(&mut self, node: usize, peer: usize) {
        if self.configurations(node).any(|(_, configuration)| configuration.member_by_name(&node_name(peer)).is_some()) {
            return;
        }
        for (group, configuration) in Vec::from_iter(self.configurations(peer).map(|(group, other)| (group, other.clone()))) {
            if self.replica(node, group).is_some_and(|replica| replica.settings().configuration.epoch < configuration.epoch) {
                self.run.hosts[node].replicas.entry(group).and_modify(|local| local.learn_members(&configuration));
            }
        }
    }

    /// Records a peer's disk and lineage. Nodes of one cluster must admit each other, whatever was recovered or restored.
    fn admit_peer(&mut self, node: usize, peer: usize) -> Result<(), Violation> {
        let (report, lineage) = (self.nodes[peer].disk_report(), self.run.hosts[peer].lineage.clone());
        self.nodes[node].record_peer_disk(peer, &report, 0);
        let is_admitted = self.run.hosts[node].lineage.follow(node as u64, &lineage);
        is_admitted.then_some(()).ok_or_else(|| Violation::new("history", format!("n{node} refuses n{peer}, which has its history")))
    }

    /// Tells a replica the health of a connection, and what the peer has declared in its handshake.
    fn report_connection(&mut self, node: usize, group: GroupId, peer: usize, health: Health) {
        if health == Health::Up && self.run.hosts[peer].hosting.is_some() {
            let identity = PeerIdentity { region: Some(self.run.hosts[peer].identity.region.clone()), incarnation: self.incarnation(peer) };
            self.queue_input(group_index(group), node, ReplicaEvent::PeerIdentity(node_name(peer), identity));
        }
        if let Some(&id) = self.run.hosts[node].replicas[&group].ids_by_node.get(&peer) {
            self.queue_input(group_index(group), node, ReplicaEvent::PeerHealth(id, health));
        }
    }
}
