//! Operations on a cluster with several namespaces: membership changes, quotas, and a forced recovery.

use crate::{SHORT_TIMEOUTS, cluster, etcd_server};
use concur_testkit::{Cluster, CommandExt, StartMode, http, text, wait_until};

const OPEN_NAMESPACE_TOML: &str = "[[namespace]]\nname = \"open\"\n";
/// A namespace that the first member does not host.
const LISTED_NAMESPACE_TOML: &str = "[[namespace]]\nname = \"listed\"\nmembers = [\"n1\", \"n2\"]\n";

fn assert_voters(cluster: &Cluster, member_index: usize, namespace: &str, expected: &[&str]) {
    cluster.wait_for(&format!("the voters {expected:?} in {namespace}"), || {
        let members = cluster.cli_at(&[member_index]).json(&format!("members --namespace {namespace}"));
        let members = members.as_array().unwrap();
        let mut names: Vec<&str> = members.iter().map(|member| member["name"].as_str().unwrap()).collect();
        names.sort_unstable();
        (names == expected && members.iter().all(|member| member["role"] == "voter")).then_some(())
    });
}

/// Starts three members from a file with the namespaces in `sections`, and writes one key to each namespace. A fourth can join with flags.
fn bootstrap_cluster(label: &str, sections: &str, namespaces: &[&str]) -> Cluster {
    let mut cluster = cluster(label, 4).with_config(sections).with_args(&SHORT_TIMEOUTS);
    cluster.set_start_mode(3, StartMode::Flags);
    cluster.set_initial_members(0..3);
    let cluster = cluster.start_all();
    for namespace in namespaces {
        cluster.cli_at(&[1]).retry(&format!("put key {namespace} --namespace {namespace}"));
    }
    cluster.cli_at(&[0]).retry("status");
    cluster
}

fn assert_serves(cluster: &Cluster, member_index: usize, namespace: &str) {
    assert_eq!(cluster.cli_at(&[member_index]).retry(&format!("get key --value-only --namespace {namespace}")).trim(), namespace);
}

const JOIN_ARGS: [&str; 2] = ["--initial-cluster-state", "existing"];

/// Starts n3, which the founders' file does not list.
fn start_fourth_member(cluster: &mut Cluster) {
    let members = format!("{},n3={}", cluster.initial_cluster(), cluster.peer_url(3));
    cluster.set_args(3, &["--initial-cluster", &members]);
    cluster.start_with(3, &JOIN_ARGS);
}

#[test]
fn rebuild_replace_and_remove_cover_every_namespace_of_the_member() {
    let sections = format!("{OPEN_NAMESPACE_TOML}{}", LISTED_NAMESPACE_TOML.replace("[\"n1\", \"n2\"]", "[\"n0\", \"n1\", \"n2\"]"));
    let all_namespaces = ["open", "listed", "default"];
    let mut cluster = bootstrap_cluster("namespaces-replace", &sections, &all_namespaces);
    cluster.lose_disk(1);
    cluster.start_with(1, &JOIN_ARGS);
    cluster.cli_at(&[0]).run("member replace n1");
    all_namespaces.into_iter().for_each(|namespace| assert_serves(&cluster, 1, namespace));

    cluster.kill(2);
    start_fourth_member(&mut cluster);
    cluster.cli_at(&[0]).run(&format!("member replace n2 n3 {} --client-url {}", cluster.peer_address(3), cluster.client_address(3)));
    for namespace in all_namespaces {
        assert_voters(&cluster, 3, namespace, &["n0", "n1", "n3"]);
        assert_serves(&cluster, 3, namespace);
    }

    let remove_output =
        cluster.cli_at(&[0]).json("member remove n3 --allow tolerance:default --allow tolerance:listed --allow tolerance:open");
    assert_eq!((remove_output["namespace"].as_str(), remove_output["namespaces"].as_array().unwrap().len()), (Some("default"), 3));
    cluster.cli_at(&[0]).run("member remove n3 --namespace open");
    cluster.cli_at(&[0]).command("member remove n9 --namespace open").assert_fails_with(3, &["there is no member n9"]);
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
    start_fourth_member(&mut cluster);
    let add_output = cluster
        .cli_at(&[0])
        .command(&format!("member add n3 {} --client-url {}", cluster.peer_address(3), cluster.client_address(3)))
        .output()
        .unwrap();
    let stderr = text(&add_output.stderr);
    assert!(
        add_output.status.success() && stderr.contains("listed is not changed") && stderr.contains("everyone is not changed"),
        "{stderr}"
    );
    assert_serves(&cluster, 3, "open");
    cluster.cli_at(&[0]).run(&format!("member add n3 {} --namespace open", cluster.peer_address(3)));
    assert_voters(&cluster, 1, "everyone", &["n0", "n1", "n2"]);

    // Cover both a member that joined later and an initial member.
    for (i, voters) in [(3, &["n1", "n2", "n3"][..]), (0, &["n0", "n1", "n2", "n3"])] {
        cluster.cli_at(&[1]).run(&format!("member add n{i} {} --namespace listed --wait false", cluster.peer_address(i)));
        // The second start finds the namespace in the data directory.
        for _ in 0..2 {
            cluster.kill(i);
            cluster.start(i);
            assert_serves(&cluster, i, "listed");
            assert_voters(&cluster, 1, "listed", voters);
        }
    }
}

#[test]
fn added_member_founds_only_a_namespace_whose_voters_the_others_confirm() {
    let mut cluster = bootstrap_cluster("namespaces-other-file", "", &["default"]);
    cluster.set_initial_members(0..4);
    cluster.set_start_mode(3, StartMode::ConfigFile);
    cluster.start_with(3, &JOIN_ARGS);
    cluster.cli_at(&[0]).run(&format!("member add n3 {}", cluster.peer_address(3)));
    let restart = |cluster: &mut Cluster, i, sections: &str| {
        cluster.kill(i);
        cluster.set_config(sections);
        cluster.start(i);
        assert_serves(cluster, i, "default");
    };
    restart(&mut cluster, 3, OPEN_NAMESPACE_TOML);
    cluster.process(3).wait_for_log("no other member runs the namespace");

    let pair_toml = "[[namespace]]\nname = \"pair\"\nmembers = [\"n0\", \"n3\"]\n";
    restart(&mut cluster, 0, pair_toml);
    restart(&mut cluster, 3, pair_toml);
    cluster.cli_at(&[3]).retry("put key pair --namespace pair");
}

#[test]
fn rebuilt_members_found_a_namespace_that_is_added_to_the_file() {
    let mut cluster = bootstrap_cluster("namespaces-rebuilt", "", &["default"]);
    for i in [1, 2] {
        cluster.lose_disk(i);
        cluster.start_with(i, &JOIN_ARGS);
        cluster.cli_at(&[0]).run(&format!("member replace n{i}"));
    }
    cluster.set_config(OPEN_NAMESPACE_TOML);
    for i in [1, 2] {
        cluster.kill(i);
        cluster.start_with(i, &JOIN_ARGS);
    }
    cluster.cli_at(&[1]).retry("put key open --namespace open");
    cluster.cli_at(&[0]).retry_until("status", |status| text(&status.stdout).contains("votes in namespace open, but does not run it"));
    for i in [0, 1] {
        cluster.kill(i);
        cluster.start(i);
    }
    (0..3).for_each(|i| assert_serves(&cluster, i, "open"));
    cluster.cli_at(&[0]).retry("status");
}

#[test]
fn status_reports_a_lost_voter_that_only_another_namespace_lists() {
    let mut cluster = bootstrap_cluster("namespaces-status", OPEN_NAMESPACE_TOML, &["open"]);
    cluster.kill(2);
    cluster.cli_at(&[0]).run("member remove n2 --namespace default --allow tolerance:default");
    let warning = "voter n2 of namespace open is unreachable";
    cluster.cli_at(&[0]).retry_until("status", |status| status.status.code() == Some(5) && text(&status.stdout).contains(warning));
    cluster.cli_at(&[0]).run("member remove n2");
    cluster.cli_at(&[0]).retry("status");
}

#[tokio::test]
async fn forced_cluster_serves_its_namespaces_and_former_members_exit() {
    let mut cluster =
        bootstrap_cluster("namespaces-force", &format!("{OPEN_NAMESPACE_TOML}{LISTED_NAMESPACE_TOML}"), &["open", "listed", "default"]);
    assert_serves(&cluster, 0, "open");
    (0..3).for_each(|i| cluster.kill(i));
    cluster.set_server(0, etcd_server());
    cluster.set_start_mode(0, StartMode::Flags);
    cluster.start_with(0, &["--force-new-cluster"]);
    assert_serves(&cluster, 0, "open");
    for i in [1, 2] {
        cluster.start(i);
    }
    for i in [1, 2] {
        wait_until!(cluster, cluster.process(i).exit_status().is_some());
        assert!(cluster.log(i).contains("removed from the cluster"), "{}", cluster.log(i));
    }
    let mut recover = cluster.cli().command("recover --force-new-cluster --yes --data-dir n1");
    recover.assert_fails_with(1, &["default (n0)", "open (n0)"]);
    let recover_output = recover.arg("--ignore-quorum").assert_success();
    assert!(recover_output.contains("listed: continues from revision"), "{recover_output}");
}

#[test]
fn recovery_is_refused_while_a_namespace_has_a_quorum_elsewhere() {
    let mut cluster = bootstrap_cluster("namespaces-refuse", LISTED_NAMESPACE_TOML, &["listed", "default"]);
    cluster.process(1).terminate();
    let mut recover = cluster.cli().command("recover --force-new-cluster --yes --data-dir n1");
    recover.assert_fails_with(1, &["a quorum is running for default (n0, n2)", "--ignore-quorum"]);
    cluster.pause(2);
    recover.assert_fails_with(1, &["default (n0, n2)"]);
    cluster.resume(2);
    cluster.start(1);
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
    let large_put = format!("put key {}", "v".repeat(100_000));
    for (namespace, alarm) in [("--namespace open", "NOSPACE in namespace open"), ("", "NOSPACE")] {
        let run = |line: &str| cluster.cli().command(&format!("{line} {namespace}"));
        cluster.cli().retry(&format!("put key 1 {namespace}"));
        let rejected_output = (0..20).map(|_| run(&large_put).output().unwrap()).find(|output| !output.status.success()).unwrap();
        assert!(text(&rejected_output.stderr).contains("space exceeded"), "{rejected_output:?}");
        let status = cluster.cli_at(&[0]).command("status").output().unwrap();
        assert!(status.status.code() == Some(5) && text(&status.stdout).matches(alarm).count() == 1, "{status:?}");
        let health = http::get(cluster.client_address(0), "/health");
        assert!(health.contains("\"false\"") && health.contains(alarm), "{health}");
        assert!(http::get(cluster.client_address(0), "/health?exclude=NOSPACE").contains("\"true\""));
        assert_eq!(run("alarm list").assert_success(), "NOSPACE is armed\n");
        // The second compaction has nothing to do.
        for arguments in ["compact", "compact", "alarm disarm", &large_put] {
            run(arguments).assert_success();
        }
        cluster.cli_at(&[0]).run("status");
    }
    cluster.cli_at(&[0]).retry("del key --namespace keyed");
    assert!(cluster.cli_at(&[0]).run("compact --namespace keyed").contains("deleted keys"));
    assert_eq!(cluster.cli_at(&[0]).run("alarm disarm --namespace keyed"), "no alarm is armed\n");
}
