//! The state of a group's operator.

use concur_core::{Epoch, Time};
use std::collections::BTreeMap;

/// An operator's requests and their progress.
#[derive(Debug)]
pub(crate) struct Operator {
    /// One for each wish, then one for each machine.
    pub(crate) slots: Vec<Slot>,
    /// Changes that may be decided though nobody has answered, by slot and attempt.
    pub(crate) doubts: BTreeMap<(usize, u32), Doubt>,
    /// When the last epoch began.
    pub(crate) changed_at: Time,
    /// The last epoch when everything was healed.
    pub(crate) healed_in: Option<Epoch>,
}

#[derive(Debug, Default)]
pub(crate) struct Slot {
    pub(crate) attempt: u32,
    pub(crate) tries: u32,
    /// It waits for an answer.
    pub(crate) busy: bool,
    pub(crate) over: bool,
    /// The machine that it adds.
    pub(crate) newcomer: Option<usize>,
    pub(crate) kept: bool,
}

#[derive(Debug)]
pub(crate) struct Doubt {
    /// An address that nothing else would bring in.
    pub(crate) address: Option<String>,
    /// The latest epoch when the request reached a replica; `None` while it is in flight.
    pub(crate) taken: Option<Epoch>,
}

impl Operator {
    pub(crate) fn new(slots: usize) -> Self {
        let slots = (0..slots).map(|_| Slot::default()).collect();
        Self { slots, doubts: BTreeMap::new(), changed_at: Time(0), healed_in: None }
    }
}
