//! The sending side of a snapshot transfer. A replica sends one engine view, in chunks, to a peer that needs truncated entries.
//!
//! Chunks are pipelined, and the window grows with each acknowledgement. A request for a chunk acknowledges all earlier chunks. A repeated
//! request means that the chunk was lost or the peer is slow, and resets the window to one chunk.
//!
//! The driver reads the view in the background, a few parts ahead, so no client request waits for it. The view is opened once the engine
//! holds everything that was applied when the peer's request arrived. Each peer has one view, until it has stored the snapshot durably or
//! has long been silent. A peer that repeats its request before the first chunk arrives gets the same view, however long that takes.
//! Entries after the view are not truncated during the transfer.

use crate::api::{OutgoingMessage, Output, ViewPart, ViewRequest};
use crate::replica::Replica;
use crate::state::transfers::OutgoingSnapshot;
use concur_core::{ReplicaId, ReplicaSet, StateMachine};
use concur_network::{Body, EncodedChunk};
use std::collections::VecDeque;

/// The minimum number of election timeouts for which an idle view stays open.
const VIEW_IDLE_ELECTIONS: u32 = 8;
/// The maximum number of unacknowledged chunks per peer.
pub(crate) const CHUNKS_IN_FLIGHT_MAX: u64 = 8;

impl<M: StateMachine> Replica<M> {
    /// Handles a peer's request for a snapshot chunk.
    pub(crate) fn handle_snapshot_request(&mut self, from: ReplicaId, transfer: u64, chunk: u64, out: &mut Output) {
        if self.lifecycle.is_empty() {
            return;
        }
        if transfer == 0 && chunk == 0 {
            self.open_view(from, out);
        }
        let now = self.now;
        let view = self.transfers.sending.get_mut(&from).filter(|view| transfer == 0 || view.transfer == transfer);
        let Some(view) = view else {
            return self.send_body(ReplicaSet::one(from), false, Body::SnapshotGone { transfer }, out);
        };
        view.used_at = now;
        if chunk == view.requested_chunk {
            (view.next_chunk, view.window) = (chunk, 1);
        } else if transfer != 0 && chunk > view.requested_chunk && chunk - view.requested_chunk <= view.parts.len() as u64 {
            view.parts.drain(..(chunk - view.requested_chunk) as usize);
            (view.requested_chunk, view.next_chunk) = (chunk, view.next_chunk.max(chunk));
            view.window = (2 * view.window).min(CHUNKS_IN_FLIGHT_MAX);
        } else {
            // A stale request.
            return;
        }
        self.send_chunks(from, out);
    }

    /// Opens a view for a peer. An existing view is reused if none of it was sent, or only the first chunk very recently, so that a
    /// duplicated request does not start a second transfer. If the peer has received a whole view and starts again, that view was unusable,
    /// and it gets a new one.
    fn open_view(&mut self, peer: ReplicaId, out: &mut Output) {
        let (now, election) = (self.now, self.settings.config.election);
        let is_reusable = |view: &OutgoingSnapshot| {
            let has_more = view.parts.front().is_none_or(|part| !part.last);
            view.requested_chunk == 0 && view.first_sent_at.is_none_or(|at| has_more && now.since(at) < election)
        };
        if self.transfers.sending.get(&peer).is_some_and(is_reusable) {
            return;
        }
        // Unique across members and process runs.
        let transfer = self.rng.next_u64() | 1;
        let (frontier, feed_start, applied_bytes) = (self.sequencer.frontier(), self.feed_window.end(), self.feed_window.applied_bytes());
        let view = OutgoingSnapshot {
            transfer,
            frontier,
            feed_start,
            applied_bytes,
            opened_at: now,
            used_at: now,
            first_sent_at: None,
            requested_chunk: 0,
            next_chunk: 0,
            window: 1,
            parts: VecDeque::new(),
            is_reading: true,
            is_fully_read: false,
        };
        self.transfers.sending.insert(peer, view);
        out.view_requests.push(ViewRequest::Open(transfer));
    }

    /// Handles a view part that the driver has read. `None` means that the view is no longer available.
    pub(crate) fn handle_view_part(&mut self, transfer: u64, part: Option<ViewPart>, out: &mut Output) {
        let Some((&peer, view)) = self.transfers.sending.iter_mut().find(|(_, view)| view.transfer == transfer) else { return };
        if let Some(part) = part {
            (view.is_reading, view.is_fully_read) = (false, part.last);
            view.parts.push_back(part);
            return self.send_chunks(peer, out);
        }
        self.transfers.sending.remove(&peer);
        self.send_body(ReplicaSet::one(peer), false, Body::SnapshotGone { transfer }, out);
    }

    /// Sends the buffered chunks that the window allows, and requests the next read.
    fn send_chunks(&mut self, peer: ReplicaId, out: &mut Output) {
        let now = self.now;
        let Some(view) = self.transfers.sending.get_mut(&peer) else { return };
        if !view.is_reading && !view.is_fully_read && (view.parts.len() as u64) < CHUNKS_IN_FLIGHT_MAX {
            view.is_reading = true;
            out.view_requests.push(ViewRequest::Next(view.transfer));
        }
        let (transfer, first) = (view.transfer, view.next_chunk);
        let parts = view.parts.iter().take(view.window as usize).skip((first - view.requested_chunk) as usize);
        let chunks: Vec<_> = (first..).zip(parts.cloned()).collect();
        view.next_chunk += chunks.len() as u64;
        if !chunks.is_empty() {
            view.first_sent_at.get_or_insert(now);
        }
        for (chunk, ViewPart { entries, last }) in chunks {
            let bytes = EncodedChunk { transfer, chunk, last, entries }.encode(self.settings.config.group, self.epoch());
            out.sends.push(OutgoingMessage { to: peer, urgent: false, bytes });
        }
    }

    /// Closes idle views. A peer is silent while it installs a snapshot, which on a slow or busy machine takes about as long as the
    /// transfer. If the entries after the view were truncated by then, the peer would have to restart indefinitely. A view that retains too
    /// many entries is closed regardless.
    pub(crate) fn close_idle_views(&mut self) {
        let (now, idle_timeout) = (self.now, self.settings.config.election * VIEW_IDLE_ELECTIONS);
        let (applied_bytes, retained_max) = (self.feed_window.applied_bytes(), self.settings.transfer_retained_bytes_max);
        self.transfers.sending.retain(|_, view| {
            let is_active = now.since(view.used_at) < idle_timeout.max(view.used_at.since(view.opened_at) * 2);
            is_active && applied_bytes - view.applied_bytes <= retained_max
        });
    }

    /// Whether a view is still being sent. The driver closes all other views.
    pub fn needs_view(&self, view: u64) -> bool {
        self.transfers.sending.values().any(|sent| sent.transfer == view)
    }
}
