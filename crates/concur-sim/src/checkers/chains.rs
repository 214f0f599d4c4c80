//! Conflicting commands form *chains*. A total order has one chain of all commands; per-key ordering has one chain for each key, of the
//! commands that write it. A chain is a count and a hash of its commands and their replies, stored durably with the rest of the state.
//!
//! If a replica applies conflicting commands in a different order, or skips one, repeats one or replies differently, its chain diverges at
//! that command. This holds whether it applied the command directly, replayed it from its log or received it in a snapshot. The chains also
//! tell exactly which commands a read saw.

use bytes::Bytes;

/// Identifies a chain of conflicting commands: 0 under a total order, or the key's number under per-key ordering.
pub type ChainId = u8;

/// A chain's length and hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Chain {
    pub(crate) count: u64,
    pub(crate) hash: u64,
}

/// The record of an applied command.
#[derive(Debug, Clone)]
pub(crate) struct ApplyRecord {
    /// The chains that the command extended, in their state after it.
    pub(crate) chains: Vec<(ChainId, Chain)>,
    pub(crate) body: Bytes,
    pub(crate) reply: Bytes,
    pub(crate) time_ms: u64,
}

/// The record of a served query, with each chain's length at that time.
#[derive(Debug, Clone)]
pub(crate) struct QueryRecord {
    pub(crate) query: Bytes,
    pub(crate) chains: Vec<(ChainId, u64)>,
}

/// The records since the last call of `take_records`.
#[derive(Debug, Default)]
pub(crate) struct MachineRecords {
    pub(crate) applied_commands: Vec<ApplyRecord>,
    pub(crate) queries: Vec<QueryRecord>,
}
