//! The shortest time that something took lately.

use concur_core::Time;
use std::time::Duration;

/// For this long a time is remembered at least, and at most for twice as long.
pub(crate) const WINDOW: Duration = Duration::from_secs(30);

/// The shortest time says how far away the members are. Longer ones say how busy they or their disks are.
#[derive(Debug, Default)]
pub(crate) struct Shortest {
    /// In this window and in the one before.
    least: [Option<Duration>; 2],
    window_since: Time,
}

impl Shortest {
    pub(crate) fn took(&mut self, time: Duration, now: Time) {
        if now.since(self.window_since) >= WINDOW {
            (self.least, self.window_since) = ([None, self.least[0]], now);
        }
        self.least[0] = Some(self.least[0].map_or(time, |least| least.min(time)));
    }

    pub(crate) fn forget(&mut self) {
        self.least = [None; 2];
    }

    /// Zero while nothing is measured.
    pub(crate) fn get(&self) -> Duration {
        self.least.into_iter().flatten().min().unwrap_or_default()
    }
}
