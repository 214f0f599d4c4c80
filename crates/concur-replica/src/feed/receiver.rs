//! The receiving side of a feed. A non-voter applies another member's entries in that member's apply order. A voter does the same to reach
//! a reconfiguration entry that the others have already applied.
//!
//! An observer always follows a source. A voter that learns of a later epoch buffers the feed of a member in that epoch until it contains
//! the reconfiguration entry; it then applies the buffer and enters the next epoch. A replica that has no state, or needs entries that its
//! source no longer retains, first installs a snapshot ([`crate::snapshot::receiver`]).
//!
//! After a lost part, the replica requests the feed again from its exact frontier. If the source does not respond, it chooses another.

use super::window::{PART_INSTANCES_MAX, PARTS_IN_FLIGHT_MAX};
use crate::api::Output;
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::peers::group_view::GroupView;

use concur_core::{BootCount, Epoch, Frontier, Instance, Ordering, ReplicaId, ReplicaSet, Time, Value};
use concur_execution::Sequencer;
use concur_network::{Body, Feed, FeedEntry, FeedPosition};
use std::collections::BTreeSet;

/// The number of unanswered requests after which another source is chosen.
const REQUESTS_PER_SOURCE_MAX: u32 = 3;
/// The maximum size that a voter buffers before it reaches the reconfiguration entry. Beyond this it requests a snapshot.
const BUFFERED_BYTES_MAX: usize = 32 << 20;

/// The source of a follower's feed, and its position in that feed.
#[derive(Debug, Default)]
pub(crate) struct FeedReceiver {
    source: Option<ReplicaId>,
    /// The source's boot count, and the feed number of the next expected instance.
    expected: Option<(BootCount, u64)>,
    /// Parts that arrived out of order, at most as many as a source has in flight.
    out_of_order: Vec<Feed>,
    request_at: Time,
    /// The number of requests since the source's last response.
    unanswered_requests: u32,
    /// The number of times that a source was chosen.
    source_changes: u32,
    /// When a new entry last arrived.
    progressed_at: Time,
    /// The most recent sender from a later epoch that is not a member of this epoch. All members known to this replica may have left.
    later_epoch_peer: Option<ReplicaId>,
    /// Entries that a voter has received from the source but not yet applied.
    buffered: Vec<FeedEntry>,
    buffered_bytes: usize,
}

impl FeedReceiver {
    pub(crate) fn source(&self) -> Option<ReplicaId> {
        self.source
    }

    /// Resets the state for a new epoch. A voter stops following; an observer continues with one of the new members, and requests the
    /// entries after the reconfiguration entry again.
    pub(crate) fn reset_for_epoch(&mut self, sources: ReplicaSet, now: Time) {
        let source = self.source.filter(|&source| sources.contains(source));
        *self = Self { source, request_at: now, source_changes: self.source_changes, progressed_at: now, ..Self::default() };
    }

    /// Requests the feed again, after a snapshot was installed.
    pub(crate) fn restart(&mut self, now: Time) {
        (self.expected, self.request_at, self.unanswered_requests) = (None, now, 0);
    }

    pub(crate) fn wake_at(&self, cx: &Context) -> Option<Time> {
        self.is_following(cx).then_some(self.request_at)
    }

    /// Records a member's epoch. If it is later than this replica's, requests the entries that lead to it.
    pub(crate) fn observe_epoch(&mut self, from: ReplicaId, epoch: Epoch, is_fetching: bool, group: GroupView<'_>, out: &mut Output) {
        let cx = group.cx;
        if epoch > cx.epoch() && !cx.lifecycle.is_voter() && !cx.other_members().contains(from) {
            self.later_epoch_peer = Some(from);
        }
        if epoch <= cx.epoch() || !cx.lifecycle.is_voter() || self.source.is_some() {
            return;
        }
        let (source_changes, now) = (self.source_changes, cx.now);
        *self = Self { source: Some(from), source_changes, request_at: now, progressed_at: now, ..Self::default() };
        self.request_if_due(is_fetching, group, out);
    }

    /// Sends a feed request if one is due. `is_fetching` is whether a snapshot transfer explains the source's silence.
    pub(crate) fn request_if_due(&mut self, is_fetching: bool, group: GroupView<'_>, out: &mut Output) {
        let cx = group.cx;
        if !self.is_following(cx) || self.request_at > cx.now {
            return;
        }
        let retry_interval = cx.settings.config.heartbeat * 2;
        if self.source.is_none() || self.unanswered_requests >= REQUESTS_PER_SOURCE_MAX || self.is_source_stale(is_fetching, group) {
            self.progressed_at = cx.now;
            self.source = self.choose_source(group);
            self.later_epoch_peer = None;
            (self.unanswered_requests, self.expected) = (0, None);
            self.source_changes += 1;
        }
        self.request_at = cx.now + retry_interval;
        self.unanswered_requests += 1;
        let Some(source) = self.source else { return };
        let frontier = (!cx.lifecycle.is_empty()).then(|| self.received_frontier(group.sequencer, cx));
        cx.send_body(ReplicaSet::one(source), false, Body::FeedRequest { frontier, is_start: true }, out);
    }

    /// Handles a source's report that it no longer retains the entries that this replica lacks. Returns whether to fetch its snapshot.
    pub(crate) fn handle_feed_gone(&mut self, from: ReplicaId, cx: &Context) -> bool {
        let is_source = self.is_following(cx) && self.source == Some(from);
        if is_source {
            self.unanswered_requests = 0;
            self.request_at = cx.now + cx.settings.config.election;
        }
        is_source
    }

    pub(crate) fn accept_part(
        &mut self,
        from: ReplicaId,
        feed: Feed,
        sequencer: &Sequencer,
        cx: &Context,
        out: &mut Output,
    ) -> Option<Vec<FeedEntry>> {
        if !self.is_following(cx) || self.source != Some(from) || cx.lifecycle.is_empty() {
            return None;
        }
        self.buffer_out_of_order(&feed);
        let Feed { boot, after, end, entries } = feed;
        let count = entries.iter().fold(0, |count: u64, entry| count.saturating_add(entry.run.count));
        if count > PART_INSTANCES_MAX || entries.iter().any(|entry| entry.run.count != 1 && !entry.value.is_noop()) {
            return None; // No correct member sends this.
        }
        let entries: Vec<FeedEntry> = entries.into_iter().flat_map(FeedEntry::split).collect();
        match after {
            FeedPosition::Frontier(frontier) if self.received_frontier(sequencer, cx).covers(&frontier) => {}
            // A response to an earlier run of this process, which had applied more.
            FeedPosition::Frontier(_) => return None,
            FeedPosition::Number(after) if self.expected == Some((boot, after)) => {}
            // An earlier part was lost, or is still in flight.
            FeedPosition::Number(_) => {
                let retry_at = cx.now + cx.settings.config.heartbeat / 2;
                self.request_at = self.request_at.min(retry_at);
                return None;
            }
        }
        self.expected = Some((boot, end));
        self.unanswered_requests = 0;
        self.request_at = cx.now + cx.settings.config.heartbeat * 2;
        cx.send_body(ReplicaSet::one(from), false, Body::FeedRequest { frontier: None, is_start: false }, out);
        Some(entries)
    }

    /// Takes the next part, if it has already arrived.
    pub(crate) fn take_next_part(&mut self) -> Option<Feed> {
        let (run, next) = self.expected?;
        self.out_of_order.retain(|part| part.boot == run && matches!(part.after, FeedPosition::Number(after) if after >= next));
        let at = self.out_of_order.iter().position(|part| part.after == FeedPosition::Number(next))?;
        Some(self.out_of_order.swap_remove(at))
    }

    /// Buffers a voter's entries, and returns whether the buffer now contains this epoch's reconfiguration entry.
    pub(crate) fn buffer_entries(&mut self, entries: Vec<FeedEntry>, cx: &Context) -> bool {
        if !entries.is_empty() {
            self.record_progress(cx.now);
        }
        self.buffered_bytes += entries.iter().map(FeedEntry::size_bytes).sum::<usize>();
        self.buffered.extend(entries);
        self.buffered.iter().any(|entry| entry.epoch == cx.epoch() && entry.value.is_reconfig())
    }

    pub(crate) fn is_buffer_full(&self) -> bool {
        self.buffered_bytes > BUFFERED_BYTES_MAX
    }

    /// Whether the buffered entries lead, without gaps, from the applied position to a valid reconfiguration entry.
    pub(crate) fn buffer_reaches_reconfig(&self, sequencer: &Sequencer, cx: &Context) -> bool {
        let (epoch, is_total_order) = (cx.epoch(), cx.settings.strategy.traits.order == Ordering::Total);
        let (mut next, mut seen) = (sequencer.applied_count(), BTreeSet::new());
        for entry in &self.buffered {
            let instance = entry.run.first;
            if entry.epoch < epoch || (entry.epoch == epoch && (sequencer.contains(instance) || !seen.insert(instance))) {
                continue;
            }
            if entry.epoch > epoch || (is_total_order && instance != Instance::slot(next)) {
                return false;
            }
            next += 1;
            if let Value::Seal(reconfig) = &entry.value {
                return cx.is_valid_reconfig(reconfig);
            }
        }
        false
    }

    pub(crate) fn take_buffered(&mut self) -> Vec<FeedEntry> {
        std::mem::take(&mut self.buffered)
    }

    /// Drops the buffered entries. Without them, later parts would leave a gap.
    pub(crate) fn drop_buffered(&mut self) {
        (self.buffered, self.buffered_bytes, self.expected) = (Vec::new(), 0, None);
    }

    /// Records that a new entry arrived.
    pub(crate) fn record_progress(&mut self, now: Time) {
        self.progressed_at = now;
    }

    /// Records that some accepted entries were not applied. Later parts are ignored until the feed is requested again.
    pub(crate) fn record_gap(&mut self) {
        self.expected = None;
    }

    /// Whether this replica consumes a feed.
    fn is_following(&self, cx: &Context) -> bool {
        match cx.lifecycle {
            Lifecycle::Empty | Lifecycle::Learner | Lifecycle::Removed => true,
            Lifecycle::Voter(_) => self.source.is_some(),
            Lifecycle::ChangingEpoch(_) | Lifecycle::Outdated(_) => false,
        }
    }

    /// The frontier of all applied and buffered entries. Any source can resume from it, regardless of lost messages.
    fn received_frontier(&self, sequencer: &Sequencer, cx: &Context) -> Frontier {
        let (mut frontier, epoch) = (sequencer.frontier(), cx.epoch());
        for entry in self.buffered.iter().filter(|entry| entry.epoch == epoch) {
            frontier.insert(entry.run.first);
        }
        frontier
    }

    /// Whether the source has long sent nothing new although other members have progressed; it may be partitioned or removed. A source in a
    /// later epoch may have lost that epoch in a crash; a voter then chooses another source, or none.
    fn is_source_stale(&self, is_fetching: bool, group: GroupView<'_>) -> bool {
        let cx = group.cx;
        let is_stale = cx.now.since(self.progressed_at) > cx.settings.config.election && !is_fetching;
        let other = |id: ReplicaId| Some(id) != self.source && group.is_ahead(id);
        is_stale && (cx.lifecycle.is_voter() || self.later_epoch_peer.is_some() || cx.other_members().iter().any(other))
    }

    /// Chooses a source, round robin among the best candidates: members that are ahead, otherwise a non-member from a later epoch,
    /// otherwise members that seem to be up. A voter follows only a live replica in a later epoch. If none of its known members qualifies,
    /// it waits for a message from a later epoch, possibly from an unknown member.
    fn choose_source(&self, group: GroupView<'_>) -> Option<ReplicaId> {
        let cx = group.cx;
        let others: Vec<ReplicaId> = cx.other_members().iter().collect();
        let is_up = |id: &&ReplicaId| group.peers.get(**id).is_some_and(|peer| peer.seems_up(cx));
        let is_in_later_epoch = |id: &&ReplicaId| {
            let peer = group.peers.get(**id).filter(|peer| peer.seems_up(cx));
            peer.and_then(|peer| peer.executed.as_ref()).is_some_and(|executed| executed.epoch > cx.epoch())
        };
        let mut candidates: Vec<ReplicaId> = match cx.lifecycle.is_voter() {
            true => others.iter().filter(is_in_later_epoch).copied().collect(),
            false => others.iter().filter(|id| group.is_ahead(**id)).copied().collect(),
        };
        if candidates.is_empty() && !cx.lifecycle.is_voter() {
            candidates.extend(self.later_epoch_peer);
        }
        if candidates.is_empty() && !cx.lifecycle.is_voter() {
            candidates = others.iter().filter(is_up).copied().collect();
        }
        if candidates.is_empty() && !cx.lifecycle.is_voter() {
            candidates = others;
        }
        let rotation = usize::from(cx.me().0) + self.source_changes as usize;
        (!candidates.is_empty()).then(|| candidates[rotation % candidates.len()])
    }

    /// Buffers a part if an earlier part is still outstanding.
    fn buffer_out_of_order(&mut self, part: &Feed) {
        let FeedPosition::Number(after) = part.after else { return };
        let is_early = self.expected.is_some_and(|(run, next)| run == part.boot && next < after);
        if is_early
            && self.out_of_order.len() < PARTS_IN_FLIGHT_MAX as usize
            && self.out_of_order.iter().all(|buffered| buffered.after != part.after)
        {
            self.out_of_order.push(part.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_order_parts_are_buffered_until_expected() {
        let boot = BootCount(1);
        let part = |after, end| Feed { boot, after: FeedPosition::Number(after), end, entries: Vec::new() };
        let mut receiver = FeedReceiver { expected: Some((boot, 3)), ..FeedReceiver::default() };
        // A duplicate, an old part and the expected part are not buffered.
        for (after, end) in [(7, 9), (5, 7), (5, 7), (1, 3), (3, 5)] {
            receiver.buffer_out_of_order(&part(after, end));
        }
        assert_eq!((receiver.out_of_order.len(), receiver.take_next_part()), (2, None));
        for (next, end) in [(5, 7), (7, 9)] {
            receiver.expected = Some((boot, next));
            assert_eq!(receiver.take_next_part(), Some(part(next, end)));
        }
        (10..20).for_each(|after| receiver.buffer_out_of_order(&part(after, after + 1)));
        assert_eq!(receiver.out_of_order.len(), PARTS_IN_FLIGHT_MAX as usize);
        receiver.expected = Some((BootCount(2), 10));
        assert_eq!((receiver.take_next_part(), receiver.out_of_order.len()), (None, 0), "parts from another boot are numbered differently");
    }
}
