//! The receiving side of a snapshot transfer. A replica that needs truncated entries fetches a snapshot in chunks from a peer
//! ([`crate::snapshot_sender`]), installs it and resumes from there.
//!
//! Each chunk is loaded into a staged state as it arrives, and the driver stages it in the engine. The staged state replaces the current
//! state after the last chunk. The protocol is notified only once the engine holds the snapshot durably. If the source has restarted or
//! closed its view, it reports that, and the transfer restarts. If the source does not respond, the replica abandons the transfer, or
//! switches to another source as soon as the protocol names one.
//!
//! A snapshot can replace only a state that it covers. In a partial order the source may lack an instance that the receiver has applied.
//! That instance is committed, so the source will soon have it, and the receiver retries. The protocol ensures that the receiver does not
//! stay ahead in some lane for ever: new proposals depend on the truncated instances, and so wait for the snapshot.

use crate::api::{InstalledSnapshot, Output, Refused, SnapshotPart};
use crate::replica::Replica;
use crate::snapshot_sender::CHUNKS_IN_FLIGHT_MAX;
use crate::state::inflight::InflightBatch;
use crate::state::transfers::{IncomingSnapshot, StagedState};
use concur_core::{AnyInput, Frontier, Loader, ReplicaId, ReplicaSet, StateMachine};
use concur_network::{Body, EncodedChunk};

/// The number of requests for one chunk after which the transfer is abandoned.
const CHUNK_REQUESTS_MAX: u32 = 5;
/// The maximum number of attempts, if the snapshot keeps failing to cover the local state or becomes unavailable.
const ATTEMPTS_MAX: u32 = 5;
/// The request limit for a later chunk if the source is up but busy. A restart would take the source longer.
const LIVE_SOURCE_REQUESTS_MAX: u32 = 40;

impl<M: StateMachine> Replica<M> {
    /// Starts fetching a snapshot that covers `frontier`, unless that frontier is already applied or a live source is already sending one.
    pub(crate) fn fetch_snapshot(&mut self, from: ReplicaId, frontier: Option<&Frontier>, out: &mut Output) {
        let is_responsive = |incoming: &IncomingSnapshot<M>| incoming.from == from || incoming.requests < 2;
        let in_flight = self.transfers.installing.is_some() || self.transfers.fetching.as_ref().is_some_and(is_responsive);
        if in_flight || from == self.me() || frontier.is_some_and(|frontier| self.sequencer.covers(frontier)) {
            return;
        }
        out.notes.push(("state fetched", None));
        self.transfers.fetching = Some(IncomingSnapshot::new(from, self.now));
        self.request_chunk_if_due(out);
    }

    /// Requests the next missing chunk if a request is due.
    pub(crate) fn request_chunk_if_due(&mut self, out: &mut Output) {
        let request_at = self.now + self.settings.config.election;
        let is_up = |from| self.peers.get(&from).is_some_and(|peer| self.seems_up(peer));
        let source = self.transfers.fetching.as_ref().filter(|incoming| incoming.request_at <= self.now && !self.transfers.fetch_paused);
        let Some(requests_max) = source.map(|incoming| match incoming.next_chunk > 0 && is_up(incoming.from) {
            true => LIVE_SOURCE_REQUESTS_MAX,
            false => CHUNK_REQUESTS_MAX,
        }) else {
            return;
        };
        let Some(incoming) = &mut self.transfers.fetching else { return };
        incoming.requests += 1;
        if incoming.requests > requests_max || incoming.attempts > ATTEMPTS_MAX {
            self.transfers.fetching = None;
            return out.notes.push(("snapshot fetch abandoned", None));
        }
        incoming.request_at = request_at;
        let body = Body::SnapshotRequest { transfer: incoming.transfer, chunk: incoming.next_chunk };
        let to = ReplicaSet::one(incoming.from);
        self.send_body(to, false, body, out);
    }

    /// Restarts a transfer that the source no longer knows.
    pub(crate) fn handle_snapshot_gone(&mut self, from: ReplicaId, transfer: u64, out: &mut Output) {
        let now = self.now;
        let Some(incoming) = &mut self.transfers.fetching else { return };
        if incoming.from == from && incoming.transfer == transfer && transfer != 0 {
            incoming.restart(now);
            self.request_chunk_if_due(out);
        }
    }

    /// Handles a snapshot chunk. An out-of-order chunk is buffered.
    pub(crate) fn handle_snapshot_chunk(&mut self, from: ReplicaId, chunk: EncodedChunk, out: &mut Output) {
        if out.install.is_some() {
            return; // The driver would mistake it for a part of the snapshot that this step has installed.
        }
        let Some(incoming) = &mut self.transfers.fetching else { return };
        let is_first = incoming.transfer == 0 && chunk.chunk == 0;
        let is_awaited = (incoming.next_chunk..incoming.next_chunk + CHUNKS_IN_FLIGHT_MAX).contains(&chunk.chunk);
        if incoming.from != from || !is_awaited || !(is_first || incoming.transfer == chunk.transfer) {
            return;
        }
        incoming.transfer = chunk.transfer;
        incoming.out_of_order.insert(chunk.chunk, chunk);
        let before = incoming.next_chunk;
        while let Some(incoming) = &mut self.transfers.fetching
            && let Some(chunk) = incoming.out_of_order.remove(&incoming.next_chunk)
        {
            self.load_chunk(chunk, out);
        }
        if self.transfers.fetching.as_ref().is_some_and(|incoming| incoming.next_chunk > before) {
            self.request_chunk_if_due(out);
        }
    }

    /// Loads the next chunk in sequence.
    fn load_chunk(&mut self, chunk: EncodedChunk, out: &mut Output) {
        let Some(incoming) = &mut self.transfers.fetching else { return };
        (incoming.next_chunk, incoming.requests, incoming.request_at) = (chunk.chunk + 1, 0, self.now);
        out.snapshot_parts.push(SnapshotPart { first: chunk.chunk == 0, entries: chunk.entries.clone() });
        let staged = incoming.loaded.get_or_insert_with(|| StagedState::new((self.transfers.loader)(&self.machine)));
        if staged.add(chunk.entries).is_err() {
            self.transfers.fetching = None;
            out.notes.push(("malformed snapshot dropped", None));
        } else if chunk.last {
            self.install_snapshot(out);
        }
    }

    /// Replaces the state with the snapshot if it is ahead. If it is ahead in one lane and behind in another, requests a later snapshot.
    fn install_snapshot(&mut self, out: &mut Output) {
        let retry_at = self.now + self.settings.config.heartbeat;
        let Some(mut incoming) = self.transfers.fetching.take() else { return };
        let Some(StagedState { metadata, machine, entries }) = incoming.loaded.take() else { return };
        let (Some(mark), Some(configuration)) = (metadata.mark, metadata.configuration) else {
            return out.notes.push(("malformed snapshot dropped", None));
        };
        let is_later_epoch = mark.frontier.epoch > self.epoch();
        let is_valid = self.settings.is_valid_configuration(&configuration, mark.frontier.epoch);
        // The protocol starts from the snapshot once it is stored. If that failed, this replica could never start again.
        if !is_valid
            || ((is_later_epoch || self.lifecycle.is_empty()) && !self.settings.can_start_protocol(&configuration, &mark, self.now))
        {
            return out.notes.push(("malformed snapshot dropped", None));
        }
        if mark.frontier.epoch < self.epoch() || self.lifecycle.is_changing_epoch() {
            return out.notes.push(("snapshot of another epoch dropped", None));
        }
        if self.sequencer.covers(&mark.frontier) && !self.lifecycle.is_empty() {
            return out.notes.push(("stale snapshot dropped", None));
        }
        if !mark.frontier.covers(&self.sequencer.frontier()) {
            incoming.restart(retry_at);
            self.transfers.fetching = Some(incoming);
            return out.notes.push(("incomparable snapshot dropped", None));
        }
        if machine.finish(&mut self.machine).is_err() {
            return out.notes.push(("malformed snapshot dropped", None));
        }
        // The whole snapshot goes to the engine, and supersedes all earlier changes.
        self.flush_state.record_flush(&self.machine.changes());
        out.write_batch = None;
        self.executed = metadata.executed;
        self.tick_state.reset_after_snapshot(self.now);
        out.notes.push(("state installed", None));
        out.state_changed = true;
        out.install = Some(InstalledSnapshot { mark: mark.clone(), entries });
        self.fail_batches_in_snapshot(out);
        self.feed_window.restart(mark.frontier.clone());
        if is_later_epoch || self.lifecycle.is_empty() {
            out.notes.push(("snapshot of a later epoch installed", None));
            return self.switch_epoch(configuration, mark, false, out);
        }
        self.sequencer.install(&mark);
        self.has_new_decisions = true;
        self.feed_receiver.restart(self.now);
        self.transfers.installing = Some(mark);
    }

    /// Reports an unknown outcome for in-flight batches that the snapshot includes, because their replies are not available here.
    fn fail_batches_in_snapshot(&mut self, out: &mut Output) {
        for id in self.inflight.ids() {
            if !self.executed.contains(id) {
                continue;
            }
            let waiting = self.inflight.remove(id.number).map(|InflightBatch { waiting, .. }| waiting);
            for (token, _) in waiting.into_iter().flatten().flatten() {
                out.replies.push((token, Err(Refused::Unknown)));
            }
        }
    }

    /// Overrides [`StateMachine::loader`] for snapshots, for example to load them on another thread.
    pub fn set_loader(&mut self, loader: fn(&M) -> Box<dyn Loader<M>>) {
        self.transfers.loader = loader;
    }

    /// Whether a snapshot is being fetched. The engine keeps the staged chunks while it is.
    pub fn is_fetching(&self) -> bool {
        self.transfers.fetching.is_some()
    }

    /// Pauses or resumes the snapshot fetch, as backpressure from the driver's writes.
    pub fn set_fetch_paused(&mut self, paused: bool) {
        let was_paused = std::mem::replace(&mut self.transfers.fetch_paused, paused);
        if let Some(incoming) = self.transfers.fetching.as_mut().filter(|_| was_paused && !paused) {
            incoming.request_at = self.now;
        }
    }

    /// Notifies the protocol of an installed snapshot once the engine holds it durably.
    pub(crate) fn notify_snapshot_stored(&mut self) {
        if let Some(mark) = self.transfers.installing.take_if(|mark| self.stored.covers(&mark.frontier))
            && self.lifecycle.is_voter()
        {
            self.inputs.push_back(AnyInput::Installed(mark));
        }
    }
}
