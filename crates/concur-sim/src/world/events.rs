//! The events of a run, and their queue.

use crate::world::chase::Strike;
use crate::world::client::InflightRequest;
use crate::world::local_group::Requester;
use crate::world::overload_state::Purpose;
use bytes::Bytes;
use concur_core::{Frontier, Health, ReplicaId, Time};
use concur_peers::DiskReport;
use concur_replica::{Refused, Reply};
use slab::Slab;
use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// Scheduled events in order of time, with ties in insertion order.
#[derive(Debug)]
pub(crate) struct Queue<T = Event> {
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
    pub(crate) fn push(&mut self, at: Time, event: T) {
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

/// A scheduled event. `boot` is the node's boot count when the event was scheduled; the event is ignored if that process has ended.
#[derive(Debug, Clone)]
pub(crate) enum Event {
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
    /// A client's request arrives.
    Request { node: usize, inflight: Box<InflightRequest> },
    /// A reply arrives at a client, or at the operator.
    Reply { group: usize, to: Requester, attempt: u32, result: Result<Reply, Refused>, applied_frontier: Frontier },
    /// A client's request times out.
    ClientTimeout { group: usize, client: usize, attempt: u32 },
    /// The operator's request times out.
    OperatorTimeout { group: usize, task: usize, attempt: u32 },
    /// A planned change is due.
    ChangeDue { group: usize, task: usize },
    /// A group's operator checks for members to repair.
    Maintenance { group: usize },
    /// An added machine starts the group's replica for the first time.
    StartMember { group: usize, node: usize, id: ReplicaId },
    /// A removed machine is stopped permanently.
    Retire { group: usize, node: usize, id: ReplicaId },
    /// A machine whose disk was lost gets an empty one with a new incarnation.
    ReplaceDisk { node: usize },
    /// A node that was seen changing epoch or transferring a snapshot loses power, if it still runs.
    ReconfigCrash { node: usize, boot: u64 },
    /// A client retries its operation or begins the next.
    AdvanceClient { group: usize, client: usize },
    /// An episode begins.
    BeginEpisode(usize),
    /// A recurring fault is injected again.
    RepeatEpisode(usize),
    /// An episode ends.
    EndEpisode(usize),
    /// The chase strikes a node.
    Strike { node: usize, strike: Strike },
    /// A strike's isolation ends.
    EndStrike { strike_number: u64 },
    /// A node is started if it is down.
    Restart { node: usize },
    /// A process completes its graceful shutdown.
    Exit { node: usize, boot: u64 },
    /// A connection reports a peer's health.
    PeerHint { node: usize, peer: usize, health: Health },
    /// All faults are healed.
    Heal,
    /// The periodic checks run.
    PeriodicCheck,
    /// A machine whose rate is limited has sent a packet.
    PacketSent { node: usize, boot: u64 },
    /// A process that had used up its CPU quota runs again.
    QuotaRefilled { node: usize, boot: u64 },
    /// An event of an overload run's phases or clients.
    Overload(OverloadEvent),
}

/// An event of an overload run's phases or clients.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OverloadEvent {
    BeginPlannedLoad,
    BeginDisturbance,
    EndDisturbance,
    Tick { number: u32 },
    PlannedWrite { number: u32 },
    FloodWrite { number: u32, attempt: u32 },
    ClosedLoopWrite { client: u32 },
    QuietRequest { node: usize, purpose: Purpose },
}

/// A message in flight.
#[derive(Debug, Clone)]
pub(crate) struct InflightMessage {
    /// The member ids of the receiver and the sender.
    pub(crate) to: ReplicaId,
    pub(crate) from: ReplicaId,
    /// The sending machine, its disk's incarnation and boot count, and the durable end of its log.
    pub(crate) sender: usize,
    pub(crate) disk_report: DiskReport,
    pub(crate) durable_log_end: u64,
    /// Whether the sender ran the incompatible version.
    pub(crate) is_other_version: bool,
    /// The feature level of the sender's release.
    pub(crate) feature_level: u32,
    pub(crate) bytes: Bytes,
    /// Whether it is delivered even if the link is cut.
    pub(crate) is_stale: bool,
    /// Its number in the recording; 0 if the run is not recorded.
    pub(crate) id: u64,
}

impl Event {
    /// The event's node, if the event must wait while that node is paused.
    pub(crate) fn node(&self) -> Option<usize> {
        match self {
            Self::Message { node, .. }
            | Self::Step { node, .. }
            | Self::Wake { node, .. }
            | Self::Synced { node, .. }
            | Self::RetryWrite { node, .. }
            | Self::Stored { node, .. }
            | Self::ViewRead { node, .. }
            | Self::Request { node, .. }
            | Self::Exit { node, .. }
            | Self::PacketSent { node, .. }
            | Self::QuotaRefilled { node, .. }
            | Self::PeerHint { node, .. } => Some(*node),
            _ => None,
        }
    }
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
