//! `ResourceMonitor` decides, like a real driver, when to report a process's links and disk to its replica.

use concur_base::ReplicaId;
use concur_network::LinkLoad;
use concur_replica::ResourceLoad;
use std::time::Duration;

/// A link or a disk is reported while it takes at least this long.
const SLOW_LATENCY: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(crate) struct ResourceMonitor {
    /// The duration of each recent sync, and whether most of it was due to the amount of data.
    recent_syncs: [(Duration, bool); 5],
    was_slow: bool,
    /// The machine that was last reported as disconnected.
    pub(crate) disconnected_peer: Option<usize>,
}

impl ResourceMonitor {
    pub(crate) fn record_sync(&mut self, duration: Duration, transfer_time: Duration) {
        self.recent_syncs.rotate_right(1);
        self.recent_syncs[0] = (duration, transfer_time > duration / 2);
    }

    /// The load to report: while a resource is slow, and once more afterwards.
    pub(crate) fn sample(&mut self, links: Vec<(ReplicaId, LinkLoad)>) -> Option<ResourceLoad> {
        let mut syncs = self.recent_syncs;
        syncs.sort_unstable();
        let (sync_latency, _) = syncs[syncs.len() / 2];
        // Small syncs alternate with the large ones, so the median would hide a saturated disk.
        let is_disk_saturated = syncs.iter().any(|&(duration, is_large)| is_large && duration >= SLOW_LATENCY);
        let is_link_slow = links.iter().any(|(_, link)| link.peak_delay.max(link.snapshot_delay) >= SLOW_LATENCY);
        let is_slow = is_link_slow || is_disk_saturated || sync_latency >= SLOW_LATENCY;
        (std::mem::replace(&mut self.was_slow, is_slow) || is_slow).then_some(ResourceLoad { links, sync_latency, is_disk_saturated })
    }
}
