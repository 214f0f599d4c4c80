//! `PauseMeter` measures how long a driver's thread is regularly kept from its events: by a CPU quota, a busy machine or its own work.

use std::time::Duration;

/// Shorter pauses occur on any busy thread, and count as none.
const PAUSE_MIN: Duration = Duration::from_millis(15);

/// What the host learns of a tick of its thread.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tick {
    /// The thread is regularly paused.
    pub(super) is_starved: bool,
}

#[derive(Debug, Default)]
pub(super) struct PauseMeter {
    longest_iteration: Duration,
    /// The longest pause before each recent tick.
    recent_pauses: [Duration; 7],
    typical_pause: Duration,
}

impl PauseMeter {
    pub(super) fn record_iteration(&mut self, duration: Duration) {
        self.longest_iteration = self.longest_iteration.max(duration);
    }

    /// Records how late a tick ran. That alone would miss the pauses of a quota whose period is in step with the ticks.
    pub(super) fn record_tick(&mut self, lateness: Duration) {
        self.recent_pauses.rotate_right(1);
        self.recent_pauses[0] = std::mem::take(&mut self.longest_iteration).max(lateness);
        let mut pauses = self.recent_pauses;
        pauses.sort_unstable();
        self.typical_pause = Some(pauses[pauses.len() / 2]).filter(|pause| *pause >= PAUSE_MIN).unwrap_or_default();
    }

    /// The median over the recent ticks, so a single stall does not count.
    pub(super) fn typical_pause(&self) -> Duration {
        self.typical_pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recurring_pauses_count() {
        let mut meter = PauseMeter::default();
        let pauses_ms = [(5000, 5000), (95, 1), (1, 95), (95, 1), (9, 1), (9, 1), (9, 1), (9, 1)].map(|(iteration_ms, lateness_ms)| {
            meter.record_iteration(Duration::from_millis(iteration_ms));
            meter.record_tick(Duration::from_millis(lateness_ms));
            meter.typical_pause().as_millis()
        });
        assert_eq!(pauses_ms, [0, 0, 0, 95, 95, 95, 95, 0]);
    }
}
