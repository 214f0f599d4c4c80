//! The sending side of a snapshot transfer. A replica sends one engine view, in chunks, to a peer that needs truncated entries.
//!
//! Chunks are pipelined, and the window grows with each acknowledgement. A request for a chunk acknowledges all earlier chunks. A repeated
//! request means that the chunk was lost or the peer is slow, and resets the window to one chunk.
//!
//! The driver reads the view in the background, a few chunks ahead, so no client request waits for it. The view is opened once the engine
//! holds everything that was applied when the peer's request arrived. Each peer has one view, until it has stored the snapshot durably or
//! has long been unresponsive. A peer that repeats its request before the first chunk arrives gets the same view, however long that takes.
//! Entries after the view are not truncated during the transfer.

use crate::api::{OutgoingMessage, Output, ViewChunk, ViewRequest};
use crate::context::Context;
use crate::feed::sender::FeedSender;
use concur_base::{Frontier, ReplicaId, ReplicaSet, Time};
use concur_execution::Sequencer;
use concur_network::{Body, EncodedChunk};
use std::collections::{BTreeMap, VecDeque};

/// The minimum number of election timeouts for which an idle view stays open.
const VIEW_IDLE_ELECTIONS: u32 = 8;
/// The maximum number of unacknowledged chunks per peer.
pub(crate) const CHUNKS_IN_FLIGHT_MAX: u64 = 8;

/// The snapshots that are being sent.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSender {
    /// The views that are being sent, by peer.
    outgoing_snapshots: BTreeMap<ReplicaId, OutgoingSnapshot>,
}

/// A peer's request for a chunk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChunkRequest {
    pub(crate) from: ReplicaId,
    /// The transfer id; 0 if the peer knows none yet.
    pub(crate) transfer_id: u64,
    pub(crate) chunk_index: u64,
    /// Whether chunks for the peer are still queued on its link.
    pub(crate) is_link_busy: bool,
}

/// A snapshot that is being sent to a peer from an engine view.
#[derive(Debug)]
struct OutgoingSnapshot {
    transfer_id: u64,
    /// A frontier that the snapshot covers. Later entries are not truncated until the peer has stored this frontier.
    frontier: Frontier,
    opened_at: Time,
    used_at: Time,
    /// When the first chunk was sent.
    first_sent_at: Option<Time>,
    /// The chunk that the peer last requested, which acknowledges all earlier chunks.
    requested_chunk: u64,
    /// The next chunk to send.
    next_chunk: u64,
    /// The number of chunks that may be in flight.
    window: u64,
    /// The chunks read so far, starting at `requested_chunk`.
    buffered_chunks: VecDeque<ViewChunk>,
    /// Whether a chunk is being read.
    is_reading: bool,
    /// Whether the last chunk was read.
    is_fully_read: bool,
    /// The feed number from which entries are retained for the peer.
    feed_start: u64,
    /// The total of applied bytes when the view was opened.
    applied_bytes: u64,
}

impl SnapshotSender {
    /// Handles a peer's request for a snapshot chunk.
    pub(crate) fn handle_request(
        &mut self,
        request: ChunkRequest,
        sequencer: &Sequencer,
        feed_sender: &FeedSender,
        cx: &mut Context,
        out: &mut Output,
    ) {
        let ChunkRequest { from, transfer_id, chunk_index, is_link_busy } = request;
        if cx.lifecycle.is_empty() {
            return;
        }
        let repeated_view = self.outgoing_snapshots.get_mut(&from).filter(|view| view.requested_chunk == chunk_index);
        if let Some(view) = repeated_view.filter(|_| is_link_busy) {
            return view.used_at = cx.now; // The chunk is still on its way.
        }
        if transfer_id == 0 && chunk_index == 0 {
            self.open_view(from, sequencer, feed_sender, cx, out);
        }
        let now = cx.now;
        let view = self.outgoing_snapshots.get_mut(&from).filter(|view| transfer_id == 0 || view.transfer_id == transfer_id);
        let Some(view) = view else {
            return cx.send_body(ReplicaSet::one(from), false, Body::SnapshotGone { transfer_id }, out);
        };
        view.used_at = now;
        if chunk_index == view.requested_chunk {
            (view.next_chunk, view.window) = (chunk_index, 1);
        } else if transfer_id != 0
            && chunk_index > view.requested_chunk
            && chunk_index - view.requested_chunk <= view.buffered_chunks.len() as u64
        {
            view.buffered_chunks.drain(..(chunk_index - view.requested_chunk) as usize);
            (view.requested_chunk, view.next_chunk) = (chunk_index, view.next_chunk.max(chunk_index));
            view.window = (2 * view.window).min(CHUNKS_IN_FLIGHT_MAX);
        } else {
            // A stale request.
            return;
        }
        self.send_chunks(from, cx, out);
    }

    /// Handles a view chunk that the driver has read. `None` means that the view is no longer available.
    pub(crate) fn handle_view_chunk(&mut self, transfer_id: u64, view_chunk: Option<ViewChunk>, cx: &Context, out: &mut Output) {
        let Some((&peer, view)) = self.outgoing_snapshots.iter_mut().find(|(_, view)| view.transfer_id == transfer_id) else { return };
        if let Some(view_chunk) = view_chunk {
            (view.is_reading, view.is_fully_read) = (false, view_chunk.is_last);
            view.buffered_chunks.push_back(view_chunk);
            return self.send_chunks(peer, cx, out);
        }
        self.outgoing_snapshots.remove(&peer);
        cx.send_body(ReplicaSet::one(peer), false, Body::SnapshotGone { transfer_id }, out);
    }

    /// Closes idle views. A peer sends no request while it installs a snapshot, which on a slow or busy machine takes about as long as the
    /// transfer. If the entries after the view were truncated by then, the peer would have to restart indefinitely. A view that retains too
    /// many entries is closed regardless.
    pub(crate) fn close_idle_views(&mut self, feed_sender: &FeedSender, cx: &Context) {
        let (now, idle_timeout) = (cx.now, cx.settings.config.election * VIEW_IDLE_ELECTIONS);
        let (applied_bytes, retained_bytes_max) = (feed_sender.applied_bytes(), cx.settings.transfer_retained_bytes_max);
        self.outgoing_snapshots.retain(|_, view| {
            let is_active = now.since(view.used_at) < idle_timeout.max(view.used_at.since(view.opened_at) * 2);
            is_active && applied_bytes - view.applied_bytes <= retained_bytes_max
        });
    }

    /// Closes a peer's view once its reported durable frontier covers the view.
    pub(crate) fn close_if_stored(&mut self, peer: ReplicaId, durable_frontier: &Frontier) {
        if self.outgoing_snapshots.get(&peer).is_some_and(|view| durable_frontier.covers(&view.frontier)) {
            self.outgoing_snapshots.remove(&peer);
        }
    }

    /// Lowers `floor` to the frontiers of outgoing snapshots, because a peer needs the entries after the snapshot that it installs. Idle
    /// views are closed, so they do not block truncation for long.
    pub(crate) fn limit_floor(&self, floor: &mut Frontier) {
        let epoch = floor.epoch;
        self.outgoing_snapshots
            .values()
            .filter(|view| view.frontier.epoch == epoch)
            .for_each(|view| floor.intersect_prefix(&view.frontier));
    }

    /// The feed number from which entries must be retained for peers that are receiving a snapshot.
    pub(crate) fn retained_feed_start(&self) -> Option<u64> {
        self.outgoing_snapshots.values().map(|view| view.feed_start).min()
    }

    /// Whether a view is still being sent. The driver closes all other views.
    pub(crate) fn needs_view(&self, view: u64) -> bool {
        self.outgoing_snapshots.values().any(|snapshot| snapshot.transfer_id == view)
    }

    /// Opens a view for a peer. An existing view is reused if none of it was sent, or only the first chunk very recently, so that a
    /// duplicated request does not start a second transfer. If the peer has received a whole view and starts again, that view was unusable,
    /// and it gets a new one.
    fn open_view(&mut self, peer: ReplicaId, sequencer: &Sequencer, feed_sender: &FeedSender, cx: &mut Context, out: &mut Output) {
        let (now, election_timeout) = (cx.now, cx.settings.config.election);
        let is_reusable = |view: &OutgoingSnapshot| {
            let has_more = view.buffered_chunks.front().is_none_or(|view_chunk| !view_chunk.is_last);
            view.requested_chunk == 0 && view.first_sent_at.is_none_or(|at| has_more && now.since(at) < election_timeout)
        };
        if self.outgoing_snapshots.get(&peer).is_some_and(is_reusable) {
            return;
        }
        // Unique across members and process runs.
        let transfer_id = cx.rng.next_u64() | 1;
        let (frontier, feed_start, applied_bytes) = (sequencer.frontier(), feed_sender.end(), feed_sender.applied_bytes());
        let view = OutgoingSnapshot {
            transfer_id,
            frontier,
            feed_start,
            applied_bytes,
            opened_at: now,
            used_at: now,
            first_sent_at: None,
            requested_chunk: 0,
            next_chunk: 0,
            window: 1,
            buffered_chunks: VecDeque::new(),
            is_reading: true,
            is_fully_read: false,
        };
        self.outgoing_snapshots.insert(peer, view);
        out.view_requests.push(ViewRequest::Open(transfer_id));
    }

    /// Sends the buffered chunks that the window allows, and requests the next read.
    fn send_chunks(&mut self, peer: ReplicaId, cx: &Context, out: &mut Output) {
        // The peer may have been removed or excluded since it requested them.
        if cx.denies_snapshot_to(peer) {
            self.outgoing_snapshots.remove(&peer);
        }
        let now = cx.now;
        let Some(view) = self.outgoing_snapshots.get_mut(&peer) else { return };
        if !view.is_reading && !view.is_fully_read && (view.buffered_chunks.len() as u64) < CHUNKS_IN_FLIGHT_MAX {
            view.is_reading = true;
            out.view_requests.push(ViewRequest::Next(view.transfer_id));
        }
        let (transfer_id, first_index) = (view.transfer_id, view.next_chunk);
        let sendable_chunks = view.buffered_chunks.iter().take(view.window as usize).skip((first_index - view.requested_chunk) as usize);
        let chunks: Vec<_> = (first_index..).zip(sendable_chunks.cloned()).collect();
        view.next_chunk += chunks.len() as u64;
        if !chunks.is_empty() {
            view.first_sent_at.get_or_insert(now);
        }
        for (chunk_index, ViewChunk { entries, is_last }) in chunks {
            let bytes = EncodedChunk { transfer_id, chunk_index, is_last, entries }.encode(cx.settings.config.group, cx.epoch());
            out.sends.push(OutgoingMessage { to: peer, is_urgent: false, bytes });
        }
    }
}
