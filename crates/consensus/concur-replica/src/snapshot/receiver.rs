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
use crate::api::{FetchedChunk, MALFORMED_SNAPSHOT_NOTE, Output};
use crate::context::Context;
use crate::peers::Peers;
use crate::peers::group_view::GroupView;
use crate::replication::Replication;
use crate::stored_state::{MACHINE_PREFIX, MachineStoredState, ReplicaMetadata};
use bytes::Bytes;
use concur_base::{AnyInput, Corrupt, EncodedEntries, Frontier, Loader, Mark, ReplicaId, ReplicaSet, StateMachine, StoredState, Time};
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
    incoming_snapshot: Option<IncomingSnapshot<M>>,
    /// Backpressure from the driver: request no further chunk for now.
    is_fetch_paused: bool,
    /// The position of a snapshot that was installed here and is not durable yet.
    installed_mark: Option<Mark<Bytes>>,
    loader: fn(&M) -> Box<dyn Loader<M>>,
}

/// A complete and valid snapshot that may replace the state.
pub(crate) struct ReceivedSnapshot<M> {
    pub(crate) mark: Mark<Bytes>,
    pub(crate) configuration: Configuration,
    pub(crate) applied_table: AppliedTable,
    pub(crate) machine_loader: Box<dyn Loader<M>>,
    /// The number of entries.
    pub(crate) entry_count: usize,
}

/// A snapshot that is being received.
struct IncomingSnapshot<M> {
    source: ReplicaId,
    /// The diverged member that has named the source.
    redirected_by: Option<ReplicaId>,
    /// The transfer id; 0 until the first chunk arrives.
    transfer_id: u64,
    next_chunk: u64,
    /// Chunks that arrived out of order.
    out_of_order_chunks: BTreeMap<u64, EncodedChunk>,
    /// The state built from the chunks so far.
    staged_state: Option<StagedState<M>>,
    request_at: Time,
    /// The number of requests for the current chunk.
    request_count: u32,
    /// The number of times that the transfer was started.
    attempt_count: u32,
}

/// The state that is being built from a snapshot's chunks.
struct StagedState<M> {
    metadata: ReplicaMetadata,
    machine_loader: Box<dyn Loader<M>>,
    /// The number of entries received.
    entry_count: usize,
}

impl<M: StateMachine> Default for SnapshotReceiver<M> {
    fn default() -> Self {
        Self { incoming_snapshot: None, is_fetch_paused: false, installed_mark: None, loader: M::loader }
    }
}

impl<M> SnapshotReceiver<M> {
    /// Starts fetching a snapshot that covers `frontier`, unless that frontier is already applied or a live source is already sending one.
    pub(crate) fn start_fetch(&mut self, from: ReplicaId, frontier: Option<&Frontier>, group: GroupView<'_>, out: &mut Output) {
        let cx = group.cx;
        let is_responsive =
            |incoming: &IncomingSnapshot<M>| incoming.source == from || incoming.redirected_by == Some(from) || incoming.request_count < 2;
        let is_in_flight = self.installed_mark.is_some() || self.incoming_snapshot.as_ref().is_some_and(is_responsive);
        if is_in_flight || from == cx.me() || frontier.is_some_and(|frontier| group.sequencer.covers(frontier)) {
            return;
        }
        out.trace_notes.push(("snapshot fetched", None));
        self.incoming_snapshot = Some(IncomingSnapshot::new(from, cx.now));
        self.request_chunk_if_due(group.peers, cx, out);
    }

    /// Requests the next missing chunk if a request is due.
    pub(crate) fn request_chunk_if_due(&mut self, peers: &Peers, cx: &Context, out: &mut Output) {
        let request_at = cx.now + cx.settings.config.election;
        let is_up = |from| peers.get(from).is_some_and(|peer| peer.is_presumed_up(cx));
        let source = self.incoming_snapshot.as_ref().filter(|incoming| incoming.request_at <= cx.now && !self.is_fetch_paused);
        let Some(requests_max) = source.map(|incoming| match incoming.next_chunk > 0 && is_up(incoming.source) {
            true => LIVE_SOURCE_REQUESTS_MAX,
            false => CHUNK_REQUESTS_MAX,
        }) else {
            return;
        };
        let Some(incoming) = &mut self.incoming_snapshot else { return };
        incoming.request_count += 1;
        if incoming.request_count > requests_max || incoming.attempt_count > ATTEMPTS_MAX {
            self.incoming_snapshot = None;
            return out.trace_notes.push(("snapshot fetch abandoned", None));
        }
        incoming.request_at = request_at;
        let body = Body::SnapshotRequest { transfer_id: incoming.transfer_id, chunk_index: incoming.next_chunk };
        let to = ReplicaSet::one(incoming.source);
        cx.send_body(to, false, body, out);
    }

    /// Restarts a transfer that the source no longer knows.
    pub(crate) fn handle_snapshot_gone(&mut self, from: ReplicaId, transfer_id: u64, peers: &Peers, cx: &Context, out: &mut Output) {
        let now = cx.now;
        let Some(incoming) = &mut self.incoming_snapshot else { return };
        if incoming.source == from && incoming.transfer_id == transfer_id && transfer_id != 0 {
            incoming.restart(now);
            self.request_chunk_if_due(peers, cx, out);
        }
    }

    /// Restarts a transfer at the member that its diverged source has named.
    pub(crate) fn handle_redirect(&mut self, from: ReplicaId, source: ReplicaId, peers: &Peers, cx: &Context, out: &mut Output) {
        let Some(incoming) = &mut self.incoming_snapshot else { return };
        if incoming.source == from && cx.other_members().contains(source) {
            (incoming.source, incoming.redirected_by) = (source, Some(from));
            incoming.restart(cx.now);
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
        if out.installed_snapshot.is_some() {
            return None; // The driver would mistake it for a chunk of the snapshot that this step has installed.
        }
        let incoming = self.incoming_snapshot.as_mut()?;
        let is_first = incoming.transfer_id == 0 && chunk.chunk_index == 0;
        let is_awaited = (incoming.next_chunk..incoming.next_chunk + CHUNKS_IN_FLIGHT_MAX).contains(&chunk.chunk_index);
        if incoming.source != from || !is_awaited || !(is_first || incoming.transfer_id == chunk.transfer_id) {
            return None;
        }
        incoming.transfer_id = chunk.transfer_id;
        incoming.out_of_order_chunks.insert(chunk.chunk_index, chunk);
        let previous_next_chunk = incoming.next_chunk;
        while let Some(incoming) = &mut self.incoming_snapshot
            && let Some(chunk) = incoming.out_of_order_chunks.remove(&incoming.next_chunk)
        {
            let is_last = chunk.is_last;
            self.load_chunk(chunk, machine, cx, out);
            if is_last {
                return self.finish_transfer(group, out);
            }
        }
        if self.incoming_snapshot.as_ref().is_some_and(|incoming| incoming.next_chunk > previous_next_chunk) {
            self.request_chunk_if_due(group.peers, cx, out);
        }
        None
    }

    /// Loads the next chunk in sequence.
    fn load_chunk(&mut self, chunk: EncodedChunk, machine: &M, cx: &Context, out: &mut Output) {
        let Some(incoming) = &mut self.incoming_snapshot else { return };
        (incoming.next_chunk, incoming.request_count, incoming.request_at) = (chunk.chunk_index + 1, 0, cx.now);
        let staged_state = incoming.staged_state.get_or_insert_with(|| StagedState::new((self.loader)(machine)));
        if staged_state.add(chunk.entries.clone()).is_err() {
            self.incoming_snapshot = None;
            return out.trace_notes.push((MALFORMED_SNAPSHOT_NOTE, None));
        }
        // Only the ids of applied batches precede the configuration, whose rule may be later than the one that this replica joined with.
        let configuration = staged_state.metadata.configuration.as_ref();
        if cx.lifecycle.is_empty() && configuration.is_some_and(|configuration| !cx.settings.may_store(configuration)) {
            self.incoming_snapshot = None;
            return out.trace_notes.push(("snapshot refused outside the allowed regions", None));
        }
        out.snapshot_chunks.push(FetchedChunk { is_first: chunk.chunk_index == 0, entries: chunk.entries });
    }

    /// Returns the loaded snapshot if it is valid and ahead. If it is ahead in one lane and behind in another, requests a later snapshot.
    fn finish_transfer(&mut self, group: GroupView<'_>, out: &mut Output) -> Option<ReceivedSnapshot<M>> {
        let GroupView { cx, sequencer, .. } = group;
        let mut reject = |trace_note| {
            out.trace_notes.push((trace_note, None));
            None
        };
        let mut incoming = self.incoming_snapshot.take()?;
        let StagedState { metadata, machine_loader, entry_count } = incoming.staged_state.take()?;
        let ReplicaMetadata { mark: Some(mark), configuration: Some(configuration), applied_table } = metadata else {
            return reject(MALFORMED_SNAPSHOT_NOTE);
        };
        let starts_epoch = mark.frontier.epoch > cx.epoch() || cx.lifecycle.is_empty();
        let is_valid = cx.settings.is_valid_configuration(&configuration, mark.frontier.epoch);
        // The protocol starts from the snapshot once it is stored. If that failed, this replica could never start again.
        if !is_valid || (starts_epoch && !cx.settings.can_start_protocol(&configuration, &mark, cx.now)) {
            return reject(MALFORMED_SNAPSHOT_NOTE);
        }
        if mark.frontier.epoch < cx.epoch() || cx.lifecycle.is_changing_epoch() {
            return reject("snapshot of another epoch dropped");
        }
        if sequencer.covers(&mark.frontier) && !cx.needs_snapshot() {
            return reject("stale snapshot dropped");
        }
        if !mark.frontier.covers(&sequencer.frontier()) {
            incoming.restart(cx.now + cx.settings.config.heartbeat);
            self.incoming_snapshot = Some(incoming);
            return reject("incomparable snapshot dropped");
        }
        Some(ReceivedSnapshot { mark, configuration, applied_table, machine_loader, entry_count })
    }

    /// Records a snapshot of the current epoch that is installed but not durable yet.
    pub(crate) fn record_install(&mut self, mark: Mark<Bytes>) {
        self.installed_mark = Some(mark);
    }

    /// Notifies the protocol of an installed snapshot once the engine holds it durably.
    pub(crate) fn notify_if_stored(&mut self, durable_frontier: &Frontier, replication: &mut Replication, cx: &Context) {
        if let Some(mark) = self.installed_mark.take_if(|mark| durable_frontier.covers(&mark.frontier))
            && cx.lifecycle.is_voter()
        {
            replication.push_input(AnyInput::Installed(mark));
        }
    }

    /// Drops a pending install notification at an epoch change. The new protocol must not be notified of a snapshot from the old epoch.
    pub(crate) fn reset_for_epoch(&mut self) {
        self.installed_mark = None;
    }

    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.incoming_snapshot.as_ref().filter(|_| !self.is_fetch_paused).map(|incoming| incoming.request_at)
    }

    /// Whether a snapshot is being fetched.
    pub(crate) fn is_fetching(&self) -> bool {
        self.incoming_snapshot.is_some()
    }

    /// Whether a snapshot is being fetched, or is installed but not durable yet.
    pub(crate) fn is_active(&self) -> bool {
        self.incoming_snapshot.is_some() || self.installed_mark.is_some()
    }

    pub(crate) fn set_loader(&mut self, loader: fn(&M) -> Box<dyn Loader<M>>) {
        self.loader = loader;
    }

    /// Pauses or resumes the snapshot fetch, as backpressure from the driver's writes.
    pub(crate) fn set_paused(&mut self, is_paused: bool, cx: &Context) {
        let was_paused = std::mem::replace(&mut self.is_fetch_paused, is_paused);
        if let Some(incoming) = self.incoming_snapshot.as_mut().filter(|_| was_paused && !is_paused) {
            incoming.request_at = cx.now;
        }
    }

    /// Gives the snapshot loader read access to the staged snapshot.
    pub(crate) fn attach_staged_snapshot(&mut self, state: Arc<dyn StoredState>) {
        if let Some(staged_state) = self.incoming_snapshot.as_mut().and_then(|incoming| incoming.staged_state.as_mut()) {
            staged_state.machine_loader.stored_in(Arc::new(MachineStoredState(state)));
        }
    }
}

impl<M> IncomingSnapshot<M> {
    fn new(source: ReplicaId, request_at: Time) -> Self {
        Self {
            source,
            redirected_by: None,
            transfer_id: 0,
            next_chunk: 0,
            out_of_order_chunks: BTreeMap::new(),
            staged_state: None,
            request_at,
            request_count: 0,
            attempt_count: 1,
        }
    }

    fn restart(&mut self, request_at: Time) {
        *self = Self { attempt_count: self.attempt_count + 1, redirected_by: self.redirected_by, ..Self::new(self.source, request_at) };
    }
}

impl<M> StagedState<M> {
    fn new(machine_loader: Box<dyn Loader<M>>) -> Self {
        Self { metadata: ReplicaMetadata::default(), machine_loader, entry_count: 0 }
    }

    /// Adds the next chunk.
    fn add(&mut self, entries: EncodedEntries) -> Result<(), Corrupt> {
        self.entry_count += entries.len();
        match entries.strip_prefix(MACHINE_PREFIX) {
            Some(entries) => self.machine_loader.add_encoded(entries),
            None => self.machine_loader.add(self.metadata.extract(entries.to_vec())?),
        }
    }
}
