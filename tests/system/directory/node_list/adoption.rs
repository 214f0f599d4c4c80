//! `--nodes` takes over data directories that were created in other ways.

use super::{cluster_id, node_list, start_until_ready};
use crate::cluster;
use concur_testkit::{Cluster, CommandExt, StartMode};

const ORDERS: &str = "[[namespace]]\nname = \"orders\"\n";

/// Restarts one node at a time with the list, and then lets the cluster rebuild a disk, and depend on it.
fn adopt(cluster: &mut Cluster) {
    let id = cluster_id(cluster, 0);
    cluster.set_config("");
    for i in 0..3 {
        cluster.set_start_mode(i, StartMode::NodeList);
        cluster.process(i).terminate();
        start_until_ready(cluster, i..i + 1);
    }

    cluster.lose_disk(2);
    start_until_ready(cluster, 2..3);
    cluster.kill(0);
    start_until_ready(cluster, 1..2);
    assert_eq!(cluster_id(cluster, 2), id);
}

#[test]
fn rolling_restart_adopts_a_cluster_from_a_file() {
    let mut cluster = node_list("adopt-file", 3).with_regions(&[""; 3]).with_config(ORDERS).start_all();
    cluster.cli_at(&[0]).run("put key kept -n orders");
    adopt(&mut cluster);
    assert!(cluster.cli_at(&[2]).run("get key -n orders").contains("kept"));
}

#[test]
#[ignore = "cargo xtask full nodes"]
fn rolling_restart_adopts_a_cluster_from_flags_with_a_joined_member() {
    let mut cluster = node_list("adopt-flags", 2).with_start_mode(StartMode::Flags).start_all();
    cluster.cli_at(&[0]).run("put key kept");
    cluster.set_initial_members(0..3);
    cluster.start_with(2, &["--initial-cluster-state", "existing"]);
    cluster.cli_at(&[0]).retry(&format!("member add n2 {}", cluster.peer_address(2)));
    adopt(&mut cluster);
    assert!(cluster.cli_at(&[2]).run("get key").contains("kept"));
}

#[test]
#[ignore = "cargo xtask full nodes"]
fn rolling_restart_adopts_an_ensemble() {
    let mut cluster = cluster("adopt-ensemble", 3).with_start_mode(StartMode::ZooCfg).start_all();
    cluster.cli_at(&[0]).run("tree create /key kept");
    let nodes = [0, 1, 2].map(|i| format!("{}={}", i + 1, cluster.peer_address(i))).join(",");
    for i in 0..3 {
        let data_dir = cluster.dir().file(&format!("n{i}/concur"));
        cluster.set_args(i, &["--nodes", &nodes, "--name", &(i + 1).to_string(), "--data-dir", &data_dir]);
    }
    adopt(&mut cluster);
    assert_eq!(cluster.cli_at(&[2]).run("tree get /key -n zookeeper"), "kept");
}

#[test]
#[ignore = "cargo xtask full nodes"]
fn offline_restore_is_adopted_once_its_namespaces_are_named() {
    let mut cluster = cluster("adopt-restore", 3).with_config(ORDERS).start_all();
    cluster.cli().run("put key kept -n orders");
    cluster.cli().run("backup save monday");
    for i in 0..3 {
        cluster.lose_disk(i);
        cluster.restore(i, "backup restore monday");
    }

    let mut cluster = cluster.with_config("").with_start_mode(StartMode::NodeList);
    cluster.command(0).assert_fails_with(1, &["list them in --config"]);
    cluster.set_config(ORDERS);
    start_until_ready(&mut cluster, 0..3);
    assert!(cluster.cli().run("get key -n orders").contains("kept"));
}

#[test]
fn restricted_store_is_refused_and_still_starts_with_its_flags() {
    let mut cluster = node_list("adopt-restricted", 1).with_start_mode(StartMode::Flags);
    start_until_ready(&mut cluster, 0..1);
    cluster.cli_at(&[0]).run("namespace set default --regions zone-0");
    cluster.process(0).terminate();

    cluster.set_start_mode(0, StartMode::NodeList);
    for _ in 0..2 {
        cluster.command(0).assert_fails_with(1, &["cannot adopt", "must stay in zone-0"]);
    }
    cluster.set_start_mode(0, StartMode::Flags);
    start_until_ready(&mut cluster, 0..1);
}
