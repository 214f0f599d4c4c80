//! `CongestionWindow` limits the bytes of a replica's uncommitted batches while a link or a disk is saturated.
//!
//! Whatever is proposed delays all later commands, including lease renewals, and cannot be rejected any more. The window keeps that backlog
//! in the proposer's queue instead, where the [shedder](super::load_shedder) sees it. It shrinks multiplicatively when a batch commits late,
//! and otherwise grows in proportion to the group's share. Members therefore converge to equal rates, and groups to the ratio of their
//! shares (Chiu and Jain 1989).
//!
//! Latency alone never limits the window: smaller batches do not help against a busy processor or a disk that is slow for any size.
//!
//! An outage is the exception. Commands pile up while idle links report no saturation, and would all be proposed after the first commit. So
//! the window restarts small, as TCP's does after a timeout.

use concur_core::Time;
use std::time::Duration;

/// The smallest window. A larger command is proposed alone.
const WINDOW_BYTES_MIN: usize = 8 << 10;
/// The growth per round trip and unit of share.
const GROWTH_BYTES: usize = 2 << 10;
/// The number of batches into which a window is divided. A single batch would leave each hop idle while it crosses the others.
const BATCHES_PER_WINDOW: usize = 4;
/// A batch is late if it takes longer than an unloaded one by this much, and twice as long.
const EXCESS_LATENCY_MAX: Duration = Duration::from_millis(50);
/// No commit takes longer without load. A higher sample spans an outage, and would allow a window of many seconds.
const BASE_LATENCY_MAX: Duration = Duration::from_millis(400);
/// The window is lifted once nothing has been saturated for this long.
const HOLD_TIME: Duration = Duration::from_secs(30);
/// It is lifted after this shorter time if even the smallest window commits late.
const FUTILE_TIME: Duration = Duration::from_secs(2);
/// A resubmitted batch that takes this long has waited for an outage.
const OUTAGE_LATENCY_MIN: Duration = Duration::from_secs(1);
/// The window after an outage.
const RESTART_BYTES: usize = 64 << 10;
/// How long that window is kept without any saturation.
const RESTART_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct CongestionWindow {
    limit: Option<Limit>,
    saturated_at: Option<Time>,
    /// The lowest recent commit latency before the saturation. A new leader clears the pacer's, which then measures the queues.
    unloaded_latency: Option<Duration>,
    /// Until when the window is kept after an outage.
    restarts_until: Time,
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
    /// The bytes that may be in flight.
    pub(super) fn bytes_max(&self) -> usize {
        self.limit.as_ref().map_or(usize::MAX, |limit| limit.bytes)
    }

    /// The size of a batch, if the window is limited. A queue that fills one is proposed without waiting for a commit.
    pub(super) fn batch_bytes(&self) -> Option<usize> {
        self.limit.as_ref().map(|limit| limit.bytes / BATCHES_PER_WINDOW)
    }

    pub(super) fn record_saturation(&mut self, saturated_at: Option<Time>) {
        self.saturated_at = saturated_at;
    }

    pub(super) fn record_commit(&mut self, sample: CommitSample, share: u32, now: Time) {
        let (latency, unsaturated_for) = (now.since(sample.proposed_at), self.unsaturated_for(now));
        if self.limit.is_none() && unsaturated_for >= FUTILE_TIME {
            return self.unloaded_latency = Some(sample.min_latency);
        }
        let base_latency = self.base_latency().min(sample.min_latency);
        let latency_max = latency_max(base_latency);
        let is_late = latency > latency_max;
        let bytes = match &self.limit {
            None if is_late => shrink(sample.bytes_in_flight, latency_max, latency),
            None => return,
            Some(limit) if sample.proposed_at < limit.changed_at => return,
            Some(_) if unsaturated_for >= HOLD_TIME && now >= self.restarts_until => return self.limit = None,
            Some(limit) if is_late && limit.bytes == WINDOW_BYTES_MIN && unsaturated_for >= FUTILE_TIME => return self.limit = None,
            Some(limit) if is_late => shrink(limit.bytes, latency_max, latency),
            // An unused window is no evidence of spare capacity.
            Some(limit) if sample.bytes_in_flight < limit.bytes / 2 => return,
            Some(limit) if latency < base_latency + (latency_max - base_latency) / 2 => limit.bytes + limit.bytes / 4 + growth(share),
            Some(limit) => limit.bytes + growth(share),
        };
        self.limit = Some(Limit { bytes, base_latency, changed_at: now });
    }

    /// Restarts the window if a resubmitted batch took as long as an outage.
    pub(super) fn record_retried_commit(&mut self, latency: Duration, now: Time) {
        if self.limit.is_none() && latency >= OUTAGE_LATENCY_MIN {
            self.limit = Some(Limit { bytes: RESTART_BYTES, base_latency: self.base_latency(), changed_at: now });
            self.restarts_until = now + RESTART_TIME;
        }
    }

    /// Limits the window as soon as the oldest batch in flight is late. Until it commits, many more could join it.
    pub(super) fn record_uncommitted(&mut self, proposed_at: Time, bytes_in_flight: usize, now: Time) {
        let base_latency = self.base_latency();
        let (latency, latency_max) = (now.since(proposed_at), latency_max(base_latency));
        if self.limit.is_none() && latency > latency_max && self.unsaturated_for(now) < FUTILE_TIME {
            self.limit = Some(Limit { bytes: shrink(bytes_in_flight, latency_max, latency), base_latency, changed_at: now });
        }
    }

    fn base_latency(&self) -> Duration {
        let known_latency = self.limit.as_ref().map(|limit| limit.base_latency).or(self.unloaded_latency);
        known_latency.map_or(BASE_LATENCY_MAX, |latency| latency.min(BASE_LATENCY_MAX))
    }

    fn unsaturated_for(&self, now: Time) -> Duration {
        self.saturated_at.map_or(Duration::MAX, |saturated_at| now.since(saturated_at))
    }
}

/// The latency above which a batch is late.
fn latency_max(base_latency: Duration) -> Duration {
    base_latency + base_latency.max(EXCESS_LATENCY_MAX)
}

/// Scales a window to the size that would have committed in time, and by at least a quarter.
fn shrink(bytes: usize, latency_max: Duration, latency: Duration) -> usize {
    let scaled_bytes = bytes as u128 * latency_max.as_nanos() / latency.as_nanos();
    usize::try_from(scaled_bytes).unwrap_or(bytes).min(bytes / 4 * 3).max(WINDOW_BYTES_MIN)
}

fn growth(share: u32) -> usize {
    GROWTH_BYTES * share as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE_LATENCY: Duration = Duration::from_millis(2);
    const BYTES_PER_MS: usize = 10_000;

    /// Runs windows with these shares over one link for 20 s. Returns the bytes that each sent after the first batch, and the last latency.
    fn share_link(shares: [u32; 2], extra_latency: Duration, is_saturated: bool) -> ([usize; 2], Duration) {
        let (mut windows, mut now) = (shares.map(|_| CongestionWindow::default()), Time::from_millis(1000));
        let (mut sent_bytes, mut latency) = ([0; 2], Duration::ZERO);
        for round in 0.. {
            let batches = [0, 1].map(|index| windows[index].bytes_max().min(1 << 20));
            let proposed_at = now;
            latency = BASE_LATENCY + extra_latency + Duration::from_millis((batches.iter().sum::<usize>() / BYTES_PER_MS) as u64);
            now = now + latency;
            for (index, window) in windows.iter_mut().enumerate() {
                if round == 0 {
                    window.record_saturation(is_saturated.then_some(now));
                }
                window.record_commit(
                    CommitSample { proposed_at, bytes_in_flight: batches[index], min_latency: BASE_LATENCY },
                    shares[index],
                    now,
                );
                sent_bytes[index] = if now < Time::from_millis(11_000) { 0 } else { sent_bytes[index] + batches[index] };
            }
            if now >= Time::from_millis(21_000) {
                break;
            }
        }
        (sent_bytes, latency)
    }

    #[test]
    fn saturated_link_is_divided_by_share_at_low_latency() {
        let ([low, high], latency) = share_link([1, 3], Duration::ZERO, true);
        assert!((25..=35).contains(&(10 * high / low)), "{low} and {high} bytes");
        assert!(low + high >= 9_000 * BYTES_PER_MS && latency < 2 * EXCESS_LATENCY_MAX, "{low} and {high} bytes at {latency:?}");
    }

    #[test]
    fn late_batch_limits_the_window_before_it_commits() {
        let (mut window, at) = (CongestionWindow::default(), Time::from_millis);
        window.record_commit(CommitSample { proposed_at: at(0), bytes_in_flight: 100, min_latency: BASE_LATENCY }, 1, at(2));
        window.record_uncommitted(at(1000), 1 << 20, at(1200));
        assert_eq!(window.batch_bytes(), None, "nothing is saturated");
        window.record_saturation(Some(at(1200)));
        window.record_uncommitted(at(1000), 1 << 20, at(1208));
        assert_eq!(window.bytes_max(), 1 << 18);
    }

    #[test]
    fn window_restarts_small_after_an_outage_and_is_lifted_without_saturation() {
        let (mut window, at) = (CongestionWindow::default(), Time::from_millis);
        let sample = |at_ms| CommitSample { proposed_at: at(at_ms), bytes_in_flight: RESTART_BYTES, min_latency: BASE_LATENCY };
        window.record_retried_commit(BASE_LATENCY, at(1000));
        assert_eq!(window.batch_bytes(), None, "a quick retry is no outage");
        window.record_retried_commit(OUTAGE_LATENCY_MIN, at(5000));
        assert_eq!(window.bytes_max(), RESTART_BYTES);
        window.record_commit(sample(5000), 1, at(5002));
        assert!((RESTART_BYTES + 1..2 * RESTART_BYTES).contains(&window.bytes_max()));
        window.record_commit(sample(7000), 1, at(7002));
        assert_eq!(window.batch_bytes(), None);
    }

    #[test]
    fn latency_without_saturation_does_not_limit_batches() {
        assert!(share_link([1, 1], Duration::ZERO, false).1 > 4 * EXCESS_LATENCY_MAX);
    }

    #[test]
    fn window_is_lifted_if_shrinking_does_not_help() {
        let extra_latency = 2 * EXCESS_LATENCY_MAX;
        assert!(share_link([1, 1], extra_latency, true).1 > extra_latency + 4 * EXCESS_LATENCY_MAX);
    }
}
