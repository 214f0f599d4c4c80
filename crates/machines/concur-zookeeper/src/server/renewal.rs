//! Proposes the renewals of sessions, and fires the timers of connections. [`liveness`](super::liveness) has the rules.

use super::Server;
use super::connection::Connection;
use super::context::{Context, Proposal, Renewals};
use super::liveness::NEVER;
use crate::{CloseReason, ConnectionId, Effect, ServerConfig};
use concur_base::Time;
use concur_tree::{Command, Outcome, Tree};
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of sessions in one command, which keeps it far below the size limit of commands.
const RENEWAL_SESSIONS_MAX: usize = 8192;

/// With a shorter session timeout, even a ping cannot afford to wait for a tick.
const PATIENT_TIMEOUT_MS_MIN: u32 = 2000;

impl Connection {
    /// Records a committed renewal, and sends the held frames if it opens the gate.
    pub(super) fn confirm_renewal(&mut self, proposed_at: Time, context: &mut Context) {
        let liveness = &mut self.liveness;
        liveness.renewed_at = liveness.renewed_at.max(proposed_at);
        if liveness.is_gate_open(context.now) {
            liveness.waiting_since = (liveness.last_request_at > liveness.renewed_at).then_some(context.now);
            self.release_held_frames(context);
        }
    }

    /// Asks for a renewal, because a request or its reply waits at the closed gate.
    pub(super) fn await_renewal(&mut self, is_ping: bool, context: &mut Context) {
        self.liveness.waiting_since.get_or_insert(context.now);
        if self.liveness.renewal_due_at() <= context.now {
            let renewals = &mut context.shared.renewals;
            renewals.due.insert(self.id);
            renewals.is_urgent |= !is_ping || self.liveness.timeout_ms < PATIENT_TIMEOUT_MS_MIN;
        }
    }

    pub(super) fn next_deadline(&self, config: &ServerConfig) -> Time {
        match self.session() {
            Some(_) => self.liveness.renewal_due_at().min(self.liveness.wait_ends_at()).min(self.liveness.idle_at()),
            None => self.accepted_at + Duration::from_millis(config.handshake_timeout_ms.into()),
        }
    }

    fn handle_timer(&mut self, context: &mut Context) -> Result<(), CloseReason> {
        let (now, config) = (context.now, &context.shared.config);
        self.wake_at = NEVER;
        self.pipeline.release_memory();
        if self.next_deadline(config) > now {
            Ok(())
        } else if self.session().is_none() {
            Err(CloseReason::HandshakeTimeout { limit_ms: config.handshake_timeout_ms })
        } else if self.liveness.wait_ends_at() <= now {
            Err(CloseReason::RenewalTimeout)
        } else if self.liveness.idle_at() <= now {
            Err(CloseReason::Idle { limit_ms: self.liveness.timeout_ms })
        } else {
            self.liveness.listed_at = now;
            context.shared.renewals.due.insert(self.id);
            Ok(())
        }
    }
}

impl Renewals {
    pub(super) fn is_due(&self) -> bool {
        !self.due.is_empty() || !self.departed.is_empty()
    }

    /// Makes sure that a session lives for a whole timeout after its last request, although its connection is gone.
    pub(super) fn add_departed(&mut self, connection: &Connection) {
        let liveness = &connection.liveness;
        if let Some(session) = connection.session()
            && liveness.last_request_at > liveness.renewed_at.max(liveness.listed_at)
        {
            self.departed.push((session.id, session.generation));
        }
    }

    /// The next tick tries again. The connections are closed only if their wait ends first.
    pub(super) fn handle_refusal(&mut self, connections: Vec<ConnectionId>) {
        self.inflight_count -= 1;
        self.due.extend(connections);
    }
}

impl Server {
    pub(super) fn fire_timers(&mut self, tree: &Tree, now: Time, out: &mut Vec<Effect>) {
        let due: Vec<_> = self.timers.range(..=(now, ConnectionId(u64::MAX))).copied().collect();
        for timer in due {
            self.timers.remove(&timer);
            self.update(timer.1, tree, now, out, Connection::handle_timer);
        }
    }

    /// Proposes renewals ahead of the tick, but only one command at a time.
    pub(super) fn propose_urgent_renewals(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.shared.renewals.is_urgent && self.shared.renewals.inflight_count == 0 {
            self.propose_renewals(now, out);
        }
    }

    pub(super) fn propose_renewals(&mut self, now: Time, out: &mut Vec<Effect>) {
        let renewals = &mut self.shared.renewals;
        renewals.is_urgent = false;
        // A rejection names only the session, so a session that is back must not be listed with its old generation too.
        let departed = renewals.departed.drain(..).filter(|(session, _)| !self.shared.sessions.contains_key(session));
        let mut listed: Vec<_> = departed.map(|session| (session, None)).collect();
        for id in std::mem::take(&mut renewals.due) {
            if let Some(connection) = self.connections.get_mut(&id)
                && let Some(session) = connection.session()
            {
                connection.liveness.listed_at = now;
                listed.push(((session.id, session.generation), Some(id)));
            }
        }
        for chunk in listed.chunks(RENEWAL_SESSIONS_MAX) {
            let command = Command::RenewSessions(chunk.iter().map(|&(session, _)| session).collect());
            let connections = chunk.iter().filter_map(|&(_, connection)| connection).collect();
            self.shared.propose(&command, Proposal::Renewal { connections, proposed_at: now }, out);
            self.shared.renewals.inflight_count += 1;
        }
    }

    pub(super) fn handle_renewal(
        &mut self,
        connections: &[ConnectionId],
        proposed_at: Time,
        outcome: Outcome,
        tree: &Tree,
        now: Time,
        out: &mut Vec<Effect>,
    ) {
        let Outcome::Renewed { rejected } = outcome else { return self.shared.renewals.handle_refusal(connections.to_vec()) };
        self.shared.renewals.inflight_count -= 1;
        let rejected = BTreeSet::from_iter(rejected);
        for &id in connections {
            self.update(id, tree, now, out, |connection, context| {
                // The journal closes the connection of a session that has ended or moved, unless the connection is ending it.
                if connection.session().is_some_and(|session| rejected.contains(&session.id)) {
                    return Ok(());
                }
                connection.confirm_renewal(proposed_at, context);
                connection.advance(context)
            });
        }
    }
}
