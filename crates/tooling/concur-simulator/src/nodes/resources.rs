//! The limited links, disks and processors of an overload run, and a node's reports about them.

use crate::checkers::ledger::Violation;
use crate::world::World;
use crate::world::events::Event;
use crate::world::overload_state::{BULK_BYTES_MIN, transfer_time};
use concur_base::Health;
use concur_network::{Body, Envelope};
use concur_replica::{Event as ReplicaEvent, OutgoingMessage, Output};
use std::time::Duration;

impl World<'_> {
    /// Sends a message through the machine's egress, if its rate is limited. A message without a connection uses no bandwidth.
    pub(crate) fn queue_message(&mut self, group: usize, from: usize, outgoing: OutgoingMessage) {
        let is_connected = |to: usize| self.are_connected(from, to);
        let is_limited = self.run.overload.is_some() && self.run.groups[group].membership.machine_of(outgoing.to).is_some_and(is_connected);
        let (true, Some(overload), Some(process)) = (is_limited, &mut self.run.overload, &mut self.nodes[from].process) else {
            return self.send_message(group, from, outgoing);
        };
        let is_probe = || matches!(Envelope::decode(&outgoing.bytes), Ok(Envelope { body: Body::SpeedProbe { .. }, .. }));
        if outgoing.bytes.len() >= BULK_BYTES_MIN && !is_probe() {
            overload.usage[from].sent_bytes += outgoing.bytes.len() as u64;
        }
        process.egress.push(outgoing, self.now);
        self.start_packet(from);
    }

    /// Hands the messages that a packet completed to the network.
    pub(crate) fn handle_packet_sent(&mut self, node: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_running(node, boot) {
            return Ok(());
        }
        if let Some(packet) = self.nodes[node].process.as_mut().and_then(|process| process.egress.packet.take()) {
            for bytes in packet.envelopes {
                self.send_message(0, node, OutgoingMessage { to: packet.to, is_urgent: false, bytes });
            }
        }
        self.start_packet(node);
        Ok(())
    }

    /// Charges a step to the machine's CPU quota, if it has one.
    pub(crate) fn charge_step(&mut self, node: usize, out: &Output) {
        let limit = self.run.overload.as_ref().and_then(|overload| overload.cpu_quota(node));
        let (Some((quota, period)), Some(process)) = (limit, &mut self.nodes[node].process) else { return };
        if process.cpu.charge(out, quota, period, self.now) {
            process.egress.pause();
            let (at, boot) = (process.cpu.paused_until, self.nodes[node].boot_count);
            self.coverage.insert("paused by the CPU quota");
            self.schedule_at(at, Event::QuotaRefilled { node, boot });
        }
    }

    /// Sends the messages that waited for the paused process.
    pub(crate) fn handle_quota_refilled(&mut self, node: usize, boot: u64) -> Result<(), Violation> {
        if let (true, Some(process)) = (self.is_running(node, boot), &mut self.nodes[node].process) {
            process.egress.resume(self.now);
            self.start_packet(node);
        }
        Ok(())
    }

    /// The duration of a sync of `bytes` that would take `latency` on an unlimited disk.
    pub(crate) fn limit_sync(&mut self, node: usize, bytes: usize, latency: Duration) -> Duration {
        let (Some(overload), Some(process)) = (&mut self.run.overload, &mut self.nodes[node].process) else { return latency };
        if bytes >= BULK_BYTES_MIN {
            overload.usage[node].logged_bytes += bytes as u64;
        }
        let transfer_time = transfer_time(bytes, overload.schedule.disk_bytes_per_s);
        let duration = latency + overload.extra_sync_latency(node) + transfer_time + process.cpu.paused_until.since(self.now);
        process.resource_monitor.record_sync(duration, transfer_time);
        duration
    }

    /// Reports a node's load and any change of its connections to its replica.
    pub(crate) fn report_resources(&mut self, node: usize) -> Result<(), Violation> {
        let (is_paused, now) = (self.nodes[node].is_paused, self.now);
        let (false, Some(overload), Some(process)) = (is_paused, &self.run.overload, &mut self.nodes[node].process) else { return Ok(()) };
        let load = process.resource_monitor.sample(process.egress.sample_loads(now));
        let peer = overload.disconnected_peer(node);
        let previous_peer = std::mem::replace(&mut process.resource_monitor.disconnected_peer, peer);
        if peer != previous_peer {
            previous_peer.into_iter().try_for_each(|peer| self.handle_peer_hint(node, peer, Health::Up))?;
            peer.into_iter().try_for_each(|peer| self.handle_peer_hint(node, peer, Health::Down))?;
        }
        load.into_iter().try_for_each(|load| self.offer(0, node, ReplicaEvent::Resources(load)))
    }

    fn start_packet(&mut self, node: usize) {
        let (Some(overload), Some(process)) = (&self.run.overload, &mut self.nodes[node].process) else { return };
        if let Some(bytes) = process.egress.start_packet(self.now) {
            let (send_time, boot) = (overload.send_time(node, bytes), self.nodes[node].boot_count);
            self.schedule_after(send_time, Event::PacketSent { node, boot });
        }
    }
}
