//! A client's connection and session, with the timers of ZooKeeper's Java client (`ClientCnxn`).
//!
//! It pings after a third of the session timeout without sending, and gives up a connection after two thirds without receiving. It then
//! fails its outstanding requests, resumes the session at another member, and sets its watches again.

use crate::tree::client_state::{Client, ClientState};
use crate::tree::connection::ClientMessage;
use crate::tree::network::NetworkExt;
use crate::tree::request::{Reply, Request, Response, Session};
use crate::tree::wire::reserved_xid;
use crate::tree::workload::LOCK_PATH;
use crate::tree::workload::WorkloadExt;
use crate::tree::world::WorldExt;
use crate::tree::world::{Event, Phase, World};
use concur_base::Time;
use concur_simulator::{Violation, node_name};
use concur_tree::{Outcome, TreeError, Write};
use easy_ext::ext;

#[ext(ClientExt)]
pub(super) impl World<'_> {
    fn wake_client(&mut self, index: usize) -> Result<(), Violation> {
        let (now, client) = (self.now, &mut self.run.clients[index]);
        if self.run.phase == Phase::Abandoned || client.wake_at.take_if(|at| *at <= now).is_none() {
            return Ok(());
        }
        if now >= client.paused_until {
            self.check_timeout(index)?;
            let client = &self.run.clients[index];
            match client.state {
                ClientState::Disconnected if now >= client.acts_at => self.connect(index),
                ClientState::Connected(_) if now >= client.acts_at => self.run.clients[index].acts_at = now + self.act(index),
                ClientState::Connected(_) if now >= self.ping_at(client) => self.send_request(index, Request::Ping),
                _ => {}
            }
        }
        self.schedule_client(index);
        Ok(())
    }

    /// Wakes a client at its next deadline.
    fn schedule_client(&mut self, index: usize) {
        let client = &self.run.clients[index];
        let at = match client.state {
            ClientState::Disconnected => client.acts_at,
            ClientState::Connecting(_) => self.gives_up_at(client),
            ClientState::Connected(_) => self.gives_up_at(client).min(client.acts_at).min(self.ping_at(client)),
        };
        let at = at.max(client.paused_until).max(self.now);
        if client.wake_at.is_none_or(|planned_at| at < planned_at) {
            self.run.clients[index].wake_at = Some(at);
            self.schedule_at(at, Event::WakeClient(index));
        }
    }

    /// Handles a frame, or with `None` the end of the stream.
    fn handle_response(&mut self, index: usize, connection: usize, response: Option<Response>) -> Result<(), Violation> {
        if self.run.phase == Phase::Abandoned {
            return Ok(());
        }
        self.check_timeout(index)?;
        let client = &mut self.run.clients[index];
        if client.connection() == Some(connection) {
            client.received_at = self.now;
            match response {
                None => self.lose_connection(index, "is closed by the server")?,
                Some(Response::Connected(None) | Response::Reply(Reply { outcome: Outcome::Failed(TreeError::SessionExpired), .. })) => {
                    client.forget_session(self.rng.chance(500_000));
                    self.lose_connection(index, "reports that the session has expired")?;
                }
                Some(Response::Connected(Some(session))) => self.establish(index, connection, session),
                Some(Response::Reply(reply)) => self.handle_reply(index, reply)?,
                Some(Response::Event(_, event)) => drop(client.watches.fire(&event)),
                Some(Response::Acknowledgement) => {}
            }
        }
        self.schedule_client(index);
        Ok(())
    }

    fn send_request(&mut self, index: usize, request: Request) {
        let client = &mut self.run.clients[index];
        let ClientState::Connected(connection) = client.state else { return };
        (client.last_xid, client.sent_at) = (client.last_xid + 1, self.now);
        client.pending_requests.extend((!request.is_unordered()).then(|| request.clone()));
        let xid = reserved_xid(&request).unwrap_or(client.last_xid);
        self.send_to_server(connection, ClientMessage::Request(xid, request));
    }

    fn disconnect(&mut self, index: usize) {
        let backoff = self.random_millis(0, 150);
        let client = &mut self.run.clients[index];
        let Some(connection) = client.connection() else { return };
        // A session that the client has tried to close is never resumed.
        if client.pending_requests.contains(&Request::Close) {
            client.forget_session(false);
        }
        client.pending_requests.clear();
        (client.state, client.acts_at, client.has_recovered) = (ClientState::Disconnected, self.now + backoff, false);
        self.send_to_server(connection, ClientMessage::Disconnect);
    }

    /// No client may rely on a session when it expires.
    fn check_expiry(&mut self, node: usize, session: u64) -> Result<(), Violation> {
        self.note(node, |_| format!("session {session:x} expires"));
        let has_session = |client: &Client| client.session.as_ref().is_some_and(|own| own.id == session);
        match self.run.clients.iter().position(|client| has_session(client) && self.believes_connected(client)) {
            Some(index) => Err(Violation::new("early expiry", format!("session {session:x} expires while c{index} is connected"))),
            None => Ok(()),
        }
    }

    /// After a restore, the frames of stopped servers may still be on their way.
    fn believes_connected(&self, client: &Client) -> bool {
        let is_current = |session: &Session| !self.run.ledger.is_revoked(session.id);
        // After a pause, a client takes the frames in its buffer for signs of life. No server can prevent that.
        let is_misled = client.paused_until > Time(0) && self.now < client.paused_until + self.run.session_timeout * 2 / 3;
        let is_running = !is_misled && self.run.phase != Phase::Abandoned;
        let is_connected = matches!(client.state, ClientState::Connected(_)) && self.now < self.gives_up_at(client);
        is_running && is_connected && client.session.as_ref().is_some_and(is_current)
    }

    fn connect(&mut self, index: usize) {
        let node = self.rng.below(self.nodes.len() as u64) as usize;
        let connection = self.open_connection(index, node);
        let client = &mut self.run.clients[index];
        (client.state, client.sent_at, client.received_at) = (ClientState::Connecting(connection), self.now, self.now);
        let message = ClientMessage::Connect(client.session.clone(), client.seen_zxid);
        self.send_to_server(connection, message);
    }

    fn establish(&mut self, index: usize, connection: usize, session: Session) {
        let client = &mut self.run.clients[index];
        (client.state, client.session) = (ClientState::Connected(connection), Some(session));
        let set_watches = (!client.watches.0.is_empty()).then(|| Request::SetWatches(client.seen_zxid, client.watches.0.clone()));
        let requests = client.knows_password.then_some(Request::Authenticate).into_iter().chain(set_watches);
        requests.for_each(|request| self.send_request(index, request));
        let member = self.run.group.configuration.member_by_name(&node_name(self.run.connections[connection].node));
        self.coverage.extend(member.filter(|member| !member.role.votes()).map(|_| "client of an observer"));
    }

    fn handle_reply(&mut self, index: usize, Reply { zxid, outcome, .. }: Reply) -> Result<(), Violation> {
        let client = &mut self.run.clients[index];
        let request = client.pending_requests.pop_front().expect("the ledger has matched the reply with a request");
        client.seen_zxid = zxid;
        client.watches.handle_reply(&request, &outcome);
        client.has_recovered |= self.run.phase == Phase::Recovery && request.is_transaction();
        match (request, outcome) {
            (Request::Close, _) => {
                client.forget_session(false);
                self.disconnect(index);
            }
            (Request::Write(Write::Create { .. }), Outcome::Created { path, .. }) if path == LOCK_PATH => self.acquire_lock(index)?,
            _ => {}
        }
        Ok(())
    }

    /// Two clients that believe themselves connected never both hold the lock.
    fn acquire_lock(&mut self, index: usize) -> Result<(), Violation> {
        // A client that is closing its session has released its locks.
        self.run.clients[index].holds_lock = !self.run.clients[index].pending_requests.contains(&Request::Close);
        self.coverage.insert("lock acquired");
        match self.run.clients.iter().filter(|client| client.holds_lock && self.believes_connected(client)).count() {
            0 | 1 => Ok(()),
            _ => Err(Violation::new("lock", format!("c{index} acquires the lock while another connected client holds it"))),
        }
    }

    fn check_timeout(&mut self, index: usize) -> Result<(), Violation> {
        let client = &self.run.clients[index];
        if client.connection().is_none() || self.now < self.gives_up_at(client) {
            return Ok(());
        }
        self.coverage.insert("client gave up");
        self.lose_connection(index, "times out")
    }

    fn lose_connection(&mut self, index: usize, reason: &str) -> Result<(), Violation> {
        self.note_client(index, &format!("loses its connection, which {reason}"));
        self.disconnect(index);
        match self.run.phase {
            Phase::Idle { settled_at } if self.now < settled_at => self.run.phase = Phase::Recovery,
            Phase::Idle { .. } => {
                return Err(Violation::new("stability", format!("without any fault, the connection of c{index} {reason}")));
            }
            _ => {}
        }
        Ok(())
    }

    fn gives_up_at(&self, client: &Client) -> Time {
        let thirds = if matches!(client.state, ClientState::Connecting(_)) { 1 } else { 2 };
        client.received_at + self.run.session_timeout * thirds / 3
    }

    fn ping_at(&self, client: &Client) -> Time {
        client.sent_at + self.run.session_timeout / 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{run::generate, world::TreeRun};

    #[test]
    fn session_of_a_paused_client_may_expire_while_it_reads_old_frames() {
        let script = generate(&concur_simulator::Options::new(concur_decision::registry()[0]), 0);
        let mut world = World::with_mode(TreeRun::new(&script), &script.schedule);
        let session = Some(Session { id: 7, password: Default::default() });
        world.run.clients[0] = Client { session, state: ClientState::Connected(0), received_at: world.now, ..Client::default() };
        assert_eq!(world.check_expiry(0, 7).unwrap_err().kind, "early expiry");
        world.run.clients[0].paused_until = world.now;
        assert_eq!(world.check_expiry(0, 7), Ok(()));
    }
}
