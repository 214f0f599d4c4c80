//! The sending side of a feed. A replica streams its applied entries, in apply order, to its followers: observers, new members, and voters
//! that missed a reconfiguration entry and can no longer get it from their protocol.
//!
//! The replica retains a window of recently applied entries, across epochs and including reconfiguration entries. A follower sends its
//! exact applied frontier. It receives the rest of the window and then every newly applied entry, with a few parts in flight. One replica's
//! apply order is valid from any other replica's frontier, so a follower may switch sources at any time. A follower that needs entries
//! older than the window is told to fetch a snapshot.
//!
//! Consecutive no-ops share one entry, because a protocol may decide hundreds of them at once.
//!
//! The window holds only applied entries, so instances discarded by a reconfiguration are never sent.

use crate::api::Output;
use crate::replica::Replica;
use crate::state::feed_window::{Follower, PARTS_IN_FLIGHT_MAX};
use concur_core::{Frontier, Instance, ReplicaId, ReplicaSet, StateMachine, Value};
use concur_execution::NextDecision;
use concur_network::{Body, Feed, FeedEntry, FeedPosition};

/// The number of election timeouts after which a silent follower is dropped.
const FOLLOWER_TIMEOUT_ELECTIONS: u32 = 4;

impl<M: StateMachine> Replica<M> {
    /// Appends an applied decision to the window. A single-member group retains nothing.
    pub(crate) fn append_to_feed(&mut self, next: NextDecision) {
        let NextDecision { instance, value, order } = next;
        let epoch = self.epoch();
        self.feed_window.push(FeedEntry { epoch, run: instance.into(), value, order });
        let bytes_max = if self.settings.configuration.members.len() > 1 { self.settings.feed_bytes_max } else { 0 };
        self.feed_window.trim(bytes_max, self.transfers.retained_feed_start());
    }

    /// Appends the no-ops that the dependency graph applied internally, because followers need them too.
    pub(crate) fn append_noops_to_feed(&mut self) {
        for instance in self.sequencer.take_noops() {
            self.append_noop_to_feed(instance);
        }
    }

    fn append_noop_to_feed(&mut self, instance: Instance) {
        self.append_to_feed(NextDecision { instance, value: Value::Noop, order: bytes::Bytes::new() });
    }

    /// Handles a follower's request to start a feed, or its acknowledgement of a part.
    pub(crate) fn handle_feed_request(&mut self, from: ReplicaId, frontier: Option<Frontier>, is_start: bool, out: &mut Output) {
        if self.lifecycle.is_empty() {
            return;
        }
        let now = self.now;
        if !is_start {
            if let Some(follower) = self.feed_window.followers.get_mut(&from) {
                follower.last_contact = now;
                follower.parts_in_flight = follower.parts_in_flight.saturating_sub(1);
            }
            return;
        }
        if frontier.as_ref().is_some_and(|frontier| frontier.epoch > self.epoch()) {
            return; // The follower is ahead of this replica.
        }
        let bytes_max = self.feed_part_bytes();
        let part_after = |frontier: Frontier| Some((self.feed_window.part_after_frontier(&frontier, bytes_max)?, frontier));
        let Some(((entries, part_end), frontier)) = frontier.and_then(part_after) else {
            return self.send_feed_gone(from, out);
        };
        self.feed_window.followers.insert(from, Follower { next: part_end, parts_in_flight: 1, last_contact: now });
        self.send_feed(from, FeedPosition::Frontier(frontier), part_end, entries, out);
    }

    /// Sends newly applied entries to the followers.
    pub(crate) fn push_feed(&mut self, out: &mut Output) {
        if self.feed_window.followers.is_empty() {
            return;
        }
        let (now, timeout, end) = (self.now, self.settings.config.election * FOLLOWER_TIMEOUT_ELECTIONS, self.feed_window.end());
        self.feed_window.followers.retain(|_, follower| now.since(follower.last_contact) < timeout);
        let is_ready = |follower: &Follower| follower.parts_in_flight < PARTS_IN_FLIGHT_MAX && follower.next < end;
        while let Some(id) = self.feed_window.followers.iter().find(|(_, follower)| is_ready(follower)).map(|(&id, _)| id) {
            let after = self.feed_window.followers[&id].next;
            let Some((entries, part_end)) = self.feed_window.part_from(after, self.feed_part_bytes()) else {
                self.send_feed_gone(id, out);
                continue;
            };
            if let Some(follower) = self.feed_window.followers.get_mut(&id) {
                follower.next = part_end;
                follower.parts_in_flight += 1;
            }
            self.send_feed(id, FeedPosition::Number(after), part_end, entries, out);
        }
    }

    fn send_feed(&self, to: ReplicaId, after: FeedPosition, part_end: u64, entries: Vec<FeedEntry>, out: &mut Output) {
        let feed = Feed { boot: self.settings.boot, after, end: part_end, entries };
        self.send_body(ReplicaSet::one(to), false, Body::Feed(feed), out);
    }

    fn send_feed_gone(&mut self, id: ReplicaId, out: &mut Output) {
        self.feed_window.followers.remove(&id);
        out.notes.push(("feed gone", None));
        self.send_body(ReplicaSet::one(id), false, Body::FeedGone {}, out);
    }

    fn feed_part_bytes(&self) -> usize {
        self.settings.config.message_bytes_max.min(1 << 20)
    }
}
