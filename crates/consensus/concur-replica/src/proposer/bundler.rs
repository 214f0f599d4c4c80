//! `BatchBundler` lets a leader wait briefly for forwarded batches and propose them as one *bundle*, which shares one sync at every member.
//!
//! A busy member forwards its next batch as soon as it learns that its previous batch committed. A leader that proposed its own batch
//! immediately would cause one sync for that batch, and another for each forwarded batch. The leader therefore waits, but only when it pays
//! off:
//!
//! - for a member whose batches are large and have recently arrived on time;
//! - for a time proportional to the excess of recent commit latency over the minimum, so it waits when members are busy but not when they
//!   are distant;
//! - until any other batch is forwarded, which needs a sync anyway.
//!
//! Under light load nothing waits. Bundling saves 16% of the server CPU time per put at 64 clients and 9% at 256 (three nodes on two
//! cores). It costs a wait of at most 10 ms with the default `batch_spacing`.

use super::windowed_min::WindowedMin;
use concur_base::{BatchId, ReplicaId, ReplicaSet, Time, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time allowed for a member's next batch, as a multiple of the excess commit latency.
const WAIT_FACTOR: u32 = 3;
/// A member that is late this many times in a row is no longer awaited.
const MISSES_MAX: u8 = 3;

/// The members whose batches the leader awaits, and the batches that have arrived so far.
#[derive(Debug, Default)]
pub(crate) struct BatchBundler {
    awaited_members: ReplicaSet,
    deadline: Time,
    batches: Vec<Value>,
    forwarders: BTreeMap<ReplicaId, Forwarder>,
    /// From proposing a forwarded batch to applying it.
    min_latency: WindowedMin,
}

/// A member that forwards batches to this replica.
#[derive(Debug, Default)]
struct Forwarder {
    /// Its last batch and the time of that proposal, until it is applied.
    proposed_batch: Option<(BatchId, Time)>,
    /// The command count and the latency of its last applied batch.
    command_count: usize,
    latency: Duration,
    /// The deadline for its next batch to count as on time.
    next_batch_deadline: Time,
    /// The number of further late batches that are tolerated.
    misses_left: u8,
}

impl BatchBundler {
    /// The deadline of the current wait, if any.
    pub(crate) fn wait_deadline(&self) -> Option<Time> {
        (!self.awaited_members.is_empty()).then_some(self.deadline)
    }

    /// The deadline for proposing the forwarded batches, if any are waiting.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        self.wait_deadline().filter(|_| !self.batches.is_empty())
    }

    /// Adds a batch that a member has forwarded.
    pub(crate) fn add_forwarded(&mut self, from: ReplicaId, batch: Value, now: Time) {
        let forwarder = self.forwarders.entry(from).or_default();
        forwarder.misses_left = if now < forwarder.next_batch_deadline { MISSES_MAX } else { forwarder.misses_left.saturating_sub(1) };
        self.awaited_members = if self.awaited_members.contains(from) { self.awaited_members.without(from) } else { ReplicaSet::EMPTY };
        self.batches.push(batch);
    }

    /// Ends the wait if its deadline has passed, and returns whether it did.
    pub(crate) fn expire_wait(&mut self, now: Time) -> bool {
        let has_expired = self.wait_deadline().is_some_and(|deadline| deadline <= now);
        if has_expired {
            self.awaited_members = ReplicaSet::EMPTY;
        }
        has_expired
    }

    /// Takes the forwarded batches, unless a member is still awaited.
    pub(crate) fn take_ready(&mut self, now: Time) -> Vec<Value> {
        if !self.awaited_members.is_empty() {
            return Vec::new();
        }
        for id in self.batches.iter().filter_map(Value::id) {
            self.forwarders.entry(id.origin).or_default().proposed_batch = Some((id, now));
        }
        std::mem::take(&mut self.batches)
    }

    /// Records an applied batch. Its member is awaited, for at most `wait_max`, if its last two batches together had at least
    /// `commands_min` commands.
    pub(crate) fn record_applied(&mut self, id: BatchId, command_count: usize, commands_min: usize, wait_max: Duration, now: Time) {
        let Some(forwarder) = self.forwarders.get_mut(&id.origin) else { return };
        let Some((_, proposed_at)) = forwarder.proposed_batch.take_if(|(proposed_id, _)| *proposed_id == id) else { return };
        let latency = now.since(proposed_at);
        self.min_latency.record(latency, now);
        let excess_latency = latency.max(std::mem::replace(&mut forwarder.latency, latency)).saturating_sub(self.min_latency.get());
        forwarder.next_batch_deadline = now + wait_max.min(excess_latency.saturating_mul(WAIT_FACTOR));
        let is_busy = command_count + std::mem::replace(&mut forwarder.command_count, command_count) >= commands_min;
        // A wait is never extended, either for a batch that has already arrived or by a later `next_batch_deadline`.
        if is_busy && forwarder.misses_left > 0 && self.batches.is_empty() {
            if self.awaited_members.is_empty() {
                self.deadline = forwarder.next_batch_deadline;
            }
            self.awaited_members.insert(id.origin);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::{Batch, BootCount, Footprint};

    const MS: Duration = Duration::from_millis(1);
    const WAIT_MAX: Duration = Duration::from_millis(10);
    const BUSY_COMMAND_COUNT: usize = 8;

    /// A leader with followers 1 and 2, whose fastest commit took a millisecond.
    struct Leader {
        bundler: BatchBundler,
        now: Time,
        batch_number: u64,
        proposed_batches: Vec<Value>,
    }

    impl Leader {
        /// A leader after a few bundles with this latency and this number of commands per batch.
        fn warmed_up(latency: Duration, command_count: usize) -> Self {
            let mut leader =
                Self { bundler: BatchBundler::default(), now: Time::from_millis(1_000), batch_number: 0, proposed_batches: Vec::new() };
            for latency in [MS, latency, latency] {
                leader.forward(1);
                leader.forward(2);
                leader.decide(latency, command_count);
            }
            leader
        }

        /// Forwards a batch, and returns the number of batches proposed as a result.
        fn forward(&mut self, from: u8) -> usize {
            self.batch_number += 1;
            let id = BatchId { origin: ReplicaId(from), boot: BootCount(1), number: self.batch_number };
            let batch = Batch { id, logged_ms: 0, footprint: Footprint::Everything, commands: Vec::new().into() };
            self.bundler.add_forwarded(id.origin, Value::Batch(batch), self.now);
            self.advance(Duration::ZERO)
        }

        fn advance(&mut self, duration: Duration) -> usize {
            self.now = self.now + duration;
            self.bundler.expire_wait(self.now);
            let batches = self.bundler.take_ready(self.now);
            let count = batches.len();
            self.proposed_batches.extend(batches);
            count
        }

        fn decide(&mut self, latency: Duration, command_count: usize) {
            self.now = self.now + latency;
            for id in std::mem::take(&mut self.proposed_batches).iter().filter_map(Value::id) {
                self.bundler.record_applied(id, command_count, 2 * BUSY_COMMAND_COUNT, WAIT_MAX, self.now);
            }
        }

        fn remaining_wait(&self) -> Option<Duration> {
            self.bundler.wait_deadline().map(|deadline| deadline.since(self.now))
        }
    }

    #[test]
    fn batches_of_busy_members_are_proposed_together() {
        let mut leader = Leader::warmed_up(2 * MS, BUSY_COMMAND_COUNT);
        assert_eq!((leader.remaining_wait(), leader.bundler.wake_at()), (Some(3 * MS), None));
        assert_eq!((leader.forward(2), leader.bundler.wake_at()), (0, Some(leader.now + 3 * MS)));
        assert_eq!((leader.forward(1), leader.remaining_wait()), (2, None));
    }

    #[test]
    fn small_batches_and_network_latency_cause_no_wait() {
        assert_eq!(Leader::warmed_up(2 * MS, BUSY_COMMAND_COUNT - 1).remaining_wait(), None);
        assert_eq!(Leader::warmed_up(MS, 1000).remaining_wait(), None);
    }

    #[test]
    fn unexpected_batch_ends_the_wait() {
        for other in [1, 3] {
            let mut leader = Leader::warmed_up(2 * MS, BUSY_COMMAND_COUNT);
            assert_eq!((leader.forward(1), leader.forward(other), leader.remaining_wait()), (0, 2, None));
        }
    }

    #[test]
    fn unresponsive_member_costs_one_bounded_wait() {
        let mut leader = Leader::warmed_up(500 * MS, BUSY_COMMAND_COUNT);
        assert_eq!((leader.forward(1), leader.advance(WAIT_MAX - MS), leader.advance(MS)), (0, 0, 1));
        leader.decide(500 * MS, BUSY_COMMAND_COUNT);
        assert_eq!(leader.forward(1), 1);
    }

    #[test]
    fn late_member_is_not_awaited_until_it_is_on_time_again() {
        let mut leader = Leader::warmed_up(2 * MS, BUSY_COMMAND_COUNT);
        let is_awaited_after = [WAIT_MAX, WAIT_MAX, WAIT_MAX, WAIT_MAX, MS].map(|gap| {
            leader.advance(gap);
            leader.forward(1);
            leader.decide(2 * MS, BUSY_COMMAND_COUNT);
            leader.remaining_wait().is_some()
        });
        assert_eq!(is_awaited_after, [true, true, false, false, true]);
    }
}
