//! The state of a client: its planned operations, its pending operation and its history.

use crate::cluster::local_group::Requester;
use crate::kind::{HistoryEntry, OpId, Workload};
use crate::schedule;
use crate::schedule::{Operation, OperationKind};
use bytes::Bytes;
use concur_base::{Level, ReadToken, ReplicaId, SessionId, Time};
use concur_replica::Request;
use std::collections::BTreeMap;
use std::time::Duration;

/// A request in flight to a node.
#[derive(Debug, Clone)]
pub(crate) struct InflightRequest {
    pub(crate) group: usize,
    pub(crate) requester: Requester,
    pub(crate) attempt: u32,
    pub(crate) request: Request,
    /// Whether it may make the log grow.
    pub(crate) is_write: bool,
    /// A query that the node's driver serves itself.
    pub(crate) query: Option<Bytes>,
}

pub(crate) struct Client {
    /// Its number among the clients of all groups.
    pub(crate) index: usize,
    pub(crate) home_node: ReplicaId,
    pub(crate) switches_node: bool,
    pub(crate) wants_session: bool,
    pub(crate) session: Option<SessionId>,
    pub(crate) session_count: u64,
    /// The number of the next command in the session.
    pub(crate) next_sequence_number: u64,
    /// The number of operations that began before the session's first.
    pub(crate) session_start: usize,
    pub(crate) operations: Vec<Operation>,
    pub(crate) next_operation: usize,
    pub(crate) history: Vec<HistoryEntry>,
    pub(crate) pending_op: Option<PendingOp>,
    /// The pipelined commands by attempt, with their indexes in the history.
    pub(crate) pipelined_attempts: BTreeMap<u32, usize>,
    pub(crate) attempt_count: u32,
    /// The level of its weak reads.
    pub(crate) weak_read_level: Level,
    /// The positions that it has read and written.
    pub(crate) read_token: ReadToken,
    pub(crate) workload: Box<dyn Workload>,
    pub(crate) last_progress_at: Time,
}

/// An operation in progress.
#[derive(Debug)]
pub(crate) struct PendingOp {
    pub(crate) operation: Operation,
    pub(crate) id: OpId,
    /// The bytes of the command, the same in every attempt.
    pub(crate) command: Option<Bytes>,
    pub(crate) attempt: u32,
    pub(crate) failure_count: u32,
    pub(crate) node: ReplicaId,
    pub(crate) opening_session: Option<SessionId>,
    /// Whether an earlier attempt may have been applied.
    pub(crate) is_in_doubt: bool,
    pub(crate) query: Bytes,
}

impl Client {
    pub(crate) fn new(
        index: usize,
        client: &schedule::Client,
        workload: Box<dyn Workload>,
        key_count: u8,
        election_timeout: Duration,
        weak_read_level: Level,
    ) -> Self {
        let mut operations = client.operations.clone();
        // Every client ends with one more write and read, to exercise the healed system.
        for (number, kind) in [(1 << 20, OperationKind::Put), (1 << 20 | 1, OperationKind::Get)] {
            operations.push(Operation {
                number,
                act: kind,
                key: (index % usize::from(key_count)) as u8,
                think: election_timeout,
                padding: 0,
            });
        }
        Self {
            index,
            home_node: client.home,
            switches_node: client.moves,
            wants_session: client.session,
            session: None,
            session_count: 0,
            next_sequence_number: 0,
            session_start: 0,
            operations,
            next_operation: 0,
            history: Vec::new(),
            pending_op: None,
            pipelined_attempts: BTreeMap::new(),
            attempt_count: 0,
            weak_read_level,
            read_token: ReadToken::default(),
            workload,
            last_progress_at: Time(0),
        }
    }

    /// Repeats the final write and read at a node.
    pub(crate) fn add_probe(&mut self, node: ReplicaId, now: Time) {
        let Some(&final_operations) = self.operations.last_chunk::<2>() else { return };
        let repeat = |operation: Operation| Operation { number: operation.number + 2, think: Duration::ZERO, ..operation };
        self.operations.extend(final_operations.map(repeat));
        (self.home_node, self.switches_node, self.last_progress_at) = (node, false, now);
    }

    /// The read level of an operation.
    pub(crate) fn level_of(&self, operation: &Operation) -> Level {
        match operation.act {
            OperationKind::Peek => self.weak_read_level,
            // A client with a level other than `Eventual` uses it for every second `Get`, and so mixes weak and strong reads.
            OperationKind::Get if self.weak_read_level != Level::Eventual && operation.number % 2 == 1 && operation.number < 1 << 20 => {
                self.weak_read_level
            }
            _ => Level::Strong,
        }
    }

    /// The number of its operations that have ended.
    pub(crate) fn finished_count(&self) -> usize {
        self.history.len() - usize::from(self.pending_op.is_some())
    }

    pub(crate) fn first_think_time(&self) -> Duration {
        self.operations[0].think
    }

    pub(crate) fn completed_count(&self) -> u64 {
        self.history.iter().filter(|entry| entry.returned_at.is_some()).count() as u64
    }

    pub(crate) fn is_done(&self) -> bool {
        self.next_operation >= self.operations.len() && self.pending_op.is_none()
    }

    pub(crate) fn reset_progress_timer(&mut self, now: Time) {
        self.last_progress_at = now;
    }

    /// The time of its last progress and its current activity, unless it is done.
    pub(crate) fn stalled_since(&self) -> Option<(Time, String)> {
        (!self.is_done()).then(|| {
            let activity = self
                .pending_op
                .as_ref()
                .map_or("thinks".to_owned(), |pending| format!("{:?} {} at {}", pending.operation.act, pending.id, pending.node));
            (self.last_progress_at, activity)
        })
    }

    /// The command that an attempt belongs to, if that is the pending operation or a pipelined one.
    pub(crate) fn command_of(&self, attempt: u32) -> Option<OpId> {
        if let Some(&index) = self.pipelined_attempts.get(&attempt) {
            return Some(self.history[index].id);
        }
        let pending = self.pending_op.as_ref()?;
        (pending.attempt == attempt && pending.opening_session.is_none() && !pending.operation.act.is_read()).then_some(pending.id)
    }

    /// The session of an attempt's command, and the session's operations so far; `None` if the attempt is not a current command.
    pub(crate) fn session_of(&self, attempt: u32) -> Option<(SessionId, impl Iterator<Item = OpId>)> {
        self.command_of(attempt)?;
        Some((self.session?, self.history[self.session_start..].iter().map(|entry| entry.id)))
    }
}
