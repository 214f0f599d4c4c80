//! A disk model for model checkers, scenarios and tests that drive a protocol without a replica.
//!
//! The exhaustive search does not need it: a crash is the only event that it allows between a step and its sync.

use crate::{ReplicaSet, Ticket};

/// One voter's records, and the messages that are held until those records are durable.
///
/// ```
/// use concur_base::{ModelDisk, ReplicaId, ReplicaSet, Ticket};
/// let mut disk = ModelDisk::new(vec!["from an earlier run"]);
/// disk.persist("vote");
/// disk.send(Ticket(1), ReplicaSet::one(ReplicaId(2)), "voted");
/// assert!(disk.take_sendable().is_empty(), "a message is held until its record is durable");
/// disk.sync();
/// assert_eq!(disk.take_sendable(), [(ReplicaSet::one(ReplicaId(2)), "voted")]);
/// assert_eq!(disk.durable, ["from an earlier run", "vote"]);
/// ```
#[derive(Debug, Clone)]
pub struct ModelDisk<R, M> {
    /// The records that survive a crash, from all runs. A checkpoint may replace them.
    pub durable: Vec<R>,
    /// The records persisted since the last sync.
    pub unsynced: Vec<R>,
    /// How many records of this run are durable.
    synced_count: u64,
    held_messages: Vec<(Ticket, ReplicaSet, M)>,
}

impl<R, M> ModelDisk<R, M> {
    /// Creates a disk that holds these durable records.
    pub fn new(records: Vec<R>) -> Self {
        Self { durable: records, unsynced: Vec::new(), synced_count: 0, held_messages: Vec::new() }
    }

    /// Appends a record, which is not durable yet.
    pub fn persist(&mut self, record: R) {
        self.unsynced.push(record);
    }

    /// The ticket of the last record persisted in this run.
    pub fn last_ticket(&self) -> Ticket {
        Ticket(self.synced_count + self.unsynced.len() as u64)
    }

    /// Makes every persisted record durable.
    pub fn sync(&mut self) {
        self.sync_through(self.last_ticket());
    }

    /// Makes the records up to and including `ticket` durable.
    pub fn sync_through(&mut self, ticket: Ticket) {
        let count = ticket.0.saturating_sub(self.synced_count).min(self.unsynced.len() as u64);
        self.durable.extend(self.unsynced.drain(..count as usize));
        self.synced_count += count;
    }

    /// Sends a message as soon as the records up to and including `after` are durable.
    pub fn send(&mut self, after: Ticket, to: ReplicaSet, message: M) {
        self.held_messages.push((after, to, message));
    }

    /// Takes the messages whose records are durable, in the order in which they were sent.
    pub fn take_sendable(&mut self) -> Vec<(ReplicaSet, M)> {
        let last_durable_ticket = Ticket(self.synced_count);
        self.held_messages.extract_if(.., |(after, ..)| *after <= last_durable_ticket).map(|(_, to, message)| (to, message)).collect()
    }

    /// Simulates a crash. The first `surviving_count` unsynced records become durable, and the rest are lost.
    pub fn crash(&mut self, surviving_count: usize) {
        self.durable.extend(self.unsynced.drain(..).take(surviving_count));
        self.synced_count = 0;
        self.held_messages.clear();
    }

    /// Every record, durable or not.
    pub fn records(&self) -> impl Iterator<Item = &R> {
        self.durable.iter().chain(&self.unsynced)
    }
}
