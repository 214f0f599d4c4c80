//! The ledger has the group's one sequence of transactions, and the model's state after each.
//!
//! The first replica to apply a transaction decides its place. The ledger checks that the place is allowed, and computes the effect from
//! the client's own request.

use crate::tree::machine::{Cause, Step};
use crate::tree::model::{Context, Model, Trigger};
use crate::tree::ordering::ConnectionHistory;
use crate::tree::request::Request;
use bytes::Bytes;
use concur_base::{Time, Wire};
use concur_simulator::{ApplyRecord, ChainHistory, Violation, chain_divergence};
use concur_tree::{Command, JournalEntry, JournalEvent, Operation, Outcome, Reply, TreeError, Zxid};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) struct Ledger {
    /// The transactions of the current history, after an entry for the empty tree.
    pub(super) transactions: Vec<Transaction>,
    chains: ChainHistory,
    pub(super) connections: Vec<ConnectionHistory>,
    /// The connection for which each command was proposed.
    pub(super) origins: BTreeMap<Bytes, usize>,
    pub(super) sessions: BTreeMap<u64, SessionHistory>,
    pub(super) session_timeout: Duration,
    /// The highest zxid that any client was sent, in any history.
    pub(super) revealed_zxid: Zxid,
    /// The lowest zxid that clients may be sent: one above all that they were sent before the last restore.
    pub(super) history_zxid_min: Zxid,
    /// The sessions that have expired since the clients were last asked about them.
    pub(super) expired_sessions: Vec<u64>,
    pub(super) reply_count: u64,
    pub(super) coverage: BTreeSet<&'static str>,
}

pub(super) struct Transaction {
    pub(super) zxid: Zxid,
    pub(super) model: Model,
    pub(super) triggers: Vec<Trigger>,
    /// The outcome that its client must get.
    pub(super) outcome: Outcome,
}

#[derive(Debug, Default)]
pub(super) struct SessionHistory {
    pub(super) state: SessionState,
    /// The newest connection on which a server has confirmed it.
    pub(super) newest_connection: usize,
    /// The time until which the servers' responses entitle its client to rely on it.
    pub(super) promised_until: Time,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum SessionState {
    #[default]
    Open,
    Closed,
    Expired,
    /// It was opened before a restore.
    Revoked,
}

impl Ledger {
    pub(super) fn new(session_timeout: Duration) -> Self {
        Self {
            transactions: vec![Transaction { zxid: Zxid(0), model: Model::new(), triggers: Vec::new(), outcome: Outcome::Done }],
            chains: ChainHistory::default(),
            connections: Vec::new(),
            origins: BTreeMap::new(),
            sessions: BTreeMap::new(),
            session_timeout,
            revealed_zxid: Zxid(0),
            history_zxid_min: Zxid(0),
            expired_sessions: Vec::new(),
            reply_count: 0,
            coverage: BTreeSet::new(),
        }
    }

    pub(super) fn latest(&self) -> &Transaction {
        self.transactions.last().expect("the empty tree has an entry")
    }

    pub(super) fn is_revoked(&self, session: u64) -> bool {
        self.sessions.get(&session).is_some_and(|session| session.state == SessionState::Revoked)
    }

    /// All replicas apply the same commands in the same order, with the same replies, also after a restart.
    pub(super) fn record_applied(&mut self, record: &ApplyRecord) -> Result<(), Violation> {
        if self.chains.record(record).map_err(chain_divergence)? {
            self.coverage.extend(match Reply::from_bytes(&record.reply).map(|reply| reply.outcome) {
                Ok(Outcome::Failed(TreeError::OutOfOrder)) => Some("command behind a gap rejected"),
                Ok(Outcome::Failed(TreeError::SessionMoved)) => Some("command of an old connection rejected"),
                Ok(Outcome::Failed(TreeError::SessionExpired))
                    if matches!(Command::from_bytes(&record.body), Ok(Command::InSession { .. })) =>
                {
                    Some("command of an ended session rejected")
                }
                _ => None,
            });
        }
        Ok(())
    }

    /// Appends the transactions of a step, unless another replica was first.
    pub(super) fn record_step(&mut self, Step { zxid, cause }: Step, now: Time) -> Result<(), Violation> {
        if zxid <= self.latest().zxid {
            return Ok(());
        }
        match cause {
            Cause::Command { body, reply } => self.record_command(zxid, &body, &reply),
            Cause::Time(entries) => entries.chunk_by(|a, b| a.zxid == b.zxid).try_for_each(|entries| self.record_removal(&entries[0], now)),
        }
    }

    /// Forgets what a backup lacks, and revokes all sessions.
    pub(super) fn restore(&mut self, zxid: Zxid, command_count: u64) {
        self.coverage.extend((zxid < self.revealed_zxid).then_some("restore behind a client"));
        self.history_zxid_min = Zxid(self.revealed_zxid.0 + 1);
        self.transactions.retain(|transaction| transaction.zxid <= zxid);
        self.chains.truncate(command_count);
        for session in self.sessions.values_mut() {
            *session = SessionHistory { state: SessionState::Revoked, ..SessionHistory::default() };
        }
    }

    fn record_command(&mut self, zxid: Zxid, body: &Bytes, reply: &Bytes) -> Result<(), Violation> {
        let (mut model, mut context) = (self.latest().model.clone(), Context::new(zxid));
        let command = Command::from_bytes(body).expect("the server proposes valid commands");
        let outcome = match (command, Reply::from_bytes(reply).map(|reply| reply.outcome)) {
            (Command::OpenSession { .. }, Ok(Outcome::Session { session, .. })) => {
                if self.sessions.insert(session.0, SessionHistory::default()).is_some() {
                    return Err(Violation::new("session", format!("the session id {:x} is used again", session.0)));
                }
                model.sessions.insert(session.0);
                Outcome::Done
            }
            (Command::InSession { operation, .. }, _) => {
                let request = self.take_request(self.origins[body], operation, &mut context)?;
                match &request {
                    Request::Write(write) => model.write(write, &mut context),
                    Request::Multi(writes) => model.multi(writes, &mut context),
                    _ => {
                        self.sessions.entry(context.session).or_default().state = SessionState::Closed;
                        self.coverage.insert("session closed");
                        model.end_session(context.session, &mut context);
                        Outcome::Done
                    }
                }
            }
            (Command::RecordHistory(_) | Command::PublishEnsemble { .. }, _) => Outcome::Done,
            (command, _) => return Err(Violation::new("zxid", format!("{command:x?} takes a zxid, but is no transaction"))),
        };
        self.transactions.push(Transaction { zxid, model, triggers: context.triggers, outcome });
        Ok(())
    }

    /// A transaction must be the next one of its connection, which must be the newest one of an open session.
    fn take_request(&mut self, connection: usize, operation: Operation, context: &mut Context) -> Result<Request, Violation> {
        let history = &mut self.connections[connection];
        let (session, zxid) = (history.session.unwrap_or(0), context.zxid);
        let violation = |kind, reason| Err(Violation::new(kind, format!("connection {connection}: {zxid:x?} is applied {reason}")));
        match self.sessions.get(&session) {
            Some(SessionHistory { state: SessionState::Open, newest_connection, .. }) if *newest_connection > connection => {
                return violation("order", format!("after its session has moved to connection {newest_connection}"));
            }
            Some(SessionHistory { state: SessionState::Open, .. }) => {}
            _ => return violation("session", "although its session has ended".to_owned()),
        }
        let request = match operation {
            Operation::Write(write) => Request::Write(write),
            Operation::Multi(writes) => Request::Multi(writes),
            Operation::CloseSession => Request::Close,
            other => return violation("zxid", format!("for {other:?}, which is no transaction")),
        };
        let Some((next, is_authenticated)) = history.unapplied_requests.pop_front() else {
            return violation("order", format!("for {request:?}, which is not outstanding"));
        };
        if next != request {
            return violation("order", format!("for {request:?}, but the next request is {next:?}"));
        }
        history.applied_zxids.push(zxid);
        (context.session, context.is_authenticated) = (session, is_authenticated);
        self.coverage.extend(history.is_closed.then_some("write applied after its connection closed"));
        Ok(next)
    }

    /// Records an expiry or the removal of a container, given its first journal entry.
    fn record_removal(&mut self, entry: &JournalEntry, now: Time) -> Result<(), Violation> {
        let (mut model, mut context) = (self.latest().model.clone(), Context::new(entry.zxid));
        match &entry.event {
            JournalEvent::SessionEnded { session } => {
                let history = self.sessions.entry(session.0).or_default();
                if now < history.promised_until {
                    let message = format!("session {:x} expires {:?} too early", session.0, history.promised_until.since(now));
                    return Err(Violation::new("early expiry", message));
                }
                if history.state == SessionState::Open {
                    history.state = SessionState::Expired;
                    self.expired_sessions.push(session.0);
                }
                model.end_session(session.0, &mut context);
                self.coverage.insert(if context.triggers.is_empty() { "session expired" } else { "ephemeral node expired" });
            }
            JournalEvent::Deleted { path, .. } if model.collect_container(path, &mut context) => {
                self.coverage.insert("container removed");
            }
            event => return Err(Violation::new("result", format!("time alone causes {event:?}"))),
        }
        self.transactions.push(Transaction { zxid: entry.zxid, model, triggers: context.triggers, outcome: Outcome::Done });
        Ok(())
    }
}
