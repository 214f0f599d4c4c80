//! The lossy links between members, and the TCP connections between clients and members.

use crate::checkers::ledger::Violation;
use crate::fault::Fault;
use crate::tree::connection::{ClientMessage, Connection};
use crate::tree::ordering::ConnectionHistory;
use crate::tree::request::Response;
use crate::tree::world::{Event, ProcessEvent, World};
use concur_core::{Health, ReplicaId, Time};
use concur_replica::{Event as ReplicaEvent, OutgoingMessage};
use std::collections::VecDeque;
use std::time::Duration;

const LOSSES_PER_MILLION: u32 = 20_000;
const DUPLICATES_PER_MILLION: u32 = 10_000;
const STALE_MESSAGES_PER_MILLION: u32 = 5_000;

impl World {
    pub(super) fn send_message(&mut self, (node, from): (usize, ReplicaId), OutgoingMessage { to, bytes, .. }: OutgoingMessage) {
        let Some(&to) = self.nodes_by_id.get(&to) else { return };
        if !self.are_connected(node, to) || self.strikes(Fault::Loss, LOSSES_PER_MILLION) {
            return;
        }
        let mut delay = self.random_millis(0, self.parameters.delay_ms_max);
        if self.strikes(Fault::Stale, STALE_MESSAGES_PER_MILLION) {
            delay += self.random_millis(100, 3000);
        }
        let restore_count = self.restore_count;
        if self.strikes(Fault::Duplicate, DUPLICATES_PER_MILLION) {
            let delay = delay + self.random_millis(0, 200);
            self.schedule(delay, Event::Process(to, ProcessEvent::Message { from, bytes: bytes.clone(), restore_count }));
        }
        self.schedule(delay, Event::Process(to, ProcessEvent::Message { from, bytes, restore_count }));
    }

    /// Whether `to` runs, on the same side of any partition.
    fn are_connected(&self, from: usize, to: usize) -> bool {
        self.nodes[to].process.is_some() && self.nodes[from].is_cut_off == self.nodes[to].is_cut_off
    }

    /// Lets every node notice, a little later, that a process has started or ended, or that a partition has.
    pub(super) fn announce_peers(&mut self) {
        for node in 0..self.nodes.len() {
            let delay = self.random_millis(1, 200);
            self.schedule(delay, Event::Process(node, ProcessEvent::Peers));
        }
    }

    pub(super) fn update_peers(&mut self, node: usize) {
        for (id, peer) in self.nodes_by_id.clone().into_iter().filter(|(_, peer)| *peer != node) {
            let is_connected = self.are_connected(node, peer);
            let peers = &mut self.process_mut(node).connected_peers;
            if peers.contains(id) != is_connected {
                *peers = if is_connected { peers.with(id) } else { peers.without(id) };
                self.offer(node, ReplicaEvent::PeerHealth(id, if is_connected { Health::Up } else { Health::Down }));
            }
        }
    }

    /// Returns the new connection's id. A node without a process refuses it.
    pub(super) fn open_connection(&mut self, client: usize, node: usize) -> usize {
        let (id, latency) = (self.connections.len(), Duration::from_micros(self.rng.between(50, 3000)));
        let (is_cut, (to_server, to_client)) = (self.now < self.nodes[node].unreachable_for_clients_until, Default::default());
        self.connections.push(Connection { client, node, latency, is_cut, is_reading_paused: false, to_server, to_client });
        self.ledger.connections.push(ConnectionHistory::default());
        if self.nodes[node].process.is_none() {
            self.close_connection(id);
        }
        id
    }

    /// Closes a connection at the server's end.
    pub(super) fn close_connection(&mut self, id: usize) {
        if !std::mem::replace(&mut self.ledger.connections[id].is_closed, true) {
            self.send_to_client(id, None);
        }
    }

    /// Sends a message. Some are late, so that a pipeline arrives in several parts.
    pub(super) fn send_to_server(&mut self, id: usize, message: ClientMessage) {
        let jitter = if self.rng.chance(250_000) { self.random_millis(0, self.parameters.delay_ms_max * 2) } else { Duration::ZERO };
        let connection = &mut self.connections[id];
        if !connection.is_cut {
            let at = (self.now + connection.latency + jitter).max(connection.to_server.back().map_or(self.now, |(at, _)| *at));
            connection.to_server.push_back((at, message));
            self.queue.push(at, Event::Process(connection.node, ProcessEvent::Readable(id)));
        }
    }

    pub(super) fn send_to_client(&mut self, id: usize, response: Option<Response>) {
        let connection = &mut self.connections[id];
        if !connection.is_cut {
            connection.to_client.push_back((self.now + connection.latency, response));
            self.queue.push(self.now + connection.latency, Event::ClientReadable(id));
        }
    }

    pub(super) fn deliver_to_server(&mut self, id: usize) -> Result<(), Violation> {
        while !self.ledger.connections[id].is_closed
            && !self.connections[id].is_reading_paused
            && let Some(message) = pop_arrived(&mut self.connections[id].to_server, self.now)
        {
            self.handle_client_message(id, message)?;
        }
        Ok(())
    }

    pub(super) fn deliver_to_client(&mut self, id: usize) -> Result<(), Violation> {
        let client = self.connections[id].client;
        if self.now < self.clients[client].paused_until {
            self.queue.push(self.clients[client].paused_until, Event::ClientReadable(id));
            return Ok(());
        }
        while let Some(response) = pop_arrived(&mut self.connections[id].to_client, self.now) {
            self.handle_response(client, id, response)?;
        }
        Ok(())
    }
}

fn pop_arrived<T>(queue: &mut VecDeque<(Time, T)>, now: Time) -> Option<T> {
    queue.front().filter(|(at, _)| *at <= now)?;
    queue.pop_front().map(|(_, message)| message)
}
