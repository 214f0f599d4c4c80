//! The outcome of a run.

use crate::checkers::ledger::Violation;
use std::collections::BTreeSet;
use std::time::Duration;

/// How a run ended.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The checkers' verdict.
    pub verdict: Verdict,
    /// A hash of all events.
    pub fingerprint: u64,
    /// The coverage: the faults and transitions that occurred.
    pub met: BTreeSet<&'static str>,
    /// The number of completed operations.
    pub completed: u64,
    /// The number of events.
    pub events: u64,
    /// The duration in virtual time.
    pub lasted: Duration,
}

/// The checkers' verdict on a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Every invariant held.
    Valid,
    /// An invariant was violated.
    Violated(Violation),
    /// A checker ran out of budget.
    Unknown(String),
}

/// The amount of data that a protocol retained at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetentionSample {
    pub(crate) at: Duration,
    pub(crate) node: usize,
    pub(crate) retained_instances: u64,
    pub(crate) retained_bytes: u64,
}
