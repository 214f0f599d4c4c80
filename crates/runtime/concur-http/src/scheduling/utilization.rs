//! `Utilization` measures how much of a thread's time goes to client connections.

use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_millis(250);
/// Connections that take less than one part in this many are no bottleneck.
const BUSY_DIVISOR: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Utilization {
    window_started_at: Option<Instant>,
    polled_time: Duration,
    /// The longest poll does not count: it was probably preempted.
    longest_poll: Duration,
    is_busy: bool,
    previous_longest_poll: Duration,
}

impl Utilization {
    pub(super) fn record_poll(&mut self, elapsed: Duration, now: Instant) {
        (self.polled_time, self.longest_poll) = (self.polled_time + elapsed, self.longest_poll.max(elapsed));
        let window = now.saturating_duration_since(*self.window_started_at.get_or_insert(now));
        if window >= WINDOW {
            let is_busy = self.polled_time - self.longest_poll >= window / BUSY_DIVISOR;
            *self = Self { window_started_at: Some(now), is_busy, previous_longest_poll: self.longest_poll, ..Self::default() };
        }
    }

    /// The longest recent poll. Polls do little work, so it shows how long the thread is paused.
    pub(super) fn recent_pause(&self) -> Duration {
        self.longest_poll.max(self.previous_longest_poll)
    }

    /// Whether the connections took a large part of the last window.
    pub(super) fn is_busy(&self) -> bool {
        self.is_busy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_long_poll_is_not_load() {
        for (usual_us, longest_us, expected) in [(100, 100, false), (100, 200_000, false), (300, 300, true)] {
            let (start, mut utilization) = (Instant::now(), Utilization::default());
            for ms in 0..=250 {
                let elapsed = Duration::from_micros(if ms == 9 { longest_us } else { usual_us });
                utilization.record_poll(elapsed, start + Duration::from_millis(ms));
            }
            assert_eq!(utilization.is_busy(), expected, "polls of {usual_us} µs, and one of {longest_us} µs");
        }
    }
}
