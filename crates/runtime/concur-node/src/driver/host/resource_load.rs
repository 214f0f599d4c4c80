//! Measures the log's syncs and the peer links, so that the replicas can adapt to a slow or saturated one.

use super::state::Host;
use crate::driver::group::{GroupNotice, NodeLoad};
use crate::driver::notices::Notice;
use std::sync::Arc;
use std::time::Duration;

/// Shorter syncs and queueing delays are not reported, so a node without overload wakes no group.
const NOTABLE_DELAY: Duration = Duration::from_millis(20);
/// The disk is saturated if a recent frame of at least this size took this long, and twice as long as the last small frame.
const LARGE_FRAME_BYTES: usize = 128 << 10;
const SATURATED_SYNC: Duration = Duration::from_millis(50);

/// The log's last few syncs.
#[derive(Debug, Default)]
pub(in crate::driver) struct SyncHistory {
    latencies: [Duration; 5],
    small_frame_latency: Duration,
    /// Whether each of those syncs was slow because of its size.
    is_slow_and_large: [bool; 5],
    has_new_sync: bool,
    /// Whether the groups have a report that must be withdrawn once the load is gone.
    has_reported: bool,
}

impl SyncHistory {
    /// Records the time that writing and syncing a frame took.
    pub(super) fn record(&mut self, frame_bytes: usize, latency: Duration) {
        self.latencies.rotate_left(1);
        self.latencies[4] = latency;
        let is_large = frame_bytes >= LARGE_FRAME_BYTES;
        if !is_large {
            self.small_frame_latency = latency;
        }
        self.is_slow_and_large.rotate_left(1);
        self.is_slow_and_large[4] = is_large && latency >= SATURATED_SYNC.max(self.small_frame_latency * 2);
        self.has_new_sync = true;
    }

    /// Whether any recent sync was slow and large. Small syncs alternate with the large ones, so the median would hide a saturated disk. A
    /// disk without a sync since the last call is idle, whatever its history.
    fn sample_saturation(&mut self) -> bool {
        std::mem::take(&mut self.has_new_sync) && self.is_slow_and_large.contains(&true)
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
        let load = NodeLoad { links, sync_latency: history.median(), is_disk_saturated: history.sample_saturation() };
        let is_notable = !load.links.is_empty() || load.sync_latency >= NOTABLE_DELAY || load.is_disk_saturated;
        if std::mem::replace(&mut history.has_reported, is_notable) || is_notable {
            // A group may have fallen asleep with an earlier report.
            let recipients = if is_notable { Notice::AwakeGroups } else { Notice::AllGroups };
            let notice = GroupNotice::NodeLoad(Arc::new(load));
            (0..=self.resources.threads.len()).for_each(|thread| self.notify_thread(thread, recipients(notice.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history_of(frames: &[(usize, u64)]) -> (u128, bool) {
        let mut history = SyncHistory::default();
        frames.iter().for_each(|&(kib, latency_ms)| history.record(kib << 10, Duration::from_millis(latency_ms)));
        (history.median().as_millis(), history.sample_saturation())
    }

    #[test]
    fn only_syncs_that_grow_with_their_size_count_as_saturation() {
        assert_eq!(history_of(&[(4, 2), (900, 200), (900, 200), (900, 200)]), (200, true));
        assert_eq!(history_of(&[(4, 200), (900, 210), (900, 210), (900, 210)]), (210, false));
    }

    #[test]
    fn slow_large_sync_counts_among_small_ones_until_five_others_follow() {
        assert_eq!(history_of(&[(4, 2), (900, 200), (4, 2), (900, 200), (4, 2)]), (2, true));
        assert_eq!(history_of(&[(900, 200), (4, 2), (4, 2), (4, 2), (4, 2)]), (2, true));
        assert_eq!(history_of(&[(900, 200), (4, 2), (4, 2), (4, 2), (4, 2), (900, 9)]), (2, false));
    }

    #[test]
    fn idle_disk_is_not_saturated() {
        let mut history = SyncHistory::default();
        history.record(900 << 10, Duration::from_millis(200));
        assert_eq!([history.sample_saturation(), history.sample_saturation()], [true, false]);
    }
}
