//! Checks that the alert rules, the dashboard and their documentation refer only to metrics that a node exports.

use crate::{cluster, repository_path};
use concur_testkit::http;
use std::collections::BTreeSet;

/// The prefixes of a node's metric names.
const PREFIXES: [&str; 4] = ["concur_", "etcd_", "grpc_server_", "process_"];

/// Returns the metric names that occur in a text.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| PREFIXES.iter().any(|prefix| word.starts_with(prefix))).collect()
}

#[test]
fn monitoring_files_refer_only_to_exported_metrics() {
    // Some metrics exist only for connected peers, or for trees.
    let mut cluster = cluster("monitoring", 2).with_config("[[namespace]]\nname = \"app\"\nkind = \"tree\"\n").start_all();
    cluster.process(0).wait_until_ready();
    let has_peer_metrics = |page: &String| page.contains("concur_peer_connected{") && page.contains("concur_peer_link_delay_seconds{");
    let scrape = || Some(http::get(cluster.client_address(0), "/metrics")).filter(has_peer_metrics);
    let metrics = cluster.wait_for("a connection to the peer", scrape);
    let samples = metrics.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split(['{', ' ']).next());
    let exported_names: BTreeSet<&str> = samples.collect();

    for file in ["packaging/monitoring/alerts.yml", "packaging/monitoring/dashboard.json", "docs/monitoring.md"] {
        let text = std::fs::read_to_string(repository_path(file)).unwrap();
        let referenced_names = metric_names(&text);
        assert!(referenced_names.len() >= 8, "{file} names only {referenced_names:?}");
        // A histogram is exported under suffixed names such as `_bucket`.
        let missing_names = referenced_names
            .iter()
            .filter(|&&name| !exported_names.contains(name) && !exported_names.contains(format!("{name}_bucket").as_str()));
        let missing_names: Vec<_> = missing_names.collect();
        assert!(missing_names.is_empty(), "{file} refers to metrics that are not exported: {missing_names:?}");
    }
}
