//! Snapshots on their way, in both directions.

use crate::api::ViewPart;
use crate::state::image::{Image, MACHINE_PREFIX};
use bytes::Bytes;
use concur_core::{Corrupt, EncodedEntries, Frontier, Loader, Mark, ReplicaId, StateMachine, Time};
use concur_network::EncodedChunk;
use std::collections::{BTreeMap, VecDeque};

/// Snapshots on their way, in both directions.
pub(crate) struct Transfers<M> {
    /// The views that are being sent, by peer.
    pub(crate) sending: BTreeMap<ReplicaId, View>,
    pub(crate) fetching: Option<Fetching<M>>,
    /// The driver has enough to write: no further chunk is wanted yet.
    pub(crate) held: bool,
    /// The position of a snapshot that was installed here and is not durable yet.
    pub(crate) installing: Option<Mark<Bytes>>,
    pub(crate) loader: fn(&M) -> Box<dyn Loader<M>>,
}

impl<M: StateMachine> Default for Transfers<M> {
    fn default() -> Self {
        Self { sending: BTreeMap::new(), fetching: None, held: false, installing: None, loader: M::loader }
    }
}

/// A snapshot on its way to a peer.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) transfer: u64,
    /// What the snapshot covers at least. The entries after it are not truncated until the peer holds this much.
    pub(crate) frontier: Frontier,
    pub(crate) opened_at: Time,
    pub(crate) used_at: Time,
    /// When the first chunk was sent.
    pub(crate) begun_at: Option<Time>,
    /// The chunk that the peer asked for last: it has those before.
    pub(crate) chunk: u64,
    /// The chunk that is sent next.
    pub(crate) sent: u64,
    /// How many chunks may be on their way.
    pub(crate) ahead: u64,
    /// What was read, from `chunk` on.
    pub(crate) parts: VecDeque<ViewPart>,
    /// Whether a part is being read.
    pub(crate) reads: bool,
    /// Whether the last part was read.
    pub(crate) whole: bool,
    /// The number, in the window for followers, from which entries are kept for the peer.
    pub(crate) fed_from: u64,
    /// How many bytes had been applied when the view was opened.
    pub(crate) passed_bytes: u64,
}

/// A snapshot on its way here.
pub(crate) struct Fetching<M> {
    pub(crate) from: ReplicaId,
    /// 0 until the first chunk names it.
    pub(crate) transfer: u64,
    pub(crate) chunk: u64,
    /// Chunks that came before this one.
    pub(crate) early: BTreeMap<u64, EncodedChunk>,
    /// What came of it.
    pub(crate) loaded: Option<Loaded<M>>,
    pub(crate) ask_at: Time,
    /// How many times the present chunk was requested.
    pub(crate) asked: u32,
    /// How many times the transfer began.
    pub(crate) begun: u32,
}

impl<M> Fetching<M> {
    pub(crate) fn new(from: ReplicaId, ask_at: Time) -> Self {
        Self { from, transfer: 0, chunk: 0, early: BTreeMap::new(), loaded: None, ask_at, asked: 0, begun: 1 }
    }

    pub(crate) fn begin_again(&mut self, ask_at: Time) {
        *self = Self { begun: self.begun + 1, ..Self::new(self.from, ask_at) };
    }
}

/// The state that a snapshot's chunks make.
pub(crate) struct Loaded<M> {
    pub(crate) image: Image,
    pub(crate) machine: Box<dyn Loader<M>>,
    /// How many entries came.
    pub(crate) entries: usize,
}

impl<M> Loaded<M> {
    pub(crate) fn new(machine: Box<dyn Loader<M>>) -> Self {
        Self { image: Image::default(), machine, entries: 0 }
    }

    /// Takes in the next chunk.
    pub(crate) fn add(&mut self, entries: EncodedEntries) -> Result<(), Corrupt> {
        self.entries += entries.len();
        match entries.strip_prefix(MACHINE_PREFIX) {
            Some(entries) => self.machine.add_encoded(entries),
            None => self.machine.add(self.image.take(entries.to_vec())?),
        }
    }
}

impl<M> Transfers<M> {
    pub(crate) fn fetching(&self) -> bool {
        self.fetching.is_some() || self.installing.is_some()
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.fetching.as_ref().filter(|_| !self.held).map(|fetching| fetching.ask_at)
    }
}

impl<M> Transfers<M> {
    /// A peer told what it holds durably. Once that covers the view that it was sent, the view is closed.
    pub(crate) fn arrived(&mut self, peer: ReplicaId, stored: &Frontier) {
        if self.sending.get(&peer).is_some_and(|view| stored.covers(&view.frontier)) {
            self.sending.remove(&peer);
        }
    }

    /// Lowers `floor` while snapshots are on their way. A peer that has installed one goes on from there, and must find the entries after
    /// it. Views that no peer asks for are closed, so they do not hold truncation back for long.
    pub(crate) fn hold(&self, floor: &mut Frontier) {
        let epoch = floor.epoch;
        self.sending.values().filter(|view| view.frontier.epoch == epoch).for_each(|view| floor.keep_prefix(&view.frontier));
    }

    /// The number from which the window must be kept for peers with a snapshot on its way.
    pub(crate) fn held_from(&self) -> Option<u64> {
        self.sending.values().map(|view| view.fed_from).min()
    }

    /// Another epoch began. Its protocol must not hear of a snapshot that was installed in the old one.
    pub(crate) fn enter(&mut self) {
        self.installing = None;
    }
}
