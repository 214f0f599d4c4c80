//! The Prometheus metrics that every node has: of its process, disk and peer links, and of each of its groups.
//!
//! Each node has its own registry, so several nodes can share a process. The disk and peer metrics have the names that etcd's dashboards
//! use. The `concur_*` metrics have namespace, strategy and region labels, and are computed from the groups' status at each scrape.

mod buckets;
mod epoch_totals;
mod peers;
mod process;
mod prometheus_text;

pub use epoch_totals::EpochTotals;
pub(crate) use peers::{ConnectedGuard, OutboundMetrics, PeerMetrics, RoundTripObserver};
pub(crate) use prometheus_text::from_open_metrics;

use crate::handle::GroupStatus;
use crate::sync_observer::SyncTarget;
use buckets::DurationBuckets;
use concur_core::GroupId;
use process::ProcessMetrics;
use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

type Labels = Vec<(&'static str, String)>;
type GaugeFamily = Family<Labels, Gauge<u64, AtomicU64>>;

#[derive(Debug)]
pub(crate) struct NodeMetrics {
    registry: Registry,
    pub(crate) peers: PeerMetrics,
    wal_sync_seconds: Histogram,
    engine_sync_seconds: Histogram,
    scrub_seconds: Histogram,
    process: ProcessMetrics,
    in_flight_bytes: Gauge<u64, AtomicU64>,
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
    pub(crate) fn encode(&self, text_buffer: &mut String, groups: &[GroupStatus], region: &str, in_flight_bytes: usize) -> fmt::Result {
        self.process.refresh();
        self.in_flight_bytes.set(in_flight_bytes as u64);
        text::encode_registry(text_buffer, &self.registry)?;
        text::encode(text_buffer, &self.group_registry(groups, region))
    }

    /// Builds the metrics of the running groups, so that a stopped group leaves no series behind.
    fn group_registry(&self, groups: &[GroupStatus], region: &str) -> Registry {
        let (build_info, has_leader, slow_member) = (GaugeFamily::default(), GaugeFamily::default(), GaugeFamily::default());
        let (committed_total, applied_total) = (Family::<Labels, Counter>::default(), Family::<Labels, Counter>::default());
        let (sent_messages, sent_bytes) = (Family::<Labels, Counter>::default(), Family::<Labels, Counter>::default());
        let (acknowledged, rejected) = (Family::<Labels, Counter>::default(), Family::<Labels, Counter>::default());
        let (queue_delay, congestion_window) = (Family::<Labels, Gauge<f64, AtomicU64>>::default(), GaugeFamily::default());
        let mut gauges: BTreeMap<&str, GaugeFamily> = BTreeMap::new();
        let mut epoch_totals = self.epoch_totals.lock().unwrap_or_else(PoisonError::into_inner);
        for group in groups {
            let labels = vec![("namespace", group.namespace.clone()), ("strategy", group.strategy.into()), ("region", region.into())];
            build_info.get_or_create(&[&labels[..], &[("version", env!("CARGO_PKG_VERSION").into())]].concat()).set(1);
            has_leader.get_or_create(&labels).set(u64::from(group.leader != 0));
            let totals =
                epoch_totals.entry(group.group).or_default().record_sample(group.epoch, group.executed + group.behind, group.executed);
            committed_total.get_or_create(&labels).inc_by(totals.0);
            applied_total.get_or_create(&labels).inc_by(totals.1);
            sent_messages.get_or_create(&labels).inc_by(group.sent_messages);
            sent_bytes.get_or_create(&labels).inc_by(group.sent_bytes);
            queue_delay.get_or_create(&labels).set(group.queue_delay.as_secs_f64());
            congestion_window.get_or_create(&labels).set(group.congestion_window_bytes.unwrap_or(0) as u64);
            acknowledged.get_or_create(&labels).inc_by(group.acknowledged_commands);
            for (&cause, &count) in &group.rejected_commands {
                rejected.get_or_create(&[&labels[..], &[("cause", cause.into())]].concat()).inc_by(count);
            }
            for (member, cause) in
                group.members.iter().flat_map(|member| ["disk", "link", "processor"].map(|cause| (member.name().to_owned(), cause)))
            {
                let is_slow = group.slow_members.contains(&(member.clone(), cause));
                slow_member.get_or_create(&[&labels[..], &[("member", member), ("cause", cause.into())]].concat()).set(u64::from(is_slow));
            }
            for (&name, &value) in &group.gauges {
                gauges.entry(name).or_default().get_or_create(&labels).set(value);
            }
        }
        let mut registry = Registry::with_prefix("concur");
        registry.register("build_info", "Build information", build_info);
        registry.register("has_leader", "Whether a leader is known", has_leader);
        registry.register("decided", "Total number of committed proposals", committed_total);
        registry.register("executed", "Total number of applied proposals", applied_total);
        registry.register("sent_messages", "Total number of messages sent to other members", sent_messages);
        registry.register("sent_bytes", "Total size of the messages sent to other members", sent_bytes);
        registry.register("queue_delay_seconds", "Time that the oldest queued command has waited for a batch", queue_delay);
        registry.register("congestion_window_bytes", "Limit on the size of uncommitted writes, or 0 if there is none", congestion_window);
        registry.register("acknowledged_commands", "Total number of commands whose clients got a successful reply", acknowledged);
        registry.register("rejected_commands", "Total number of commands rejected under overload", rejected);
        registry.register("slow_member", "Whether a voter's disk, link or processor is much slower than the others'", slow_member);
        gauges.into_iter().for_each(|(name, family)| registry.register(name, format!("The state machine's current {name}"), family));
        registry
    }
}
