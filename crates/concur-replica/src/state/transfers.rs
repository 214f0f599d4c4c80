//! The state of incoming and outgoing snapshot transfers.

use crate::api::ViewPart;
use crate::state::stored_state::{MACHINE_PREFIX, ReplicaMetadata};
use bytes::Bytes;
use concur_core::{Corrupt, EncodedEntries, Frontier, Loader, Mark, ReplicaId, StateMachine, Time};
use concur_network::EncodedChunk;
use std::collections::{BTreeMap, VecDeque};

/// All snapshot transfers of a replica.
pub(crate) struct Transfers<M> {
    /// The views that are being sent, by peer.
    pub(crate) sending: BTreeMap<ReplicaId, OutgoingSnapshot>,
    pub(crate) fetching: Option<IncomingSnapshot<M>>,
    /// Backpressure from the driver: request no further chunk for now.
    pub(crate) fetch_paused: bool,
    /// The position of a snapshot that was installed here and is not durable yet.
    pub(crate) installing: Option<Mark<Bytes>>,
    pub(crate) loader: fn(&M) -> Box<dyn Loader<M>>,
}

impl<M: StateMachine> Default for Transfers<M> {
    fn default() -> Self {
        Self { sending: BTreeMap::new(), fetching: None, fetch_paused: false, installing: None, loader: M::loader }
    }
}

/// A snapshot that is being sent to a peer from an engine view.
#[derive(Debug)]
pub(crate) struct OutgoingSnapshot {
    pub(crate) transfer: u64,
    /// A frontier that the snapshot covers. Later entries are not truncated until the peer has stored this frontier.
    pub(crate) frontier: Frontier,
    pub(crate) opened_at: Time,
    pub(crate) used_at: Time,
    /// When the first chunk was sent.
    pub(crate) first_sent_at: Option<Time>,
    /// The chunk that the peer last requested, which acknowledges all earlier chunks.
    pub(crate) requested_chunk: u64,
    /// The next chunk to send.
    pub(crate) next_chunk: u64,
    /// The number of chunks that may be in flight.
    pub(crate) window: u64,
    /// The parts read so far, starting at `requested_chunk`.
    pub(crate) parts: VecDeque<ViewPart>,
    /// Whether a part is being read.
    pub(crate) is_reading: bool,
    /// Whether the last part was read.
    pub(crate) is_fully_read: bool,
    /// The feed number from which entries are retained for the peer.
    pub(crate) feed_start: u64,
    /// The total of applied bytes when the view was opened.
    pub(crate) applied_bytes: u64,
}

/// A snapshot that is being received.
pub(crate) struct IncomingSnapshot<M> {
    pub(crate) from: ReplicaId,
    /// The transfer id; 0 until the first chunk arrives.
    pub(crate) transfer: u64,
    pub(crate) next_chunk: u64,
    /// Chunks that arrived out of order.
    pub(crate) out_of_order: BTreeMap<u64, EncodedChunk>,
    /// The state built from the chunks so far.
    pub(crate) loaded: Option<StagedState<M>>,
    pub(crate) request_at: Time,
    /// The number of requests for the current chunk.
    pub(crate) requests: u32,
    /// The number of times that the transfer was started.
    pub(crate) attempts: u32,
}

impl<M> IncomingSnapshot<M> {
    pub(crate) fn new(from: ReplicaId, request_at: Time) -> Self {
        Self { from, transfer: 0, next_chunk: 0, out_of_order: BTreeMap::new(), loaded: None, request_at, requests: 0, attempts: 1 }
    }

    pub(crate) fn restart(&mut self, ask_at: Time) {
        *self = Self { attempts: self.attempts + 1, ..Self::new(self.from, ask_at) };
    }
}

/// The state that is being built from a snapshot's chunks.
pub(crate) struct StagedState<M> {
    pub(crate) metadata: ReplicaMetadata,
    pub(crate) machine: Box<dyn Loader<M>>,
    /// The number of entries received.
    pub(crate) entries: usize,
}

impl<M> StagedState<M> {
    pub(crate) fn new(machine: Box<dyn Loader<M>>) -> Self {
        Self { metadata: ReplicaMetadata::default(), machine, entries: 0 }
    }

    /// Adds the next chunk.
    pub(crate) fn add(&mut self, entries: EncodedEntries) -> Result<(), Corrupt> {
        self.entries += entries.len();
        match entries.strip_prefix(MACHINE_PREFIX) {
            Some(entries) => self.machine.add_encoded(entries),
            None => self.machine.add(self.metadata.extract(entries.to_vec())?),
        }
    }
}

impl<M> Transfers<M> {
    pub(crate) fn fetching(&self) -> bool {
        self.fetching.is_some() || self.installing.is_some()
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.fetching.as_ref().filter(|_| !self.fetch_paused).map(|incoming| incoming.request_at)
    }
}

impl<M> Transfers<M> {
    /// Closes a peer's view once its reported durable frontier covers the view.
    pub(crate) fn close_if_stored(&mut self, peer: ReplicaId, stored: &Frontier) {
        if self.sending.get(&peer).is_some_and(|view| stored.covers(&view.frontier)) {
            self.sending.remove(&peer);
        }
    }

    /// Lowers `floor` to the frontiers of outgoing snapshots, because a peer needs the entries after the snapshot that it installs. Idle
    /// views are closed, so they do not block truncation for long.
    pub(crate) fn limit_floor(&self, floor: &mut Frontier) {
        let epoch = floor.epoch;
        self.sending.values().filter(|view| view.frontier.epoch == epoch).for_each(|view| floor.intersect_prefix(&view.frontier));
    }

    /// The feed number from which entries must be retained for peers that are receiving a snapshot.
    pub(crate) fn retained_feed_start(&self) -> Option<u64> {
        self.sending.values().map(|view| view.feed_start).min()
    }

    /// Drops a pending install notification at an epoch change. The new protocol must not be notified of a snapshot from the old epoch.
    pub(crate) fn reset_for_epoch(&mut self) {
        self.installing = None;
    }
}
