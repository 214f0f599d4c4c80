//! Checks each response of a connection against ZooKeeper's guarantees.
//!
//! The checker sits at the server's end of the connection. A request counts from its arrival and a response from its departure, which is
//! the strictest view that a client can have.

use crate::tree::ledger::{Ledger, SessionState};
use crate::tree::request::{Reply, Request, Response, WatchKind};
use crate::tree::watches::EventChecker;
use concur_base::Time;
use concur_simulator::Violation;
use concur_tree::{Outcome, TreeError, Zxid};
use std::collections::VecDeque;

/// What a connection has requested and seen.
#[derive(Debug, Default)]
pub(super) struct ConnectionHistory {
    /// The session that it wants to resume, or that it was given.
    pub(super) session: Option<u64>,
    pub(super) is_established: bool,
    pub(super) is_closed: bool,
    is_authenticated: bool,
    /// The highest zxid that its client has seen, here or on an earlier connection of the session.
    seen_zxid: Zxid,
    connected_at: Time,
    /// The unanswered requests, except pings and authentication.
    pending_requests: VecDeque<PendingRequest>,
    /// The transactions that are not applied yet, each with whether the connection was authenticated.
    pub(super) unapplied_requests: VecDeque<(Request, bool)>,
    /// The zxids of the others.
    pub(super) applied_zxids: Vec<Zxid>,
    events: EventChecker,
}

#[derive(Debug)]
struct PendingRequest {
    xid: i32,
    request: Request,
    is_authenticated: bool,
    arrived_at: Time,
    /// The highest zxid that any client had been sent by then.
    revealed_zxid: Zxid,
    /// The number of the connection's earlier transactions.
    transactions_before: usize,
}

impl ConnectionHistory {
    /// The request that the next ordinary reply must answer.
    pub(super) fn oldest_request(&self) -> Option<&Request> {
        self.pending_requests.front().map(|pending| &pending.request)
    }
}

impl Ledger {
    pub(super) fn record_connect(&mut self, connection: usize, session: Option<u64>, seen_zxid: Zxid, now: Time) {
        let history = &mut self.connections[connection];
        (history.session, history.seen_zxid, history.connected_at) = (session, seen_zxid, now);
    }

    pub(super) fn record_request(&mut self, connection: usize, xid: i32, request: Request, now: Time) {
        let history = &mut self.connections[connection];
        history.is_authenticated |= request == Request::Authenticate;
        let (is_authenticated, revealed_zxid) = (history.is_authenticated, self.revealed_zxid);
        let transactions_before = history.applied_zxids.len() + history.unapplied_requests.len();
        if request.is_transaction() {
            history.unapplied_requests.push_back((request.clone(), is_authenticated));
        }
        if !request.is_unordered() {
            let pending = PendingRequest { xid, request, is_authenticated, arrived_at: now, revealed_zxid, transactions_before };
            history.pending_requests.push_back(pending);
        }
    }

    pub(super) fn check_response(&mut self, connection: usize, response: &Response, now: Time) -> Result<(), Violation> {
        match response {
            Response::Connected(None) => return self.check_expiry_notice(connection),
            Response::Reply(Reply { outcome: Outcome::Failed(TreeError::SessionExpired), .. }) => {
                self.connections[connection].pending_requests.pop_front();
                return self.check_expiry_notice(connection);
            }
            Response::Connected(Some(session)) => self.check_established(connection, session.id)?,
            Response::Reply(reply) => self.check_reply(connection, reply)?,
            Response::Event(zxid, event) => {
                let history = &mut self.connections[connection];
                history.events.check_event(*zxid, event, &self.transactions, history.is_authenticated)?;
                self.revealed_zxid = self.revealed_zxid.max(zxid.unwrap_or_default());
                self.coverage.insert(if zxid.is_some() { "event" } else { "event from setWatches" });
            }
            Response::Acknowledgement => {}
        }
        // A client relies on its session for two thirds of the timeout after any frame.
        self.promise(connection, now + self.session_timeout * 2 / 3)
    }

    fn promise(&mut self, connection: usize, until: Time) -> Result<(), Violation> {
        match self.connections[connection].session.and_then(|session| self.sessions.get_mut(&session)) {
            Some(session) if matches!(session.state, SessionState::Open | SessionState::Closed) => {
                session.promised_until = session.promised_until.max(until);
                Ok(())
            }
            _ => Err(Violation::new("session", "the server still answers after the session has ended")),
        }
    }

    fn check_expiry_notice(&mut self, connection: usize) -> Result<(), Violation> {
        let state = self.connections[connection].session.and_then(|session| self.sessions.get(&session)).map(|session| session.state);
        self.coverage.insert(match state {
            None | Some(SessionState::Open) => return Err(Violation::new("session", "the server calls an open session expired")),
            Some(SessionState::Revoked) => "session revoked by a restore",
            Some(_) => "client told of its expiry",
        });
        Ok(())
    }

    fn check_established(&mut self, connection: usize, id: u64) -> Result<(), Violation> {
        let history = &mut self.connections[connection];
        match history.session.replace(id) {
            Some(requested) if requested != id => return Err(Violation::new("session", format!("{requested:x} is resumed as {id:x}"))),
            requested => self.coverage.extend(requested.map(|_| "session resumed")),
        }
        history.is_established = true;
        let promised_until = history.connected_at + self.session_timeout;
        self.sessions.entry(id).and_modify(|session| session.newest_connection = session.newest_connection.max(connection));
        self.promise(connection, promised_until)
    }

    fn check_reply(&mut self, connection: usize, Reply { xid, zxid, outcome }: &Reply) -> Result<(), Violation> {
        let (history, zxid) = (&mut self.connections[connection], *zxid);
        let Some(pending) = history.pending_requests.pop_front().filter(|pending| pending.xid == *xid) else {
            return Err(Violation::new("order", format!("the reply to request {xid} is out of turn")));
        };
        let request = &pending.request;
        let violation = |kind, reason: String| Err(Violation::new(kind, format!("{request:x?} is answered at {zxid:x?}, {reason}")));
        if zxid < history.seen_zxid {
            return violation("zxid", format!("but the client has seen {:x?}", history.seen_zxid));
        }
        if zxid < self.history_zxid_min {
            return violation("zxid", "but a client has seen that zxid or a higher one before the restore".into());
        }
        if *request == Request::Sync && zxid < pending.revealed_zxid {
            return violation("stale sync", format!("but a client had seen {:x?} before", pending.revealed_zxid));
        }
        let Ok(index) = self.transactions.binary_search_by_key(&zxid, |transaction| transaction.zxid) else {
            return violation("zxid", "which no transaction has".into());
        };
        let shown = &self.transactions[index];
        let shown_count = history.applied_zxids.partition_point(|applied| *applied <= zxid);
        let expected_count = pending.transactions_before + usize::from(request.is_transaction());
        if shown_count != expected_count || request.is_transaction() && history.applied_zxids.get(expected_count - 1) != Some(&zxid) {
            return violation("order", format!("after {shown_count} of the connection's transactions instead of {expected_count}"));
        }
        let expected = match request {
            Request::Read { kind, path, .. } => &shown.model.read(*kind, path, pending.is_authenticated),
            _ if request.is_transaction() => &shown.outcome,
            _ => &Outcome::Done,
        };
        if outcome != expected {
            return violation("result", format!("with {outcome:x?} instead of {expected:x?}"));
        }
        history.events.check_reply((request, outcome), shown, &self.transactions, history.is_authenticated)?;
        (history.seen_zxid, self.revealed_zxid, self.reply_count) = (zxid, self.revealed_zxid.max(zxid), self.reply_count + 1);

        let is_overtaken = history.applied_zxids.len() > expected_count;
        self.coverage.extend(history.events.has_withheld_event.then_some("event withheld by an ACL"));
        self.coverage.extend(match (request, outcome) {
            (Request::Read { .. }, _) if is_overtaken => Some("read between pipelined writes"),
            (Request::Read { .. }, _) if zxid < pending.revealed_zxid => Some("stale local read"),
            (Request::Sync, _) => Some("sync"),
            (Request::SetWatches(_, watches), _) if watches.iter().any(|watch| watch.kind == WatchKind::Recursive) => {
                Some("recursive watch set again")
            }
            (_, Outcome::Failed(TreeError::NoAuth)) => Some("denied by an ACL"),
            (_, Outcome::Multi(_)) => Some("multi"),
            (_, Outcome::MultiFailed { index: 1.., .. }) => Some("multi rolled back"),
            (_, Outcome::Created { path, .. }) if path.ends_with(|c: char| c.is_ascii_digit()) => Some("sequential node"),
            _ => None,
        });
        if request.is_transaction() { self.promise(connection, pending.arrived_at + self.session_timeout) } else { Ok(()) }
    }
}
