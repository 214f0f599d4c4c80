//! `DemandTrend` tells clients that wait for their replies (a closed loop) from clients that send regardless of them (an open loop).
//!
//! The *demand* is the number of commands that are queued, in flight or rejected. A closed loop cannot raise it above the number of its
//! clients, however slow the group is. An open loop above the capacity raises it for as long as it runs.

use concur_base::Time;
use std::time::Duration;

/// The demand is growing after this many new peaks, at least [`RISE_INTERVAL_MIN`] apart. A burst has fewer.
const RISE_COUNT_MIN: u32 = 4;
const RISE_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// It has stopped growing after this time without a new peak.
const PLATEAU_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct DemandTrend {
    /// The highest number of unanswered commands, less the rejections since then.
    peak_count: usize,
    rise_count: u32,
    /// The growth that is missing until the demand has doubled since the second rise, when a burst is complete. A few other clients also
    /// add to the long queue of a closed loop, but less than that.
    missing_growth: usize,
    last_rise_at: Time,
}

impl DemandTrend {
    /// Records that a command arrived while this many were queued or in flight. Returns whether the demand is growing.
    pub(super) fn record_arrival(&mut self, unanswered_count: usize, now: Time) -> bool {
        let since_rise = now.since(self.last_rise_at);
        if since_rise >= PLATEAU_TIME {
            self.rise_count = 0;
        }
        self.missing_growth = self.missing_growth.saturating_sub(unanswered_count.saturating_sub(self.peak_count));
        if unanswered_count > self.peak_count && since_rise >= RISE_INTERVAL_MIN {
            (self.rise_count, self.last_rise_at) = (RISE_COUNT_MIN.min(self.rise_count + 1), now);
            if self.rise_count == 2 {
                self.missing_growth = unanswered_count;
            }
        }
        self.peak_count = self.peak_count.max(unanswered_count);
        self.rise_count == RISE_COUNT_MIN && self.missing_growth == 0
    }

    pub(super) fn record_rejection(&mut self) {
        self.peak_count = self.peak_count.saturating_sub(1);
    }
}
