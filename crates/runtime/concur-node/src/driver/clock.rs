//! A node's clocks, and the set of nodes that it is connected to.

use concur_base::Time;
use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    origin: Instant,
}

impl Clock {
    /// Starts a monotonic clock at zero.
    pub(crate) fn start() -> Self {
        Self { origin: Instant::now() }
    }

    pub(crate) fn now(&self) -> Time {
        self.time_of(Instant::now())
    }

    pub(crate) fn time_of(&self, instant: Instant) -> Time {
        Time(u64::try_from(instant.saturating_duration_since(self.origin).as_nanos()).unwrap_or(u64::MAX))
    }

    pub(crate) fn wall_clock_ms(&self) -> u64 {
        let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
    }

    /// Converts a time to an instant. `time` must be in the near future, so that the sum cannot overflow.
    pub(crate) fn instant_of(&self, time: Time) -> Instant {
        self.origin + Duration::from_nanos(time.0)
    }
}

/// The other nodes that are currently reachable.
#[derive(Debug, Clone, Default)]
pub(crate) struct ConnectedNodes {
    pub(crate) node_ids: BTreeSet<u64>,
}
