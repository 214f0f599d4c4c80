//! [`Finding`]s: saturated nodes, and uses that do not suit a consensus store.

use super::profile::Views;
use concur_measure::{LARGE_VALUE_BYTES, Merge, NodeMeasurements, Traffic};
use serde::Serialize;

/// A thread that is busy for this share of the time is saturated.
const SATURATED_PERCENT: u64 = 85;

/// An observation that only an operator or a developer can act on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// `saturation`, `hot-key`, `queue`, `large-values`, `polling`, `read-level`, `distant-endpoints` or `observer`.
    pub kind: &'static str,
    /// The observation and its remedy.
    pub text: String,
    /// The `concur` command for the remedy.
    pub command: Option<String>,
}

pub(super) fn saturation(node: &NodeMeasurements) -> Option<Finding> {
    let busy_percent = node.thread_busy_percent.iter().copied().max().unwrap_or(0);
    if busy_percent < SATURATED_PERCENT && (node.refused < 10 || node.refused.saturating_mul(100) < node.requests) {
        return None;
    }
    let rate = |count: u64, window_ms: u64| count as f64 / window_ms.max(1) as f64;
    let is_dominant = |view: &&concur_measure::NamespaceMeasurements| {
        rate(view.traffic.request_count(), view.window_ms) > 0.8 * rate(node.requests, node.window_ms)
    };
    let (remedy, command) = match node.namespaces.iter().find(is_dominant) {
        Some(view) => (
            format!("{} has most of its requests: shard it into more namespaces, on more nodes", view.name),
            "concur namespace create NAME",
        ),
        None => ("add nodes, and the planner spreads the namespaces that are not pinned".into(), "concur node add NAME PEER-URL"),
    };
    let load = format!("its busiest thread is {busy_percent}% busy, and it refused {} requests", node.refused);
    Some(Finding { kind: "saturation", text: format!("{} is saturated: {load}; {remedy}", node.name), command: Some(command.into()) })
}

pub(super) fn unsuitable_uses(views: &Views<'_>) -> Vec<Finding> {
    let mut traffic = Traffic::default();
    views.iter().for_each(|(_, view)| traffic.merge(&view.traffic));
    let (counters, writes) = (&traffic.counters, traffic.regions.iter().map(|row| row.writes.count).sum::<u64>());
    let percent = |part: u64, total: u64| part.saturating_mul(100) / total.max(1);
    let (contended, repeated) =
        (percent(counters.contended_writes, counters.sampled_writes), percent(counters.repeated_reads, counters.sampled_reads));
    let findings = [
        (counters.sampled_writes >= 10 && contended >= 25).then(|| {
            ("hot-key", format!("{contended}% of the sampled writes go to a key that other clients write at the same time; give each writer its own key"))
        }),
        (counters.deletions >= 20 && percent(counters.deletions, writes) >= 25 && counters.head_reads >= counters.deletions / 2).then(|| {
            ("queue", "clients read the first key of a range and delete it, as in a queue; each item costs two decisions, so use a message broker".into())
        }),
        (counters.large_values >= 5 && percent(counters.large_values, writes) >= 1).then(|| {
            let size_kib = LARGE_VALUE_BYTES >> 10;
            ("large-values", format!("{} values had {size_kib} KiB or more, and delay other writes; store them elsewhere, and keep a reference", counters.large_values))
        }),
        (counters.repeated_reads >= 10 && repeated >= 50).then(|| {
            ("polling", format!("{repeated}% of the sampled reads were repeated within seconds with the same result; use a watch or a cache"))
        }),
    ];
    findings.into_iter().flatten().map(|(kind, text)| Finding { kind, text, command: None }).collect()
}
