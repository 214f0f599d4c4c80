//! Measures the log's syncs and the peer links, so that the replicas can adapt to a slow or saturated one.

use super::state::Host;
use crate::driver::group::{GroupNotice, NodeLoad};
use std::sync::Arc;
use std::time::Duration;

/// Shorter syncs and queueing delays are not reported, so a node without overload wakes no group.
const NOTABLE_DELAY: Duration = Duration::from_millis(20);
/// The disk is saturated if a frame of at least this size takes this long, and twice as long as the last small frame.
const LARGE_FRAME_BYTES: usize = 128 << 10;
const SATURATED_SYNC: Duration = Duration::from_millis(50);

/// The log's last few syncs.
#[derive(Debug, Default)]
pub(in crate::driver) struct SyncHistory {
    latencies: [Duration; 5],
    small_frame_latency: Duration,
    is_saturated: bool,
    /// Whether the groups have a report that must be withdrawn once the load is gone.
    has_reported: bool,
}

impl SyncHistory {
    /// Records the time that writing and syncing a frame took.
    pub(super) fn record(&mut self, frame_bytes: usize, latency: Duration) {
        self.latencies.rotate_left(1);
        self.latencies[4] = latency;
        if frame_bytes < LARGE_FRAME_BYTES {
            self.small_frame_latency = latency;
        } else {
            self.is_saturated |= self.median().min(latency) >= SATURATED_SYNC.max(self.small_frame_latency * 2);
        }
    }

    fn median(&self) -> Duration {
        let mut latencies = self.latencies;
        latencies.sort_unstable();
        latencies[2]
    }
}

impl Host {
    /// Reports the load to the groups while it is notable, and once more afterwards.
    pub(super) fn publish_resource_load(&mut self) {
        let mut links = self.resources.peers.sample_loads();
        links.retain(|(_, link)| link.peak_delay.max(link.snapshot_delay) >= NOTABLE_DELAY);
        let history = &mut self.sync_history;
        let load = NodeLoad { links, sync_latency: history.median(), is_disk_saturated: std::mem::take(&mut history.is_saturated) };
        let is_notable = !load.links.is_empty() || load.sync_latency >= NOTABLE_DELAY || load.is_disk_saturated;
        if std::mem::replace(&mut history.has_reported, is_notable) || is_notable {
            self.notify_all_groups(GroupNotice::NodeLoad(Arc::new(load)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history_of(frames: &[(usize, u64)]) -> (u128, bool) {
        let mut history = SyncHistory::default();
        frames.iter().for_each(|&(kib, latency_ms)| history.record(kib << 10, Duration::from_millis(latency_ms)));
        (history.median().as_millis(), history.is_saturated)
    }

    #[test]
    fn only_syncs_that_grow_with_their_size_count_as_saturation() {
        assert_eq!(history_of(&[(4, 2), (900, 200), (900, 200), (900, 200)]), (200, true));
        assert_eq!(history_of(&[(4, 200), (900, 210), (900, 210), (900, 210)]), (210, false));
        assert_eq!(history_of(&[(4, 2), (900, 9), (900, 9), (900, 9), (900, 400)]), (9, false), "one stall is no trend");
    }
}
