//! Messages between nodes, and each process's belief about its connections.

use crate::checkers::ledger::Violation;
use crate::cluster::events::{InflightMessage, MachineEvent};
use crate::cluster::local_group::group_index;
use crate::cluster::node::node_name;
use crate::cluster::{Cluster, Mode};
use crate::fault::Fault;
use concur_base::Health;
use concur_network::Envelope;
use concur_replica::{Event as ReplicaEvent, OutgoingMessage};

const LATE_MESSAGES_PER_MILLION: u32 = 5_000;

impl<'a, M: Mode<'a>> Cluster<'a, M> {
    /// Sends a message to a member of the group, if the two nodes can connect.
    pub(crate) fn send_message(&mut self, group: usize, from: usize, outgoing: OutgoingMessage) {
        let Some(to) = self.run.machine_of(group, from, outgoing.to) else { return };
        let Some(me) = self.nodes[from].groups[group].id else { return };
        let replica = self.nodes[from].replica(group).filter(|replica| M::HAS_CONNECTIONS && replica.is_removed());
        if replica.is_some_and(|replica| replica.is_superseded(&node_name(from))) {
            return;
        }
        let durable_log_end = self.nodes[from].synced_end;
        let disk_report = self.nodes[from].disk_report();
        if self.links.is_cut(from, to) || self.rejects_peer(to, from) || (M::HAS_CONNECTIONS && !self.are_connected(from, to)) {
            self.record_send(group, (from, to), &outgoing.bytes, None);
            return;
        }
        let mut delivery = self.links.generate_delivery(&self.schedule.network, from, to, &mut self.rng);
        self.links.impair((from, to), outgoing.bytes.len(), &mut delivery, self.now, &mut self.rng);
        if M::DELAYS_STALE_MESSAGES && self.strikes(from, Fault::Stale, LATE_MESSAGES_PER_MILLION) {
            delivery.original_delay = delivery.original_delay.map(|delay| delay + self.random_millis(100, 4000));
        }
        let is_other_version = self.nodes[from].runs_other_version;
        let feature_level = self.nodes[from].feature_level;
        let id = self.record_send(group, (from, to), &outgoing.bytes, delivery.original_delay);
        let message = InflightMessage {
            to: outgoing.to,
            from: me,
            sender: from,
            disk_report,
            durable_log_end,
            is_other_version,
            feature_level,
            bytes: outgoing.bytes,
            is_stale: false,
            id,
        };
        if let Some(delay) = delivery.duplicate_delay {
            let id = self.record_send(group, (from, to), &message.bytes, delivery.duplicate_delay);
            let message = InflightMessage { is_stale: delivery.is_stale, id, ..message.clone() };
            self.schedule_after(delay, MachineEvent::Message { node: to, message });
            self.coverage.insert(if delivery.is_stale { "stale message" } else { "message repeated" });
        }
        match delivery.original_delay {
            Some(delay) => self.schedule_after(delay, MachineEvent::Message { node: to, message }),
            None => {
                self.coverage.insert("message lost");
            }
        }
    }

    /// Whether two nodes reject each other, because one has seen a later incarnation or state of the other's disk. A node that runs from an
    /// old copy of its disk communicates with no peer.
    pub(super) fn rejects_peer(&self, node: usize, other: usize) -> bool {
        let has_seen_later_disk = |a: usize, b: usize| {
            let (a, report) = (&self.nodes[a], self.nodes[b].disk_report());
            a.peer_disks.get(&b).is_some_and(|record| record.incarnation > report.incarnation || record.verify(&report).is_err())
        };
        self.nodes[node].has_old_disk
            || self.nodes[other].has_old_disk
            || has_seen_later_disk(node, other)
            || has_seen_later_disk(other, node)
    }

    pub(super) fn handle_message(&mut self, node: usize, message: InflightMessage) -> Result<(), Violation> {
        let group = Envelope::group_of(&message.bytes).map(group_index).filter(|&group| group < self.nodes[node].groups.len());
        let Some(group) = group else { return Err(Violation::new("envelope", format!("r{node} received a message for an unknown group"))) };
        if !message.is_stale && self.links.is_cut(message.sender, node) {
            return self.deliver(group, node, message, Some("the link is cut"));
        }
        M::receive(self, group, node, message)
    }

    /// Offers a message to its replica, unless there is a reason to drop it.
    pub fn deliver(
        &mut self,
        group: usize,
        node: usize,
        message: InflightMessage,
        drop_reason: Option<&'static str>,
    ) -> Result<(), Violation> {
        self.record_arrival(group, message.id, drop_reason.or(self.nodes[node].driver(group).is_none().then_some("the receiver is down")));
        if drop_reason.is_some() {
            return Ok(());
        }
        self.trace_arrival(group, node, message.from, &message.bytes);
        self.offer(group, node, ReplicaEvent::Message { from: message.from, bytes: message.bytes })
    }

    /// Whether `to` runs, and the link to it is not cut.
    pub fn are_connected(&self, from: usize, to: usize) -> bool {
        self.nodes[to].process.is_some() && !self.links.is_cut(from, to) && self.nodes[from].is_cut_off == self.nodes[to].is_cut_off
    }

    pub fn set_cut_off(&mut self, node: usize, is_cut_off: bool) {
        self.nodes[node].is_cut_off = is_cut_off;
        self.announce_connections();
    }

    /// Lets every node notice, a little later, that a process has started or ended, or that a partition has.
    pub fn announce_connections(&mut self) {
        for node in (0..self.nodes.len()).filter(|_| M::HAS_CONNECTIONS) {
            let delay = self.random_millis(1, 200);
            self.schedule_after(delay, MachineEvent::Connections { node });
        }
    }

    pub(super) fn update_connections(&mut self, node: usize) -> Result<(), Violation> {
        for peer in (0..self.nodes.len()).filter(|&peer| peer != node) {
            let is_connected = self.are_connected(node, peer);
            let Some(process) = &mut self.nodes[node].process else { break };
            let has_changed = if is_connected { process.connected_peers.insert(peer) } else { process.connected_peers.remove(&peer) };
            if has_changed {
                M::report_peer(self, node, peer, if is_connected { Health::Up } else { Health::Down })?;
            }
        }
        Ok(())
    }

    /// In a mode without connections, notifies most peers that their connection to a node was reset or established.
    pub(crate) fn notify_peers(&mut self, peer: usize, health: Health, per_million: u32) {
        for node in (0..self.nodes.len()).filter(|&node| node != peer && !M::HAS_CONNECTIONS) {
            let is_notified = !self.links.is_cut(peer, node) && self.nodes[node].is_member() && self.rng.chance(per_million);
            if is_notified {
                let delay = self.schedule.network.one_way[peer][node];
                self.schedule_after(delay, MachineEvent::PeerHint { node, peer, health });
            }
        }
    }

    /// Reports a peer's health to every group that both nodes are members of.
    pub(crate) fn handle_peer_hint(&mut self, node: usize, peer: usize, health: Health) -> Result<(), Violation> {
        for group in 0..self.nodes[node].groups.len() {
            let id = self.nodes[peer].groups[group].id;
            if let (Some(id), Some(driver)) = (id, self.nodes[node].driver_mut(group)) {
                driver.offer(ReplicaEvent::PeerHealth(id, health));
            }
        }
        if self.nodes[peer].is_member() { self.request_step(node) } else { Ok(()) }
    }
}
