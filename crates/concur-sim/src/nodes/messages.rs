//! Messages between nodes: sending, delivery, and the rejection of peers with stale disks.

use crate::checkers::ledger::Violation;
use crate::nodes::group_id;
use crate::world::World;
use crate::world::events::{Event, InflightMessage};
use bytes::Bytes;
use concur_core::{Health, ReplicaId};
use concur_network::Envelope;
use concur_peers::FEATURE_LEVEL;
use concur_replica::{Event as ReplicaEvent, OutgoingMessage};
use std::time::Duration;

impl World<'_> {
    /// Sends a message to a member of the group, if the two nodes can connect.
    pub(crate) fn send_message(&mut self, group: usize, from: usize, outgoing: OutgoingMessage) {
        let Some(to) = self.groups[group].membership.machine_of(outgoing.to) else { return };
        let Some(me) = self.nodes[from].groups[group].id else { return };
        let durable_log_end = self.nodes[from].synced_end;
        let disk_report = self.nodes[from].disk_report();
        if self.links.is_cut(from, to) || self.rejects_peer(to, from) {
            self.record_send(group, (from, to), &outgoing.bytes, None);
            return;
        }
        let delivery = self.links.generate_delivery(&self.schedule.network, from, to, &mut self.rng);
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
            self.schedule_after(delay, Event::Message { node: to, message });
            self.coverage.insert(if delivery.is_stale { "stale message" } else { "message repeated" });
        }
        match delivery.original_delay {
            Some(delay) => self.schedule_after(delay, Event::Message { node: to, message }),
            None => {
                self.coverage.insert("message lost");
            }
        }
    }

    /// Whether two nodes reject each other, because one has seen a later incarnation or state of the other's disk. A node that runs from an
    /// old copy of its disk communicates with no peer.
    fn rejects_peer(&self, node: usize, other: usize) -> bool {
        let has_seen_later_disk = |a: usize, b: usize| {
            let (a, report) = (&self.nodes[a], self.nodes[b].disk_report());
            a.peer_disks.get(&b).is_some_and(|record| record.incarnation > report.incarnation || record.verify(&report).is_err())
        };
        self.nodes[node].has_old_disk
            || self.nodes[other].has_old_disk
            || has_seen_later_disk(node, other)
            || has_seen_later_disk(other, node)
    }

    /// Whether a message to a node that is down is delayed, so that the node may receive replies to requests from before its restart.
    fn should_delay_until_restart(&mut self) -> bool {
        !self.is_healed && self.schedule.late && self.rng.chance(600_000)
    }

    pub(crate) fn handle_message(&mut self, node: usize, message: InflightMessage) -> Result<(), Violation> {
        let InflightMessage { to, from, sender, disk_report, durable_log_end, is_other_version, feature_level, bytes, is_stale, id } =
            message;
        let group = Envelope::group_of(&bytes).and_then(|id| (0..self.groups.len()).find(|&group| group_id(group) == id));
        let Some(group) = group else { return Err(Violation::new("envelope", format!("r{node} received a message for an unknown group"))) };
        // A machine that has since rejoined has a different member id, and a node on an old disk copy receives nothing.
        if self.nodes[node].groups[group].id != Some(to) || self.nodes[node].has_old_disk || (!is_stale && self.links.is_cut(sender, node))
        {
            let reason = if self.links.is_cut(sender, node) { "the link is cut" } else { "the receiver was replaced" };
            self.record_arrival(group, id, Some(reason));
            return Ok(());
        }
        if self.nodes[node].process.is_none() && self.should_delay_until_restart() {
            let election_ns = self.schedule.tuning.election.as_nanos() as u64;
            let delay = Duration::from_nanos(self.rng.between(1, 2 * election_ns));
            self.coverage.insert("message waits for a restart");
            self.last_delayed_arrival = self.last_delayed_arrival.max(self.now + delay);
            let message = InflightMessage {
                to,
                from,
                sender,
                disk_report,
                durable_log_end,
                is_other_version,
                feature_level,
                bytes,
                is_stale: true,
                id,
            };
            self.schedule_after(delay, Event::Message { node, message });
            return Ok(());
        }
        let version_mismatch = (is_other_version != self.nodes[node].runs_other_version).then_some("the receiver runs another version");
        self.record_arrival(
            group,
            id,
            if self.nodes[node].driver(group).is_none() { Some("the receiver is down") } else { version_mismatch },
        );
        if version_mismatch.is_some() {
            return self.handle_incompatible_message(group, node, from, &bytes);
        }
        if self.nodes[node].process.is_some() {
            self.nodes[node].record_peer_disk(sender, &disk_report, durable_log_end);
        }
        self.report_feature_level(group, node, from, (disk_report.incarnation, disk_report.boot_count), feature_level)?;
        self.trace_arrival(group, node, from, &bytes);
        self.offer(group, node, ReplicaEvent::Message { from, bytes })
    }

    /// Simulates the handshake, in which each process reports its release's feature level once.
    fn report_feature_level(
        &mut self,
        group: usize,
        node: usize,
        from: ReplicaId,
        sender_boot: (u64, u64),
        level: u32,
    ) -> Result<(), Violation> {
        if self.schedule.initial_feature_level() == FEATURE_LEVEL {
            return Ok(()); // The level is never raised in this run.
        }
        let Some(driver) = self.nodes[node].driver_mut(group) else { return Ok(()) };
        if driver.level_reports.get(&from).is_some_and(|last_report| *last_report >= sender_boot) {
            return Ok(());
        }
        driver.level_reports.insert(from, sender_boot);
        self.offer(group, node, ReplicaEvent::PeerFeatureLevel(from, level))
    }

    /// Delivers a message from an incompatible version. Real connections are rejected before any message is sent, but one that gets through
    /// anyway must not be decoded.
    fn handle_incompatible_message(&mut self, group: usize, node: usize, from: ReplicaId, bytes: &Bytes) -> Result<(), Violation> {
        self.coverage.insert("message of another version refused");
        let mut bytes = bytes.to_vec();
        // The version is the first byte.
        bytes[0] ^= 0x80;
        let bytes = Bytes::from(bytes);
        if Envelope::decode(&bytes).is_ok() {
            return Err(Violation::new("version", format!("r{node} decoded a message of another version from {from}: {bytes:?}")));
        }
        self.trace_arrival(group, node, from, &bytes);
        self.offer(group, node, ReplicaEvent::Message { from, bytes })
    }

    /// Reports a peer's health to every group that both nodes are members of.
    pub(crate) fn handle_peer_hint(&mut self, node: usize, peer: usize, health: Health) -> Result<(), Violation> {
        for group in 0..self.groups.len() {
            let id = self.nodes[peer].groups[group].id;
            if let (Some(id), Some(driver)) = (id, self.nodes[node].driver_mut(group)) {
                driver.offer(ReplicaEvent::PeerHealth(id, health));
            }
        }
        if self.nodes[peer].is_member() { self.request_step(node) } else { Ok(()) }
    }
}
