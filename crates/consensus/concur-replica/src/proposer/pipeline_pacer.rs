//! `PipelinePacer` uses the commit latency to decide when another batch may be pipelined.

use super::lane::Lane;
use super::windowed_min::WindowedMin;
use crate::network_delay::NetworkDelay;
use concur_base::{Epoch, ReplicaId, Time};
use std::time::Duration;

/// A new sample has a weight of one in this many in the mean latency.
const MEAN_SAMPLE_COUNT: u32 = 8;

/// The time of each lane's last proposal, and the recent commit latency.
///
/// More batches would not help against busy members or disks. So a batch follows closely only while the [network delay](NetworkDelay)
/// explains the mean latency. Otherwise it follows at a fixed interval, and only if even the minimum latency is long.
#[derive(Debug, Default)]
pub(crate) struct PipelinePacer {
    proposed_at: [Time; Lane::ALL.len()],
    /// From proposing a batch to applying it.
    min_latency: WindowedMin,
    mean_latency: Duration,
    /// The epoch and the leader under which the latency was measured.
    measured_under: (Epoch, Option<ReplicaId>),
}

impl PipelinePacer {
    /// Records that a batch was proposed.
    pub(crate) fn record_proposal(&mut self, lane: Lane, now: Time) {
        self.proposed_at[lane as usize] = now;
    }

    /// The lowest recent commit latency.
    pub(crate) fn min_latency(&self) -> Duration {
        self.min_latency.get()
    }

    /// Records the time from a batch's proposal to its application.
    pub(crate) fn record_latency(&mut self, latency: Duration, now: Time) {
        self.min_latency.record(latency, now);
        self.mean_latency = self.mean_latency - self.mean_latency / MEAN_SAMPLE_COUNT + latency / MEAN_SAMPLE_COUNT;
    }

    /// Sets the epoch and the leader, and returns whether either has changed, which clears the latency samples.
    pub(crate) fn measured_under(&mut self, epoch: Epoch, leader: Option<ReplicaId>) -> bool {
        let has_changed = self.measured_under != (epoch, leader);
        if has_changed {
            self.measured_under = (epoch, leader);
            self.min_latency.clear();
            self.mean_latency = Duration::ZERO;
        }
        has_changed
    }

    /// When the next batch may be proposed while others are in flight, given the in-flight `limit`. `None` if the latency is so low that
    /// the next batch should wait for a commit.
    pub(crate) fn next_batch_at(&self, lane: Lane, interval_min: Duration, limit: usize) -> Option<Time> {
        self.spaced_batch_at(lane, interval_min, limit, self.min_latency.get())
    }

    /// Like [`next_batch_at`](Self::next_batch_at), before there is a sample: no batch takes less than the delay of local reads.
    pub(crate) fn delay_bound_batch_at(&self, lane: Lane, interval_min: Duration, limit: usize, delay: Duration) -> Option<Time> {
        if delay.is_zero() { None } else { self.spaced_batch_at(lane, interval_min, limit, delay) }
    }

    fn spaced_batch_at(&self, lane: Lane, interval_min: Duration, limit: usize, latency: Duration) -> Option<Time> {
        // Spread the allowed batches evenly over the latency.
        let latency_per_batch = latency / u32::try_from(limit).unwrap_or(u32::MAX).max(1);
        // A zero interval disables pacing.
        let interval = if interval_min.is_zero() { interval_min } else { interval_min.max(latency_per_batch) };
        (latency >= interval_min * 2).then(|| self.proposed_at[lane as usize] + interval)
    }

    /// When the next batch may be proposed because the network is the wait; `None` if it is not.
    pub(crate) fn network_bound_batch_at(&self, lane: Lane, in_flight_count: usize, limit: usize, delay: &NetworkDelay) -> Option<Time> {
        let spacing = delay.spacing(self.mean_latency)?;
        let latency_per_batch = self.min_latency.get() / u32::try_from(limit).unwrap_or(u32::MAX).max(1);
        // A second batch leaves at once, because a timer could be late by a good part of the round trip.
        let is_second_of_many = in_flight_count == 1 && limit > 2;
        Some(self.proposed_at[lane as usize] + if is_second_of_many { Duration::ZERO } else { spacing.max(latency_per_batch) })
    }
}

#[cfg(test)]
mod tests {
    use super::super::windowed_min::WINDOW;
    use super::*;

    #[test]
    fn pacing_follows_the_minimum_commit_latency() {
        const SPACING: Duration = Duration::from_millis(5);
        let (mut pacer, millis) = (PipelinePacer::default(), Duration::from_millis);
        let now = Time::from_millis(60_000);
        pacer.record_proposal(Lane::Normal, now);
        assert_eq!(pacer.next_batch_at(Lane::Normal, SPACING, 64), None, "there is no sample yet");
        pacer.record_latency(millis(80), now);
        assert_eq!(
            (pacer.next_batch_at(Lane::Normal, SPACING, 64), pacer.next_batch_at(Lane::Normal, SPACING, 4)),
            (Some(now + millis(5)), Some(now + millis(20)))
        );
        pacer.record_latency(millis(2), now + millis(1));
        pacer.record_latency(millis(300), now + millis(2));
        assert_eq!(pacer.next_batch_at(Lane::Normal, SPACING, 64), None, "a slow disk must not count as network latency");
        // Routes change, so a minimum that does not recur within a whole window expires.
        pacer.record_latency(millis(80), now + WINDOW);
        assert_eq!(pacer.next_batch_at(Lane::Normal, SPACING, 64), None);
        pacer.record_latency(millis(80), now + WINDOW * 2);
        assert_eq!(pacer.next_batch_at(Lane::Normal, SPACING, 64), Some(now + millis(5)));
        pacer.measured_under(Epoch(1), Some(ReplicaId(2)));
        assert_eq!(pacer.next_batch_at(Lane::Normal, SPACING, 64), None, "a new leader resets the samples");
        assert_eq!(pacer.next_batch_at(Lane::Normal, Duration::ZERO, 64), Some(now), "a zero interval disables pacing");
    }
}
