//! The connections between replicas on links of limited bandwidth.
//!
//! As on a node, messages wait in a [`SendQueue`](concur_network::SendQueue), where urgent ones overtake data, and the replica is told how
//! long they wait. Its congestion window and its retransmission timeouts depend on those reports.

use crate::load::node::Connection;
use crate::load::simulation::{Event, Simulation};
use concur_base::ReplicaId;
use concur_network::FRAGMENT_BYTES;
use concur_replica::{Event as ReplicaEvent, OutgoingMessage};
use std::time::Duration;

/// The data that a socket and the network buffer, as the time that the link needs for it. No message overtakes another there, and the
/// sender cannot measure the wait. It is a time rather than a size, because the lab scales values and bandwidths down.
const BUFFER_DELAY: Duration = Duration::from_millis(25);
/// For the same reason, a link sends about this many fragments per second.
const FRAGMENTS_PER_SECOND: u64 = 100;
/// Smaller fragments would only multiply the events.
const FRAGMENT_BYTES_MIN: u64 = 4 << 10;

impl Simulation<'_> {
    /// Sends a message to a replica, through the connection's queue if the link's bandwidth is limited.
    pub(super) fn send_message(&mut self, from: usize, outgoing: OutgoingMessage) {
        let (to, now) = (usize::from(outgoing.to.0), self.now);
        if self.bandwidth(self.nodes[from].place, self.nodes[to].place).is_none() {
            return self.transmit_fragment(from, to, outgoing.bytes.len(), Some(outgoing.bytes));
        }

        let connection = self.connection(from, to);
        connection.queue.push(outgoing, now);
        if !connection.is_blocked {
            self.fill_buffer(from, to);
        }
    }

    /// Continues a blocked connection. It always sends one fragment, so the connections that share a link take turns.
    pub(super) fn handle_writable(&mut self, from: usize, to: usize) {
        self.send_fragment(from, to);
        self.fill_buffer(from, to);
    }

    /// Reports the queueing delays to a replica. This repeats each heartbeat interval until its connections are idle.
    pub(super) fn report_link_loads(&mut self, index: usize) {
        let now = self.now;
        let process = self.nodes[index].process.as_mut().expect("the process is running");
        let links = process.connections.iter_mut().map(|(&to, connection)| (ReplicaId(to as u8), connection.queue.sample_load(now)));
        let report = process.resource_monitor.sample(links.collect());
        process.is_link_report_scheduled = false;

        if report.is_some() || process.connections.values().any(|connection| connection.is_blocked) {
            self.schedule_link_report(index);
        }
        if let (Some(load), Some(process)) = (report, &mut self.nodes[index].process) {
            process.replica.offer(ReplicaEvent::Resources(load));
            self.notify_input(index);
        }
    }

    /// Sends fragments until the queue is empty or the link's buffer is full.
    fn fill_buffer(&mut self, from: usize, to: usize) {
        let now = self.now;
        let backlog = |simulation: &Self| simulation.link_backlog(simulation.nodes[from].place, simulation.nodes[to].place);
        while backlog(self) <= BUFFER_DELAY && !self.connection(from, to).queue.is_empty() {
            self.send_fragment(from, to);
        }

        let connection = self.connection(from, to);
        connection.queue.update_blocked(now);
        connection.is_blocked = !connection.queue.is_empty();
        if connection.is_blocked {
            let writable_at = now + (backlog(self) - BUFFER_DELAY);
            self.schedule_at(writable_at, Event::Writable { node: from, boot: self.nodes[from].boot_count, to });
            self.schedule_link_report(from);
        }
    }

    fn send_fragment(&mut self, from: usize, to: usize) {
        let bandwidth = self.bandwidth(self.nodes[from].place, self.nodes[to].place).expect("only a limited link has a queue");
        let bytes_max = (bandwidth / FRAGMENTS_PER_SECOND).clamp(FRAGMENT_BYTES_MIN, FRAGMENT_BYTES as u64) as usize;
        let now = self.now;
        if let Some((size_bytes, envelope)) = self.connection(from, to).queue.pop(bytes_max, now) {
            self.transmit_fragment(from, to, size_bytes, envelope);
        }
    }

    fn schedule_link_report(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let process = node.process.as_mut().expect("the process is running");
        if !std::mem::replace(&mut process.is_link_report_scheduled, true) {
            let boot = node.boot_count;
            self.schedule_at(self.now + self.load.heartbeat, Event::LinkReport { node: index, boot });
        }
    }

    fn connection(&mut self, from: usize, to: usize) -> &mut Connection {
        let process = self.nodes[from].process.as_mut().expect("only a running replica sends");
        process.connections.entry(to).or_default()
    }
}
