//! `WindowedMin` tracks the minimum of recent latency samples.

use concur_base::Time;
use std::time::Duration;

/// A sample is retained for between one and two windows of this length.
pub(crate) const WINDOW: Duration = Duration::from_secs(30);

/// The minimum recent latency. It reflects network distance, whereas higher samples reflect busy members or disks.
#[derive(Debug, Default)]
pub(crate) struct WindowedMin {
    /// The minima of the current and the previous window.
    minima: [Option<Duration>; 2],
    window_start: Time,
}

impl WindowedMin {
    pub(crate) fn record(&mut self, latency: Duration, now: Time) {
        if now.since(self.window_start) >= WINDOW {
            (self.minima, self.window_start) = ([None, self.minima[0]], now);
        }
        self.minima[0] = Some(self.minima[0].map_or(latency, |min| min.min(latency)));
    }

    pub(crate) fn clear(&mut self) {
        self.minima = [None; 2];
    }

    /// The minimum, or zero if there is no sample.
    pub(crate) fn get(&self) -> Duration {
        self.minima.into_iter().flatten().min().unwrap_or_default()
    }
}
