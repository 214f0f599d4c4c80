//! Source: this replica sends a snapshot to a peer that needs truncated entries, in chunks of one view.
//!
//! Several chunks are on their way at once, more with each that arrives. A peer that asks for a chunk has those before it; one that asks for the
//! same again has lost it, or is slow, and gets one at a time from there.
//!
//! The view is the engine's. The driver reads it in the background, some parts ahead, so no request waits for it. It is opened when the
//! engine has everything that was applied when the peer asked. Each peer has one view, until the peer holds it durably or is silent for
//! long. A peer that asks again before its first chunk came gets the same view, however long that takes. Entries after the view are not
//! truncated while it is on its way.

use crate::api::{Outgoing, Output, ViewAsk, ViewPart};
use crate::replica::Replica;
use crate::state::transfers::View;
use concur_core::{ReplicaId, ReplicaSet, StateMachine};
use concur_network::{Body, EncodedChunk};
use std::collections::VecDeque;

/// For how many election timeouts, at least, a view is kept that its peer does not ask for.
const VIEW_IDLE_ELECTIONS: u32 = 8;
/// How many chunks may be on their way to a peer.
pub(crate) const CHUNKS_AHEAD_MAX: u64 = 8;

impl<M: StateMachine> Replica<M> {
    /// A peer asks for a chunk of this replica's snapshot.
    pub(crate) fn state_wanted(&mut self, from: ReplicaId, transfer: u64, chunk: u64, out: &mut Output) {
        if self.life.is_empty() {
            return;
        }
        if transfer == 0 && chunk == 0 {
            self.open_view(from, out);
        }
        let now = self.now;
        let view = self.transfers.sending.get_mut(&from).filter(|view| transfer == 0 || view.transfer == transfer);
        let Some(view) = view else {
            return self.send_body(ReplicaSet::one(from), false, Body::StateGone { transfer }, out);
        };
        view.used_at = now;
        if chunk == view.chunk {
            (view.sent, view.ahead) = (chunk, 1);
        } else if transfer != 0 && chunk > view.chunk && chunk - view.chunk <= view.parts.len() as u64 {
            view.parts.drain(..(chunk - view.chunk) as usize);
            (view.chunk, view.sent) = (chunk, view.sent.max(chunk));
            view.ahead = (2 * view.ahead).min(CHUNKS_AHEAD_MAX);
        } else {
            // It belongs to an old request.
            return;
        }
        self.send_parts(from, out);
    }

    /// Opens a view for a peer. If the peer has a view of which nothing was sent, or only the first chunk a moment ago, that one serves, so
    /// that a duplicated request does not start a second transfer. If the peer has seen a whole view and asks again, that view did not help
    /// it and it gets a new one.
    fn open_view(&mut self, peer: ReplicaId, out: &mut Output) {
        let (now, election) = (self.now, self.settings.config.election);
        let begins = |view: &View| {
            let more = view.parts.front().is_none_or(|part| !part.last);
            view.chunk == 0 && view.begun_at.is_none_or(|at| more && now.since(at) < election)
        };
        if self.transfers.sending.get(&peer).is_some_and(begins) {
            return;
        }
        // Different in every run of every member.
        let transfer = self.rng.next_u64() | 1;
        let (frontier, fed_from, passed_bytes) = (self.sequencer.frontier(), self.window.end(), self.window.passed_bytes());
        let view = View {
            transfer,
            frontier,
            fed_from,
            passed_bytes,
            opened_at: now,
            used_at: now,
            begun_at: None,
            chunk: 0,
            sent: 0,
            ahead: 1,
            parts: VecDeque::new(),
            reads: true,
            whole: false,
        };
        self.transfers.sending.insert(peer, view);
        out.views.push(ViewAsk::Open(transfer));
    }

    /// The driver has read a part of a view. `None` means that the view is gone.
    pub(crate) fn view_read(&mut self, transfer: u64, part: Option<ViewPart>, out: &mut Output) {
        let Some((&peer, view)) = self.transfers.sending.iter_mut().find(|(_, view)| view.transfer == transfer) else { return };
        if let Some(part) = part {
            (view.reads, view.whole) = (false, part.last);
            view.parts.push_back(part);
            return self.send_parts(peer, out);
        }
        self.transfers.sending.remove(&peer);
        self.send_body(ReplicaSet::one(peer), false, Body::StateGone { transfer }, out);
    }

    /// Sends what is read and may be on its way, and has more read.
    fn send_parts(&mut self, peer: ReplicaId, out: &mut Output) {
        let now = self.now;
        let Some(view) = self.transfers.sending.get_mut(&peer) else { return };
        if !view.reads && !view.whole && (view.parts.len() as u64) < CHUNKS_AHEAD_MAX {
            view.reads = true;
            out.views.push(ViewAsk::Next(view.transfer));
        }
        let (transfer, first) = (view.transfer, view.sent);
        let parts = view.parts.iter().take(view.ahead as usize).skip((first - view.chunk) as usize);
        let chunks: Vec<_> = (first..).zip(parts.cloned()).collect();
        view.sent += chunks.len() as u64;
        if !chunks.is_empty() {
            view.begun_at.get_or_insert(now);
        }
        for (chunk, ViewPart { entries, last }) in chunks {
            let bytes = EncodedChunk { transfer, chunk, last, entries }.encode(self.settings.config.group, self.epoch());
            out.sends.push(Outgoing { to: peer, urgent: false, bytes });
        }
    }

    /// Closes views that no peer asks for. A peer that has received everything is silent while it installs the snapshot, and on a slow or
    /// busy machine that takes about as long as sending it. If the entries after the view were truncated by then, the peer would have to
    /// start again, for ever. A view that holds back too much is closed all the same.
    pub(crate) fn forget_views(&mut self) {
        let (now, idle) = (self.now, self.settings.config.election * VIEW_IDLE_ELECTIONS);
        let (passed, held_max) = (self.window.passed_bytes(), self.settings.transfer_held_bytes_max);
        self.transfers.sending.retain(|_, view| {
            let is_awaited = now.since(view.used_at) < idle.max(view.used_at.since(view.opened_at) * 2);
            is_awaited && passed - view.passed_bytes <= held_max
        });
    }

    /// Whether a view is still being sent. The driver closes any other.
    pub fn needs_view(&self, view: u64) -> bool {
        self.transfers.sending.values().any(|sent| sent.transfer == view)
    }
}
