//! The metrics of a node's groups. They are built at each scrape, so that a stopped group leaves no series behind.

use super::EpochTotals;
use crate::handle::GroupStatus;
use crate::monitor::certificate_watch::Validities;
use concur_base::GroupId;
use concur_directory::alarms::{DIVERGED_ALARM, INCONSISTENT_ALARM};
use concur_directory::health::ReportedFinding;
use concur_proto::concur::admin::v1::Finding;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The gauges of a state machine that the alerts need, and that therefore remain for a redacted namespace.
const UNREDACTED_GAUGES: [&str; 2] = ["revision", "lagging_watchers"];

type Labels = Vec<(&'static str, String)>;

/// The state of a node's groups at one scrape.
#[derive(Default)]
pub(crate) struct Scrape {
    pub(crate) region: Arc<str>,
    pub(crate) groups: Vec<GroupSample>,
    /// The labels of the namespaces of whose voters this node reaches no quorum.
    pub(crate) unreachable: Vec<String>,
    /// The findings in this node's own view, with labels in place of the namespaces' names.
    pub(crate) findings: Vec<Finding>,
    pub(crate) certificates: Validities,
}

pub(crate) struct GroupSample {
    /// The value of the label `namespace`.
    pub(crate) label: String,
    /// Whether its counts and sizes are omitted.
    pub(crate) is_redacted: bool,
    pub(crate) status: GroupStatus,
    pub(crate) failed_request_ratio: f64,
    /// `None` for the directory, which has no backups.
    pub(crate) last_backup_seconds: Option<u64>,
}

/// The metrics of one type, each with its help text.
#[derive(Default)]
struct Families<M>(BTreeMap<&'static str, (String, Family<Labels, M>)>);

impl<M: Default + Clone> Families<M>
where
    Family<Labels, M>: Metric,
{
    fn series(&mut self, name: &'static str, help: &str, labels: &Labels) -> M {
        self.0.entry(name).or_insert_with(|| (help.into(), Family::default())).1.get_or_create_owned(labels)
    }

    fn register(self, registry: &mut Registry) {
        self.0.into_iter().for_each(|(name, (help, family))| registry.register(name, help, family));
    }
}

#[derive(Default)]
struct GroupMetrics {
    counters: Families<Counter>,
    gauges: Families<Gauge<u64, AtomicU64>>,
    fractions: Families<Gauge<f64, AtomicU64>>,
}

pub(super) fn registry(scrape: &Scrape, epoch_totals: &mut BTreeMap<GroupId, EpochTotals>) -> Registry {
    let (mut metrics, region) = (GroupMetrics::default(), ("region", scrape.region.to_string()));
    for sample in &scrape.groups {
        let labels = vec![("namespace", sample.label.clone()), ("strategy", sample.status.strategy.into()), region.clone()];
        metrics.add_consensus(&sample.status, &labels);
        metrics.add_load(sample, &labels, epoch_totals.entry(sample.status.group).or_default());
        metrics.add_state(sample, &labels);
        if let Some(seconds) = sample.last_backup_seconds {
            let help = "When a current snapshot from this member was last saved, or 0";
            metrics.gauges.series("last_backup_timestamp_seconds", help, &labels).set(seconds);
        }
    }
    for label in &scrape.unreachable {
        let labels = vec![("namespace", label.clone()), region.clone()];
        metrics.gauges.series("namespace_unreachable", "Present while this node reaches no quorum of the namespace", &labels).set(1);
    }
    for finding in &scrape.findings {
        let subject = [("namespace", finding.namespace.clone()), ("member", finding.node.clone()), region.clone()];
        let labels = [("cause", finding.cause.clone()), ("level", finding.severity_name())].into_iter().chain(subject).collect();
        metrics.gauges.series("finding", "Present while this node's own view has the finding", &labels).set(1);
    }
    for (&usage, validity) in &scrape.certificates {
        let (help, labels) = ("When the certificate or its issuer expires", vec![("usage", usage.into()), region.clone()]);
        metrics.gauges.series("certificate_expiry_timestamp_seconds", help, &labels).set(validity.not_after_s);
    }
    let has_error = scrape.groups.iter().any(|sample| !sample.status.errors.is_empty());
    metrics.gauges.series("storage_error", "Whether the node's disk is full, stalled or rejected", &vec![region]).set(has_error.into());
    let mut registry = Registry::with_prefix("concur");
    metrics.counters.register(&mut registry);
    metrics.gauges.register(&mut registry);
    metrics.fractions.register(&mut registry);
    registry
}

impl GroupMetrics {
    fn add_consensus(&mut self, group: &GroupStatus, labels: &Labels) {
        let gauges = &mut self.gauges;
        gauges.series("build_info", "Build information", &with(labels, "version", env!("CARGO_PKG_VERSION"))).set(1);
        gauges.series("has_leader", "Whether a leader is known", labels).set(u64::from(group.leader != 0));
        if group.is_voter() {
            gauges.series("has_quorum", "Whether this voter reaches a quorum", labels).set(group.has_quorum.into());
        }
        gauges.series("epoch", "The current epoch", labels).set(group.epoch);
        let epoch_labels = with(labels, "epoch", &group.epoch.to_string());
        gauges.series("applied_position", "Number of decisions applied in the epoch", &epoch_labels).set(group.executed);
        for (member, cause) in group.members.iter().flat_map(|member| ["disk", "link", "processor"].map(|cause| (member.name(), cause))) {
            let is_slow = group.slow_members.contains(&(member.to_owned(), cause));
            let help = "Whether a voter's disk, link or processor is much slower than the others'";
            gauges.series("slow_member", help, &with(&with(labels, "member", member), "cause", cause)).set(is_slow.into());
        }
    }

    fn add_load(
        &mut self,
        GroupSample { status: group, failed_request_ratio, .. }: &GroupSample,
        labels: &Labels,
        totals: &mut EpochTotals,
    ) {
        let (committed_count, applied_count) = totals.record_sample(group.epoch, group.executed + group.behind, group.executed);
        for (name, help, count) in [
            ("decided", "Total number of committed proposals", committed_count),
            ("executed", "Total number of applied proposals", applied_count),
            ("leader_changes", "Total number of leader changes seen", group.leader_changes),
            ("digest_comparisons", "Total number of comparisons of digests in which a majority agreed", group.digest_comparisons),
            ("sent_messages", "Total number of messages sent to other members", group.sent_messages),
            ("sent_bytes", "Total size of the messages sent to other members", group.sent_bytes),
            ("acknowledged_commands", "Total number of commands whose clients got a successful reply", group.acknowledged_commands),
        ] {
            self.counters.series(name, help, labels).inc_by(count);
        }
        for (cause, &count) in &group.rejected_commands {
            let help = "Total number of commands rejected under overload";
            self.counters.series("rejected_commands", help, &with(labels, "cause", cause)).inc_by(count);
        }
        if group.configuration.local_reads_ms.is_some() {
            let (counts, help) = (group.local_reads, "Total number of strong reads in a namespace with local reads");
            for (outcome, count) in [("immediate", counts.immediate), ("waited", counts.waited), ("without_lease", counts.without_lease)] {
                self.counters.series("local_reads", help, &with(labels, "outcome", outcome)).inc_by(count);
            }
        }
        let help = "Limit on the size of uncommitted writes, or 0 if there is none";
        self.gauges.series("congestion_window_bytes", help, labels).set(group.congestion_window_bytes.unwrap_or(0) as u64);
        let help = "Time that the oldest queued command has waited for a batch";
        self.fractions.series("queue_delay_seconds", help, labels).set(group.queue_delay.as_secs_f64());
        let help = "Share of the last minute's requests that failed or were rejected under overload";
        self.fractions.series("failed_request_ratio", help, labels).set(*failed_request_ratio);
    }

    fn add_state(&mut self, GroupSample { status: group, is_redacted, .. }: &GroupSample, labels: &Labels) {
        for alarm in ["NOSPACE", "CORRUPT", DIVERGED_ALARM, INCONSISTENT_ALARM] {
            self.gauges
                .series("alarm", "Whether an alarm is active", &with(labels, "alarm", alarm))
                .set(group.alarms.contains(&alarm).into());
        }
        if group.quota_bytes > 0 {
            // The exact ratio would reveal the size.
            let ratio = (group.storage_used_bytes as f64 / group.quota_bytes as f64 * 100.0).round() / 100.0;
            self.fractions.series("quota_used_ratio", "Share of the quota that is in use", labels).set(ratio);
            if !is_redacted {
                self.gauges.series("used_bytes", "Size that counts against the quota", labels).set(group.storage_used_bytes);
                self.gauges.series("quota_bytes", "The quota", labels).set(group.quota_bytes);
            }
        }
        for (name, &value) in group.gauges.iter().filter(|(name, _)| !is_redacted || UNREDACTED_GAUGES.contains(name)) {
            self.gauges.series(name, &format!("The state machine's current {name}"), labels).set(value);
        }
    }
}

fn with(labels: &Labels, name: &'static str, value: &str) -> Labels {
    [&labels[..], &[(name, value.into())]].concat()
}
