//! The next bundle of a leader: whose batches it waits for, so that they share one sync at every member.
//!
//! A busy member forwards its next batch as soon as it learns of the decision of its last one. A leader that proposed its own batch at once
//! would make everybody sync for that one, and again for each forwarded one. So it waits, but only where that pays:
//!
//! - for a member whose batches are large and that came in time lately;
//! - for a time in proportion to how much longer than the shortest the last decisions took. So it waits where members are busy, and not
//!   where they are far away;
//! - until any other batch is forwarded, which needs a sync anyway.

use super::shortest::Shortest;
use concur_core::{BatchId, ReplicaId, ReplicaSet, Time, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many times the delay of a decision a member has for its next batch.
const WAIT_FACTOR: u32 = 3;
/// A member that was late so often in a row is not waited for.
const LATE_MAX: u8 = 3;

/// Who is waited for, and the batches that have come meanwhile.
#[derive(Debug, Default)]
pub(crate) struct Bundle {
    awaited: ReplicaSet,
    until: Time,
    batches: Vec<Value>,
    forwarders: BTreeMap<ReplicaId, Forwarder>,
    /// From proposing a forwarded batch to applying it.
    shortest: Shortest,
}

/// A member that forwards batches to this one.
#[derive(Debug, Default)]
struct Forwarder {
    /// Its last batch and when that was proposed, until it is applied.
    proposed: Option<(BatchId, Time)>,
    /// The commands of the last one that was applied, and how long it took.
    commands: usize,
    took: Duration,
    /// Until when its next batch is in time.
    due: Time,
    /// How often it may yet be late.
    credit: u8,
}

impl Bundle {
    /// Until when batches wait for the bundle, if they do.
    pub(crate) fn waits_until(&self) -> Option<Time> {
        (!self.awaited.is_empty()).then_some(self.until)
    }

    /// When the forwarded batches are proposed at the latest.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.waits_until().filter(|_| !self.batches.is_empty())
    }

    /// A member forwards a batch.
    pub(crate) fn join(&mut self, from: ReplicaId, batch: Value, now: Time) {
        let forwarder = self.forwarders.entry(from).or_default();
        forwarder.credit = if now < forwarder.due { LATE_MAX } else { forwarder.credit.saturating_sub(1) };
        self.awaited = if self.awaited.contains(from) { self.awaited.without(from) } else { ReplicaSet::EMPTY };
        self.batches.push(batch);
    }

    /// Stops waiting if the time is up, and returns whether it was.
    pub(crate) fn give_up(&mut self, now: Time) -> bool {
        let is_up = self.waits_until().is_some_and(|until| until <= now);
        if is_up {
            self.awaited = ReplicaSet::EMPTY;
        }
        is_up
    }

    /// The forwarded batches, once nobody is waited for any more.
    pub(crate) fn begin(&mut self, now: Time) -> Vec<Value> {
        if !self.awaited.is_empty() {
            return Vec::new();
        }
        for id in self.batches.iter().filter_map(Value::id) {
            self.forwarders.entry(id.origin).or_default().proposed = Some((id, now));
        }
        std::mem::take(&mut self.batches)
    }

    /// A batch of so many commands is applied. Its member is waited for, at most for `wait_max`, if that batch and the one before had
    /// `commands_min` together.
    pub(crate) fn applied(&mut self, id: BatchId, commands: usize, commands_min: usize, wait_max: Duration, now: Time) {
        let Some(forwarder) = self.forwarders.get_mut(&id.origin) else { return };
        let Some((_, proposed_at)) = forwarder.proposed.take_if(|(proposed, _)| *proposed == id) else { return };
        let took = now.since(proposed_at);
        self.shortest.took(took, now);
        let delay = took.max(std::mem::replace(&mut forwarder.took, took)).saturating_sub(self.shortest.get());
        forwarder.due = now + wait_max.min(delay.saturating_mul(WAIT_FACTOR));
        let is_busy = commands + std::mem::replace(&mut forwarder.commands, commands) >= commands_min;
        // A wait never gets longer: neither for a batch that has come, nor by a later `due`.
        if is_busy && forwarder.credit > 0 && self.batches.is_empty() {
            if self.awaited.is_empty() {
                self.until = forwarder.due;
            }
            self.awaited.insert(id.origin);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_core::{Batch, BootCount, Footprint};

    const MS: Duration = Duration::from_millis(1);
    const WAIT_MAX: Duration = Duration::from_millis(10);
    const BUSY: usize = 8;

    /// A leader with the followers 1 and 2, whose quickest decision took a millisecond.
    struct Leader {
        bundle: Bundle,
        now: Time,
        number: u64,
        proposed: Vec<Value>,
    }

    impl Leader {
        /// After bundles that each took so long, with so many commands a batch.
        fn after(took: Duration, commands: usize) -> Self {
            let mut leader = Self { bundle: Bundle::default(), now: Time::from_millis(1_000), number: 0, proposed: Vec::new() };
            for took in [MS, took, took] {
                leader.forward(1);
                leader.forward(2);
                leader.decide(took, commands);
            }
            leader
        }

        /// Returns how many batches are proposed because this one comes.
        fn forward(&mut self, from: u8) -> usize {
            self.number += 1;
            let id = BatchId { origin: ReplicaId(from), boot: BootCount(1), number: self.number };
            let batch = Batch { id, logged_ms: 0, footprint: Footprint::Everything, commands: Vec::new().into() };
            self.bundle.join(id.origin, Value::Batch(batch), self.now);
            self.pass(Duration::ZERO)
        }

        fn pass(&mut self, time: Duration) -> usize {
            self.now = self.now + time;
            self.bundle.give_up(self.now);
            let batches = self.bundle.begin(self.now);
            let count = batches.len();
            self.proposed.extend(batches);
            count
        }

        fn decide(&mut self, took: Duration, commands: usize) {
            self.now = self.now + took;
            for id in std::mem::take(&mut self.proposed).iter().filter_map(Value::id) {
                self.bundle.applied(id, commands, 2 * BUSY, WAIT_MAX, self.now);
            }
        }

        fn wait(&self) -> Option<Duration> {
            self.bundle.waits_until().map(|until| until.since(self.now))
        }
    }

    #[test]
    fn batches_of_busy_members_are_proposed_together() {
        let mut leader = Leader::after(2 * MS, BUSY);
        assert_eq!((leader.wait(), leader.bundle.wake_at()), (Some(3 * MS), None));
        assert_eq!((leader.forward(2), leader.bundle.wake_at()), (0, Some(leader.now + 3 * MS)));
        assert_eq!((leader.forward(1), leader.wait()), (2, None));
    }

    #[test]
    fn nobody_waits_for_few_commands_or_because_of_distance() {
        assert_eq!(Leader::after(2 * MS, BUSY - 1).wait(), None);
        assert_eq!(Leader::after(MS, 1000).wait(), None);
    }

    #[test]
    fn batch_that_is_not_awaited_ends_the_wait() {
        for other in [1, 3] {
            let mut leader = Leader::after(2 * MS, BUSY);
            assert_eq!((leader.forward(1), leader.forward(other), leader.wait()), (0, 2, None));
        }
    }

    #[test]
    fn member_that_falls_silent_costs_one_bounded_wait() {
        let mut leader = Leader::after(500 * MS, BUSY);
        assert_eq!((leader.forward(1), leader.pass(WAIT_MAX - MS), leader.pass(MS)), (0, 0, 1));
        leader.decide(500 * MS, BUSY);
        assert_eq!(leader.forward(1), 1);
    }

    #[test]
    fn slow_member_is_not_waited_for_until_it_is_in_time_again() {
        let mut leader = Leader::after(2 * MS, BUSY);
        let is_awaited_after = [WAIT_MAX, WAIT_MAX, WAIT_MAX, WAIT_MAX, MS].map(|gap| {
            leader.pass(gap);
            leader.forward(1);
            leader.decide(2 * MS, BUSY);
            leader.wait().is_some()
        });
        assert_eq!(is_awaited_after, [true, true, false, false, true]);
    }
}
