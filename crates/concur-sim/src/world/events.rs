//! The events of a run, and their queue.

use crate::world::chase::Strike;
use crate::world::client::Sent;
use crate::world::local::Asker;
use bytes::Bytes;
use concur_core::{Frontier, Health, ReplicaId, Time};
use concur_peers::DiskStart;
use concur_replica::{Refused, Reply};
use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// Scheduled events in order of time, with ties in insertion order.
#[derive(Debug)]
pub(crate) struct Queue<T = Thing> {
    entries: BinaryHeap<Entry>,
    order: u64,
    /// The events by the entries' numbers, and numbers that are free.
    things: Vec<Option<T>>,
    free: Vec<u32>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { entries: BinaryHeap::new(), order: 0, things: Vec::new(), free: Vec::new() }
    }
}

impl<T> Queue<T> {
    pub(crate) fn push(&mut self, at: Time, thing: T) {
        self.order += 1;
        let thing = match self.free.pop() {
            Some(index) => {
                self.things[index as usize] = Some(thing);
                index
            }
            None => {
                self.things.push(Some(thing));
                self.things.len() as u32 - 1
            }
        };
        self.entries.push(Entry { at, order: self.order, thing });
    }

    /// The time of the earliest event.
    pub(crate) fn next_at(&self) -> Option<Time> {
        self.entries.peek().map(|entry| entry.at)
    }

    pub(crate) fn pop(&mut self) -> Option<(Time, T)> {
        let Entry { at, thing, .. } = self.entries.pop()?;
        self.free.push(thing);
        Some((at, self.things[thing as usize].take().expect("what is in the queue is kept")))
    }
}

/// When something happens, and where it is kept until then.
#[derive(Debug)]
struct Entry {
    at: Time,
    order: u64,
    thing: u32,
}

/// A scheduled event.
#[derive(Debug, Clone)]
pub(crate) enum Thing {
    /// A message arrives.
    Arrive { node: usize, letter: Letter },
    /// A process has the processor again.
    Step { node: usize, boot: u64 },
    /// A timer may be due.
    Wake { node: usize, boot: u64 },
    /// A sync returns.
    Synced { node: usize, boot: u64 },
    /// A log that was full is tried again.
    Rewrite { node: usize, boot: u64 },
    /// The engine finished a job.
    Stored { node: usize, boot: u64 },
    /// A part of a view of the engine's state was read.
    Viewed { group: usize, node: usize, boot: u64, view: u64 },
    /// A client's request arrives.
    Request { node: usize, sent: Box<Sent> },
    /// A reply arrives at a client, or at the operator.
    Reply { group: usize, to: Asker, attempt: u32, result: Result<Reply, Refused>, applied: Frontier },
    /// A client gave up waiting.
    Timeout { group: usize, client: usize, attempt: u32 },
    /// The operator gave up waiting.
    Lapse { group: usize, slot: usize, attempt: u32 },
    /// The operator turns to a wish.
    Wish { group: usize, slot: usize },
    /// The operator of a group looks after its members.
    Care { group: usize },
    /// A machine that was added is started for the group for the first time.
    Enlist { group: usize, node: usize, id: ReplicaId },
    /// A machine that was removed is stopped for good.
    Retire { group: usize, node: usize, id: ReplicaId },
    /// A machine whose disk is lost begins another incarnation.
    Reborn { node: usize },
    /// A node that was seen changing epoch or transferring state loses power, if it still runs.
    Blow { node: usize, boot: u64 },
    /// A client goes on.
    Act { group: usize, client: usize },
    /// An episode begins.
    Begin(usize),
    /// It strikes again.
    Again(usize),
    /// It ends.
    End(usize),
    /// A node that is chased is struck.
    Chase { node: usize, strike: Strike },
    /// It is not cut off any longer.
    Unchase { strike: u64 },
    /// A node is started if it is down.
    Restart { node: usize },
    /// A process that was asked to stop ends.
    Exit { node: usize, boot: u64 },
    /// A connection reports a peer's health.
    Hint { node: usize, about: usize, health: Health },
    /// Everything is healed.
    Heal,
    /// The periodic checks run.
    Look,
}

/// A message on its way.
#[derive(Debug, Clone)]
pub(crate) struct Letter {
    /// The numbers of both in the group.
    pub(crate) to: ReplicaId,
    pub(crate) from: ReplicaId,
    /// The machine that sent it, in which start on which disk, and how far its log was durable.
    pub(crate) sender: usize,
    pub(crate) start: DiskStart,
    pub(crate) log_durable: u64,
    /// Its program was of another version.
    pub(crate) foreign: bool,
    /// The feature level that its program knew.
    pub(crate) level: u32,
    pub(crate) bytes: Bytes,
    /// It arrives whatever the link does.
    pub(crate) stale: bool,
    /// Its number in the recording; 0 if the run is not recorded.
    pub(crate) id: u64,
}

impl Thing {
    /// The node to which it happens, if it waits while that is paused.
    pub(crate) fn node(&self) -> Option<usize> {
        match self {
            Self::Arrive { node, .. }
            | Self::Step { node, .. }
            | Self::Wake { node, .. }
            | Self::Synced { node, .. }
            | Self::Rewrite { node, .. }
            | Self::Stored { node, .. }
            | Self::Viewed { node, .. }
            | Self::Request { node, .. }
            | Self::Exit { node, .. }
            | Self::Hint { node, .. } => Some(*node),
            _ => None,
        }
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.order).cmp(&(self.at, self.order))
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Entry {}
