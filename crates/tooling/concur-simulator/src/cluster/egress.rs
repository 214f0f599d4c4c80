//! `Egress` is a machine's network interface, which its links to all peers share.
//!
//! Each link has the node's real send queue, followed by a small socket buffer in which no message overtakes another. The interface
//! takes packets from the links in turn.

use crate::cluster::fragment_queue::FragmentQueue;
use bytes::Bytes;
use concur_base::{ReplicaId, Time};
use concur_network::{FRAGMENT_BYTES, LinkLoad};
use concur_replica::OutgoingMessage;
use std::collections::{BTreeMap, VecDeque};

/// A socket accepts another fragment while it holds fewer unsent bytes.
const SOCKET_BUFFER_BYTES: usize = 32 << 10;
/// The bytes that one link sends in its turn.
const PACKET_BYTES: usize = 8 << 10;

#[derive(Debug, Default)]
pub(crate) struct Egress {
    links: BTreeMap<ReplicaId, Link>,
    last_served: Option<ReplicaId>,
    /// The process is paused: the socket buffers drain, but nothing refills them.
    is_paused: bool,
    /// The packet that is being sent.
    pub(crate) packet: Option<Packet>,
}

/// The bytes that one link sends in one turn.
#[derive(Debug)]
pub(crate) struct Packet {
    pub(crate) to: ReplicaId,
    pub(crate) size_bytes: usize,
    /// The envelopes that end in it.
    pub(crate) envelopes: Vec<Bytes>,
}

#[derive(Debug, Default)]
struct Link {
    queue: FragmentQueue,
    /// The unsent size of each fragment in the socket buffer, and the envelope that it ends.
    socket_buffer: VecDeque<(usize, Option<Bytes>)>,
    buffered_bytes: usize,
}

impl Egress {
    pub(crate) fn push(&mut self, outgoing: OutgoingMessage, now: Time) {
        let link = self.links.entry(outgoing.to).or_default();
        link.queue.push(outgoing, now);
        if !self.is_paused {
            link.fill_socket_buffer(now);
        }
    }

    pub(crate) fn pause(&mut self) {
        self.is_paused = true;
    }

    pub(crate) fn resume(&mut self, now: Time) {
        self.is_paused = false;
        self.links.values_mut().for_each(|link| link.fill_socket_buffer(now));
    }

    /// Begins to send the next packet, unless the interface is busy. Returns its size.
    pub(crate) fn start_packet(&mut self, now: Time) -> Option<usize> {
        if self.packet.is_some() {
            return None;
        }
        let mut waiting_peers = self.links.iter().filter(|(_, link)| link.buffered_bytes > 0).map(|(&to, _)| to);
        let to = waiting_peers.clone().find(|&to| Some(to) > self.last_served).or_else(|| waiting_peers.next())?;
        self.last_served = Some(to);
        let link = self.links.get_mut(&to)?;
        let packet = link.take_packet(to);
        if !self.is_paused {
            link.fill_socket_buffer(now);
        }
        Some(self.packet.insert(packet).size_bytes)
    }

    pub(crate) fn sample_loads(&mut self, now: Time) -> Vec<(ReplicaId, LinkLoad)> {
        self.links.iter_mut().map(|(&to, link)| (to, link.queue.sample_load(now))).collect()
    }
}

impl Link {
    fn take_packet(&mut self, to: ReplicaId) -> Packet {
        let mut packet = Packet { to, size_bytes: 0, envelopes: Vec::new() };
        while packet.size_bytes < PACKET_BYTES
            && let Some((unsent_bytes, _)) = self.socket_buffer.front_mut()
        {
            let sent_bytes = (*unsent_bytes).min(PACKET_BYTES - packet.size_bytes);
            *unsent_bytes -= sent_bytes;
            packet.size_bytes += sent_bytes;
            if *unsent_bytes == 0 {
                packet.envelopes.extend(self.socket_buffer.pop_front().and_then(|(_, envelope)| envelope));
            }
        }
        self.buffered_bytes -= packet.size_bytes;
        packet
    }

    fn fill_socket_buffer(&mut self, now: Time) {
        while self.buffered_bytes < SOCKET_BUFFER_BYTES
            && let Some((size_bytes, envelope)) = self.queue.pop(FRAGMENT_BYTES, now)
        {
            self.buffered_bytes += size_bytes;
            self.socket_buffer.push_back((size_bytes, envelope));
        }
        self.queue.update_blocked(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_message_overtakes_the_queue_but_not_the_socket_buffer() {
        let mut egress = Egress::default();
        for (to, is_urgent, length) in [(1, false, 20_000), (1, false, 100_000), (1, true, 10), (2, false, 20)] {
            egress.push(OutgoingMessage { to: ReplicaId(to), is_urgent, bytes: vec![0; length].into() }, Time(0));
        }
        let packets = std::iter::from_fn(|| egress.start_packet(Time(0)).and_then(|_| egress.packet.take()));
        let lengths: Vec<usize> = packets.flat_map(|packet| packet.envelopes).map(|envelope| envelope.len()).collect();
        assert_eq!(lengths, [20, 20_000, 10, 100_000]);
    }
}
