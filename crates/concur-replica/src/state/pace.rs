//! A replica's view of the group's time.

use concur_core::{ReplicaId, Time};
use std::time::Duration;

/// A replica's view of the group's time.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// Up to when, by this replica's clock, the applied ticks have counted the time.
    pub(crate) told: Time,
    /// Its last proposed tick: the tick that it follows, and up to when it counts.
    pub(crate) proposed: Option<(u64, Time)>,
    /// How long this replica leaves the next tick to others.
    pub(crate) turn: Duration,
    /// The proposer of the last applied tick.
    pub(crate) timekeeper: Option<ReplicaId>,
    /// How long this replica's latest ticks took from proposal to apply, newest first.
    latencies: [Duration; 5],
}

impl Pace {
    pub(crate) fn new(now: Time) -> Self {
        Self { told: now, ..Self::default() }
    }

    pub(crate) fn record_latency(&mut self, latency: Duration) {
        self.latencies.rotate_right(1);
        self.latencies[0] = latency;
    }

    /// The median, which one or two stalls do not move.
    pub(crate) fn median_latency(&self) -> Duration {
        let mut sorted = self.latencies;
        sorted.sort_unstable();
        sorted[sorted.len() / 2]
    }

    /// A snapshot was installed. Its ticks may have counted all time up to now.
    pub(crate) fn install(&mut self, now: Time) {
        (self.told, self.proposed) = (now, None);
    }
}
