//! A client's connection and session, with the timers of ZooKeeper's Java client (`ClientCnxn`).
//!
//! It pings after a third of the session timeout without sending, and gives up a connection after two thirds without receiving. It then
//! fails its outstanding requests, resumes the session at another member, and sets its watches again.

use crate::checkers::ledger::Violation;
use crate::tree::client_state::{Client, ClientState};
use crate::tree::connection::ClientMessage;
use crate::tree::request::{Reply, Request, Response, Session};
use crate::tree::wire::reserved_xid;
use crate::tree::workload::LOCK_PATH;
use crate::tree::world::{Event, Phase, World, node_name};
use concur_core::Time;
use concur_tree::{Outcome, TreeError, Write};

impl World {
    pub(super) fn wake_client(&mut self, index: usize) -> Result<(), Violation> {
        let (now, client) = (self.now, &mut self.clients[index]);
        if self.phase == Phase::Abandoned || client.wake_at.take_if(|at| *at <= now).is_none() {
            return Ok(());
        }
        if now >= client.paused_until {
            self.check_timeout(index)?;
            let client = &self.clients[index];
            match client.state {
                ClientState::Disconnected if now >= client.acts_at => self.connect(index),
                ClientState::Connected(_) if now >= client.acts_at => self.clients[index].acts_at = now + self.act(index),
                ClientState::Connected(_) if now >= self.ping_at(client) => self.send_request(index, Request::Ping),
                _ => {}
            }
        }
        self.schedule_client(index);
        Ok(())
    }

    /// Wakes a client at its next deadline.
    pub(super) fn schedule_client(&mut self, index: usize) {
        let client = &self.clients[index];
        let at = match client.state {
            ClientState::Disconnected => client.acts_at,
            ClientState::Connecting(_) => self.gives_up_at(client),
            ClientState::Connected(_) => self.gives_up_at(client).min(client.acts_at).min(self.ping_at(client)),
        };
        let at = at.max(client.paused_until).max(self.now);
        if client.wake_at.is_none_or(|planned_at| at < planned_at) {
            self.clients[index].wake_at = Some(at);
            self.queue.push(at, Event::WakeClient(index));
        }
    }

    /// Handles a frame, or with `None` the end of the stream.
    pub(super) fn handle_response(&mut self, index: usize, connection: usize, response: Option<Response>) -> Result<(), Violation> {
        if self.phase == Phase::Abandoned {
            return Ok(());
        }
        self.check_timeout(index)?;
        let client = &mut self.clients[index];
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

    pub(super) fn send_request(&mut self, index: usize, request: Request) {
        let client = &mut self.clients[index];
        let ClientState::Connected(connection) = client.state else { return };
        (client.last_xid, client.sent_at) = (client.last_xid + 1, self.now);
        client.pending_requests.extend((!request.is_unordered()).then(|| request.clone()));
        let xid = reserved_xid(&request).unwrap_or(client.last_xid);
        self.send_to_server(connection, ClientMessage::Request(xid, request));
    }

    pub(super) fn disconnect(&mut self, index: usize) {
        let backoff = self.random_millis(0, 150);
        let client = &mut self.clients[index];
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
    pub(super) fn check_expiry(&mut self, session: u64) -> Result<(), Violation> {
        self.note(|_| format!("session {session:x} expires"));
        let has_session = |client: &Client| client.session.as_ref().is_some_and(|own| own.id == session);
        match self.clients.iter().position(|client| has_session(client) && self.believes_connected(client)) {
            Some(index) => Err(Violation::new("early expiry", format!("session {session:x} expires while c{index} is connected"))),
            None => Ok(()),
        }
    }

    /// After a restore, the frames of stopped servers may still be on their way.
    fn believes_connected(&self, client: &Client) -> bool {
        let is_current = |session: &Session| !self.ledger.is_revoked(session.id);
        // After a pause, a client takes the frames in its buffer for signs of life. No server can prevent that.
        let is_misled = client.paused_until > Time(0) && self.now < client.paused_until + self.parameters.session_timeout * 2 / 3;
        let is_running = !is_misled && self.phase != Phase::Abandoned;
        let is_connected = matches!(client.state, ClientState::Connected(_)) && self.now < self.gives_up_at(client);
        is_running && is_connected && client.session.as_ref().is_some_and(is_current)
    }

    fn connect(&mut self, index: usize) {
        let node = self.rng.below(self.nodes.len() as u64) as usize;
        let connection = self.open_connection(index, node);
        let client = &mut self.clients[index];
        (client.state, client.sent_at, client.received_at) = (ClientState::Connecting(connection), self.now, self.now);
        let message = ClientMessage::Connect(client.session.clone(), client.seen_zxid);
        self.send_to_server(connection, message);
    }

    fn establish(&mut self, index: usize, connection: usize, session: Session) {
        let client = &mut self.clients[index];
        (client.state, client.session) = (ClientState::Connected(connection), Some(session));
        let set_watches = (!client.watches.0.is_empty()).then(|| Request::SetWatches(client.seen_zxid, client.watches.0.clone()));
        let requests = client.knows_password.then_some(Request::Authenticate).into_iter().chain(set_watches);
        requests.for_each(|request| self.send_request(index, request));
        let member = self.configuration.member_by_name(&node_name(self.connections[connection].node));
        self.ledger.coverage.extend(member.filter(|member| !member.role.votes()).map(|_| "client of an observer"));
    }

    fn handle_reply(&mut self, index: usize, Reply { zxid, outcome, .. }: Reply) -> Result<(), Violation> {
        let client = &mut self.clients[index];
        let request = client.pending_requests.pop_front().expect("the ledger has matched the reply with a request");
        client.seen_zxid = zxid;
        client.watches.handle_reply(&request, &outcome);
        client.has_recovered |= self.phase == Phase::Recovery && request.is_transaction();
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
        self.clients[index].holds_lock = !self.clients[index].pending_requests.contains(&Request::Close);
        self.cover("lock acquired");
        match self.clients.iter().filter(|client| client.holds_lock && self.believes_connected(client)).count() {
            0 | 1 => Ok(()),
            _ => Err(Violation::new("lock", format!("c{index} acquires the lock while another connected client holds it"))),
        }
    }

    fn check_timeout(&mut self, index: usize) -> Result<(), Violation> {
        let client = &self.clients[index];
        if client.connection().is_none() || self.now < self.gives_up_at(client) {
            return Ok(());
        }
        self.cover("client gave up");
        self.lose_connection(index, "times out")
    }

    fn lose_connection(&mut self, index: usize, reason: &str) -> Result<(), Violation> {
        self.note(|_| format!("the connection of c{index} {reason}"));
        self.disconnect(index);
        match self.phase {
            Phase::Idle { settled_at } if self.now < settled_at => self.phase = Phase::Recovery,
            Phase::Idle { .. } => {
                return Err(Violation::new("stability", format!("without any fault, the connection of c{index} {reason}")));
            }
            _ => {}
        }
        Ok(())
    }

    fn gives_up_at(&self, client: &Client) -> Time {
        let thirds = if matches!(client.state, ClientState::Connecting(_)) { 1 } else { 2 };
        client.received_at + self.parameters.session_timeout * thirds / 3
    }

    fn ping_at(&self, client: &Client) -> Time {
        client.sent_at + self.parameters.session_timeout / 3
    }
}
