//! The state of a group's operator.

use concur_base::{Epoch, Time};
use std::collections::BTreeMap;

/// An operator's requests and their progress.
#[derive(Debug)]
pub(crate) struct Operator {
    /// One task for each planned change, then one repair task for each machine.
    pub(crate) tasks: Vec<Task>,
    /// Changes without a reply, which may still be committed, by task and attempt.
    pub(crate) pending_changes: BTreeMap<(usize, u32), PendingChange>,
    /// When the latest epoch began.
    pub(crate) changed_at: Time,
    /// The latest epoch at the time when all faults were healed.
    pub(crate) epoch_at_heal: Option<Epoch>,
}

#[derive(Debug, Default)]
pub(crate) struct Task {
    pub(crate) attempt: u32,
    pub(crate) try_count: u32,
    /// Whether it is waiting for a reply.
    pub(crate) is_awaiting_reply: bool,
    pub(crate) is_finished: bool,
    /// The machine that it adds.
    pub(crate) new_machine: Option<usize>,
    pub(crate) keeps_reservation: bool,
}

#[derive(Debug)]
pub(crate) struct PendingChange {
    /// An address that only this change introduces.
    pub(crate) address: Option<String>,
    /// The latest epoch when the request reached a replica; `None` while it is in flight.
    pub(crate) delivery_epoch: Option<Epoch>,
}

impl Operator {
    pub(crate) fn new(task_count: usize) -> Self {
        let tasks = (0..task_count).map(|_| Task::default()).collect();
        Self { tasks, pending_changes: BTreeMap::new(), changed_at: Time(0), epoch_at_heal: None }
    }
}
