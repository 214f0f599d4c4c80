//! The sending side of a feed. A replica streams its applied entries, in apply order, to its followers: observers, new members, and voters
//! that missed a reconfiguration entry and can no longer get it from their protocol.
//!
//! The replica retains a window of recently applied entries, across epochs and including reconfiguration entries. A follower sends its
//! exact applied frontier. It receives the rest of the window and then every newly applied entry, with a few chunks in flight. One
//! replica's apply order is valid from any other replica's frontier, so a follower may switch sources at any time. A follower that needs
//! entries older than the window is instructed to fetch a snapshot.
//!
//! Consecutive no-ops share one entry, because a protocol may decide hundreds of them at once.
//!
//! The window holds only applied entries, so instances discarded by a reconfiguration are never sent. A removed member gets
//! nothing beyond the entry that removed it.

use super::window::{CHUNKS_IN_FLIGHT_MAX, FeedWindow};
use crate::api::Output;
use crate::context::Context;
use concur_base::{Epoch, Frontier, ReplicaId, ReplicaSet, Time};
use concur_execution::NextDecision;
use concur_network::{Body, FeedChunk, FeedEntry, FeedPosition};
use std::collections::BTreeMap;

/// The number of election timeouts after which an unresponsive follower is dropped.
const FOLLOWER_TIMEOUT_ELECTIONS: u32 = 4;

/// The recently applied entries, and the followers that receive them.
#[derive(Debug)]
pub(crate) struct FeedSender {
    window: FeedWindow,
    followers: BTreeMap<ReplicaId, Follower>,
    /// For each former member, the last epoch whose entries it may have.
    last_epochs: BTreeMap<ReplicaId, Epoch>,
}

/// A follower's position in the feed.
#[derive(Debug)]
struct Follower {
    /// The number of the instance to send next.
    next_number: u64,
    /// The number of unacknowledged chunks.
    chunks_in_flight: u32,
    last_contact: Time,
}

impl FeedSender {
    pub(super) fn new(base: Frontier) -> Self {
        Self { window: FeedWindow::new(base), followers: BTreeMap::new(), last_epochs: BTreeMap::new() }
    }

    /// Drops the entries and the followers after a snapshot has replaced the state.
    pub(crate) fn restart(&mut self, base: Frontier) {
        self.window.restart(base);
        self.followers.clear();
    }

    /// Records the members of an epoch that this replica leaves.
    pub(crate) fn leave_epoch(&mut self, cx: &Context) {
        self.last_epochs.extend(cx.admitted_members(cx.other_members()).iter().map(|id| (id, cx.epoch())));
    }

    /// One more than the feed number of the last instance.
    pub(crate) fn end(&self) -> u64 {
        self.window.end()
    }

    /// The total size of the entries applied since the process started.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.window.applied_bytes()
    }

    /// Appends an applied decision to the window. A single-member group retains nothing. Snapshot transfers need the entries from
    /// `retained_from` on.
    pub(crate) fn append(&mut self, decision: NextDecision, retained_from: Option<u64>, cx: &Context) {
        let NextDecision { instance, value, order } = decision;
        let epoch = cx.epoch();
        self.window.push(FeedEntry { epoch, instances: instance.into(), value, order });
        let bytes_max = if cx.settings.configuration.members.len() > 1 { cx.settings.feed_bytes_max } else { 0 };
        // A follower that keeps up gets this entry at the end of the step, even if it is larger than the window.
        let ready_followers = self.followers.values().filter(|follower| follower.chunks_in_flight < CHUNKS_IN_FLIGHT_MAX);
        self.window.trim(bytes_max, ready_followers.map(|follower| follower.next_number).chain(retained_from).min());
    }

    /// Shortens the window to `bytes_max`, unless a follower is catching up.
    pub(crate) fn trim(&mut self, bytes_max: usize) {
        if self.followers.values().all(|follower| follower.next_number >= self.window.end()) {
            self.window.trim(bytes_max, None);
        }
    }

    /// Keeps the feeds of sleeping followers open.
    pub(crate) fn presume_contact(&mut self, members: ReplicaSet, now: Time) {
        self.followers.iter_mut().filter(|(id, _)| members.contains(**id)).for_each(|(_, follower)| follower.last_contact = now);
    }

    /// Handles a follower's request to start a feed, or its acknowledgement of a chunk.
    pub(crate) fn handle_request(&mut self, from: ReplicaId, frontier: Option<Frontier>, is_start: bool, cx: &Context, out: &mut Output) {
        if cx.lifecycle.is_empty() {
            return;
        }
        let now = cx.now;
        if !is_start {
            if let Some(follower) = self.followers.get_mut(&from) {
                follower.last_contact = now;
                follower.chunks_in_flight = follower.chunks_in_flight.saturating_sub(1);
            }
            return;
        }
        if frontier.as_ref().is_some_and(|frontier| frontier.epoch > cx.epoch()) {
            return; // The follower is ahead of this replica.
        }
        let has_unacknowledged_chunks = self.followers.get(&from).is_some_and(|follower| follower.chunks_in_flight > 0);
        if has_unacknowledged_chunks && cx.link_delays.backlogged_peers.contains(from) {
            return; // The chunks are still on their way.
        }
        let bytes_max = feed_chunk_bytes(cx);
        let chunk_after = |frontier: Frontier| Some((self.window.chunk_after_frontier(&frontier, bytes_max)?, frontier));
        let Some(((entries, chunk_end), frontier)) = frontier.and_then(chunk_after) else {
            return self.send_snapshot_required(from, cx, out);
        };
        self.followers.insert(from, Follower { next_number: chunk_end, chunks_in_flight: 1, last_contact: now });
        self.send_chunk(from, FeedPosition::Frontier(frontier), chunk_end, entries, cx, out);
    }

    /// Sends newly applied entries to the followers.
    pub(crate) fn send_new_entries(&mut self, cx: &Context, out: &mut Output) {
        if self.followers.is_empty() {
            return;
        }
        let (now, timeout, end) = (cx.now, cx.settings.config.election * FOLLOWER_TIMEOUT_ELECTIONS, self.end());
        self.followers.retain(|_, follower| now.since(follower.last_contact) < timeout);
        let is_ready = |follower: &Follower| follower.chunks_in_flight < CHUNKS_IN_FLIGHT_MAX && follower.next_number < end;
        while let Some(id) = self.followers.iter().find(|(_, follower)| is_ready(follower)).map(|(&id, _)| id) {
            let after = self.followers[&id].next_number;
            let Some((entries, chunk_end)) = self.window.chunk_from(after, feed_chunk_bytes(cx)) else {
                self.send_snapshot_required(id, cx, out);
                continue;
            };
            if let Some(follower) = self.followers.get_mut(&id) {
                follower.next_number = chunk_end;
                follower.chunks_in_flight += 1;
            }
            self.send_chunk(id, FeedPosition::Number(after), chunk_end, entries, cx, out);
        }
    }

    fn send_snapshot_required(&mut self, id: ReplicaId, cx: &Context, out: &mut Output) {
        self.followers.remove(&id);
        if cx.is_diverged() {
            return; // The follower chooses another source.
        }
        out.trace_notes.push(("snapshot required", None));
        cx.send_body(ReplicaSet::one(id), false, Body::SnapshotRequired {}, out);
    }

    fn send_chunk(&mut self, to: ReplicaId, after: FeedPosition, end: u64, mut entries: Vec<FeedEntry>, cx: &Context, out: &mut Output) {
        if cx.settings.configuration.member(to).is_none() {
            let (last_epoch, entry_count) = (self.last_epochs.get(&to).copied(), entries.len());
            entries.retain(|entry| Some(entry.epoch) <= last_epoch);
            if entries.len() < entry_count {
                self.followers.remove(&to);
                if entries.is_empty() {
                    return deny_request(to, cx, out);
                }
            }
        } else if cx.payload_recipients(ReplicaSet::one(to)).is_empty() {
            self.followers.remove(&to);
            return;
        }
        cx.send_unchecked(
            ReplicaSet::one(to),
            false,
            Body::FeedChunk(FeedChunk { boot: cx.settings.boot_count, after, end, entries }),
            out,
        );
    }
}

/// Tells a former member that it gets no further data, if its release understands that.
pub(crate) fn deny_request(to: ReplicaId, cx: &Context, out: &mut Output) {
    if cx.reports_removal_to(to) {
        cx.send_body(ReplicaSet::one(to), false, Body::NotAMember {}, out);
    }
}

fn feed_chunk_bytes(cx: &Context) -> usize {
    cx.settings.config.message_bytes_max.min(1 << 20)
}
