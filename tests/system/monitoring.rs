//! The alert rules, the dashboard and their page name metrics that a node has.

use crate::{cluster, repository_path};
use concur_testkit::http;
use std::collections::BTreeSet;

/// How names of a node's metrics begin.
const PREFIXES: [&str; 4] = ["concur_", "etcd_", "grpc_server_", "process_"];

/// The names of metrics in a text.
fn named(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| PREFIXES.iter().any(|prefix| word.starts_with(prefix))).collect()
}

#[test]
fn monitoring_names_metrics_that_a_node_has() {
    let mut cluster = cluster("monitoring", 1).started();
    cluster.process(0).wait_until_ready();
    let metrics = http::get(cluster.client(0), "/metrics");
    let samples = metrics.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split(['{', ' ']).next());
    let there: BTreeSet<&str> = samples.collect();

    for file in ["packaging/monitoring/alerts.yml", "packaging/monitoring/dashboard.json", "docs/monitoring.md"] {
        let text = std::fs::read_to_string(repository_path(file)).unwrap();
        let named = named(&text);
        assert!(named.len() >= 8, "{file} names only {named:?}");
        // A histogram is known by its parts.
        let missing = named.iter().filter(|&&name| !there.contains(name) && !there.contains(format!("{name}_bucket").as_str()));
        let missing: Vec<_> = missing.collect();
        assert!(missing.is_empty(), "{file} names what no node has: {missing:?}");
    }
}
