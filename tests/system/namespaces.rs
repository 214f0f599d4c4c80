//! Operations on a cluster with several namespaces: membership changes, quotas, and a forced recovery.

use crate::{SHORT_TIMEOUTS, cluster, concur, etcd};
use concur_testkit::{Cluster, CommandExt, Process, http, text, wait_until};
use std::process::Command;

const OPEN: &str = "[[namespace]]\nname = \"open\"\n";
/// A namespace that the first member does not host.
const LISTED: &str = "[[namespace]]\nname = \"listed\"\nmembers = [\"n1\", \"n2\"]\n";

/// Returns a `concur` command with these arguments, directed at one member.
fn command(cluster: &Cluster, member_index: usize, arguments: &[&str]) -> Command {
    let mut command = concur();
    command.args(arguments).args(["--timeout", "60s", "--endpoints", cluster.client(member_index)]);
    command
}

/// Repeats a command until it succeeds, and returns its output.
fn retry_command(cluster: &Cluster, member_index: usize, arguments: &[&str]) -> String {
    let attempt = || Some(command(cluster, member_index, arguments).output().unwrap()).filter(|output| output.status.success());
    text(&cluster.wait_for(&arguments.join(" "), attempt).stdout)
}

fn assert_voters(cluster: &Cluster, member_index: usize, namespace: &str, expected: &[&str]) {
    cluster.wait_for(&format!("the voters {expected:?} in {namespace}"), || {
        let members = command(cluster, member_index, &["members", "--namespace", namespace]).json();
        let members = members.as_array().unwrap();
        let mut names: Vec<&str> = members.iter().map(|member| member["name"].as_str().unwrap()).collect();
        names.sort_unstable();
        (names == expected && members.iter().all(|member| member["role"] == "voter")).then_some(())
    });
}

/// Starts three initial members with the namespaces in `sections` and writes one key to each namespace. Reserves addresses for a fourth
/// member.
fn bootstrap_cluster(label: &str, sections: &str, namespaces: &[&str]) -> Cluster {
    let mut cluster = cluster(label, 4).with_args(&SHORT_TIMEOUTS);
    let member = |i| format!("[[members]]\nname = \"n{i}\"\npeer = \"{}\"\nclient = \"{}\"\n", cluster.peer(i), cluster.client(i));
    std::fs::write(cluster.dir().join("founders.toml"), (0..3).map(member).collect::<String>() + sections).unwrap();
    (0..3).for_each(|i| start_initial_member(&mut cluster, i, &[]));
    for namespace in namespaces {
        retry_command(&cluster, 1, &["put", "key", namespace, "--namespace", namespace]);
    }
    retry_command(&cluster, 0, &["status"]);
    cluster
}

fn start_initial_member(cluster: &mut Cluster, i: usize, arguments: &[&str]) {
    let mut command = concur();
    command.args(["serve", "--log-segment-bytes", "1MiB", "--name", &format!("n{i}"), "--data-dir"]).arg(cluster.data_dir(i));
    command.arg("--config").arg(cluster.dir().join("founders.toml")).args(SHORT_TIMEOUTS).args(arguments);
    cluster.spawn(i, &mut command);
}

fn assert_serves(cluster: &Cluster, member_index: usize, namespace: &str) {
    assert_eq!(retry_command(cluster, member_index, &["get", "key", "--value-only", "--namespace", namespace]).trim(), namespace);
}

const EXISTING: [&str; 2] = ["--initial-cluster-state", "existing"];
const WAIT: [&str; 2] = ["--wait-time", "170"];

#[test]
fn rebuild_replace_and_remove_cover_every_namespace_of_the_member() {
    let sections = format!("{OPEN}{}", LISTED.replace("[\"n1\", \"n2\"]", "[\"n0\", \"n1\", \"n2\"]"));
    let all = ["open", "listed", "default"];
    let mut cluster = bootstrap_cluster("namespaces-replace", &sections, &all);
    cluster.kill(1);
    std::fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    start_initial_member(&mut cluster, 1, &EXISTING);
    command(&cluster, 0, &["member", "replace", "n1"]).args(WAIT).success();
    all.into_iter().for_each(|namespace| assert_serves(&cluster, 1, namespace));

    cluster.kill(2);
    cluster.start_with(3, &EXISTING);
    command(&cluster, 0, &["member", "replace", "n2", "n3", cluster.peer(3), "--client-url", cluster.client(3)]).args(WAIT).success();
    for namespace in all {
        assert_voters(&cluster, 3, namespace, &["n0", "n1", "n3"]);
        assert_serves(&cluster, 3, namespace);
    }

    let removed = command(&cluster, 0, &["member", "remove", "n3"]).json();
    assert_eq!((removed["namespace"].as_str(), removed["namespaces"].as_array().unwrap().len()), (Some("default"), 3));
    command(&cluster, 0, &["member", "remove", "n3", "--namespace", "open"]).success();
    command(&cluster, 0, &["member", "remove", "n9", "--namespace", "open"]).fails_with(3, &["there is no member n9"]);
    assert!(cluster.process(3).wait_for_exit().success());
    all.into_iter().for_each(|namespace| assert_voters(&cluster, 0, namespace, &["n0", "n1"]));
}

#[test]
fn add_skips_restricted_namespaces_which_a_node_joins_when_it_restarts() {
    let everyone = "[[namespace]]\nname = \"everyone\"\nmembers = [\"n0\", \"n1\", \"n2\"]\n";
    let mut cluster = bootstrap_cluster("namespaces-add", &format!("{OPEN}{LISTED}{everyone}"), &["open", "listed", "everyone"]);
    cluster.start_with(3, &EXISTING);
    let added =
        command(&cluster, 0, &["member", "add", "n3", cluster.peer(3), "--client-url", cluster.client(3)]).args(WAIT).output().unwrap();
    let notes = text(&added.stderr);
    assert!(added.status.success() && notes.contains("listed is not changed") && notes.contains("everyone is not changed"), "{notes}");
    assert_serves(&cluster, 3, "open");
    command(&cluster, 0, &["member", "add", "n3", cluster.peer(3), "--namespace", "open"]).success();
    assert_voters(&cluster, 1, "everyone", &["n0", "n1", "n2"]);

    // Cover both a member that joined later and an initial member.
    for (i, voters) in [(3, &["n1", "n2", "n3"][..]), (0, &["n0", "n1", "n2", "n3"])] {
        let name = format!("n{i}");
        command(&cluster, 1, &["member", "add", &name, cluster.peer(i), "--namespace", "listed", "--wait", "false"]).success();
        // The second start finds the namespace in the data directory.
        for _ in 0..2 {
            cluster.kill(i);
            if i == 0 {
                start_initial_member(&mut cluster, 0, &[])
            } else {
                cluster.start(i)
            }
            assert_serves(&cluster, i, "listed");
            assert_voters(&cluster, 1, "listed", voters);
        }
    }
}

#[test]
fn status_reports_a_lost_voter_that_only_another_namespace_lists() {
    let mut cluster = bootstrap_cluster("namespaces-status", OPEN, &["open"]);
    cluster.kill(2);
    command(&cluster, 0, &["member", "remove", "n2", "--namespace", "default"]).success();
    cluster.wait_for("the report", || {
        let status = command(&cluster, 0, &["status"]).output().unwrap();
        (status.status.code() == Some(5) && text(&status.stdout).contains("voter n2 of namespace open is unreachable")).then_some(())
    });
    command(&cluster, 0, &["member", "remove", "n2"]).success();
    retry_command(&cluster, 0, &["status"]);
}

#[tokio::test]
async fn forced_cluster_serves_its_namespaces_and_former_members_exit() {
    let mut cluster = bootstrap_cluster("namespaces-force", &format!("{OPEN}{LISTED}"), &["open", "listed", "default"]);
    assert_serves(&cluster, 0, "open");
    (0..3).for_each(|i| cluster.kill(i));
    let (mut survivor, client, peer) = (etcd(), format!("http://{}", cluster.client(0)), format!("http://{}", cluster.peer(0)));
    survivor.args(["--name", "n0", "--force-new-cluster", "--data-dir"]).arg(cluster.data_dir(0));
    survivor.args(["--listen-client-urls", &client, "--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    let _survivor = Process::start(&mut survivor, &cluster.dir().join("n0.log"));
    assert_serves(&cluster, 0, "open");
    for i in [1, 2] {
        start_initial_member(&mut cluster, i, &[]);
    }
    for i in [1, 2] {
        wait_until!(cluster, cluster.process(i).exit_status().is_some());
        assert!(cluster.log(i).contains("removed from the cluster"), "{}", cluster.log(i));
    }
    let recovered = concur().args(["recover", "--force-new-cluster", "--yes", "--data-dir"]).arg(cluster.data_dir(1)).success();
    assert!(recovered.contains("listed: continues at revision"), "{recovered}");
}

#[test]
fn every_namespace_reports_its_quota_alarm_and_recovers() {
    let per_key = "[[namespace]]\nname = \"keyed\"\ndecision_making = \"epaxos\"\norder = \"per-key\"\n";
    let cluster = cluster("namespaces-quota", 1).with_config(&format!("[limits]\nquota_bytes = \"1 MiB\"\n{OPEN}{per_key}")).started();
    let value = "v".repeat(100_000);
    for (namespace, alarm) in [(&["--namespace", "open"][..], "NOSPACE in namespace open"), (&[], "NOSPACE")] {
        let run = |arguments: &[&str]| command(&cluster, 0, &[arguments, namespace].concat());
        retry_command(&cluster, 0, &[&["put", "key", "1"], namespace].concat());
        let rejected = (0..20).map(|_| run(&["put", "key", &value]).output().unwrap()).find(|output| !output.status.success()).unwrap();
        assert!(text(&rejected.stderr).contains("space exceeded"), "{rejected:?}");
        let status = command(&cluster, 0, &["status"]).output().unwrap();
        assert!(status.status.code() == Some(5) && text(&status.stdout).matches(alarm).count() == 1, "{status:?}");
        let health = http::get(cluster.client(0), "/health");
        assert!(health.contains("\"false\"") && health.contains(alarm), "{health}");
        assert!(http::get(cluster.client(0), "/health?exclude=NOSPACE").contains("\"true\""));
        assert_eq!(run(&["alarm", "list"]).success(), "NOSPACE is armed\n");
        // The second compaction has nothing to do.
        for arguments in [&["compact"][..], &["compact"], &["alarm", "disarm"], &["put", "key", &value]] {
            run(arguments).success();
        }
        command(&cluster, 0, &["status"]).success();
    }
    retry_command(&cluster, 0, &["del", "key", "--namespace", "keyed"]);
    assert!(command(&cluster, 0, &["compact", "--namespace", "keyed"]).success().contains("deleted keys"));
    assert_eq!(command(&cluster, 0, &["alarm", "disarm", "--namespace", "keyed"]).success(), "no alarm is armed\n");
}
