//! A program with its own protocol and machine. The kinds matrix also runs that protocol through every command.

pub(crate) mod tally;

use crate::cluster;
use concur::{Registry, Workload};
use concur_client::{Options, typed::TypedClient};
use concur_testkit::{Cluster, CommandExt, TIMEOUT, text};
use std::process::Command;
use tally::Tally;

/// Makes the binary under test run with its registry.
pub(crate) const VARIABLE: &str = "TEST_REGISTRY";

fn command(cluster: &Cluster, line: &str) -> Command {
    let mut command = cluster.cli_at(&[0]).command(line);
    command.env(VARIABLE, "1");
    command
}

#[track_caller]
fn run(cluster: &Cluster, line: &str) -> String {
    text(&cluster.assert_success(&mut command(cluster, line)).stdout)
}

async fn increment(cluster: &Cluster) -> u64 {
    let options = Options { namespace: "app".into(), timeout: TIMEOUT, ..Options::new([cluster.client_address(0)]) };
    TypedClient::<Tally>::open(options).unwrap().execute(&7).await.unwrap().value
}

#[test]
fn node_gets_only_the_kinds_and_strategies_that_it_announces() {
    let mut cluster = cluster("extensions", 3);
    (0..2).for_each(|i| cluster.set_env(i, VARIABLE, "1"));
    let mut cluster = cluster.start_all();
    run(&cluster, "namespace create app --kind tally --members n0,n1");

    for (line, reason) in [
        ("strategy switch viewstamped -n default", "n2, which has not announced the strategy viewstamped"),
        (&format!("member add n2 {} -n app", cluster.peer_url(2)), "n2, which has not announced the kind tally"),
        ("namespace set app --observers n2", "n2 cannot be a member: it has not announced the kind tally"),
        ("namespace set app --replicas 3", "n2 lacks the kind tally"),
        ("namespace create other --strategy viewstamped --members n2", "it has not announced the strategy viewstamped"),
        ("namespace create other --strategy viewstamped", "n2 lacks the strategy viewstamped"),
    ] {
        cluster.cli_at(&[0]).retry_until(line, |output| {
            assert!(!output.status.success(), "{line}");
            text(&output.stderr).contains(reason)
        });
    }

    cluster.set_env(2, VARIABLE, "1");
    cluster.start_and_wait([2]);
    cluster.cli().run("strategy switch viewstamped -n default");
    cluster.cli_at(&[2]).retry("put key value");
}

#[tokio::test]
#[ignore = "cargo xtask full matrix"]
async fn matrix_of_a_registered_machine_keeps_its_state() {
    let mut cluster = cluster("registry", 4).with_env(VARIABLE, "1").with_args(&["--strategy", "viewstamped"]);
    cluster.set_initial_members(0..3);
    let mut cluster = cluster.start_all();
    run(&cluster, "namespace create app --kind tally --strategy viewstamped --members n0,n1,n2");
    assert_eq!(increment(&cluster).await, 1);
    command(&cluster, "namespace create app --strategy viewstamped --members n0,n1,n2").assert_fails_with(1, &["already exists"]);

    run(&cluster, &format!("member add n3 {} --observer", cluster.peer_url(3)));
    cluster.set_initial_members(0..4);
    cluster.start_with(3, &["--initial-cluster-state", "existing"]);
    cluster.cli().retry("namespace set app --members n0,n1,n3");
    run(&cluster, "backup save backup");
    assert_eq!(increment(&cluster).await, 2);
    run(&cluster, "restore app --from backup --yes");
    assert_eq!(increment(&cluster).await, 2);

    (0..4).for_each(|i| cluster.kill(i));
    cluster.set_initial_members(0..3);
    run(&cluster, "recover --force-new-cluster --yes --data-dir n0");
    cluster.start(0);
    assert_eq!(increment(&cluster).await, 3);

    cluster.lose_disk(0);
    cluster.set_initial_members([0]);
    cluster.set_args(0, &["--strategy", "raft"]);
    cluster.assert_success(cluster.restore_command(0, "backup restore backup").env(VARIABLE, "1"));
    cluster.start(0);
    assert_eq!(increment(&cluster).await, 2);

    cluster.kill(0);
    cluster.cli().command("recover --force-new-cluster --yes --data-dir n0").assert_fails_with(1, &["app has the kind `tally`"]);
}

#[test]
fn registered_protocol_is_checked_and_compared() {
    let cluster = cluster("registry-lab", 1);
    assert!(run(&cluster, "check --strategy viewstamped --seeds 1").contains("viewstamped"));

    let strategies = ["raft", "raft-direct", "zab", "viewstamped"];
    let scenario = format!("clients = {{ paris = 1 }}\nworkload.clients = 1\ncandidates = {{ replicas = 3, strategies = {strategies:?} }}");
    std::fs::write(cluster.dir().join("scenario.toml"), scenario).unwrap();
    let output = run(&cluster, "lab scenario.toml --seeds 1 --threads 1 -o wide");
    for strategy in strategies {
        assert!(output.lines().any(|row| row.split_whitespace().nth(1) == Some(strategy)), "{strategy} has no row:\n{output}");
    }
}

#[test]
fn sampled_workload_has_the_commands_size_and_conflict_rate() {
    for hot_percent in [0, 30, 100] {
        let workload = Workload::sample::<Tally>(|rng| u64::MAX - if rng.below(100) < hot_percent { 0 } else { rng.below(1 << 60) });
        assert!((workload.conflicts * 100.0 - hot_percent as f64).abs() < 5.0, "{workload:?}");
        assert_eq!(workload.value_bytes, concur::typed::encode_command::<Tally>(&u64::MAX).len());
    }
}

#[test]
fn malformed_and_taken_names_are_refused() {
    for (name, reason) in [("", "1 to 64"), ("My kind", "lower-case"), ("tree", "reserved"), ("tally", "taken")] {
        let error = Registry::new().machine::<Tally>("tally").machine::<Tally>(name).install().unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}
