//! A replica's local state for proposing the ticks that advance group time.

use concur_core::{ReplicaId, Time};
use std::time::Duration;

/// Determines when this replica proposes a tick, and how much time the tick counts.
#[derive(Debug, Default)]
pub(crate) struct TickState {
    /// The local time up to which the applied ticks have counted.
    pub(crate) counted_until: Time,
    /// This replica's last proposed tick: the number of earlier ticks, and the local time up to which it counts.
    pub(crate) proposed: Option<(u64, Time)>,
    /// The extra delay before this replica proposes a tick, which gives other voters precedence.
    pub(crate) takeover_delay: Duration,
    /// The proposer of the last applied tick.
    pub(crate) timekeeper: Option<ReplicaId>,
    /// How long this replica's latest ticks took from proposal to apply, newest first.
    latencies: [Duration; 5],
}

impl TickState {
    pub(crate) fn new(now: Time) -> Self {
        Self { counted_until: now, ..Self::default() }
    }

    pub(crate) fn record_latency(&mut self, latency: Duration) {
        self.latencies.rotate_right(1);
        self.latencies[0] = latency;
    }

    /// The median latency, which is robust against one or two stalls.
    pub(crate) fn median_latency(&self) -> Duration {
        let mut sorted = self.latencies;
        sorted.sort_unstable();
        sorted[sorted.len() / 2]
    }

    /// Resets the count after a snapshot install. The snapshot's ticks may have counted all time up to now.
    pub(crate) fn reset_after_snapshot(&mut self, now: Time) {
        (self.counted_until, self.proposed) = (now, None);
    }
}
