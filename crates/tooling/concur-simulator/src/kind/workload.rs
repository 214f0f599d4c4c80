//! `Workload` turns a client's operations into the commands and queries of one kind of state machine.

use crate::schedule::{Operation, OperationKind};
use bytes::Bytes;
use concur_base::{Footprint, Rng};

/// Encodes the operations of one client, and reads its replies.
///
/// A schedule describes an [`Operation`] in the store's terms, and a workload gives it its own meaning. The simulator only distinguishes
/// [reads](OperationKind::is_read) from commands, and sends a `Peek` at the client's weak read level. It also appends a `Put` and a `Get`
/// to every client's operations. A workload that needs more variety generates it from `rng`, which depends only on the seed and the
/// operation's id, so that shrinking does not change the remaining operations.
pub trait Workload {
    /// Encodes a command. The bytes must differ for each `id`, because the simulator identifies an applied command by its bytes.
    fn command(&mut self, id: OpId, operation: &Operation, rng: &mut Rng) -> Bytes;

    /// Encodes one attempt of a read. The bytes must differ for each `id` and `attempt`.
    fn query(&self, id: OpId, attempt: u32, operation: &Operation, rng: &mut Rng) -> ReadQuery;

    /// Receives the reply to an operation that the client waited for. Later commands may depend on it.
    fn record_reply(&mut self, _operation: &Operation, _reply: &Bytes) {}
}

/// An encoded read.
#[derive(Debug, Clone)]
pub struct ReadQuery {
    /// The argument of [`StateMachine::query`](concur_base::StateMachine::query).
    pub query: Bytes,
    /// The keys that it reads.
    pub footprint: Footprint,
}

/// The parameters from which a group's operations are generated.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct OperationMix {
    /// The number of keys.
    pub key_count: u8,
    /// The share of commands among the operations.
    pub write_percent: u64,
    /// The share of operations that should have long padding, up to 1,500 bytes. It is 0 if a message fits only one short command, with
    /// about 100 bytes of padding.
    pub long_values_per_million: u32,
}

/// The fields of an [`Operation`] that a kind generates.
#[derive(Debug, Clone, Copy)]
pub struct GeneratedOperation {
    /// [`Operation::act`].
    pub kind: OperationKind,
    /// [`Operation::key`], below [`OperationMix::key_count`].
    pub key: u8,
    /// [`Operation::padding`].
    pub padding: u16,
}

/// Identifies an operation in a run: its client, and its number at that client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId {
    /// The client's number among the clients of all groups.
    pub client: u16,
    /// The operation's [number](Operation::number).
    pub number: u32,
}

impl std::fmt::Display for OpId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "c{}.{}", self.client, self.number)
    }
}
