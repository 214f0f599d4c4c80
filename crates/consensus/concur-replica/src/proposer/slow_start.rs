//! `SlowStart` lets the bytes in flight at most double per round trip, as TCP does.
//!
//! Saturation is reported only after a heartbeat interval or more. By then a flood, or the backlog of an outage, could have put seconds of
//! data on the links, where it delays lease renewals and cannot be rejected any more.
//!
//! Between regions, starting again after every pause would cost a burst of 1 MB four round trips. There, the size that the links have
//! carried is kept until they are saturated, the leader changes or a peer reconnects.

use super::congestion_window::HOLD_TIME;
use concur_base::Time;
use std::time::Duration;

/// The first limit. A larger command is proposed alone.
pub(super) const INITIAL_BYTES: usize = 64 << 10;
/// A peak is retained for between one and two periods of this length.
const PERIOD: Duration = Duration::from_secs(1);
/// Below this commit latency, starting again costs little, and nothing is kept.
const DISTANT_LATENCY_MIN: Duration = Duration::from_millis(10);
/// The largest peak that is kept. It bounds the backlog on a link that has become slower during a pause.
const PROVEN_BYTES_MAX: usize = 2 << 20;

#[derive(Debug, Default)]
pub(super) struct SlowStart {
    /// The most bytes in flight that were committed, in the current and in the previous period.
    peak_bytes: [usize; 2],
    period_start: Time,
    /// The peak that outlasts pauses.
    proven_bytes: usize,
    saturated_at: Option<Time>,
}

impl SlowStart {
    /// Records the commit of a batch that brought the bytes in flight to this number.
    pub(super) fn record_commit(&mut self, bytes_in_flight: usize, min_latency: Duration, now: Time) {
        if now.since(self.period_start) >= PERIOD {
            (self.peak_bytes, self.period_start) = (self.peak_bytes_at(now), now);
        }
        self.peak_bytes[0] = self.peak_bytes[0].max(bytes_in_flight);

        let is_unsaturated = self.saturated_at.is_none_or(|at| now.since(at) >= HOLD_TIME);
        if is_unsaturated && min_latency >= DISTANT_LATENCY_MIN {
            self.proven_bytes = self.proven_bytes.max(bytes_in_flight).min(PROVEN_BYTES_MAX);
        }
    }

    pub(super) fn record_saturation(&mut self, saturated_at: Option<Time>) {
        if saturated_at > self.saturated_at {
            self.saturated_at = saturated_at;
            self.forget_proven_bytes();
        }
    }

    pub(super) fn forget_proven_bytes(&mut self) {
        self.proven_bytes = 0;
    }

    /// The bytes that may be in flight.
    pub(super) fn bytes_max(&self, now: Time) -> usize {
        let [current, previous] = self.peak_bytes_at(now);
        current.max(previous).max(self.proven_bytes).saturating_mul(2).max(INITIAL_BYTES)
    }

    fn peak_bytes_at(&self, now: Time) -> [usize; 2] {
        match now.since(self.period_start) {
            age if age < PERIOD => self.peak_bytes,
            age if age < PERIOD * 2 => [0, self.peak_bytes[0]],
            _ => [0, 0],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_doubles_with_each_commit_and_restarts_after_a_pause() {
        let (mut slow_start, at) = (SlowStart::default(), Time::from_millis);
        for round in 0..8 {
            let bytes_max = slow_start.bytes_max(at(5_000 + 300 * round));
            assert_eq!(bytes_max, INITIAL_BYTES << round);
            slow_start.record_commit(bytes_max, Duration::ZERO, at(5_300 + 300 * round));
        }
        slow_start.record_commit(100, Duration::ZERO, at(7_500));
        assert_eq!(slow_start.bytes_max(at(8_000)), INITIAL_BYTES << 8, "a small batch does not lower the limit");
        assert_eq!(slow_start.bytes_max(at(9_500)), INITIAL_BYTES);
    }

    #[test]
    fn distant_limit_outlasts_pauses_until_saturation() {
        let (mut slow_start, at) = (SlowStart::default(), Time::from_millis);
        slow_start.record_commit(64 << 20, DISTANT_LATENCY_MIN, at(1_000));
        assert_eq!(slow_start.bytes_max(at(60_000)), 2 * PROVEN_BYTES_MAX);

        slow_start.record_saturation(Some(at(60_000)));
        slow_start.record_commit(1 << 20, DISTANT_LATENCY_MIN, at(61_000));
        assert_eq!(slow_start.bytes_max(at(64_000)), INITIAL_BYTES, "the batches that saturated a link prove nothing");
    }
}
