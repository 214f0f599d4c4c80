//! The released metrics, those to which the alerts, the dashboard and the manual refer, and the status of a custom state machine.

use crate::{SHORT_TIMEOUTS, cluster, concur, repository_path};
use concur_testkit::{CommandExt, free_address, http, wait_until};
use std::collections::BTreeSet;

/// The prefixes of a node's metric names.
const PREFIXES: [&str; 4] = ["concur_", "etcd_", "grpc_server_", "process_"];

/// Returns the metric names that occur in a text.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| PREFIXES.iter().any(|prefix| word.starts_with(prefix))).collect()
}

/// Describes each series of a page as `NAME TYPE LABEL...`.
fn describe_series(page: &str) -> BTreeSet<String> {
    let (mut descriptions, mut family) = (BTreeSet::new(), None);
    for line in page.lines() {
        if let Some(declaration) = line.strip_prefix("# TYPE ") {
            family = declaration.split_once(' ');
        } else if let Some((_, kind)) = family.filter(|(family_name, _)| line.starts_with(family_name)) {
            let mut parts = line.split(['{', ',', ' ']);
            let name = parts.next().unwrap();
            let labels = parts.filter_map(|part| Some(part.split_once('=')?.0));
            descriptions.insert(Vec::from_iter([name, kind].into_iter().chain(labels)).join(" "));
        }
    }
    descriptions
}

/// A released series keeps its name, type and labels, and may gain labels.
fn assert_released_series_remain(descriptions: &BTreeSet<String>) {
    let listing: String = descriptions.iter().map(|line| format!("{line}\n")).collect();
    std::fs::write(concat!(env!("CARGO_TARGET_TMPDIR"), "/metrics.txt"), listing).unwrap();

    let remains = |old: &str| descriptions.iter().any(|new| old.split(' ').all(|word| new.split(' ').any(|it| it == word)));
    let released = std::fs::read_to_string(repository_path("tests/released/metrics.txt")).unwrap();
    let missing: Vec<_> = released.lines().filter(|line| !remains(line)).collect();
    assert!(missing.is_empty(), "these series of the last release are not exported: {missing:#?}");
}

#[tokio::test]
async fn released_and_documented_metrics_are_exported() {
    // Some metrics exist only for connected peers, for trees, for the directory, after a call, or in an outage.
    let config = "[[namespace]]\nname = \"app\"\nkind = \"tree\"\n";
    let mut cluster = cluster("monitoring", 2).with_config(config).with_args(&SHORT_TIMEOUTS).start_all();
    let address = cluster.client_address(0).to_owned();
    cluster.process(0).wait_until_ready();
    wait_until!(cluster, concur().args(["region", "add", "paris", "--endpoints", &address]).output().unwrap().status.success());
    cluster.put(0, "key", "value").await;
    let scrape = |names: &[&str]| Some(http::get(&address, "/metrics")).filter(|page| names.iter().all(|name| page.contains(name)));
    let peer_series = ["concur_peer_connected{", "concur_peer_link_delay_seconds{", "etcd_network_peer_received_bytes_total{"];
    let mut metrics = cluster.wait_for("a connection", || scrape(&peer_series));
    cluster.kill(1);
    metrics += &cluster.wait_for("the outage", || scrape(&["concur_namespace_unreachable{"]));

    let descriptions = describe_series(&metrics);
    assert_released_series_remain(&descriptions);

    let exported_names: BTreeSet<&str> = descriptions.iter().filter_map(|line| line.split(' ').next()).collect();
    for file in ["packaging/monitoring/alerts.yml", "packaging/monitoring/dashboard.json", "docs/reference/monitoring.md"] {
        let text = std::fs::read_to_string(repository_path(file)).unwrap();
        let referenced_names = metric_names(&text);
        assert!(referenced_names.len() >= 8, "{file} names only {referenced_names:?}");
        // A histogram is exported under suffixed names such as `_bucket`.
        let missing_names = referenced_names
            .iter()
            .filter(|&&name| !exported_names.contains(name) && !exported_names.contains(format!("{name}_bucket").as_str()));
        // Only a namespace with local reads has this one.
        let missing_names = missing_names.filter(|&&name| name != "concur_local_reads_total");
        // Only a program with a typed machine exports these.
        let missing_names: Vec<_> = missing_names.filter(|name| !name.starts_with("concur_machine_")).collect();
        assert!(missing_names.is_empty(), "{file} refers to metrics that are not exported: {missing_names:?}");
    }
}

#[tokio::test]
async fn status_shows_a_custom_state_machine() {
    let members = vec![concur::Member::new("n1", free_address(), free_address())];
    let dir = concur_testkit::TempDir::new("custom-status");
    let system = concur::System { members, quorum_size: 1, data_dir: dir.join("data"), ..Default::default() };
    // Without its kind, a tree is a state machine like any other.
    let cluster = system.cluster().byte_machine("custom", |_| concur_tree::Tree::new()).start().await.unwrap();
    cluster.ready().await.unwrap();
    let nodes = concur().args(["status", "--endpoints", &system.members[0].client]).json_output();
    assert_eq!([&nodes[0]["role"], &nodes[0]["namespaces"][0]["health"]], ["leader", "available"], "{nodes:#}");
}
