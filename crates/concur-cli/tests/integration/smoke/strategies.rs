//! A running cluster changes its protocol, and runs several at once.

use super::{cluster, read_value};
use concur_testkit::Cluster;
use serde_json::Value;

#[test]
fn switch_of_protocol_keeps_the_data_and_accepts_writes() {
    let cluster = cluster("smoke-switch", 3).start_all();
    let cli = cluster.cli_at(&[0]);
    cli.run("put before raft");
    assert_eq!(strategy_of(&cluster, "default"), "raft");

    cli.run("strategy switch epaxos");
    cli.run("put after epaxos");

    assert_eq!(strategy_of(&cluster, "default"), "epaxos");
    for member in 0..cluster.size() {
        assert_eq!(read_value(&cluster, member, "before"), "raft");
        assert_eq!(read_value(&cluster, member, "after"), "epaxos");
    }
}

#[test]
fn new_namespace_has_its_own_protocol_and_keys() {
    let cluster = cluster("smoke-namespace", 3).start_all();
    let cli = cluster.cli_at(&[0]);
    cli.run("namespace create orders --strategy multipaxos");
    cli.run("put hello default");
    cli.run("put hello orders -n orders");

    assert_eq!(strategy_of(&cluster, "orders"), "multipaxos");
    assert_eq!(read_value(&cluster, 0, "hello"), "default");
    assert_eq!(read_value(&cluster, 0, "hello -n orders"), "orders");
}

/// The strategy with which the first member runs a namespace.
fn strategy_of(cluster: &Cluster, namespace: &str) -> Value {
    // The exit code is ignored, because it also reflects the other members, which may lag.
    let output = cluster.cli_at(&[0]).command("status -o json").output().unwrap();
    let nodes: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"));

    let node = nodes.iter().find(|node| node["name"] == "n0").expect("the status lists n0");
    let group = node["groups"].as_array().unwrap().iter().find(|group| group["namespace"] == namespace);
    group.unwrap_or_else(|| panic!("n0 does not run {namespace}: {node}"))["strategy"].clone()
}
