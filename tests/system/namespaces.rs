//! Operations on a cluster with several namespaces: membership changes, quotas, and a forced recovery.

use crate::{SHORT_TIMEOUTS, cluster, concur, etcd};
use concur_testkit::{Cluster, CommandExt, Process, http, text, wait_until};
use std::process::Command;

const OPEN_NAMESPACE_TOML: &str = "[[namespace]]\nname = \"open\"\n";
/// A namespace that the first member does not host.
const LISTED_NAMESPACE_TOML: &str = "[[namespace]]\nname = \"listed\"\nmembers = [\"n1\", \"n2\"]\n";

/// Returns a `concur` command with these arguments, directed at one member.
fn client_command(cluster: &Cluster, member_index: usize, arguments: &[&str]) -> Command {
    let mut command = concur();
    command.args(arguments).args(["--timeout", "60s", "--endpoints", cluster.client_address(member_index)]);
    command
}

/// Repeats a command until it succeeds, and returns its output.
fn retry_command(cluster: &Cluster, member_index: usize, arguments: &[&str]) -> String {
    let attempt = || Some(client_command(cluster, member_index, arguments).output().unwrap()).filter(|output| output.status.success());
    text(&cluster.wait_for(&arguments.join(" "), attempt).stdout)
}

fn assert_voters(cluster: &Cluster, member_index: usize, namespace: &str, expected: &[&str]) {
    cluster.wait_for(&format!("the voters {expected:?} in {namespace}"), || {
        let members = client_command(cluster, member_index, &["members", "--namespace", namespace]).json_output();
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
    let member =
        |i| format!("[[members]]\nname = \"n{i}\"\npeer = \"{}\"\nclient = \"{}\"\n", cluster.peer_address(i), cluster.client_address(i));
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

const JOIN_ARGS: [&str; 2] = ["--initial-cluster-state", "existing"];
const WAIT_ARGS: [&str; 2] = ["--wait-time", "170"];

#[test]
fn rebuild_replace_and_remove_cover_every_namespace_of_the_member() {
    let sections = format!("{OPEN_NAMESPACE_TOML}{}", LISTED_NAMESPACE_TOML.replace("[\"n1\", \"n2\"]", "[\"n0\", \"n1\", \"n2\"]"));
    let all_namespaces = ["open", "listed", "default"];
    let mut cluster = bootstrap_cluster("namespaces-replace", &sections, &all_namespaces);
    cluster.kill(1);
    std::fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    start_initial_member(&mut cluster, 1, &JOIN_ARGS);
    client_command(&cluster, 0, &["member", "replace", "n1"]).args(WAIT_ARGS).assert_success();
    all_namespaces.into_iter().for_each(|namespace| assert_serves(&cluster, 1, namespace));

    cluster.kill(2);
    cluster.start_with(3, &JOIN_ARGS);
    client_command(&cluster, 0, &["member", "replace", "n2", "n3", cluster.peer_address(3), "--client-url", cluster.client_address(3)])
        .args(WAIT_ARGS)
        .assert_success();
    for namespace in all_namespaces {
        assert_voters(&cluster, 3, namespace, &["n0", "n1", "n3"]);
        assert_serves(&cluster, 3, namespace);
    }

    let remove_output = client_command(&cluster, 0, &["member", "remove", "n3"]).json_output();
    assert_eq!((remove_output["namespace"].as_str(), remove_output["namespaces"].as_array().unwrap().len()), (Some("default"), 3));
    client_command(&cluster, 0, &["member", "remove", "n3", "--namespace", "open"]).assert_success();
    client_command(&cluster, 0, &["member", "remove", "n9", "--namespace", "open"]).assert_fails_with(3, &["there is no member n9"]);
    assert!(cluster.process(3).wait_for_exit().success());
    all_namespaces.into_iter().for_each(|namespace| assert_voters(&cluster, 0, namespace, &["n0", "n1"]));
}

#[test]
fn member_add_skips_restricted_namespaces_which_a_node_joins_when_it_restarts() {
    let everyone_toml = "[[namespace]]\nname = \"everyone\"\nmembers = [\"n0\", \"n1\", \"n2\"]\n";
    let mut cluster = bootstrap_cluster(
        "namespaces-add",
        &format!("{OPEN_NAMESPACE_TOML}{LISTED_NAMESPACE_TOML}{everyone_toml}"),
        &["open", "listed", "everyone"],
    );
    cluster.start_with(3, &JOIN_ARGS);
    let add_output =
        client_command(&cluster, 0, &["member", "add", "n3", cluster.peer_address(3), "--client-url", cluster.client_address(3)])
            .args(WAIT_ARGS)
            .output()
            .unwrap();
    let stderr = text(&add_output.stderr);
    assert!(
        add_output.status.success() && stderr.contains("listed is not changed") && stderr.contains("everyone is not changed"),
        "{stderr}"
    );
    assert_serves(&cluster, 3, "open");
    client_command(&cluster, 0, &["member", "add", "n3", cluster.peer_address(3), "--namespace", "open"]).assert_success();
    assert_voters(&cluster, 1, "everyone", &["n0", "n1", "n2"]);

    // Cover both a member that joined later and an initial member.
    for (i, voters) in [(3, &["n1", "n2", "n3"][..]), (0, &["n0", "n1", "n2", "n3"])] {
        let name = format!("n{i}");
        client_command(&cluster, 1, &["member", "add", &name, cluster.peer_address(i), "--namespace", "listed", "--wait", "false"])
            .assert_success();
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
fn added_member_founds_only_a_namespace_whose_voters_the_others_confirm() {
    let mut cluster = bootstrap_cluster("namespaces-other-file", "", &["default"]);
    let file = cluster.dir().join("founders.toml");
    let three_members = std::fs::read_to_string(&file).unwrap();
    let (peer, client) = (cluster.peer_address(3), cluster.client_address(3));
    let four_members = format!("{three_members}[[members]]\nname = \"n3\"\npeer = \"{peer}\"\nclient = \"{client}\"\n");
    std::fs::write(&file, &four_members).unwrap();
    start_initial_member(&mut cluster, 3, &JOIN_ARGS);
    client_command(&cluster, 0, &["member", "add", "n3", cluster.peer_address(3)]).args(WAIT_ARGS).assert_success();
    let restart = |cluster: &mut Cluster, i, sections: &str| {
        cluster.kill(i);
        std::fs::write(&file, format!("{four_members}{sections}")).unwrap();
        start_initial_member(cluster, i, &[]);
        assert_serves(cluster, i, "default");
    };
    restart(&mut cluster, 3, OPEN_NAMESPACE_TOML);
    cluster.process(3).wait_for_log("no other member runs the namespace");

    let pair_toml = "[[namespace]]\nname = \"pair\"\nmembers = [\"n0\", \"n3\"]\n";
    restart(&mut cluster, 0, pair_toml);
    restart(&mut cluster, 3, pair_toml);
    retry_command(&cluster, 3, &["put", "key", "pair", "--namespace", "pair"]);
}

#[tokio::test]
async fn rebuilt_members_found_a_namespace_that_is_added_to_the_file() {
    let mut cluster = bootstrap_cluster("namespaces-rebuilt", "", &["default"]);
    for i in [1, 2] {
        cluster.kill(i);
        std::fs::remove_dir_all(cluster.data_dir(i)).unwrap();
        start_initial_member(&mut cluster, i, &JOIN_ARGS);
        client_command(&cluster, 0, &["member", "replace", &format!("n{i}")]).args(WAIT_ARGS).assert_success();
    }
    let file = cluster.dir().join("founders.toml");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + OPEN_NAMESPACE_TOML).unwrap();
    for i in [1, 2] {
        cluster.kill(i);
        start_initial_member(&mut cluster, i, &JOIN_ARGS);
    }
    retry_command(&cluster, 1, &["put", "key", "open", "--namespace", "open"]);
    let status = || client_command(&cluster, 0, &["status"]).output().unwrap();
    wait_until!(cluster, text(&status().stdout).contains("votes in namespace open, but does not run it"));
    for i in [0, 1] {
        cluster.kill(i);
        start_initial_member(&mut cluster, i, &[]);
    }
    (0..3).for_each(|i| assert_serves(&cluster, i, "open"));
    retry_command(&cluster, 0, &["status"]);
}

#[test]
fn status_reports_a_lost_voter_that_only_another_namespace_lists() {
    let mut cluster = bootstrap_cluster("namespaces-status", OPEN_NAMESPACE_TOML, &["open"]);
    cluster.kill(2);
    client_command(&cluster, 0, &["member", "remove", "n2", "--namespace", "default"]).assert_success();
    cluster.wait_for("`concur status` to report the lost voter", || {
        let status = client_command(&cluster, 0, &["status"]).output().unwrap();
        (status.status.code() == Some(5) && text(&status.stdout).contains("voter n2 of namespace open is unreachable")).then_some(())
    });
    client_command(&cluster, 0, &["member", "remove", "n2"]).assert_success();
    retry_command(&cluster, 0, &["status"]);
}

#[tokio::test]
async fn forced_cluster_serves_its_namespaces_and_former_members_exit() {
    let mut cluster =
        bootstrap_cluster("namespaces-force", &format!("{OPEN_NAMESPACE_TOML}{LISTED_NAMESPACE_TOML}"), &["open", "listed", "default"]);
    assert_serves(&cluster, 0, "open");
    (0..3).for_each(|i| cluster.kill(i));
    let (mut survivor, client, peer) =
        (etcd(), format!("http://{}", cluster.client_address(0)), format!("http://{}", cluster.peer_address(0)));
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
    let mut recover = concur();
    recover.args(["recover", "--force-new-cluster", "--yes", "--data-dir"]).arg(cluster.data_dir(1));
    recover.assert_fails_with(1, &["default (n0)", "open (n0)"]);
    let recover_output = recover.arg("--ignore-quorum").assert_success();
    assert!(recover_output.contains("listed: continues at revision"), "{recover_output}");
}

#[test]
fn recovery_is_refused_while_a_namespace_has_a_quorum_elsewhere() {
    let mut cluster = bootstrap_cluster("namespaces-refuse", LISTED_NAMESPACE_TOML, &["listed", "default"]);
    cluster.process(1).terminate();
    let mut recover = concur();
    recover.args(["recover", "--force-new-cluster", "--yes", "--data-dir"]).arg(cluster.data_dir(1));
    recover.assert_fails_with(1, &["a quorum is running for default (n0, n2)", "--ignore-quorum"]);
    cluster.pause(2);
    recover.assert_fails_with(1, &["default (n0, n2)"]);
    cluster.resume(2);
    start_initial_member(&mut cluster, 1, &[]);
    assert_serves(&cluster, 1, "listed");
    [1, 2].into_iter().for_each(|i| cluster.kill(i));
    recover.assert_fails_with(1, &["default (n0, and n1 once it starts)", "Start this node again"]);
    cluster.kill(0);
    recover.assert_success();
}

#[test]
fn every_namespace_reports_its_quota_alarm_and_recovers() {
    let per_key_toml = "[[namespace]]\nname = \"keyed\"\ndecision_making = \"epaxos\"\norder = \"per-key\"\n";
    let cluster = cluster("namespaces-quota", 1)
        .with_config(&format!("[limits]\nquota_bytes = \"1 MiB\"\n{OPEN_NAMESPACE_TOML}{per_key_toml}"))
        .start_all();
    let value = "v".repeat(100_000);
    for (namespace, alarm) in [(&["--namespace", "open"][..], "NOSPACE in namespace open"), (&[], "NOSPACE")] {
        let run = |arguments: &[&str]| client_command(&cluster, 0, &[arguments, namespace].concat());
        retry_command(&cluster, 0, &[&["put", "key", "1"], namespace].concat());
        let rejected_output =
            (0..20).map(|_| run(&["put", "key", &value]).output().unwrap()).find(|output| !output.status.success()).unwrap();
        assert!(text(&rejected_output.stderr).contains("space exceeded"), "{rejected_output:?}");
        let status = client_command(&cluster, 0, &["status"]).output().unwrap();
        assert!(status.status.code() == Some(5) && text(&status.stdout).matches(alarm).count() == 1, "{status:?}");
        let health = http::get(cluster.client_address(0), "/health");
        assert!(health.contains("\"false\"") && health.contains(alarm), "{health}");
        assert!(http::get(cluster.client_address(0), "/health?exclude=NOSPACE").contains("\"true\""));
        assert_eq!(run(&["alarm", "list"]).assert_success(), "NOSPACE is armed\n");
        // The second compaction has nothing to do.
        for arguments in [&["compact"][..], &["compact"], &["alarm", "disarm"], &["put", "key", &value]] {
            run(arguments).assert_success();
        }
        client_command(&cluster, 0, &["status"]).assert_success();
    }
    retry_command(&cluster, 0, &["del", "key", "--namespace", "keyed"]);
    assert!(client_command(&cluster, 0, &["compact", "--namespace", "keyed"]).assert_success().contains("deleted keys"));
    assert_eq!(client_command(&cluster, 0, &["alarm", "disarm", "--namespace", "keyed"]).assert_success(), "no alarm is armed\n");
}
