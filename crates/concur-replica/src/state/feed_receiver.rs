//! The state of a feed's receiver: its source, and the parts received from it.

use crate::state::feed_window::PARTS_IN_FLIGHT_MAX;
use concur_core::{BootCount, ReplicaId, ReplicaSet, Time};
use concur_network::{Feed, FeedEntry, FeedPosition};

/// The source of a follower's feed, and its position in that feed.
#[derive(Debug, Default)]
pub(crate) struct FeedReceiver {
    pub(crate) source: Option<ReplicaId>,
    /// The source's boot count, and the feed number of the next expected instance.
    pub(crate) expected: Option<(BootCount, u64)>,
    /// Parts that arrived out of order, at most as many as a source has in flight.
    pub(crate) out_of_order: Vec<Feed>,
    pub(crate) request_at: Time,
    /// The number of requests since the source's last response.
    pub(crate) unanswered_requests: u32,
    /// The number of times that a source was chosen.
    pub(crate) source_changes: u32,
    /// When a new entry last arrived.
    pub(crate) progressed_at: Time,
    /// The most recent sender from a later epoch that is not a member of this epoch. All members known to this replica may have left.
    pub(crate) later_epoch_peer: Option<ReplicaId>,
    /// Entries that a voter has received from the source but not yet applied.
    pub(crate) buffered: Vec<FeedEntry>,
    pub(crate) buffered_bytes: usize,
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
}

impl FeedReceiver {
    /// Buffers a part if an earlier part is still outstanding.
    pub(crate) fn buffer_out_of_order(&mut self, part: &Feed) {
        let FeedPosition::Number(after) = part.after else { return };
        let is_early = self.expected.is_some_and(|(run, next)| run == part.boot && next < after);
        if is_early
            && self.out_of_order.len() < PARTS_IN_FLIGHT_MAX as usize
            && self.out_of_order.iter().all(|buffered| buffered.after != part.after)
        {
            self.out_of_order.push(part.clone());
        }
    }

    /// Takes the next part, if it has already arrived.
    pub(crate) fn take_next_part(&mut self) -> Option<Feed> {
        let (run, next) = self.expected?;
        self.out_of_order.retain(|part| part.boot == run && matches!(part.after, FeedPosition::Number(after) if after >= next));
        let at = self.out_of_order.iter().position(|part| part.after == FeedPosition::Number(next))?;
        Some(self.out_of_order.swap_remove(at))
    }

    /// Requests the feed again, after a snapshot was installed.
    pub(crate) fn restart(&mut self, now: Time) {
        (self.expected, self.request_at, self.unanswered_requests) = (None, now, 0);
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
