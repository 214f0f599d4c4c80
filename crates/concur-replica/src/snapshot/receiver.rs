//! The receiving side of a snapshot transfer. A replica that needs truncated entries fetches a snapshot in chunks from a peer
//! ([`super::sender`]), installs it and resumes from there.
//!
//! Each chunk is loaded into a staged state as it arrives, and the driver stages it in the engine. The staged state replaces the current
//! state after the last chunk. The protocol is notified only once the engine holds the snapshot durably. If the source has restarted or
//! closed its view, it reports that, and the transfer restarts. If the source does not respond, the replica abandons the transfer, or
//! switches to another source as soon as the protocol names one.
//!
//! A snapshot can replace only a state that it covers. In a partial order the source may lack an instance that the receiver has applied.
//! That instance is committed, so the source will soon have it, and the receiver retries. The protocol ensures that the receiver does not
//! stay ahead in some lane for ever: new proposals depend on the truncated instances, and so wait for the snapshot.

use super::sender::CHUNKS_IN_FLIGHT_MAX;
use crate::api::{Output, SnapshotPart};
use crate::context::Context;
use crate::peers::Peers;
use crate::peers::group_view::GroupView;
use crate::replication::Replication;
use crate::stored_state::{MACHINE_PREFIX, MachineStoredState, ReplicaMetadata};
use bytes::Bytes;
use concur_core::{AnyInput, Corrupt, EncodedEntries, Frontier, Loader, Mark, ReplicaId, ReplicaSet, StateMachine, StoredState, Time};
use concur_execution::AppliedTable;
use concur_network::{Body, EncodedChunk};
use concur_peers::Configuration;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of requests for one chunk after which the transfer is abandoned.
const CHUNK_REQUESTS_MAX: u32 = 5;
/// The maximum number of attempts, if the snapshot keeps failing to cover the local state or becomes unavailable.
const ATTEMPTS_MAX: u32 = 5;
/// The request limit for a later chunk if the source is up but busy. A restart would take the source longer.
const LIVE_SOURCE_REQUESTS_MAX: u32 = 40;

/// The snapshot that is being fetched or installed.
pub(crate) struct SnapshotReceiver<M> {
    fetching: Option<IncomingSnapshot<M>>,
    /// Backpressure from the driver: request no further chunk for now.
    fetch_paused: bool,
    /// The position of a snapshot that was installed here and is not durable yet.
    installing: Option<Mark<Bytes>>,
    loader: fn(&M) -> Box<dyn Loader<M>>,
}

/// A complete and valid snapshot that may replace the state.
pub(crate) struct ReceivedSnapshot<M> {
    pub(crate) mark: Mark<Bytes>,
    pub(crate) configuration: Configuration,
    pub(crate) executed: AppliedTable,
    pub(crate) machine: Box<dyn Loader<M>>,
    /// The number of entries.
    pub(crate) entries: usize,
}

/// A snapshot that is being received.
struct IncomingSnapshot<M> {
    from: ReplicaId,
    /// The transfer id; 0 until the first chunk arrives.
    transfer: u64,
    next_chunk: u64,
    /// Chunks that arrived out of order.
    out_of_order: BTreeMap<u64, EncodedChunk>,
    /// The state built from the chunks so far.
    loaded: Option<StagedState<M>>,
    request_at: Time,
    /// The number of requests for the current chunk.
    requests: u32,
    /// The number of times that the transfer was started.
    attempts: u32,
}

/// The state that is being built from a snapshot's chunks.
struct StagedState<M> {
    metadata: ReplicaMetadata,
    machine: Box<dyn Loader<M>>,
    /// The number of entries received.
    entries: usize,
}

impl<M: StateMachine> Default for SnapshotReceiver<M> {
    fn default() -> Self {
        Self { fetching: None, fetch_paused: false, installing: None, loader: M::loader }
    }
}

impl<M> SnapshotReceiver<M> {
    /// Starts fetching a snapshot that covers `frontier`, unless that frontier is already applied or a live source is already sending one.
    pub(crate) fn fetch(&mut self, from: ReplicaId, frontier: Option<&Frontier>, group: GroupView<'_>, out: &mut Output) {
        let cx = group.cx;
        let is_responsive = |incoming: &IncomingSnapshot<M>| incoming.from == from || incoming.requests < 2;
        let in_flight = self.installing.is_some() || self.fetching.as_ref().is_some_and(is_responsive);
        if in_flight || from == cx.me() || frontier.is_some_and(|frontier| group.sequencer.covers(frontier)) {
            return;
        }
        out.notes.push(("state fetched", None));
        self.fetching = Some(IncomingSnapshot::new(from, cx.now));
        self.request_chunk_if_due(group.peers, cx, out);
    }

    /// Requests the next missing chunk if a request is due.
    pub(crate) fn request_chunk_if_due(&mut self, peers: &Peers, cx: &Context, out: &mut Output) {
        let request_at = cx.now + cx.settings.config.election;
        let is_up = |from| peers.get(from).is_some_and(|peer| peer.seems_up(cx));
        let source = self.fetching.as_ref().filter(|incoming| incoming.request_at <= cx.now && !self.fetch_paused);
        let Some(requests_max) = source.map(|incoming| match incoming.next_chunk > 0 && is_up(incoming.from) {
            true => LIVE_SOURCE_REQUESTS_MAX,
            false => CHUNK_REQUESTS_MAX,
        }) else {
            return;
        };
        let Some(incoming) = &mut self.fetching else { return };
        incoming.requests += 1;
        if incoming.requests > requests_max || incoming.attempts > ATTEMPTS_MAX {
            self.fetching = None;
            return out.notes.push(("snapshot fetch abandoned", None));
        }
        incoming.request_at = request_at;
        let body = Body::SnapshotRequest { transfer: incoming.transfer, chunk: incoming.next_chunk };
        let to = ReplicaSet::one(incoming.from);
        cx.send_body(to, false, body, out);
    }

    /// Restarts a transfer that the source no longer knows.
    pub(crate) fn handle_snapshot_gone(&mut self, from: ReplicaId, transfer: u64, peers: &Peers, cx: &Context, out: &mut Output) {
        let now = cx.now;
        let Some(incoming) = &mut self.fetching else { return };
        if incoming.from == from && incoming.transfer == transfer && transfer != 0 {
            incoming.restart(now);
            self.request_chunk_if_due(peers, cx, out);
        }
    }

    /// Handles a snapshot chunk. An out-of-order chunk is buffered. Returns the snapshot once it is ready to be installed.
    pub(crate) fn handle_chunk(
        &mut self,
        from: ReplicaId,
        chunk: EncodedChunk,
        machine: &M,
        group: GroupView<'_>,
        out: &mut Output,
    ) -> Option<ReceivedSnapshot<M>> {
        let cx = group.cx;
        if out.install.is_some() {
            return None; // The driver would mistake it for a part of the snapshot that this step has installed.
        }
        let incoming = self.fetching.as_mut()?;
        let is_first = incoming.transfer == 0 && chunk.chunk == 0;
        let is_awaited = (incoming.next_chunk..incoming.next_chunk + CHUNKS_IN_FLIGHT_MAX).contains(&chunk.chunk);
        if incoming.from != from || !is_awaited || !(is_first || incoming.transfer == chunk.transfer) {
            return None;
        }
        incoming.transfer = chunk.transfer;
        incoming.out_of_order.insert(chunk.chunk, chunk);
        let before = incoming.next_chunk;
        while let Some(incoming) = &mut self.fetching
            && let Some(chunk) = incoming.out_of_order.remove(&incoming.next_chunk)
        {
            let is_last = chunk.last;
            self.load_chunk(chunk, machine, cx, out);
            if is_last {
                return self.finish_transfer(group, out);
            }
        }
        if self.fetching.as_ref().is_some_and(|incoming| incoming.next_chunk > before) {
            self.request_chunk_if_due(group.peers, cx, out);
        }
        None
    }

    /// Loads the next chunk in sequence.
    fn load_chunk(&mut self, chunk: EncodedChunk, machine: &M, cx: &Context, out: &mut Output) {
        let Some(incoming) = &mut self.fetching else { return };
        (incoming.next_chunk, incoming.requests, incoming.request_at) = (chunk.chunk + 1, 0, cx.now);
        out.snapshot_parts.push(SnapshotPart { first: chunk.chunk == 0, entries: chunk.entries.clone() });
        let staged = incoming.loaded.get_or_insert_with(|| StagedState::new((self.loader)(machine)));
        if staged.add(chunk.entries).is_err() {
            self.fetching = None;
            out.notes.push(("malformed snapshot dropped", None));
        }
    }

    /// Returns the loaded snapshot if it is valid and ahead. If it is ahead in one lane and behind in another, requests a later snapshot.
    fn finish_transfer(&mut self, group: GroupView<'_>, out: &mut Output) -> Option<ReceivedSnapshot<M>> {
        let GroupView { cx, sequencer, .. } = group;
        let mut reject = |note| {
            out.notes.push((note, None));
            None
        };
        let mut incoming = self.fetching.take()?;
        let StagedState { metadata, machine, entries } = incoming.loaded.take()?;
        let ReplicaMetadata { mark: Some(mark), configuration: Some(configuration), executed } = metadata else {
            return reject("malformed snapshot dropped");
        };
        let starts_epoch = mark.frontier.epoch > cx.epoch() || cx.lifecycle.is_empty();
        let is_valid = cx.settings.is_valid_configuration(&configuration, mark.frontier.epoch);
        // The protocol starts from the snapshot once it is stored. If that failed, this replica could never start again.
        if !is_valid || (starts_epoch && !cx.settings.can_start_protocol(&configuration, &mark, cx.now)) {
            return reject("malformed snapshot dropped");
        }
        if mark.frontier.epoch < cx.epoch() || cx.lifecycle.is_changing_epoch() {
            return reject("snapshot of another epoch dropped");
        }
        if sequencer.covers(&mark.frontier) && !cx.lifecycle.is_empty() {
            return reject("stale snapshot dropped");
        }
        if !mark.frontier.covers(&sequencer.frontier()) {
            incoming.restart(cx.now + cx.settings.config.heartbeat);
            self.fetching = Some(incoming);
            return reject("incomparable snapshot dropped");
        }
        Some(ReceivedSnapshot { mark, configuration, executed, machine, entries })
    }

    /// Records a snapshot of the current epoch that is installed but not durable yet.
    pub(crate) fn record_install(&mut self, mark: Mark<Bytes>) {
        self.installing = Some(mark);
    }

    /// Notifies the protocol of an installed snapshot once the engine holds it durably.
    pub(crate) fn notify_if_stored(&mut self, stored: &Frontier, replication: &mut Replication, cx: &Context) {
        if let Some(mark) = self.installing.take_if(|mark| stored.covers(&mark.frontier))
            && cx.lifecycle.is_voter()
        {
            replication.push_input(AnyInput::Installed(mark));
        }
    }

    /// Drops a pending install notification at an epoch change. The new protocol must not be notified of a snapshot from the old epoch.
    pub(crate) fn reset_for_epoch(&mut self) {
        self.installing = None;
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.fetching.as_ref().filter(|_| !self.fetch_paused).map(|incoming| incoming.request_at)
    }

    /// Whether a snapshot is being fetched.
    pub(crate) fn is_fetching(&self) -> bool {
        self.fetching.is_some()
    }

    /// Whether a snapshot is being fetched, or is installed but not durable yet.
    pub(crate) fn is_active(&self) -> bool {
        self.fetching.is_some() || self.installing.is_some()
    }

    pub(crate) fn set_loader(&mut self, loader: fn(&M) -> Box<dyn Loader<M>>) {
        self.loader = loader;
    }

    /// Pauses or resumes the snapshot fetch, as backpressure from the driver's writes.
    pub(crate) fn set_paused(&mut self, paused: bool, cx: &Context) {
        let was_paused = std::mem::replace(&mut self.fetch_paused, paused);
        if let Some(incoming) = self.fetching.as_mut().filter(|_| was_paused && !paused) {
            incoming.request_at = cx.now;
        }
    }

    /// Gives the snapshot loader read access to the staged snapshot.
    pub(crate) fn attach_staged_snapshot(&mut self, state: Arc<dyn StoredState>) {
        if let Some(loaded) = self.fetching.as_mut().and_then(|fetching| fetching.loaded.as_mut()) {
            loaded.machine.stored_in(Arc::new(MachineStoredState(state)));
        }
    }
}

impl<M> IncomingSnapshot<M> {
    fn new(from: ReplicaId, request_at: Time) -> Self {
        Self { from, transfer: 0, next_chunk: 0, out_of_order: BTreeMap::new(), loaded: None, request_at, requests: 0, attempts: 1 }
    }

    fn restart(&mut self, ask_at: Time) {
        *self = Self { attempts: self.attempts + 1, ..Self::new(self.from, ask_at) };
    }
}

impl<M> StagedState<M> {
    fn new(machine: Box<dyn Loader<M>>) -> Self {
        Self { metadata: ReplicaMetadata::default(), machine, entries: 0 }
    }

    /// Adds the next chunk.
    fn add(&mut self, entries: EncodedEntries) -> Result<(), Corrupt> {
        self.entries += entries.len();
        match entries.strip_prefix(MACHINE_PREFIX) {
            Some(entries) => self.machine.add_encoded(entries),
            None => self.machine.add(self.metadata.extract(entries.to_vec())?),
        }
    }
}
