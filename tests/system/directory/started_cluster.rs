//! The waits that scripts rely on: `node list --settled` for a new cluster, and `namespace create` for a new namespace.

use crate::{SHORT_TIMEOUTS, cluster};
use concur_testkit::{Cluster, Process, StartMode, http, text};
use std::time::{Duration, Instant};

/// The shortest time for which `namespace create` waits for a reachable node.
const NODE_WAIT_MIN: Duration = Duration::from_secs(1);

#[track_caller]
fn await_failure(cluster: &Cluster, line: &str, reason: &str) {
    let output = cluster.cli_at(&[0]).retry_until(line, |output| text(&output.stderr).contains(reason));
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}

#[test]
fn settled_waits_for_starting_nodes_and_their_directory() {
    let mut cluster = cluster("settled-list", 3).with_start_mode(StartMode::NodeList).with_args(&SHORT_TIMEOUTS);
    await_failure(&cluster, "node list --settled --timeout 200ms --wait-time 300ms", "refused");

    // The wait begins before any node listens, and outlasts the timeouts of its requests.
    let mut command = cluster.cli_at(&[0]).command("node list --settled --timeout 1s");
    let mut wait = Process::start_with_output(&mut command, &cluster.dir().join("wait.log"));
    wait.wait_for_log("refused");
    cluster.start(0);
    wait.wait_for_log("not serving yet");
    cluster.start(1);
    cluster.start(2);
    assert!(wait.wait_for_exit().success(), "{}", wait.log());

    let directory_voters = wait.log().lines().filter(|line| line.contains(" active ") && line.contains(" voter ")).count();
    assert_eq!(directory_voters, 3, "{}", wait.log());
    // The directory refuses this until it knows the list of nodes.
    cluster.cli_at(&[0]).run("namespace set default --voters n0,n1,n2");
}

#[test]
fn settled_cluster_without_a_directory_has_raised_its_feature_level() {
    let mut cluster = cluster("settled-flags", 3).with_args(&SHORT_TIMEOUTS).spawn_all();
    cluster.wait_until_ready([0]);
    cluster.cli_at(&[0]).run("node list --settled");

    // A namespace refuses this strategy at its first feature level.
    cluster.cli_at(&[0]).run("strategy switch raft-direct");
}

/// A call that no client library repeats or redirects.
fn read_once(cluster: &Cluster, i: usize, namespace: &str) -> String {
    let header = format!("concur-namespace: {namespace}\r\n");
    http::post_with_headers(cluster.client_address(i), "/v3/kv/range", &header, r#"{"key":"YQ==","serializable":true}"#)
}

#[test]
fn distant_nodes_show_a_namespace_once_it_is_created() {
    let mut cluster = cluster("create-distant", 4).with_start_mode(StartMode::NodeList);
    for i in 0..3 {
        cluster.set_args(i, &["--distance", "n3=200ms"]);
    }
    cluster.set_args(3, &["--distance", "n0=200ms,n1=200ms,n2=200ms"]);
    let cluster = cluster.start_all();

    for (prefix, members, expected) in [("near", "n0,n1,n2", "is not on this node"), ("wide", "n0,n1,n3", "200 OK")] {
        let mut names = (0..).map(|number| format!("{prefix}-{number}"));
        cluster.wait_for("a node that shows its new namespace", || {
            let name = names.next()?;
            let started_at = Instant::now();
            cluster.cli_at(&[0]).run(&format!("namespace create {name} --members {members}"));
            // The wait is bounded, so a machine that stalls may use it up.
            let may_have_given_up = started_at.elapsed() >= NODE_WAIT_MIN;

            let response = read_once(&cluster, 3, &name);
            assert!(response.contains(expected) || may_have_given_up, "{response}");
            response.contains(expected).then_some(())
        });
    }
}

#[test]
fn namespace_is_created_beside_a_frozen_or_stopped_node() {
    let mut cluster = cluster("create-down", 3).with_start_mode(StartMode::NodeList).with_args(&SHORT_TIMEOUTS).start_all();
    cluster.pause(2);
    // The directory may have to elect another leader first.
    cluster.cli_at(&[0]).retry("region add paris");
    cluster.cli_at(&[0]).run("namespace create first --members n0,n1");
    cluster.kill(2);
    cluster.cli_at(&[0]).retry_until("node list --settled", |output| text(&output.stderr).contains("warning: n2 is unreachable"));

    // Its three replicas need every node.
    let output = cluster.assert_success(&mut cluster.cli_at(&[0]).command("namespace create second"));
    assert!(text(&output.stderr).contains("n2 is unreachable, and follows when it returns"), "{output:?}");

    for name in ["first", "second"] {
        cluster.cli_at(&[1]).run(&format!("put key value -n {name}"));
    }

    // Every quorum now needs the returned node.
    cluster.start_and_wait([2]);
    cluster.kill(0);
    assert_eq!(cluster.cli_at(&[2]).run("get key --value-only -n second").trim(), "value");
}
