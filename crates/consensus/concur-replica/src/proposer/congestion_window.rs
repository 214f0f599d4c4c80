//! `CongestionWindow` limits the bytes of a replica's uncommitted batches while a link or a disk is saturated.
//!
//! Whatever is proposed delays all later commands, including lease renewals, and cannot be rejected any more. The window keeps that backlog
//! in the proposer's queue instead, where the [shedder](super::load_shedder) sees it. It shrinks multiplicatively on congestion, and
//! otherwise grows in proportion to the group's share. Members therefore converge to equal rates, and groups to the ratio of their shares
//! (Chiu and Jain 1989).
//!
//! The congestion signal is a member's report of saturation, which all members receive, together with a late commit. Latency is a poor
//! signal by itself: a large value is late on idle links, and without a leader the member whose link is full sees less delay than the others,
//! who would yield to it. Only a far higher latency shrinks the window without a report. Latency alone never limits an unlimited window:
//! smaller batches do not help against a busy processor or a disk that is slow for any size.
//! For the same reason, the latency that the process's pauses explain does not count, and a paused process sends fewer, larger batches.
//!
//! Batches are paced over the commit latency. Sent together, they would leave each link and disk idle while they cross the others.

use concur_base::Time;
use std::time::Duration;

/// The smallest window. A larger command is proposed alone.
const WINDOW_BYTES_MIN: usize = 8 << 10;
/// The additive increase per round trip and unit of share.
const GROWTH_BYTES: usize = 8 << 10;
/// The multiplicative decrease, as the percentage of the window that remains.
const DECREASE_PERCENT: usize = 80;
/// The number of batches into which a window is divided.
const BATCHES_PER_WINDOW: usize = 16;
/// Small commands are not divided into smaller batches, which would multiply their processor time. Large commands have no such floor: they
/// gain little from batching, and a slow link needs several batches in flight.
const BATCH_BYTES_MIN: usize = 16 << 10;
const SMALL_COMMAND_BYTES_MAX: usize = 1 << 10;
/// A window is paced over this share of the commit latency, so that pacing itself does not limit the rate.
const PACING_PERCENT: u32 = 90;
/// A batch is late if it takes longer than an unloaded one by this much, and twice as long.
const LATE_MARGIN: Duration = Duration::from_millis(50);
/// With this margin it is overdue, which shrinks the window even if no saturation is reported.
const OVERDUE_MARGIN: Duration = Duration::from_millis(250);
/// The window grows multiplicatively while the latency is within this margin, and nothing has been saturated for [`FAST_GROWTH_DELAY`].
const FAST_GROWTH_MARGIN: Duration = Duration::from_millis(100);
/// It exceeds the time between two decreases in a steady flood, where multiplicative growth would preserve unequal windows.
const FAST_GROWTH_DELAY: Duration = Duration::from_secs(1);
/// No commit takes longer without load. A higher sample spans an outage, and would allow a window of many seconds.
const BASE_LATENCY_MAX: Duration = Duration::from_millis(400);
/// The window is lifted once nothing has been saturated for this long.
pub(crate) const HOLD_TIME: Duration = Duration::from_secs(30);
/// It is lifted after this shorter time if even the smallest window is overdue, or if the process is short of processor time.
const FUTILE_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct CongestionWindow {
    limit: Option<Limit>,
    saturated_at: Option<Time>,
    /// The lowest recent commit latency before the saturation. A new leader clears the pacer's, which then measures the queues.
    unloaded_latency: Option<Duration>,
    /// A moving average of the commit latency.
    smoothed_latency: Duration,
    paced_until: Time,
    /// The part of a commit's latency that the process's pauses explain.
    pause_allowance: Duration,
    /// If members take turns, the longest recent wait of any member's data on its links. Every commit includes that wait.
    turn_delay: Duration,
    /// In a group with local reads, how long a decided batch stays in flight. That time says nothing about the links.
    decision_delay: Duration,
}

#[derive(Debug)]
struct Limit {
    bytes: usize,
    /// The lowest commit latency known. It never rises, because the window keeps the links busy.
    base_latency: Duration,
    /// Batches that were proposed earlier do not show the effect of the last change.
    changed_at: Time,
}

/// A batch that has been applied.
#[derive(Debug, Clone, Copy)]
pub(super) struct CommitSample {
    pub(super) proposed_at: Time,
    /// The bytes that were in flight when it was proposed, including its own.
    pub(super) bytes_in_flight: usize,
    /// The lowest recent commit latency.
    pub(super) min_latency: Duration,
}

impl CongestionWindow {
    /// The bytes that may be in flight, if the window is limited.
    pub(super) fn bytes_max(&self) -> Option<usize> {
        self.limit.as_ref().map(|limit| limit.bytes)
    }

    /// The size of a batch, if the window is limited. A queue that fills one is proposed without waiting for a commit.
    pub(super) fn batch_bytes(&self, batches_in_flight_max: usize, mean_command_bytes: usize) -> Option<usize> {
        let window_bytes = self.bytes_max()?;
        let batches_max = self.smoothed_latency.as_millis().checked_div(self.pause_allowance.as_millis()).unwrap_or(u128::MAX);
        let batch_count = batches_max.min(batches_in_flight_max.min(BATCHES_PER_WINDOW) as u128) as usize;
        let bytes_min = if mean_command_bytes <= SMALL_COMMAND_BYTES_MAX { BATCH_BYTES_MIN } else { 0 };
        Some((window_bytes / batch_count.max(1)).max(bytes_min))
    }

    /// The earliest time at which a batch may join those in flight.
    pub(super) fn paced_until(&self) -> Time {
        self.paced_until
    }

    pub(super) fn record_saturation(&mut self, saturated_at: Option<Time>) {
        self.saturated_at = saturated_at;
    }

    pub(super) fn set_pause_allowance(&mut self, pause_allowance: Duration) {
        self.pause_allowance = pause_allowance;
    }

    pub(super) fn set_turn_delay(&mut self, turn_delay: Duration) {
        self.turn_delay = turn_delay;
    }

    pub(super) fn set_decision_delay(&mut self, decision_delay: Duration) {
        self.decision_delay = decision_delay;
    }

    pub(super) fn record_proposal(&mut self, bytes: usize, now: Time) {
        if let Some(limit) = &self.limit {
            let window_time = (self.smoothed_latency.min(BASE_LATENCY_MAX) + self.decision_delay) * PACING_PERCENT / 100;
            let interval_ns = window_time.as_nanos() * bytes.min(limit.bytes) as u128 / limit.bytes as u128;
            self.paced_until = now + Duration::from_nanos(u64::try_from(interval_ns).unwrap_or_default());
        }
    }

    pub(super) fn record_commit(&mut self, sample: CommitSample, share: u32, now: Time) {
        let sample = CommitSample { min_latency: sample.min_latency.saturating_sub(self.decision_delay), ..sample };
        let (latency, unsaturated_for) = (now.since(sample.proposed_at + self.decision_delay), self.unsaturated_for(now));
        self.smoothed_latency = (self.smoothed_latency * 3 + latency) / 4;
        if self.limit.is_none() && unsaturated_for >= FUTILE_TIME {
            return self.unloaded_latency = Some(sample.min_latency);
        }
        let base_latency = self.base_latency().min(sample.min_latency);
        let [late_latency, overdue_latency] = [LATE_MARGIN, OVERDUE_MARGIN].map(|margin| self.latency_threshold(base_latency, margin));
        let (is_late, is_overdue) = (self.is_late(latency, base_latency), latency > overdue_latency);
        let has_spare_capacity = unsaturated_for >= FAST_GROWTH_DELAY
            && latency < base_latency + self.pause_allowance + FAST_GROWTH_MARGIN.max(base_latency / 2);
        let bytes = match &self.limit {
            None if is_late => shrink_to_fit(sample.bytes_in_flight, late_latency, latency),
            None => return,
            Some(limit) if sample.proposed_at < limit.changed_at => return,
            Some(_) if unsaturated_for >= HOLD_TIME => return self.limit = None,
            Some(_) if !self.pause_allowance.is_zero() && unsaturated_for >= FUTILE_TIME => return self.limit = None,
            Some(limit) if is_overdue && limit.bytes == WINDOW_BYTES_MIN && unsaturated_for >= FUTILE_TIME => return self.limit = None,
            Some(limit) if is_overdue => shrink_to_fit(limit.bytes, overdue_latency, latency),
            Some(limit) if is_late && self.saturated_at >= Some(limit.changed_at) => shrink(limit.bytes),
            // An unused window is no evidence of spare capacity.
            Some(limit) if sample.bytes_in_flight < limit.bytes / 2 => return,
            Some(limit) if has_spare_capacity => grow(limit.bytes, share) + limit.bytes / 4,
            Some(limit) => grow(limit.bytes, share),
        };
        self.limit = Some(Limit { bytes, base_latency, changed_at: now });
    }

    /// Limits the window as soon as the oldest batch in flight is late. Until it commits, many more could join it.
    pub(super) fn record_uncommitted(&mut self, proposed_at: Time, bytes_in_flight: usize, now: Time) {
        let base_latency = self.base_latency();
        let (latency, late_latency) = (now.since(proposed_at + self.decision_delay), self.latency_threshold(base_latency, LATE_MARGIN));
        if self.limit.is_none() && self.is_late(latency, base_latency) && self.unsaturated_for(now) < FUTILE_TIME {
            self.limit = Some(Limit { bytes: shrink_to_fit(bytes_in_flight, late_latency, latency), base_latency, changed_at: now });
        }
    }

    fn base_latency(&self) -> Duration {
        let known_latency = self.limit.as_ref().map(|limit| limit.base_latency).or(self.unloaded_latency);
        known_latency.map_or(BASE_LATENCY_MAX, |latency| latency.min(BASE_LATENCY_MAX))
    }

    fn unsaturated_for(&self, now: Time) -> Duration {
        self.saturated_at.map_or(Duration::MAX, |saturated_at| now.since(saturated_at))
    }

    /// Whether a commit is late. While turns are delayed, the margin alone applies. Between regions, the member whose links are full could
    /// otherwise stay below twice its base latency, while those that wait for its turns exceed theirs and yield to it.
    fn is_late(&self, latency: Duration, base_latency: Duration) -> bool {
        if self.turn_delay >= LATE_MARGIN {
            latency > base_latency + LATE_MARGIN + self.pause_allowance
        } else {
            latency > self.latency_threshold(base_latency, LATE_MARGIN)
        }
    }

    /// The latency that, without pauses, exceeds the base by the margin and is at least twice as high.
    fn latency_threshold(&self, base_latency: Duration, margin: Duration) -> Duration {
        base_latency + base_latency.max(margin) + self.pause_allowance
    }
}

fn shrink(bytes: usize) -> usize {
    (bytes / 100 * DECREASE_PERCENT).max(WINDOW_BYTES_MIN)
}

/// Scales a window to the size that would have committed in time, and by at least one decrease.
fn shrink_to_fit(bytes: usize, latency_max: Duration, latency: Duration) -> usize {
    let scaled_bytes = bytes as u128 * latency_max.as_nanos() / latency.as_nanos();
    usize::try_from(scaled_bytes).unwrap_or(bytes).clamp(WINDOW_BYTES_MIN, shrink(bytes))
}

/// Adds the increase. A large share at most doubles the window.
fn grow(bytes: usize, share: u32) -> usize {
    bytes + (GROWTH_BYTES * share as usize).min(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE_LATENCY: Duration = Duration::from_millis(2);
    const BYTES_PER_MS: usize = 10_000;

    /// Two windows that send over one link for 20 s, or 1 MiB each while they are unlimited.
    struct SharedLink {
        shares: [u32; 2],
        /// The latency that each window sees beyond the link's queue.
        extra_latencies: [Duration; 2],
        /// The number of rounds in which a queue is reported as saturation.
        reporting_rounds: usize,
    }

    impl SharedLink {
        const EQUAL: Self = Self { shares: [1, 1], extra_latencies: [Duration::ZERO; 2], reporting_rounds: usize::MAX };

        /// Returns the bytes that each window sent in the last 10 s, and the last queueing delay.
        fn run(self) -> ([usize; 2], Duration) {
            let (mut windows, mut now) = (self.shares.map(|_| CongestionWindow::default()), Time::from_millis(1000));
            let (mut sent_bytes, mut queue_delay, mut round) = ([0; 2], Duration::ZERO, 0);
            while now < Time::from_millis(21_000) {
                let (batches, round_start) = ([0, 1].map(|index| windows[index].bytes_max().unwrap_or(1 << 20).min(1 << 20)), now);
                queue_delay = Duration::from_millis((batches.iter().sum::<usize>() / BYTES_PER_MS) as u64);
                now = now + BASE_LATENCY + queue_delay + self.extra_latencies[0].max(self.extra_latencies[1]);
                for (index, window) in windows.iter_mut().enumerate() {
                    if round < self.reporting_rounds && queue_delay > LATE_MARGIN {
                        window.record_saturation(Some(round_start + BASE_LATENCY));
                    }
                    let sample = CommitSample { proposed_at: round_start, bytes_in_flight: batches[index], min_latency: BASE_LATENCY };
                    let committed_at = round_start + BASE_LATENCY + queue_delay + self.extra_latencies[index];
                    window.record_commit(sample, self.shares[index], committed_at);
                    sent_bytes[index] = if now < Time::from_millis(11_000) { 0 } else { sent_bytes[index] + batches[index] };
                }
                round += 1;
            }
            (sent_bytes, queue_delay)
        }
    }

    #[test]
    fn saturated_link_is_divided_by_share_at_low_latency() {
        let ([low, high], delay) = SharedLink { shares: [1, 3], ..SharedLink::EQUAL }.run();
        assert!((25..=35).contains(&(10 * high / low)), "{low} and {high} bytes");
        assert!(low + high >= 9_000 * BYTES_PER_MS && delay < 2 * LATE_MARGIN, "{low} and {high} bytes at {delay:?}");
    }

    #[test]
    fn member_with_a_higher_latency_keeps_its_share() {
        let ([near, far], _) = SharedLink { extra_latencies: [Duration::ZERO, LATE_MARGIN], ..SharedLink::EQUAL }.run();
        assert!((9..=11).contains(&(10 * far / near)), "{near} and {far} bytes");
    }

    #[test]
    fn late_batch_limits_the_window_before_it_commits() {
        let (mut window, at) = (CongestionWindow::default(), Time::from_millis);
        window.record_commit(CommitSample { proposed_at: at(0), bytes_in_flight: 100, min_latency: BASE_LATENCY }, 1, at(2));
        window.record_uncommitted(at(1000), 1 << 20, at(1200));
        assert_eq!(window.bytes_max(), None, "nothing is saturated");
        window.record_saturation(Some(at(1200)));
        window.record_uncommitted(at(1000), 1 << 20, at(1208));
        assert_eq!(window.bytes_max(), Some(1 << 18));
        assert_eq!([1, 4, 64].map(|batches_max| window.batch_bytes(batches_max, 100)), [1 << 18, 1 << 16, 1 << 14].map(Some));
    }

    #[test]
    fn distant_batch_is_late_sooner_while_turns_are_delayed() {
        let (mut window, at) = (CongestionWindow::default(), Time::from_millis);
        let sample = CommitSample { proposed_at: at(0), bytes_in_flight: 400_000, min_latency: Duration::from_millis(100) };
        window.record_commit(sample, 1, at(100));
        window.record_saturation(Some(at(1000)));
        window.record_commit(CommitSample { proposed_at: at(1000), ..sample }, 1, at(1180));
        assert_eq!(window.bytes_max(), None, "the latency is below twice the base");

        window.set_turn_delay(LATE_MARGIN);
        window.record_commit(CommitSample { proposed_at: at(1010), ..sample }, 1, at(1190));
        assert_eq!(window.bytes_max(), Some(320_000));
    }

    #[test]
    fn pauses_neither_limit_nor_divide_the_window() {
        let (mut window, at) = (CongestionWindow::default(), Time::from_millis);
        let sample = CommitSample { proposed_at: at(0), bytes_in_flight: 1 << 20, min_latency: BASE_LATENCY };
        window.set_pause_allowance(Duration::from_millis(400));
        window.record_saturation(Some(at(100)));
        window.record_commit(sample, 1, at(450));
        assert_eq!(window.bytes_max(), None);
        window.record_commit(sample, 1, at(904));
        assert_eq!([window.bytes_max(), window.batch_bytes(64, 100)], [Some(1 << 19); 2], "the pauses explain only a part of this latency");
        window.record_commit(CommitSample { proposed_at: at(1000), ..sample }, 1, at(100) + FUTILE_TIME);
        assert_eq!(window.bytes_max(), None, "nothing is saturated any more");
    }

    #[test]
    fn only_a_limited_window_is_paced() {
        let (mut window, at) = (CongestionWindow { smoothed_latency: Duration::from_millis(200), ..Default::default() }, Time::from_millis);
        window.record_proposal(1 << 20, at(1000));
        assert!(window.paced_until() <= at(1000));
        window.limit = Some(Limit { bytes: 40_000, base_latency: BASE_LATENCY, changed_at: at(0) });
        window.record_proposal(10_000, at(1000));
        assert_eq!(window.paced_until(), at(1045));
        assert_eq!([256, 4096].map(|command_bytes| window.batch_bytes(64, command_bytes)), [BATCH_BYTES_MIN, 2500].map(Some));
    }

    #[test]
    fn latency_without_saturation_does_not_limit_batches() {
        assert!(SharedLink { reporting_rounds: 0, ..SharedLink::EQUAL }.run().1 > 4 * LATE_MARGIN);
    }

    #[test]
    fn window_is_lifted_if_shrinking_does_not_help() {
        let link = SharedLink { extra_latencies: [OVERDUE_MARGIN + LATE_MARGIN; 2], reporting_rounds: 1, ..SharedLink::EQUAL };
        assert!(link.run().1 > 4 * LATE_MARGIN);
    }
}
