//! `Backoff` doubles a hold-down period whenever a member fails again soon after it was trusted.

use std::time::Duration;

/// The maximum number of times that the hold-down period doubles: 10 s become 320 s.
const DOUBLINGS_MAX: u32 = 5;
/// A member is stable once it has worked for this many hold-down periods.
const STABLE_PERIODS: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct Backoff {
    /// The number of consecutive early failures.
    doubling_count: u32,
}

impl Backoff {
    /// The hold-down period, if it was `base` at first.
    pub(super) fn period(&self, base: Duration) -> Duration {
        base.saturating_mul(1 << self.doubling_count)
    }

    pub(super) fn has_doubled(&self) -> bool {
        self.doubling_count > 0
    }

    /// Whether a member that fails after working this long has failed early.
    pub(super) fn is_early(&self, uptime: Duration, base: Duration) -> bool {
        uptime < self.period(base).saturating_mul(STABLE_PERIODS)
    }

    /// Doubles the period after an early failure, and resets it after any other.
    pub(super) fn record_failure(&mut self, is_early: bool) {
        self.doubling_count = if is_early { (self.doubling_count + 1).min(DOUBLINGS_MAX) } else { 0 };
    }
}
