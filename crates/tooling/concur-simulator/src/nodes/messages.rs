//! The arrival of messages in an ordinary run, with the parts of the handshake that concern disks and versions.

use crate::checkers::ledger::Violation;
use crate::cluster::events::{InflightMessage, MachineEvent};
use crate::world::World;
use bytes::Bytes;
use concur_base::ReplicaId;
use concur_network::Envelope;
use concur_peers::FEATURE_LEVEL;
use concur_replica::Event as ReplicaEvent;
use std::time::Duration;

impl World<'_> {
    /// Whether a message to a node that is down is delayed, so that the node may receive replies to requests from before its restart.
    fn should_delay_until_restart(&mut self) -> bool {
        !self.is_healed && self.schedule.late && self.rng.chance(600_000)
    }

    pub(super) fn receive_message(&mut self, group: usize, node: usize, message: InflightMessage) -> Result<(), Violation> {
        let InflightMessage { to, from, sender, disk_report, durable_log_end, is_other_version, feature_level, id, .. } = message;
        // A machine that has since rejoined has a different member id, and a node on an old disk copy receives nothing.
        if self.nodes[node].groups[group].id != Some(to) || self.nodes[node].has_old_disk {
            return self.deliver(group, node, message, Some("the receiver was replaced"));
        }
        if self.nodes[node].process.is_none() && self.should_delay_until_restart() {
            let election_ns = self.schedule.tuning.election.as_nanos() as u64;
            let delay = Duration::from_nanos(self.rng.between(1, 2 * election_ns));
            self.coverage.insert("message waits for a restart");
            self.run.last_delayed_arrival = self.run.last_delayed_arrival.max(self.now + delay);
            let message = InflightMessage { is_stale: true, ..message };
            self.schedule_after(delay, MachineEvent::Message { node, message });
            return Ok(());
        }
        if is_other_version != self.nodes[node].runs_other_version {
            self.record_arrival(group, id, Some("the receiver runs another version"));
            return self.handle_incompatible_message(group, node, from, &message.bytes);
        }
        if self.nodes[node].process.is_some() {
            self.nodes[node].record_peer_disk(sender, &disk_report, durable_log_end);
        }
        self.report_feature_level(group, node, from, (disk_report.incarnation, disk_report.boot_count), feature_level)?;
        self.deliver(group, node, message, None)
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
}
