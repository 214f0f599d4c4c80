//! The Prometheus metrics that every node has: of its process, disk and peer links, and of each of its groups.
//!
//! Each node has its own registry, so several nodes can share a process. The disk and peer metrics have the names that etcd's dashboards
//! use. The `concur_*` metrics have namespace, strategy and region labels, and are computed from the groups' status at each scrape.

mod buckets;
mod epoch_totals;
pub mod failed_logins;
mod groups;
pub mod log_loss;
mod peers;
mod process;
mod prometheus_text;
pub(crate) mod recorders;

pub use epoch_totals::EpochTotals;
pub(crate) use groups::{GroupSample, Scrape};
pub(crate) use peers::{ConnectedGuard, OutboundMetrics, PeerMetrics, RoundTripObserver};
pub(crate) use prometheus_text::from_open_metrics;

use crate::data_dir::sync_observer::SyncTarget;
use buckets::DurationBuckets;
use concur_base::GroupId;
use process::ProcessMetrics;
use prometheus_client::encoding::text;
use prometheus_client::metrics::family::MetricConstructor;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

#[derive(Debug)]
pub(crate) struct NodeMetrics {
    registry: Registry,
    pub(crate) peers: PeerMetrics,
    wal_sync_seconds: Histogram,
    engine_sync_seconds: Histogram,
    scrub_seconds: Histogram,
    process: ProcessMetrics,
    in_flight_bytes: Gauge<u64, AtomicU64>,
    pub(crate) rebuilt_seconds: Gauge<u64, AtomicU64>,
    epoch_totals: Mutex<BTreeMap<GroupId, EpochTotals>>,
}

impl Default for NodeMetrics {
    fn default() -> Self {
        let buckets = DurationBuckets { first_bound_s: 0.001 / 16.0, bucket_count: 18 };
        let (wal_sync_seconds, engine_sync_seconds) = (buckets.new_metric(), buckets.new_metric());
        let (mut registry, peers, process) = (Registry::default(), PeerMetrics::default(), ProcessMetrics::default());
        let in_flight_bytes = Gauge::default();
        registry.register("etcd_disk_wal_fsync_duration_seconds", "Latency of log syncs in seconds", wal_sync_seconds.clone());
        registry.register("etcd_disk_backend_commit_duration_seconds", "Latency of engine commits in seconds", engine_sync_seconds.clone());
        registry.register("concur_inflight_bytes", "Size of the commands that await a response", in_flight_bytes.clone());
        let scrub_seconds = DurationBuckets { first_bound_s: 0.25, bucket_count: 14 }.new_metric();
        registry.register("concur_scrub_duration_seconds", "Duration of completed scrubs in seconds", scrub_seconds.clone());
        let rebuilt_seconds = Gauge::default();
        registry.register("concur_disk_rebuilt_timestamp_seconds", "When this disk replaced a lost one, or 0", rebuilt_seconds.clone());
        // Until the node runs, its waiting room reports 1.
        registry.register("concur_waiting_for_cluster", "Whether the node waits to start", Gauge::<u64, AtomicU64>::default());
        peers.register(&mut registry);
        process.register(&mut registry);
        Self {
            registry,
            peers,
            wal_sync_seconds,
            engine_sync_seconds,
            scrub_seconds,
            process,
            in_flight_bytes,
            rebuilt_seconds,
            epoch_totals: Mutex::default(),
        }
    }
}

impl NodeMetrics {
    pub(crate) fn observe_sync(&self, target: SyncTarget, elapsed: Duration) {
        match target {
            SyncTarget::Log => {
                self.wal_sync_seconds.observe(elapsed.as_secs_f64());
                self.peers.resources.record_sync(elapsed);
            }
            SyncTarget::Scrub => self.scrub_seconds.observe(elapsed.as_secs_f64()),
            SyncTarget::Engine => self.engine_sync_seconds.observe(elapsed.as_secs_f64()),
        }
    }

    /// Appends the metrics to an OpenMetrics exposition, followed by its end marker.
    pub(crate) fn encode(&self, text_buffer: &mut String, scrape: &Scrape, in_flight_bytes: usize) -> fmt::Result {
        self.process.refresh();
        self.in_flight_bytes.set(in_flight_bytes as u64);
        text::encode_registry(text_buffer, &self.registry)?;
        text::encode(text_buffer, &groups::registry(scrape, &mut self.epoch_totals.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}
