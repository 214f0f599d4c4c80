//! [`DetailedInspection`] is the part of a protocol's state that only lessons and replays show. No running node asks for it.

use crate::{Instance, Time, Value};

/// The result of [`Protocol::inspect_in_detail`](crate::Protocol::inspect_in_detail). Start from the default, which reports nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct DetailedInspection {
    /// The values that this replica has accepted and does not know to be committed, in the order of their instances.
    pub uncommitted_entries: Vec<UncommittedEntry>,
    /// When this replica will start an election, unless a message arrives first.
    pub election_deadline: Option<Time>,
    /// Whether this candidate only asks whether it could win, and has not raised its ballot.
    pub is_in_pre_vote: bool,
}

/// A value that a replica has accepted and does not know to be committed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UncommittedEntry {
    /// Its place in the log.
    pub instance: Instance,
    /// The ballot or term at which it was accepted, numbered like [`Inspection::ballot`](crate::Inspection::ballot).
    pub ballot: u64,
    /// The value.
    pub value: Value,
}

impl UncommittedEntry {
    /// Creates an entry.
    pub fn new(instance: Instance, ballot: u64, value: Value) -> Self {
        Self { instance, ballot, value }
    }
}
