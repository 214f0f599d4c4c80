//! `History` holds the operations that a group's clients observed in a run, and the commands that its replicas applied.

use crate::checkers::chains::ChainId;
use crate::checkers::ledger::{AppliedCommand, Ledger};
use crate::kind::workload::OpId;
use crate::schedule::Operation;
use bytes::Bytes;
use concur_base::{Level, ReplicaId, Time};

/// The complete history of one group.
///
/// It includes the order in which commands were applied and the prefix of that order that each read saw, so a checker can replay the
/// commands on a model instead of searching for an order.
#[derive(Debug)]
pub struct History<'a> {
    /// The run's seed.
    pub seed: u64,
    /// The group's clients.
    pub clients: Vec<ClientHistory<'a>>,
    pub(crate) ledger: &'a Ledger,
    /// Whether few enough operations overlap for a checker that searches for their order.
    pub(crate) is_searchable: bool,
}

impl<'a> History<'a> {
    /// The operations of all clients, client by client.
    pub fn entries(&self) -> impl Iterator<Item = &'a HistoryEntry> {
        self.clients.iter().flat_map(|client| client.entries)
    }

    /// The applied commands, in an order that agrees with every chain.
    pub fn applied_commands(&self) -> &'a [AppliedCommand] {
        &self.ledger.applied_commands
    }

    /// The command of an operation, if it was applied.
    pub fn applied_command(&self, op: OpId) -> Option<&'a AppliedCommand> {
        self.ledger.applied_command(op)
    }

    /// The length of each non-empty chain when a query was served; `None` if no replica served it.
    pub fn observed_chains(&self, query: &Bytes) -> Option<&'a [(ChainId, u64)]> {
        self.ledger.observed_chains(query)
    }

    /// Whether a query was served without a quorum. Its state may then be older than one that the member served before its restart.
    pub fn was_served_without_quorum(&self, query: &Bytes) -> bool {
        self.ledger.was_served_without_quorum(query)
    }
}

/// The history of one client.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct ClientHistory<'a> {
    /// The read level of its weak reads.
    pub weak_read_level: Level,
    /// Its operations, in the order in which they began.
    pub entries: &'a [HistoryEntry],
}

/// The record of one operation in a client's history.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct HistoryEntry {
    /// The operation's id.
    pub id: OpId,
    /// The operation in the schedule.
    pub operation: Operation,
    /// Its read level.
    pub level: Level,
    /// The index of the client that passed on its read token before this operation, and how many operations that client had finished.
    pub token_source: Option<(usize, usize)>,
    /// Whether the client waited for the reply before continuing.
    pub is_awaited: bool,
    /// When the operation began.
    pub invoked_at: Time,
    /// When the reply arrived; `None` if the outcome is unknown.
    pub returned_at: Option<Time>,
    /// The machine that replied.
    pub replied_by: ReplicaId,
    /// The reply.
    pub reply: Bytes,
    /// The query that was served, if the operation is a read.
    pub query: Bytes,
}
