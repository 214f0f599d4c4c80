//! The TCP connections between clients and members.

use crate::tree::client::ClientExt;
use crate::tree::connection::{ClientMessage, Connection};
use crate::tree::frontend::FrontendExt;
use crate::tree::ordering::ConnectionHistory;
use crate::tree::request::Response;
use crate::tree::world::{Event, World};
use concur_base::Time;
use concur_simulator::Violation;
use easy_ext::ext;
use std::collections::VecDeque;
use std::time::Duration;

#[ext(NetworkExt)]
pub(super) impl World<'_> {
    /// Returns the new connection's id. A node without a process refuses it.
    fn open_connection(&mut self, client: usize, node: usize) -> usize {
        let (id, latency) = (self.run.connections.len(), Duration::from_micros(self.rng.between(50, 3000)));
        let (is_cut, (to_server, to_client)) = (self.links.is_client_cut(node), Default::default());
        self.run.connections.push(Connection { client, node, latency, is_cut, is_reading_paused: false, to_server, to_client });
        self.run.ledger.connections.push(ConnectionHistory::default());
        if self.nodes[node].process.is_none() {
            self.close_connection(id);
        }
        id
    }

    /// Closes a connection at the server's end.
    fn close_connection(&mut self, id: usize) {
        if !std::mem::replace(&mut self.run.ledger.connections[id].is_closed, true) {
            self.send_to_client(id, None);
        }
    }

    /// Sends a message. Some are late, so that a pipeline arrives in several parts.
    fn send_to_server(&mut self, id: usize, message: ClientMessage) {
        let jitter_ms_max = 2 * self.schedule.network.jitter.as_millis() as u64;
        let jitter = if self.rng.chance(250_000) { self.random_millis(0, jitter_ms_max) } else { Duration::ZERO };
        let connection = &mut self.run.connections[id];
        if !connection.is_cut {
            let at = (self.now + connection.latency + jitter).max(connection.to_server.back().map_or(self.now, |(at, _)| *at));
            connection.to_server.push_back((at, message));
            self.queue.push(at, Event::ServerReadable { node: connection.node, connection: id }.into());
        }
    }

    fn send_to_client(&mut self, id: usize, response: Option<Response>) {
        let connection = &mut self.run.connections[id];
        if !connection.is_cut {
            connection.to_client.push_back((self.now + connection.latency, response));
            self.queue.push(self.now + connection.latency, Event::ClientReadable { connection: id }.into());
        }
    }

    fn deliver_to_server(&mut self, id: usize) -> Result<(), Violation> {
        while !self.run.ledger.connections[id].is_closed
            && !self.run.connections[id].is_reading_paused
            && let Some(message) = pop_arrived(&mut self.run.connections[id].to_server, self.now)
        {
            self.handle_client_message(id, message)?;
        }
        Ok(())
    }

    fn deliver_to_client(&mut self, id: usize) -> Result<(), Violation> {
        let client = self.run.connections[id].client;
        if self.now < self.run.clients[client].paused_until {
            self.queue.push(self.run.clients[client].paused_until, Event::ClientReadable { connection: id }.into());
            return Ok(());
        }
        while let Some(response) = pop_arrived(&mut self.run.connections[id].to_client, self.now) {
            self.handle_response(client, id, response)?;
        }
        Ok(())
    }
}

fn pop_arrived<T>(queue: &mut VecDeque<(Time, T)>, now: Time) -> Option<T> {
    queue.front().filter(|(at, _)| *at <= now)?;
    queue.pop_front().map(|(_, message)| message)
}
