//! The events of a run, and their queue.

use bytes::Bytes;
use concur_base::{Health, ReplicaId, Time};
use concur_peers::DiskReport;
use slab::Slab;
use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// An event of the machines, or of the run's mode.
pub enum Scheduled<E> {
    Machine(MachineEvent),
    Mode(E),
}

/// An event of the machines. `boot` is the node's boot count when the event was scheduled; the event is ignored if that process has ended.
pub enum MachineEvent {
    /// A message arrives.
    Message { node: usize, message: InflightMessage },
    /// A process's CPU is free again.
    Step { node: usize, boot: u64 },
    /// A timer may be due.
    Wake { node: usize, boot: u64 },
    /// A sync completes.
    Synced { node: usize, boot: u64 },
    /// A write to a full log is retried.
    RetryWrite { node: usize, boot: u64 },
    /// The engine finished a job.
    Stored { node: usize, boot: u64 },
    /// A chunk of a view of the engine's state was read.
    ViewRead { group: usize, node: usize, boot: u64, view: u64 },
    /// An episode begins.
    BeginEpisode(usize),
    /// An episode ends.
    EndEpisode(usize),
    /// A node is started if it is down.
    Restart { node: usize },
    /// A process completes its graceful shutdown.
    Exit { node: usize, boot: u64 },
    /// A connection reports a peer's health.
    PeerHint { node: usize, peer: usize, health: Health },
    /// A replica's applied changes are due for the engine.
    Flush { group: usize, node: usize },
    /// A node notices which of its connections work.
    Connections { node: usize },
    /// A process whose groups may sleep shows that it runs.
    Pulse { node: usize, boot: u64 },
}

/// An event that only one mode has.
pub trait ModeEvent {
    /// The event's node, if the event must wait while that node is paused.
    fn node(&self) -> Option<usize> {
        None
    }

    /// Adds the event's content to the run's fingerprint, if more than its time and its node count.
    fn mix_content(&self, _hash: u64) -> Option<u64> {
        None
    }
}

impl<E: ModeEvent> Scheduled<E> {
    /// See [`ModeEvent::node`].
    pub(crate) fn node(&self) -> Option<usize> {
        use MachineEvent::*;
        match *self {
            Self::Mode(ref event) => event.node(),
            Self::Machine(Message { node, .. } | PeerHint { node, .. } | Connections { node } | Pulse { node, .. })
            | Self::Machine(Step { node, .. } | Wake { node, .. } | Exit { node, .. } | Synced { node, .. } | RetryWrite { node, .. })
            | Self::Machine(Flush { node, .. } | Stored { node, .. } | ViewRead { node, .. }) => Some(node),
            Self::Machine(BeginEpisode(_) | EndEpisode(_) | Restart { .. }) => None,
        }
    }
}

impl<E> From<MachineEvent> for Scheduled<E> {
    fn from(event: MachineEvent) -> Self {
        Self::Machine(event)
    }
}

impl<E: ModeEvent> From<E> for Scheduled<E> {
    fn from(event: E) -> Self {
        Self::Mode(event)
    }
}

/// A message in flight.
#[derive(Debug, Clone)]
pub struct InflightMessage {
    /// The member ids of the receiver and the sender.
    pub to: ReplicaId,
    pub from: ReplicaId,
    /// The sending machine, its disk's incarnation and boot count, and the durable end of its log.
    pub sender: usize,
    pub disk_report: DiskReport,
    pub(crate) durable_log_end: u64,
    /// Whether the sender ran the incompatible version.
    pub(crate) is_other_version: bool,
    /// The feature level of the sender's release.
    pub(crate) feature_level: u32,
    pub bytes: Bytes,
    /// Whether it is delivered even if the link is cut.
    pub is_stale: bool,
    /// Its number in the recording; 0 if the run is not recorded.
    pub id: u64,
}

/// Scheduled events in order of time, with ties in insertion order.
#[derive(Debug)]
pub struct Queue<T> {
    entries: BinaryHeap<HeapEntry>,
    sequence: u64,
    /// The events are kept outside the heap, so that sifting moves only small entries.
    events: Slab<T>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { entries: BinaryHeap::new(), sequence: 0, events: Slab::new() }
    }
}

impl<T> Queue<T> {
    pub fn push(&mut self, at: Time, event: T) {
        self.sequence += 1;
        self.entries.push(HeapEntry { at, sequence: self.sequence, slot: self.events.insert(event) });
    }

    /// The time of the earliest event.
    pub(crate) fn next_at(&self) -> Option<Time> {
        self.entries.peek().map(|entry| entry.at)
    }

    pub(crate) fn pop(&mut self) -> Option<(Time, T)> {
        let HeapEntry { at, slot, .. } = self.entries.pop()?;
        Some((at, self.events.remove(slot)))
    }
}

/// An event's time, and the index of its slot in the queue.
#[derive(Debug)]
struct HeapEntry {
    at: Time,
    sequence: u64,
    slot: usize,
}

impl Ord for HeapEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}

impl PartialOrd for HeapEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for HeapEntry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for HeapEntry {}
