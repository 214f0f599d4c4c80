//! The receiving side of a feed. A non-voter applies another member's entries in that member's apply order. A voter does the same to reach
//! a reconfiguration entry that the others have already applied, and while it needs a [relay](crate::relay).
//!
//! An observer always follows a source. A voter that learns of a later epoch buffers the feed of a member in that epoch until it contains
//! the reconfiguration entry; it then applies the buffer and enters the next epoch. A replica that has no state, or needs entries that its
//! source no longer retains, first installs a snapshot ([`crate::snapshot::receiver`]).
//!
//! After a lost chunk, the replica requests the feed again from its exact frontier. If the source does not respond, it chooses another.
//! In a group that spans regions, a non-voter follows the [nearest](super::proximity) member.

use super::proximity::{Proximity, is_distance_relevant, is_lagging, precedes};
use super::window::{CHUNK_INSTANCES_MAX, CHUNKS_IN_FLIGHT_MAX};
use crate::api::Output;
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::peers::group_view::GroupView;

use concur_base::{BootCount, Epoch, Frontier, Instance, Ordering, ReplicaId, ReplicaSet, Time, Value};
use concur_execution::Sequencer;
use concur_network::{Body, FeedChunk, FeedEntry, FeedPosition};
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of unanswered requests after which another source is chosen.
const REQUESTS_PER_SOURCE_MAX: u32 = 3;
/// The maximum size that a voter buffers before it reaches the reconfiguration entry. Beyond this it requests a snapshot.
const BUFFERED_BYTES_MAX: usize = 32 << 20;

/// The source of a follower's feed, and its position in that feed.
#[derive(Debug, Default)]
pub(crate) struct FeedReceiver {
    source: Option<ReplicaId>,
    /// The source is this voter's relay, whose entries are applied as they arrive.
    is_relayed: bool,
    /// The source's boot count, and the feed number of the next expected instance.
    expected_position: Option<(BootCount, u64)>,
    /// Chunks that arrived out of order, at most as many as a source has in flight.
    out_of_order_chunks: Vec<FeedChunk>,
    request_at: Time,
    /// The number of requests since the source's last response.
    unanswered_request_count: u32,
    /// The number of times that a source was chosen.
    source_change_count: u32,
    /// When a new entry last arrived.
    progressed_at: Time,
    /// The most recent sender from a later epoch that is not a member of this epoch. All members known to this replica may have left.
    later_epoch_peer: Option<ReplicaId>,
    /// Entries that a voter has received from the source but not yet applied.
    buffered_entries: Vec<FeedEntry>,
    buffered_bytes: usize,
    /// A non-voter's accepted entries that follow a partly applied batch.
    postponed_entries: Vec<FeedEntry>,
    proximity: Proximity,
    /// Whether the source seemed stale at the last request.
    seemed_stale: bool,
}

impl FeedReceiver {
    pub(crate) fn source(&self) -> Option<ReplicaId> {
        self.source
    }

    /// Resets the state for a new epoch. A voter stops following; an observer continues with one of the new members, and requests the
    /// entries after the reconfiguration entry again.
    pub(crate) fn reset_for_epoch(&mut self, sources: ReplicaSet, now: Time) {
        let source = self.source.filter(|&source| sources.contains(source));
        let (source_change_count, proximity) = (self.source_change_count, std::mem::take(&mut self.proximity));
        *self = Self { source, request_at: now, source_change_count, progressed_at: now, proximity, ..Self::default() };
    }

    pub(crate) fn is_relayed(&self) -> bool {
        self.is_relayed
    }

    /// Follows a voter's relay, or stops following one. A feed that leads to a later epoch takes precedence.
    pub(crate) fn follow_relay(&mut self, cx: &Context) {
        let source = cx.relay.map(|route| route.via);
        if cx.lifecycle.is_voter() && source != self.source && (self.is_relayed || self.source.is_none()) {
            let (is_relayed, source_change_count) = (source.is_some(), self.source_change_count);
            *self = Self { source, is_relayed, source_change_count, request_at: cx.now, progressed_at: cx.now, ..Self::default() };
        }
    }

    /// Requests the feed again, after a snapshot was installed.
    pub(crate) fn restart(&mut self, now: Time) {
        (self.expected_position, self.request_at, self.unanswered_request_count) = (None, now, 0);
        self.postponed_entries.clear();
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
        let (source_change_count, now) = (self.source_change_count, cx.now);
        *self = Self { source: Some(from), source_change_count, request_at: now, progressed_at: now, ..Self::default() };
        self.request_if_due(is_fetching, group, out);
    }

    /// Sends a feed request if one is due. `is_fetching` is whether a snapshot transfer explains why the source sends no entries.
    pub(crate) fn request_if_due(&mut self, is_fetching: bool, group: GroupView<'_>, out: &mut Output) {
        let cx = group.cx;
        if !self.is_following(cx) || self.request_at > cx.now || !self.postponed_entries.is_empty() {
            return;
        }
        self.request_at = cx.now + cx.settings.config.heartbeat * 2;
        let (prefers_nearest, is_stale) = (is_distance_relevant(cx), self.is_source_stale(is_fetching, group));
        if prefers_nearest {
            self.proximity.probe_if_due(cx, out);
            if self.source.is_none() && self.proximity.awaits_first_echo(cx) {
                return;
            }
        }
        // After an idle period, a far member's progress report may arrive just before a near source's entries.
        let was_stale = std::mem::replace(&mut self.seemed_stale, is_stale);
        let has_failed = self.unanswered_request_count >= REQUESTS_PER_SOURCE_MAX || (is_stale && (was_stale || !prefers_nearest));
        if self.source.is_none() || (has_failed && !self.is_relayed) {
            if let Some(source) = self.source.filter(|_| prefers_nearest) {
                self.proximity.hold_down(source, cx);
            }
            self.change_source(self.choose_source(group), cx.now);
        }
        // The next chunk may be waiting on a saturated link, and a new request would make the source send it again.
        let allowance = self.source.map_or(Duration::ZERO, |source| cx.link_delays.allowance_for(source));
        if self.expected_position.is_some() && cx.now < self.progressed_at + allowance {
            return;
        }
        // The first chunk may be waiting too. Another source would be no faster, and this replica would never receive any.
        let awaits_slow_link = !allowance.is_zero() && cx.now < self.progressed_at + cx.settings.config.election + allowance;
        self.unanswered_request_count += u32::from(!awaits_slow_link);
        let Some(source) = self.source else { return };
        let frontier = (!cx.needs_snapshot()).then(|| self.received_frontier(group.sequencer, cx));
        cx.send_body(ReplicaSet::one(source), false, Body::FeedRequest { frontier, is_start: true }, out);
    }

    /// Measures a non-voter's distances, and moves it to a better source. A snapshot transfer is not interrupted.
    pub(crate) fn follow_nearest(&mut self, is_fetching: bool, group: GroupView<'_>, out: &mut Output) {
        let cx = group.cx;
        if !self.is_following(cx) || !is_distance_relevant(cx) {
            return;
        }
        self.proximity.probe_if_due(cx, out);
        let Some(source) = self.source.filter(|_| !is_fetching && !cx.lifecycle.is_empty()) else { return };
        let Some(better_source) = self.proximity.find_better_source(source, group) else { return };
        if is_lagging(source, group) {
            self.proximity.hold_down(source, cx);
        }
        out.trace_notes.push(("better feed source chosen", None));
        self.change_source(Some(better_source), cx.now);
        self.request_at = cx.now;
        self.request_if_due(is_fetching, group, out);
    }

    /// The live voters that are nearest to a non-voter; empty if distance does not matter.
    pub(crate) fn nearest_voters(&self, GroupView { cx, peers, .. }: GroupView<'_>) -> ReplicaSet {
        if !is_distance_relevant(cx) {
            return ReplicaSet::EMPTY;
        }
        let mut voters = peers.live_members_or_all(cx.settings.config.others(), cx).iter().collect();
        self.proximity.retain_by_distance(&mut voters, cx);
        voters.into_iter().collect()
    }

    pub(crate) fn handle_distance_probe(&self, from: ReplicaId, sent_at: u64, cx: &Context, out: &mut Output) {
        let is_upstream = match cx.lifecycle {
            Lifecycle::Voter(_) | Lifecycle::ChangingEpoch(_) => true,
            Lifecycle::Learner => self.source.is_some_and(|source| precedes(source, cx)),
            Lifecycle::Empty | Lifecycle::Removed | Lifecycle::Outdated(_) => false,
        };
        cx.send_body(ReplicaSet::one(from), true, Body::DistanceEcho { sent_at, is_upstream }, out);
    }

    pub(crate) fn handle_distance_echo(&mut self, from: ReplicaId, sent_at: u64, is_upstream: bool, cx: &Context) {
        self.proximity.handle_echo(from, Time(sent_at), is_upstream, cx);
        if self.source.is_none() {
            self.request_at = cx.now;
        }
    }

    /// Handles a source's report that it no longer retains the entries that this replica lacks. Returns whether to fetch its snapshot.
    pub(crate) fn handle_feed_gone(&mut self, from: ReplicaId, cx: &Context) -> bool {
        let is_source = self.is_following(cx) && self.source == Some(from);
        if is_source {
            self.unanswered_request_count = 0;
            self.request_at = cx.now + cx.settings.config.election;
        }
        is_source
    }

    pub(crate) fn accept_chunk(
        &mut self,
        from: ReplicaId,
        chunk: FeedChunk,
        sequencer: &Sequencer,
        cx: &Context,
        out: &mut Output,
    ) -> Option<Vec<FeedEntry>> {
        if !self.is_following(cx) || self.source != Some(from) || cx.needs_snapshot() {
            return None;
        }
        self.buffer_out_of_order(&chunk);
        let FeedChunk { boot, after, end, entries } = chunk;
        let instance_count = entries.iter().fold(0, |instance_count: u64, entry| instance_count.saturating_add(entry.instances.count));
        if instance_count > CHUNK_INSTANCES_MAX || entries.iter().any(|entry| entry.instances.count != 1 && !entry.value.is_noop()) {
            return None; // No correct member sends this.
        }
        let entries: Vec<FeedEntry> = entries.into_iter().flat_map(FeedEntry::split).collect();
        match after {
            FeedPosition::Frontier(frontier) if self.received_frontier(sequencer, cx).covers(&frontier) => {}
            // A response to an earlier run of this process, which had applied more.
            FeedPosition::Frontier(_) => return None,
            FeedPosition::Number(after) if self.expected_position == Some((boot, after)) => {}
            // An earlier chunk was lost, or is still in flight.
            FeedPosition::Number(_) => {
                let retry_at = cx.now + cx.settings.config.heartbeat / 2;
                self.request_at = self.request_at.min(retry_at);
                return None;
            }
        }
        self.expected_position = Some((boot, end));
        self.unanswered_request_count = 0;
        self.request_at = cx.now + cx.settings.config.heartbeat * 2;
        cx.send_body(ReplicaSet::one(from), false, Body::FeedRequest { frontier: None, is_start: false }, out);
        Some(entries)
    }

    /// Takes the next chunk, if it has already arrived.
    pub(crate) fn take_next_chunk(&mut self) -> Option<FeedChunk> {
        let (boot, next_number) = self.expected_position?;
        self.out_of_order_chunks
            .retain(|chunk| chunk.boot == boot && matches!(chunk.after, FeedPosition::Number(after) if after >= next_number));
        let index = self.out_of_order_chunks.iter().position(|chunk| chunk.after == FeedPosition::Number(next_number))?;
        Some(self.out_of_order_chunks.swap_remove(index))
    }

    /// Buffers a voter's entries, and returns whether the buffer now contains this epoch's reconfiguration entry.
    pub(crate) fn buffer_entries(&mut self, entries: Vec<FeedEntry>, cx: &Context) -> bool {
        if !entries.is_empty() {
            self.record_progress(cx.now);
        }
        self.buffered_bytes += entries.iter().map(FeedEntry::size_bytes).sum::<usize>();
        self.buffered_entries.extend(entries);
        self.buffered_entries.iter().any(|entry| entry.epoch == cx.epoch() && entry.value.is_reconfig())
    }

    pub(crate) fn is_buffer_full(&self) -> bool {
        self.buffered_bytes > BUFFERED_BYTES_MAX
    }

    /// Whether the buffered entries lead, without gaps, from the applied position to a valid reconfiguration entry.
    pub(crate) fn buffer_reaches_reconfig(&self, sequencer: &Sequencer, cx: &Context) -> bool {
        let (epoch, is_total_order) = (cx.epoch(), cx.settings.strategy.traits.order == Ordering::Total);
        let (mut next_slot, mut seen_instances) = (sequencer.applied_count(), BTreeSet::new());
        for entry in &self.buffered_entries {
            let instance = entry.instances.first;
            if entry.epoch < epoch || (entry.epoch == epoch && (sequencer.contains(instance) || !seen_instances.insert(instance))) {
                continue;
            }
            if entry.epoch > epoch || (is_total_order && instance != Instance::slot(next_slot)) {
                return false;
            }
            next_slot += 1;
            if let Value::Seal(reconfig) = &entry.value {
                return cx.is_valid_reconfig(reconfig);
            }
        }
        false
    }

    pub(crate) fn take_buffered_entries(&mut self) -> Vec<FeedEntry> {
        std::mem::take(&mut self.buffered_entries)
    }

    pub(crate) fn postpone_entries(&mut self, entries: impl Iterator<Item = FeedEntry>) {
        self.postponed_entries.extend(entries);
    }

    pub(crate) fn take_postponed_entries(&mut self) -> Vec<FeedEntry> {
        std::mem::take(&mut self.postponed_entries)
    }

    /// Drops the buffered entries. Without them, later chunks would leave a gap.
    pub(crate) fn drop_buffered_entries(&mut self) {
        (self.buffered_entries, self.buffered_bytes, self.expected_position) = (Vec::new(), 0, None);
    }

    /// Records that a new entry arrived.
    pub(crate) fn record_progress(&mut self, now: Time) {
        self.progressed_at = now;
    }

    /// Records that some accepted entries were not applied. Later chunks are ignored until the feed is requested again.
    pub(crate) fn record_gap(&mut self) {
        self.expected_position = None;
    }

    fn change_source(&mut self, source: Option<ReplicaId>, now: Time) {
        (self.source, self.progressed_at, self.later_epoch_peer) = (source, now, None);
        (self.unanswered_request_count, self.expected_position, self.seemed_stale) = (0, None, false);
        self.out_of_order_chunks.clear();
        self.source_change_count += 1;
    }

    /// Whether this replica consumes a feed.
    fn is_following(&self, cx: &Context) -> bool {
        match cx.lifecycle {
            _ if cx.is_removed() => false,
            Lifecycle::Empty | Lifecycle::Learner => true,
            Lifecycle::Voter(_) => self.source.is_some(),
            Lifecycle::Removed | Lifecycle::ChangingEpoch(_) | Lifecycle::Outdated(_) => false,
        }
    }

    /// The frontier of all applied and buffered entries. Any source can resume from it, regardless of lost messages.
    fn received_frontier(&self, sequencer: &Sequencer, cx: &Context) -> Frontier {
        let (mut frontier, epoch) = (sequencer.frontier(), cx.epoch());
        for entry in self.buffered_entries.iter().filter(|entry| entry.epoch == epoch) {
            frontier.insert(entry.instances.first);
        }
        frontier
    }

    /// Whether the source has long sent nothing new although other members have progressed; it may be partitioned or removed. A source in a
    /// later epoch may have lost that epoch in a crash; a voter then chooses another source, or none.
    fn is_source_stale(&self, is_fetching: bool, group: GroupView<'_>) -> bool {
        let cx = group.cx;
        let allowance = self.source.map_or(Duration::ZERO, |source| cx.link_delays.allowance_for(source));
        let is_stale = cx.now.since(self.progressed_at) > cx.settings.config.election + allowance && !is_fetching;
        let is_other_member_ahead = |id: ReplicaId| Some(id) != self.source && group.is_ahead(id);
        is_stale && (cx.lifecycle.is_voter() || self.later_epoch_peer.is_some() || cx.other_members().iter().any(is_other_member_ahead))
    }

    /// Chooses a source, round robin among the nearest of the best candidates: members that are ahead, otherwise a non-member from a later epoch,
    /// otherwise members that seem to be up. A voter follows only a live replica in a later epoch. If none of its known members qualifies,
    /// it waits for a message from a later epoch, possibly from an unknown member.
    fn choose_source(&self, group: GroupView<'_>) -> Option<ReplicaId> {
        let cx = group.cx;
        let other_members: Vec<ReplicaId> = cx.other_members().iter().collect();
        let is_up = |id: &&ReplicaId| group.peers.get(**id).is_some_and(|peer| peer.is_presumed_up(cx));
        let is_in_later_epoch = |id: &&ReplicaId| {
            let peer = group.peers.get(**id).filter(|peer| peer.is_presumed_up(cx));
            peer.and_then(|peer| peer.applied_frontier.as_ref()).is_some_and(|applied_frontier| applied_frontier.epoch > cx.epoch())
        };
        let mut candidates: Vec<ReplicaId> = match cx.lifecycle.is_voter() {
            true => other_members.iter().filter(is_in_later_epoch).copied().collect(),
            false => other_members.iter().filter(|id| group.is_ahead(**id)).copied().collect(),
        };
        if candidates.is_empty() && !cx.lifecycle.is_voter() {
            candidates.extend(self.later_epoch_peer);
        }
        if candidates.is_empty() && !cx.lifecycle.is_voter() {
            candidates = other_members.iter().filter(is_up).copied().collect();
        }
        if candidates.is_empty() && !cx.lifecycle.is_voter() {
            candidates = other_members;
        }
        if is_distance_relevant(cx) {
            self.proximity.retain_nearest(&mut candidates, cx);
        }
        let rotation = usize::from(cx.me().0) + self.source_change_count as usize;
        (!candidates.is_empty()).then(|| candidates[rotation % candidates.len()])
    }

    /// Buffers a chunk if an earlier chunk is still outstanding.
    fn buffer_out_of_order(&mut self, chunk: &FeedChunk) {
        let FeedPosition::Number(after) = chunk.after else { return };
        let is_early = self.expected_position.is_some_and(|(boot, next_number)| boot == chunk.boot && next_number < after);
        if is_early
            && self.out_of_order_chunks.len() < CHUNKS_IN_FLIGHT_MAX as usize
            && self.out_of_order_chunks.iter().all(|buffered_chunk| buffered_chunk.after != chunk.after)
        {
            self.out_of_order_chunks.push(chunk.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_order_chunks_are_buffered_until_expected() {
        let boot = BootCount(1);
        let chunk = |after, end| FeedChunk { boot, after: FeedPosition::Number(after), end, entries: Vec::new() };
        let mut receiver = FeedReceiver { expected_position: Some((boot, 3)), ..FeedReceiver::default() };
        // A duplicate, an old chunk and the expected chunk are not buffered.
        for (after, end) in [(7, 9), (5, 7), (5, 7), (1, 3), (3, 5)] {
            receiver.buffer_out_of_order(&chunk(after, end));
        }
        assert_eq!((receiver.out_of_order_chunks.len(), receiver.take_next_chunk()), (2, None));
        for (next, end) in [(5, 7), (7, 9)] {
            receiver.expected_position = Some((boot, next));
            assert_eq!(receiver.take_next_chunk(), Some(chunk(next, end)));
        }
        (10..20).for_each(|after| receiver.buffer_out_of_order(&chunk(after, after + 1)));
        assert_eq!(receiver.out_of_order_chunks.len(), CHUNKS_IN_FLIGHT_MAX as usize);
        receiver.expected_position = Some((BootCount(2), 10));
        assert_eq!(
            (receiver.take_next_chunk(), receiver.out_of_order_chunks.len()),
            (None, 0),
            "chunks from another boot are numbered differently"
        );
    }
}
