//! `Server` holds one member's client connections. Its driver feeds it frames, replies and ticks, and performs its effects.
//!
//! | module | job |
//! | --- | --- |
//! | `connection` | one connection's state and its only output queue |
//! | `handshake`, `pending_logins` | open and resume sessions |
//! | `pipeline` | orders a connection's requests, and decides which go through the log |
//! | `translation` | converts between ZooKeeper's requests and the tree's operations |
//! | `local` | executes requests without the log |
//! | `liveness` | session renewals, the send gate and timeouts |
//! | `events`, `watches` | turn the tree's journal into watch events |
//! | `maintenance` | records the history, the ensemble and the settings in the tree |
//! | `auth`, `digest_md5` | identities |
//! | `four_letter_words`, `statistics` | monitoring |

mod auth;
mod connection;
mod context;
mod digest_md5;
mod events;
mod four_letter_words;
mod handshake;
mod liveness;
mod local;
mod maintenance;
mod pending_logins;
mod pipeline;
mod renewal;
mod statistics;
mod translation;
mod watches;

pub use four_letter_words::{FOUR_LETTER_WORDS, VERSION};
pub use handshake::password_hash;
pub use statistics::{RequestDetails, RequestRoute, ServedRequest, ServerStatistics};

use crate::{CloseReason, ConnectionId, Effect, MemberInfo, Peer, ProposalId, ReconfigError, ServerConfig};
use bytes::Bytes;
use concur_base::Time;
use concur_base::wire::Wire;
use concur_tree::{Reply, Tree};
use connection::Connection;
use context::{Context, Proposal, Shared};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// The interval at which the driver calls [`Server::tick`].
pub const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// ZooKeeper's client protocol for one member of one tree.
///
/// After each step of the replica, the driver passes all replies of that step to [`handle_reply`](Self::handle_reply) in the order in
/// which they were applied, and then calls [`after_apply`](Self::after_apply). Only [`handle_refusal`](Self::handle_refusal) may come
/// between. Calls that name an unknown connection or proposal are ignored.
pub struct Server {
    connections: BTreeMap<ConnectionId, Box<Connection>>,
    connections_by_address: BTreeMap<IpAddr, usize>,
    /// One entry for each connection, no later than its next deadline. A tick therefore visits only the connections that are due.
    timers: BTreeSet<(Time, ConnectionId)>,
    maintenance: maintenance::Maintenance,
    shared: Shared,
}

impl Server {
    /// A server without connections. It serves no client before [`set_member`](Self::set_member).
    pub fn new(config: ServerConfig, tree: &Tree) -> Self {
        Self {
            connections: BTreeMap::new(),
            connections_by_address: BTreeMap::new(),
            timers: BTreeSet::new(),
            maintenance: maintenance::Maintenance::default(),
            shared: Shared::new(config, tree),
        }
    }

    /// The settings.
    pub fn config(&self) -> &ServerConfig {
        &self.shared.config
    }

    /// The value of the last [`set_member`](Self::set_member).
    pub fn member(&self) -> &MemberInfo {
        &self.shared.member
    }

    /// Whether clients can establish sessions: the member serves, and the tree has recorded its history.
    pub fn is_serving(&self, tree: &Tree) -> bool {
        self.shared.is_serving(tree)
    }

    /// Updates the facts about the member. The driver calls it at the start and after every change.
    pub fn set_member(&mut self, member: MemberInfo, tree: &Tree, now: Time, out: &mut Vec<Effect>) {
        self.maintenance.has_new_settings |= member.settings != self.shared.member.settings;
        self.shared.member = member;
        self.shared.counters.started.get_or_insert(now);
        self.after_apply(tree, now, out);
    }

    /// Accepts a connection, or closes it if a limit is reached.
    pub fn handle_connect(&mut self, connection: ConnectionId, peer: Peer, now: Time, out: &mut Vec<Effect>) {
        self.handle_disconnect(connection);
        let config = &self.shared.config;
        let address = peer.address.ip().to_canonical();
        let from_address = self.connections_by_address.get(&address).copied().unwrap_or(0);
        let reached = |count: usize, limit: usize| (limit != 0 && count >= limit).then_some(limit);
        let refusal =
            reached(self.connections.len(), config.connections_max).map(|limit| CloseReason::TooManyConnections { limit }).or(reached(
                from_address,
                config.connections_per_address_max,
            )
            .map(|limit| CloseReason::TooManyConnectionsFromAddress { limit }));
        if let Some(reason) = refusal {
            self.shared.counters.rejected_connections += 1;
            return out.push(Effect::Close { connection, reason });
        }
        let state = Connection::new(connection, peer, config, now);
        self.connections_by_address.insert(address, from_address + 1);
        self.timers.insert((state.wake_at, connection));
        self.connections.insert(connection, Box::new(state));
    }

    /// Handles a frame without its length prefix.
    pub fn handle_frame(&mut self, connection: ConnectionId, frame: Bytes, tree: &Tree, now: Time, out: &mut Vec<Effect>) {
        self.emit_events(None, tree, now, out);
        self.update(connection, tree, now, out, |connection, context| connection.handle_frame(&frame, context));
        self.propose_urgent_renewals(now, out);
    }

    /// Whether a connection has a session that its client is not closing.
    pub fn has_open_session(&self, connection: ConnectionId) -> bool {
        self.connections.get(&connection).is_some_and(|state| state.session().is_some() && !state.pipeline.has_proposed_close())
    }

    /// Forgets a connection that the client or the driver has closed. Its session lives until it expires.
    pub fn handle_disconnect(&mut self, connection: ConnectionId) {
        if let Some(connection) = self.remove(connection) {
            self.shared.renewals.add_departed(&connection);
        }
    }

    /// Handles the reply to a proposed command. The tree may already have applied later commands.
    pub fn handle_reply(&mut self, id: ProposalId, reply: Bytes, tree: &Tree, now: Time, out: &mut Vec<Effect>) {
        let Some(reply) = Reply::from_bytes(&reply).ok().filter(|reply| reply.zxid <= tree.zxid()) else {
            return self.handle_refusal(id, now, out);
        };
        let Some(proposal) = self.shared.proposals.remove(&id) else { return };
        self.emit_events(Some(reply.zxid), tree, now, out);
        match proposal {
            Proposal::Connection { connection, proposed_at } => {
                self.update(connection, tree, now, out, |connection, context| connection.handle_reply(id, reply, proposed_at, context));
            }
            Proposal::Renewal { connections, proposed_at } => self.handle_renewal(&connections, proposed_at, reply.outcome, tree, now, out),
            Proposal::Maintenance(task) => self.maintenance.handle_reply(task),
        }
    }

    /// Handles a command that the replica refused, or whose outcome is unknown. Its connection is closed, because the connection's later
    /// commands must not be applied without it.
    pub fn handle_refusal(&mut self, id: ProposalId, _now: Time, out: &mut Vec<Effect>) {
        self.handle_refusal_with_reason(id, CloseReason::Refused, out);
    }

    /// Like [`handle_refusal`](Self::handle_refusal), for a driver that knows the cause.
    pub fn handle_refusal_with_reason(&mut self, id: ProposalId, reason: CloseReason, out: &mut Vec<Effect>) {
        match self.shared.proposals.remove(&id) {
            Some(Proposal::Connection { connection, .. }) => self.close(connection, reason, out),
            Some(Proposal::Renewal { connections, .. }) => self.shared.renewals.handle_refusal(connections),
            Some(Proposal::Maintenance(task)) => self.maintenance.handle_refusal(task),
            None => {}
        }
    }

    /// Handles the outcome of [`Effect::Reconfigure`]. After a success, the client's reply waits until `/zookeeper/config` is of the epoch
    /// in the last [`set_member`](Self::set_member), so the driver calls that first.
    pub fn handle_reconfigured(
        &mut self,
        id: ProposalId,
        result: Result<(), ReconfigError>,
        tree: &Tree,
        now: Time,
        out: &mut Vec<Effect>,
    ) {
        if let Some(Proposal::Connection { connection, .. }) = self.shared.proposals.remove(&id) {
            self.emit_events(None, tree, now, out);
            self.update(connection, tree, now, out, |connection, context| connection.handle_reconfigured(result, context));
        }
    }

    /// Sends the events of everything that the tree has applied, and executes the requests that waited for them.
    pub fn after_apply(&mut self, tree: &Tree, now: Time, out: &mut Vec<Effect>) {
        self.maintain(tree, out);
        self.emit_events(None, tree, now, out);
        for connection in std::mem::take(&mut self.shared.deferred) {
            self.update(connection, tree, now, out, Connection::advance);
        }
        self.propose_urgent_renewals(now, out);
    }

    /// Renews sessions and enforces timeouts. The driver calls it every [`TICK_INTERVAL`] while [`needs_ticks`](Self::needs_ticks).
    pub fn tick(&mut self, tree: &Tree, now: Time, out: &mut Vec<Effect>) {
        self.maintenance.handle_tick();
        self.after_apply(tree, now, out);
        self.fire_timers(tree, now, out);
        self.propose_renewals(now, out);
    }

    /// Whether a tick may have work.
    pub fn needs_ticks(&self) -> bool {
        !self.connections.is_empty() || self.shared.renewals.is_due() || self.maintenance.needs_ticks()
    }

    /// Closes all connections, because the member stops.
    pub fn close_all(&mut self, out: &mut Vec<Effect>) {
        self.close_where(CloseReason::Shutdown, out, |_| true);
    }

    /// Runs `action` on a connection. Closes the connection if it fails, and otherwise keeps its timer ahead of its deadline.
    fn update(
        &mut self,
        id: ConnectionId,
        tree: &Tree,
        now: Time,
        out: &mut Vec<Effect>,
        action: impl FnOnce(&mut Connection, &mut Context) -> Result<(), CloseReason>,
    ) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if let Err(reason) = action(connection, &mut Context { shared: &mut self.shared, tree, now, out }) {
            return self.close(id, reason, out);
        }
        let deadline = connection.next_deadline(&self.shared.config);
        if deadline < connection.wake_at {
            self.timers.remove(&(connection.wake_at, id));
            self.timers.insert((deadline, id));
            connection.wake_at = deadline;
        }
    }

    fn close(&mut self, connection: ConnectionId, reason: CloseReason, out: &mut Vec<Effect>) {
        if self.remove(connection).is_some() {
            out.push(Effect::Close { connection, reason });
        }
    }

    fn close_where(&mut self, reason: CloseReason, out: &mut Vec<Effect>, is_affected: impl Fn(&Connection) -> bool) {
        let affected: Vec<_> =
            self.connections.values().filter(|connection| is_affected(connection)).map(|connection| connection.id).collect();
        affected.into_iter().for_each(|connection| self.close(connection, reason, out));
    }

    fn remove(&mut self, id: ConnectionId) -> Option<Box<Connection>> {
        let mut connection = self.connections.remove(&id)?;
        while connection.pop_request(&mut self.shared.counters).is_some() {}
        self.timers.remove(&(connection.wake_at, id));
        self.shared.watches.remove_connection(id);
        if let Some(session) = connection.session() {
            self.shared.sessions.remove(&session.id);
        }
        let address = connection.peer.address.ip().to_canonical();
        if let Some(count @ 2..) = self.connections_by_address.remove(&address) {
            self.connections_by_address.insert(address, count - 1);
        }
        Some(connection)
    }
}
