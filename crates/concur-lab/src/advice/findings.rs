//! [`Finding`]s: saturated nodes, hot shards, and uses that do not suit a consensus store.

use super::profile::Views;
use concur_directory::shard_names::keyspace_of_shard;
use concur_measure::{ClusterMeasurements, LARGE_VALUE_BYTES, Merge, NodeMeasurements, Traffic};
use serde::Serialize;
use std::collections::BTreeMap;

/// A thread that is busy for this share of the time is saturated.
const SATURATED_PERCENT: u64 = 85;
/// A shard is hot with this many times the mean of its route's other shards, and with enough requests to rule out chance.
const HOT_SHARD_FACTOR: f64 = 3.0;
const HOT_SHARD_REQUESTS_MIN: f64 = 100.0;
const HOT_SHARDS_PER_ROUTE_MAX: usize = 3;

/// An observation that only an operator or a developer can act on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// `saturation`, `hot-shard`, `hot-key`, `queue`, `large-values`, `polling`, `read-level`, `distant-endpoints` or `observer`.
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
        Some(view) if keyspace_of_shard(&view.name).is_some() => (
            format!("the shard {} has most of its requests: spread its keys over more tags, or its route over more shards", view.name),
            "concur apply --help",
        ),
        Some(view) => (
            format!("{} has most of its requests: shard it into more namespaces, on more nodes", view.name),
            "concur namespace create NAME",
        ),
        None => ("add nodes, and the planner spreads the namespaces that are not pinned".into(), "concur node add NAME PEER-URL"),
    };
    let load = format!("its busiest thread is {busy_percent}% busy, and it refused {} requests", node.refused);
    Some(Finding { kind: "saturation", text: format!("{} is saturated: {load}; {remedy}", node.name), command: Some(command.into()) })
}

pub(super) fn hot_shards(measurements: &ClusterMeasurements) -> Vec<Finding> {
    let (mut routes, mut findings) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for (name, views) in measurements.namespaces() {
        // A shard's name is that of its route, and its index.
        let Some((keyspace, (route, _))) = keyspace_of_shard(name).zip(name.rsplit_once('.')) else { continue };
        let counts =
            || views.iter().map(|(_, view)| (view.traffic.request_count().saturating_add(view.traffic.refused) as f64, view.window_ms));
        let per_s: f64 = counts().map(|(count, window_ms)| count * 1e3 / window_ms.max(1000) as f64).sum();
        routes.entry((keyspace, route)).or_default().push((name, counts().map(|(count, _)| count).sum::<f64>(), per_s));
    }
    for ((keyspace, _), mut shards) in routes.into_iter().filter(|(_, shards)| shards.len() > 1) {
        let (total_count, total_per_s) = shards.iter().fold((0.0, 0.0), |total, (_, count, per_s)| (total.0 + count, total.1 + per_s));
        let shard_count = shards.len();
        let stands_out = |own: f64, total: f64| own * (shard_count - 1) as f64 >= HOT_SHARD_FACTOR * (total - own);
        // A change of the leader shortens a shard's window, which distorts either its count or its rate.
        shards.retain(|&(_, count, per_s)| {
            count >= HOT_SHARD_REQUESTS_MIN && stands_out(count, total_count) && stands_out(per_s, total_per_s)
        });
        shards.sort_by(|a, b| b.2.total_cmp(&a.2));
        for (name, _, per_s) in shards.into_iter().take(HOT_SHARDS_PER_ROUTE_MAX) {
            let text = format!(
                "{name} is a hot shard: it gets {per_s:.0} requests a second, {:.0}% of those of its route's {shard_count} shards. One key or \
                 {{tag}} always has one shard, so split the busy one, or cache its reads",
                100.0 * per_s / total_per_s
            );
            findings.push(Finding { kind: "hot-shard", text, command: Some(format!("concur keyspace show {keyspace}")) });
        }
    }
    findings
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
