//! A node's clocks, and the set of nodes that it is connected to.

use concur_core::Time;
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
        Time(u64::try_from(self.origin.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    pub(crate) fn wall_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    /// Converts `time` to an instant, capped at `latest`.
    pub(crate) fn instant_capped(&self, time: Time, latest: Instant) -> Instant {
        self.origin.checked_add(Duration::from_nanos(time.0)).map_or(latest, |at| at.min(latest))
    }
}

/// The other nodes that are currently reachable.
#[derive(Debug, Clone, Default)]
pub(crate) struct ConnectedNodes {
    pub(crate) connected: BTreeSet<u64>,
}
