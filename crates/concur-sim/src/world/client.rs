//! Clients: what each has to do, what it waits for, and the history that it remembers.

use crate::requests::OpId;
use crate::schedule;
use crate::schedule::{Act, Operation};
use crate::world::local::Asker;
use bytes::Bytes;
use concur_core::{Freshness, ReadToken, ReplicaId, SessionId, Time, Wire};
use concur_kv::{Answer, OpReply, Revision};
use concur_replica::Request;
use std::collections::BTreeMap;
use std::time::Duration;

/// A client's request on its way to a node.
#[derive(Debug, Clone)]
pub(crate) struct Sent {
    pub(crate) group: usize,
    pub(crate) by: Asker,
    pub(crate) attempt: u32,
    pub(crate) request: Request,
    /// Whether it may make the log grow.
    pub(crate) writes: bool,
    /// A query that the node's driver answers itself.
    pub(crate) query: Option<Bytes>,
}

/// What a client remembers of one operation.
#[derive(Debug, Clone)]
pub(crate) struct Event {
    pub(crate) id: OpId,
    pub(crate) operation: Operation,
    /// Its read level.
    pub(crate) level: Freshness,
    /// The client that passed on its token before this operation, and how many operations that client had done.
    pub(crate) handed: Option<(usize, usize)>,
    /// Whether the client waited for the answer before it went on.
    pub(crate) awaited: bool,
    pub(crate) invoked: Time,
    /// When the answer came, if it did, and from which machine.
    pub(crate) returned: Option<Time>,
    pub(crate) answered_by: ReplicaId,
    pub(crate) answer: Bytes,
    /// The query that was answered.
    pub(crate) query: Bytes,
}

#[derive(Debug)]
pub(crate) struct Client {
    /// Its number among those of all groups.
    pub(crate) index: usize,
    pub(crate) home: ReplicaId,
    pub(crate) moves: bool,
    pub(crate) wants_session: bool,
    pub(crate) session: Option<SessionId>,
    pub(crate) sessions: u64,
    /// The number of the next command in the session.
    pub(crate) number: u64,
    /// How many operations were begun before the first in the session.
    pub(crate) before_session: usize,
    pub(crate) operations: Vec<Operation>,
    pub(crate) next: usize,
    pub(crate) history: Vec<Event>,
    pub(crate) doing: Option<Doing>,
    /// The commands that it sent without waiting for the answer, by attempt, and where the history has them.
    pub(crate) unawaited: BTreeMap<u32, usize>,
    pub(crate) attempts: u32,
    /// The level of its weak reads.
    pub(crate) freshness: Freshness,
    /// What it has seen and written.
    pub(crate) token: ReadToken,
    /// Revisions of keys as seen last.
    pub(crate) seen: BTreeMap<u8, Revision>,
    pub(crate) progress: Time,
}

/// An operation under way.
#[derive(Debug)]
pub(crate) struct Doing {
    pub(crate) operation: Operation,
    pub(crate) id: OpId,
    /// The bytes of the command, the same in every attempt.
    pub(crate) command: Option<Bytes>,
    pub(crate) attempt: u32,
    pub(crate) failures: u32,
    pub(crate) node: ReplicaId,
    pub(crate) opening: Option<SessionId>,
    /// An attempt may have been applied, and nobody knows.
    pub(crate) doubtful: bool,
    pub(crate) query: Bytes,
}

impl Client {
    pub(crate) fn new(index: usize, client: &schedule::Client, keys: u8, election: Duration, freshness: Freshness) -> Self {
        let mut operations = client.operations.clone();
        // The healed tail: everyone writes and reads once more.
        for (number, act) in [(1 << 20, Act::Put), (1 << 20 | 1, Act::Get)] {
            operations.push(Operation { number, act, key: (index % usize::from(keys)) as u8, think: election, padding: 0 });
        }
        Self {
            index,
            home: client.home,
            moves: client.moves,
            wants_session: client.session,
            session: None,
            sessions: 0,
            number: 0,
            before_session: 0,
            operations,
            next: 0,
            history: Vec::new(),
            doing: None,
            unawaited: BTreeMap::new(),
            attempts: 0,
            freshness,
            token: ReadToken::default(),
            seen: BTreeMap::new(),
            progress: Time(0),
        }
    }

    /// The read level of an operation.
    pub(crate) fn level_of(&self, operation: &Operation) -> Freshness {
        match operation.act {
            Act::Peek => self.freshness,
            // Beside clients of strong reads alone there are some that read strongly now and then.
            Act::Get if self.freshness != Freshness::Eventual && operation.number % 2 == 1 && operation.number < 1 << 20 => self.freshness,
            _ => Freshness::Strong,
        }
    }

    /// How many of its operations are over.
    pub(crate) fn over(&self) -> usize {
        self.history.len() - usize::from(self.doing.is_some())
    }

    pub(crate) fn first_think(&self) -> Duration {
        self.operations[0].think
    }

    pub(crate) fn completed(&self) -> u64 {
        self.history.iter().filter(|event| event.returned.is_some()).count() as u64
    }

    pub(crate) fn is_done(&self) -> bool {
        self.next >= self.operations.len() && self.doing.is_none()
    }

    pub(crate) fn expect_progress(&mut self, now: Time) {
        self.progress = now;
    }

    /// Since when it has made no progress, and at what.
    pub(crate) fn waits_since(&self) -> Option<(Time, String)> {
        (!self.is_done()).then(|| {
            let what = self
                .doing
                .as_ref()
                .map_or("thinks".to_owned(), |doing| format!("{:?} {} at {}", doing.operation.act, doing.id, doing.node));
            (self.progress, what)
        })
    }

    /// The command of which this attempt is one, if it is one of the operation under way, or was sent without waiting.
    pub(crate) fn command_of(&self, attempt: u32) -> Option<OpId> {
        if let Some(&index) = self.unawaited.get(&attempt) {
            return Some(self.history[index].id);
        }
        let doing = self.doing.as_ref()?;
        (doing.attempt == attempt && doing.opening.is_none() && !doing.operation.act.is_read()).then_some(doing.id)
    }

    /// The session in which this attempt asks for a command, and what was asked for in it so far; `None` if it is none of the
    /// operation under way.
    pub(crate) fn session_of(&self, attempt: u32) -> Option<(SessionId, impl Iterator<Item = OpId>)> {
        self.command_of(attempt)?;
        Some((self.session?, self.history[self.before_session..].iter().map(|event| event.id)))
    }
}

impl Client {
    /// Takes the revisions of keys out of an answer, for the next swap.
    pub(crate) fn remember(&mut self, operation: &Operation, answer: &Bytes) {
        use concur_kv::Reply as Kv;
        let seen = match Kv::from_bytes(answer) {
            Ok(Kv::Put(put)) => put.revision,
            Ok(Kv::Read(Answer::Range(range))) if operation.act != Act::GetAll => {
                range.kvs.first().map_or(Revision(0), |kv| kv.mod_revision)
            }
            Ok(Kv::Txn(txn)) if operation.act == Act::Swap => match txn.replies.first() {
                Some(OpReply::Put(put)) => put.revision,
                Some(OpReply::Range(range)) => range.kvs.first().map_or(Revision(0), |kv| kv.mod_revision),
                _ => return,
            },
            _ => return,
        };
        self.seen.insert(operation.key, seen);
    }
}
