//! The view of a first endpoint that its peers reject is not taken for the cluster's.

use crate::{SHORT_TIMEOUTS, cluster, concur};
use concur_testkit::{Cluster, CommandExt, text};
use std::process::Command;

const ALL: &[usize] = &[0, 1, 2];

fn command(cluster: &Cluster, endpoints: &[usize], arguments: &str) -> Command {
    let mut command = concur();
    command.args(arguments.split_whitespace()).env("CONCUR_ENDPOINTS", cluster.endpoints(endpoints));
    command
}

fn retry(cluster: &Cluster, endpoints: &[usize], arguments: &str) {
    cluster.wait_for(arguments, || command(cluster, endpoints, arguments).output().unwrap().status.success().then_some(()));
}

/// Three nodes, of which n0 runs from an old copy of its disk. That copy lacks the namespace `later`.
fn start_with_rolled_back_node() -> Cluster {
    let mut cluster = cluster("cut-off-endpoint", 3).with_args(&SHORT_TIMEOUTS).start_all();
    retry(&cluster, ALL, "namespace create orders");
    retry(&cluster, &[0], "put key 1 -n orders");
    let (data_dir, copy) = (cluster.data_dir(0), cluster.dir().join("copy"));
    cluster.process(0).terminate();
    Command::new("cp").arg("-a").args([&data_dir, &copy]).assert_success();

    cluster.start(0);
    retry(&cluster, &[0], "namespace create later");
    cluster.kill(0);
    std::fs::remove_dir_all(&data_dir).unwrap();
    std::fs::rename(copy, data_dir).unwrap();

    cluster.start(0);
    cluster.process(0).wait_for_log("an old copy");
    // Each of the others must know the new leaders.
    for arguments in ["put key 2", "put key 2 -n orders", "put key 2 -n later", "namespace set later --quota 64MiB"] {
        (1..3).for_each(|i| retry(&cluster, &[i], arguments));
    }
    cluster
}

#[test]
fn commands_use_the_healthy_quorum() {
    let cluster = start_with_rolled_back_node();
    for namespace in ["", "-n orders", "-n later"] {
        command(&cluster, ALL, &format!("put key new {namespace}")).assert_success();
        assert!(command(&cluster, ALL, &format!("get key {namespace}")).assert_success().contains("new"), "{namespace}");
    }

    // With n0 as the only endpoint, its copy of the directory names the others.
    for endpoints in [ALL, &[0]] {
        assert!(command(&cluster, endpoints, "namespace list").assert_success().contains("later"), "{endpoints:?}");

        let status = command(&cluster, endpoints, "status").output().unwrap();
        let report = text(&status.stdout) + &text(&status.stderr);
        assert!(report.contains("an old copy") && !report.contains("the directory has no quorum"), "{endpoints:?}: {report}");

        let recovery = command(&cluster, endpoints, "namespace recover @directory --yes").json_output();
        assert_eq!(recovery["quorum_lost"], false, "{endpoints:?}");
    }
}
