//! The receiving side of a feed. A non-voter applies another member's entries in that member's apply order. A voter does the same to reach
//! a reconfiguration entry that the others have already applied.
//!
//! An observer always follows a source. A voter that learns of a later epoch buffers the feed of a member in that epoch until it contains
//! the reconfiguration entry; it then applies the buffer and enters the next epoch. A replica that has no state, or needs entries that its
//! source no longer retains, first installs a snapshot ([`crate::snapshot_receiver`]).
//!
//! After a lost part, the replica requests the feed again from its exact frontier. If the source does not respond, it chooses another.

use crate::api::Output;
use crate::replica::Replica;
use crate::state::feed_receiver::FeedReceiver;
use crate::state::feed_window::PART_INSTANCES_MAX;
use crate::state::lifecycle::Lifecycle;
use crate::state::peers::Peer;
use concur_core::{Epoch, Frontier, Instance, Ordering, ReplicaId, ReplicaSet, StateMachine, Time, Value};
use concur_execution::{NextDecision, Sequencer};
use concur_network::{Body, Feed, FeedEntry, FeedPosition};
use std::collections::BTreeSet;

/// The number of unanswered requests after which another source is chosen.
const REQUESTS_PER_SOURCE_MAX: u32 = 3;
/// A learner that receives this many batches in one part is catching up. It reports its progress immediately, because its promotion may
/// depend on it.
const CATCH_UP_BATCHES_MIN: usize = 256;
/// The maximum size that a voter buffers before it reaches the reconfiguration entry. Beyond this it requests a snapshot.
const BUFFERED_BYTES_MAX: usize = 32 << 20;

impl<M: StateMachine> Replica<M> {
    /// Whether this replica consumes a feed.
    fn is_following(&self) -> bool {
        match self.lifecycle {
            Lifecycle::Empty | Lifecycle::Learner | Lifecycle::Removed => true,
            Lifecycle::Voter(_) => self.feed_receiver.source.is_some(),
            Lifecycle::ChangingEpoch(_) | Lifecycle::Outdated(_) => false,
        }
    }

    pub(crate) fn feed_request_at(&self) -> Option<Time> {
        self.is_following().then_some(self.feed_receiver.request_at)
    }

    /// Records a member's epoch. If it is later than this replica's, requests the entries that lead to it.
    pub(crate) fn observe_epoch(&mut self, from: ReplicaId, epoch: Epoch, out: &mut Output) {
        if epoch > self.epoch() && !self.lifecycle.is_voter() && !self.other_members().contains(from) {
            self.feed_receiver.later_epoch_peer = Some(from);
        }
        if epoch <= self.epoch() || !self.lifecycle.is_voter() || self.feed_receiver.source.is_some() {
            return;
        }
        let (source_changes, now) = (self.feed_receiver.source_changes, self.now);
        self.feed_receiver =
            FeedReceiver { source: Some(from), source_changes, request_at: now, progressed_at: now, ..FeedReceiver::default() };
        self.request_feed_if_due(out);
    }

    /// Sends a feed request if one is due.
    pub(crate) fn request_feed_if_due(&mut self, out: &mut Output) {
        if !self.is_following() || self.feed_receiver.request_at > self.now {
            return;
        }
        let retry_interval = self.settings.config.heartbeat * 2;
        if self.feed_receiver.source.is_none()
            || self.feed_receiver.unanswered_requests >= REQUESTS_PER_SOURCE_MAX
            || self.is_source_stale()
        {
            self.feed_receiver.progressed_at = self.now;
            self.feed_receiver.source = self.choose_source();
            self.feed_receiver.later_epoch_peer = None;
            (self.feed_receiver.unanswered_requests, self.feed_receiver.expected) = (0, None);
            self.feed_receiver.source_changes += 1;
        }
        self.feed_receiver.request_at = self.now + retry_interval;
        self.feed_receiver.unanswered_requests += 1;
        let Some(source) = self.feed_receiver.source else { return };
        let frontier = (!self.lifecycle.is_empty()).then(|| self.received_frontier());
        self.send_body(ReplicaSet::one(source), false, Body::FeedRequest { frontier, is_start: true }, out);
    }

    /// The frontier of all applied and buffered entries. Any source can resume from it, regardless of lost messages.
    fn received_frontier(&self) -> Frontier {
        let (mut frontier, epoch) = (self.sequencer.frontier(), self.epoch());
        for entry in self.feed_receiver.buffered.iter().filter(|entry| entry.epoch == epoch) {
            frontier.insert(entry.run.first);
        }
        frontier
    }

    /// Whether the source has long sent nothing new although other members have progressed; it may be partitioned or removed. A source in a
    /// later epoch may have lost that epoch in a crash; a voter then chooses another source, or none.
    fn is_source_stale(&self) -> bool {
        let is_stale = self.now.since(self.feed_receiver.progressed_at) > self.settings.config.election && !self.transfers.fetching();
        let other = |id: ReplicaId| Some(id) != self.feed_receiver.source && self.is_ahead(id);
        is_stale && (self.lifecycle.is_voter() || self.feed_receiver.later_epoch_peer.is_some() || self.other_members().iter().any(other))
    }

    /// Whether a live member has applied an instance that this replica has not.
    fn is_ahead(&self, id: ReplicaId) -> bool {
        let ahead = |peer: &Peer| peer.executed.as_ref().is_some_and(|executed| !self.sequencer.covers(executed));
        self.peers.get(&id).is_some_and(|peer| self.seems_up(peer) && ahead(peer))
    }

    /// Whether the member is connected and has sent a message recently.
    pub(crate) fn seems_up(&self, peer: &Peer) -> bool {
        !peer.down && self.now.since(peer.last_contact) < self.liveness_timeout()
    }

    /// Chooses a source, round robin among the best candidates: members that are ahead, otherwise a non-member from a later epoch,
    /// otherwise members that seem to be up. A voter follows only a live replica in a later epoch. If none of its known members qualifies,
    /// it waits for a message from a later epoch, possibly from an unknown member.
    fn choose_source(&self) -> Option<ReplicaId> {
        let others: Vec<ReplicaId> = self.other_members().iter().collect();
        let is_up = |id: &&ReplicaId| self.peers.get(id).is_some_and(|peer| self.seems_up(peer));
        let is_in_later_epoch = |id: &&ReplicaId| {
            let peer = self.peers.get(id).filter(|peer| self.seems_up(peer));
            peer.and_then(|peer| peer.executed.as_ref()).is_some_and(|executed| executed.epoch > self.epoch())
        };
        let mut candidates: Vec<ReplicaId> = match self.lifecycle.is_voter() {
            true => others.iter().filter(is_in_later_epoch).copied().collect(),
            false => others.iter().filter(|id| self.is_ahead(**id)).copied().collect(),
        };
        if candidates.is_empty() && !self.lifecycle.is_voter() {
            candidates.extend(self.feed_receiver.later_epoch_peer);
        }
        if candidates.is_empty() && !self.lifecycle.is_voter() {
            candidates = others.iter().filter(is_up).copied().collect();
        }
        if candidates.is_empty() && !self.lifecycle.is_voter() {
            candidates = others;
        }
        let rotation = usize::from(self.me().0) + self.feed_receiver.source_changes as usize;
        (!candidates.is_empty()).then(|| candidates[rotation % candidates.len()])
    }

    /// Fetches a snapshot, because the source no longer retains the entries that this replica lacks.
    pub(crate) fn handle_feed_gone(&mut self, from: ReplicaId, out: &mut Output) {
        if self.is_following() && self.feed_receiver.source == Some(from) {
            self.feed_receiver.unanswered_requests = 0;
            self.feed_receiver.request_at = self.now + self.settings.config.election;
            self.fetch_snapshot(from, None, out);
        }
    }

    /// Handles a feed part, followed by any out-of-order parts that it unblocks.
    pub(crate) fn handle_feed(&mut self, from: ReplicaId, feed: Feed, out: &mut Output) {
        self.process_feed_part(from, feed, out);
        while let Some(next) = self.feed_receiver.take_next_part() {
            self.process_feed_part(from, next, out);
        }
    }

    fn process_feed_part(&mut self, from: ReplicaId, feed: Feed, out: &mut Output) {
        if !self.is_following() || self.feed_receiver.source != Some(from) || self.lifecycle.is_empty() {
            return;
        }
        self.feed_receiver.buffer_out_of_order(&feed);
        let Feed { boot, after, end, entries } = feed;
        let count = entries.iter().fold(0, |count: u64, entry| count.saturating_add(entry.run.count));
        if count > PART_INSTANCES_MAX || entries.iter().any(|entry| entry.run.count != 1 && !entry.value.is_noop()) {
            return; // No correct member sends this.
        }
        let entries: Vec<FeedEntry> = entries.into_iter().flat_map(FeedEntry::split).collect();
        match after {
            FeedPosition::Frontier(frontier) if self.received_frontier().covers(&frontier) => {}
            // A response to an earlier run of this process, which had applied more.
            FeedPosition::Frontier(_) => return,
            FeedPosition::Number(after) if self.feed_receiver.expected == Some((boot, after)) => {}
            // An earlier part was lost, or is still in flight.
            FeedPosition::Number(_) => {
                let retry_at = self.now + self.settings.config.heartbeat / 2;
                self.feed_receiver.request_at = self.feed_receiver.request_at.min(retry_at);
                return;
            }
        }
        self.feed_receiver.expected = Some((boot, end));
        self.feed_receiver.unanswered_requests = 0;
        self.feed_receiver.request_at = self.now + self.settings.config.heartbeat * 2;
        self.send_body(ReplicaSet::one(from), false, Body::FeedRequest { frontier: None, is_start: false }, out);
        if !self.lifecycle.is_voter() {
            let is_catching_up = entries.iter().filter(|entry| !entry.value.is_noop()).count() >= CATCH_UP_BATCHES_MIN;
            self.apply_feed_entries(entries, out);
            if is_catching_up {
                self.broadcast_progress(self.other_members(), out);
            }
            return;
        }
        if !entries.is_empty() {
            self.feed_receiver.progressed_at = self.now;
        }
        self.feed_receiver.buffered_bytes += entries.iter().map(FeedEntry::size_bytes).sum::<usize>();
        self.feed_receiver.buffered.extend(entries);
        let epoch = self.epoch();
        if self.feed_receiver.buffered.iter().any(|entry| entry.epoch == epoch && entry.value.is_reconfig()) {
            self.apply_feed_through_reconfig(from, out);
        } else if self.feed_receiver.buffered_bytes > BUFFERED_BYTES_MAX {
            self.fall_back_to_snapshot(from, out);
        }
    }

    /// Drops the buffered entries and requests a snapshot. Without those entries, later parts would leave a gap.
    fn fall_back_to_snapshot(&mut self, from: ReplicaId, out: &mut Output) {
        (self.feed_receiver.buffered, self.feed_receiver.buffered_bytes, self.feed_receiver.expected) = (Vec::new(), 0, None);
        self.fetch_snapshot(from, None, out);
    }

    /// Applies a voter's buffered feed through the reconfiguration entry, and enters the next epoch.
    fn apply_feed_through_reconfig(&mut self, from: ReplicaId, out: &mut Output) {
        if !self.buffer_reaches_reconfig() {
            out.notes.push(("invalid feed dropped", None));
            return self.fall_back_to_snapshot(from, out);
        }
        out.notes.push(("reconfiguration applied from the feed", None));
        let gathered = std::mem::take(&mut self.feed_receiver.buffered);
        self.append_noops_to_feed();
        // The rest of this epoch is applied in the source's order, because this replica no longer decides anything in it.
        self.sequencer = Sequencer::follower(self.sequencer.mark());
        self.apply_feed_entries(gathered, out);
        assert!(self.lifecycle.is_changing_epoch(), "the buffered entries must include the reconfiguration entry");
    }

    /// Whether the buffered entries lead, without gaps, from the applied position to a valid reconfiguration entry.
    fn buffer_reaches_reconfig(&self) -> bool {
        let (epoch, is_total_order) = (self.epoch(), self.settings.strategy.traits.order == Ordering::Total);
        let (mut next, mut seen) = (self.sequencer.applied_count(), BTreeSet::new());
        for entry in &self.feed_receiver.buffered {
            let instance = entry.run.first;
            if entry.epoch < epoch || (entry.epoch == epoch && (self.sequencer.contains(instance) || !seen.insert(instance))) {
                continue;
            }
            if entry.epoch > epoch || (is_total_order && instance != Instance::slot(next)) {
                return false;
            }
            next += 1;
            if let Value::Seal(reconfig) = &entry.value {
                return self.is_valid_reconfig(reconfig);
            }
        }
        false
    }

    /// Applies new entries in the source's order, until this replica's own protocol takes over.
    fn apply_feed_entries(&mut self, entries: Vec<FeedEntry>, out: &mut Output) {
        let is_total_order = self.settings.strategy.traits.order == Ordering::Total;
        let mut made_progress = false;
        for FeedEntry { epoch, run, value, order } in entries {
            let instance = run.first;
            if epoch < self.epoch() || (epoch == self.epoch() && self.sequencer.contains(instance)) {
                continue;
            }
            // Stop if this replica votes in the later epoch, or if the source sent its entries in an invalid order.
            let has_gap = is_total_order && epoch == self.epoch() && instance.number != self.sequencer.applied_count();
            let is_invalid_reconfig = matches!(&value, Value::Seal(reconfig) if !self.is_valid_reconfig(reconfig));
            if epoch > self.epoch() || self.lifecycle.is_changing_epoch() || self.is_applying() || has_gap || is_invalid_reconfig {
                self.feed_receiver.expected = None;
                break;
            }
            made_progress = true;
            self.sequencer.record_applied(instance, order.clone());
            self.apply_decision(NextDecision { instance, value, order }, out);
            // A voter has discarded its own sequencer, so it must reach the reconfiguration entry in this step.
            while self.lifecycle.is_voter() && self.is_applying() {
                self.resume_batch(out);
            }
        }
        if made_progress {
            self.feed_receiver.progressed_at = self.now;
            out.notes.push(("feed applied", None));
        }
    }
}
