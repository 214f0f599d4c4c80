//! The outcome of a run.

use crate::checkers::ledger::Violation;
use std::collections::BTreeSet;
use std::time::Duration;

/// How a run ended.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// What was broken, if something was.
    pub verdict: Verdict,
    /// A hash over everything that happened.
    pub fingerprint: u64,
    /// What was covered: faults that struck, transitions that were passed.
    pub met: BTreeSet<&'static str>,
    /// Operations that were completed.
    pub completed: u64,
    /// The number of events.
    pub events: u64,
    /// How long it took in virtual time.
    pub lasted: Duration,
}

/// The checkers' verdict on a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Every promise was kept.
    Valid,
    /// One was broken.
    Violated(Violation),
    /// A checker ran out of budget.
    Unknown(String),
}

/// What a protocol kept at some moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Kept {
    pub(crate) at: Duration,
    pub(crate) node: usize,
    pub(crate) retained: u64,
    pub(crate) retained_bytes: u64,
}
