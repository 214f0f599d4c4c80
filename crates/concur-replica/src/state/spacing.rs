//! How far away decisions are, and so when the next batch may be proposed beside those under way.

use super::shortest::Shortest;
use concur_core::{Epoch, ReplicaId, Time};
use std::time::Duration;

/// When the last batch was proposed, and how long batches take.
///
/// The shortest time counts: more batches would not help against busy members or disks.
#[derive(Debug, Default)]
pub(crate) struct Spacing {
    proposed_at: Time,
    /// From proposing a batch to applying it.
    shortest: Shortest,
    /// The epoch and the leader for which that holds.
    decided_by: (Epoch, Option<ReplicaId>),
}

impl Spacing {
    /// A batch is proposed.
    pub(crate) fn proposed(&mut self, now: Time) {
        self.proposed_at = now;
    }

    /// A batch is applied, so long after it was proposed.
    pub(crate) fn took(&mut self, time: Duration, now: Time) {
        self.shortest.took(time, now);
    }

    /// Forgets the times when others decide.
    pub(crate) fn decided_by(&mut self, epoch: Epoch, leader: Option<ReplicaId>) {
        if self.decided_by != (epoch, leader) {
            self.decided_by = (epoch, leader);
            self.shortest.forget();
        }
    }

    /// When the next batch may be proposed while others are undecided, at most `most` of them. `None` where decisions come so soon that the
    /// next batch waits for one.
    pub(crate) fn next_at(&self, apart: Duration, most: usize) -> Option<Time> {
        let distance = self.shortest.get();
        // A few batches that may cover a long way are spread evenly over it.
        let share = distance / u32::try_from(most).unwrap_or(u32::MAX).max(1);
        // Without spacing nothing waits.
        let wait = if apart.is_zero() { apart } else { apart.max(share) };
        (distance >= apart * 2).then(|| self.proposed_at + wait)
    }
}

#[cfg(test)]
mod tests {
    use super::super::shortest::WINDOW;
    use super::*;

    #[test]
    fn spacing_follows_the_shortest_time_that_a_batch_took() {
        const APART: Duration = Duration::from_millis(5);
        let (mut spacing, millis) = (Spacing::default(), Duration::from_millis);
        let now = Time::from_millis(60_000);
        spacing.proposed(now);
        assert_eq!(spacing.next_at(APART, 64), None, "nothing is measured yet");
        spacing.took(millis(80), now);
        assert_eq!((spacing.next_at(APART, 64), spacing.next_at(APART, 4)), (Some(now + millis(5)), Some(now + millis(20))));
        spacing.took(millis(2), now + millis(1));
        spacing.took(millis(300), now + millis(2));
        assert_eq!(spacing.next_at(APART, 64), None, "a slow disk is no distance");
        // Ways change: what has not come again in a whole window is forgotten.
        spacing.took(millis(80), now + WINDOW);
        assert_eq!(spacing.next_at(APART, 64), None);
        spacing.took(millis(80), now + WINDOW * 2);
        assert_eq!(spacing.next_at(APART, 64), Some(now + millis(5)));
        spacing.decided_by(Epoch(1), Some(ReplicaId(2)));
        assert_eq!(spacing.next_at(APART, 64), None, "another leader is elsewhere");
        assert_eq!(spacing.next_at(Duration::ZERO, 64), Some(now), "without spacing nothing waits");
    }
}
