//! Of all copies of a keyspace, one accepts writes, whatever is removed, restored or cancelled. Release 0.1.2 made the copies.

use super::restore_policy::listed_nodes;
use super::stored_copies::run_or_store;
use concur_testkit::{Cluster, CommandExt};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const CHAIN: [&str; 5] =
    ["keyspace copy a b", "backup save during", "keyspace copy a b --finish", "keyspace copy b c --finish", "backup save last"];

fn create(cluster: &Cluster, name: &str) {
    cluster.cli().retry(&format!("keyspace create {name}"));
    cluster.cli().run(&format!("keyspace add-route {name} k --shards 1 --replicas 1"));
}

/// Four keyspaces, of which `a` has a key.
fn start(lines: &[&str]) -> Cluster {
    let cluster = listed_nodes(&["paris"]).start_all();
    NAMES.iter().for_each(|name| create(&cluster, name));
    cluster.cli().run("put --keyspace a key original");
    run_without_warning(&cluster, lines);
    cluster
}

fn run_without_warning(cluster: &Cluster, lines: &[&str]) {
    for line in lines {
        if line.starts_with("keyspace copy") && !line.ends_with("--cancel") {
            run_or_store(cluster, line);
            continue;
        }
        let output = cluster.cli().command(line).output().unwrap();
        assert!(output.status.success() && !String::from_utf8_lossy(&output.stderr).contains("accept writes"), "{line}: {output:?}");
    }
}

#[track_caller]
fn assert_refused(cluster: &Cluster, line: &str, pair: &str) {
    cluster.cli().command(line).assert_fails_with(1, &[&format!("{pair} are copies of the same keys")]);
}

fn restore(name: &str, backup: &str) -> String {
    format!("restore --keyspace {name} --from {backup} --yes")
}

#[test]
fn restored_middle_of_a_chain_stays_read_only() {
    let cluster = start(&CHAIN);
    run_without_warning(&cluster, &["keyspace remove b --yes", &restore("b", "during")]);
    run_without_warning(&cluster, &["keyspace copy c d", "backup save unfinished"]);
    assert_refused(&cluster, "keyspace copy a b --cancel", "a and c");

    let restored = listed_nodes(&["paris"]).with_args(&["--restore", &cluster.dir().file("unfinished")]).start_all();
    NAMES.iter().for_each(|name| drop(restored.cli().retry(&format!("keyspace describe {name}"))));
    assert_refused(&restored, "keyspace copy a b --cancel", "a and c");

    cluster.cli().run("keyspace remove a --yes");
    assert_refused(&cluster, "keyspace copy a b --cancel", "b and c");
    cluster.cli().command("put --keyspace b key 1").assert_fails_with(3, &["read-only"]);

    run_or_store(&cluster, "keyspace copy c d --finish");
    let warnings = cluster.cli().command("keyspace copy a b --cancel").output().unwrap().stderr;
    assert!(String::from_utf8(warnings).unwrap().contains("b and d may be copies of the same keys"));
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_origin_outlasts_removals_and_cancelled_copies() {
    let cluster = start(&CHAIN);
    let go_back = ["keyspace copy c d --finish", "keyspace remove d --yes", "keyspace copy c d --cancel", "keyspace remove b --yes"];
    run_without_warning(&cluster, &go_back);
    assert_refused(&cluster, "keyspace copy a b --cancel", "a and c");

    let go_back = ["keyspace remove c --yes", "keyspace copy a b --cancel"];
    cluster.cli().run("backup save end --keyspace c");
    run_without_warning(&cluster, &go_back);
    cluster.cli().run("backup save start --keyspace a");
    cluster.cli().command("restore --all --from start --from end --yes").assert_fails_with(3, &["both return writable"]);
    assert_refused(&cluster, &restore("c", "end"), "c and a");
    run_without_warning(&cluster, &[&restore("b", "last")]);
    assert_refused(&cluster, "keyspace copy b c --cancel", "b and a");

    create(&cluster, "d");
    run_without_warning(&cluster, &["keyspace copy a d --finish"]);
    assert_refused(&cluster, &restore("c", "last"), "c and d");
    cluster.cli().run(&format!("{} --allow-mixed-cuts", restore("c", "last")));
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_unrelated_copy_causes_no_warning() {
    let cluster = start(&["keyspace copy a b --finish", "keyspace remove a --yes", "backup save saved", "keyspace copy c d --finish"]);
    let go_back = ["keyspace remove d --yes", "keyspace copy c d --cancel", "keyspace remove c --yes", &restore("c", "saved")];
    run_without_warning(&cluster, &go_back);
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_abandoned_target_warns_of_its_finished_sibling() {
    let cluster = start(&["keyspace copy a b", "keyspace copy a c --finish", "keyspace remove a --yes"]);
    let warnings = cluster.cli().command("keyspace copy a b --cancel").output().unwrap().stderr;
    assert!(String::from_utf8(warnings).unwrap().contains("b and c may be copies of the same keys"));
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_source_does_not_return_beside_its_unavailable_target() {
    let mut cluster = listed_nodes(&["paris", "paris", "ohio"]).start_all();
    for line in [
        "node list --settled",
        "keyspace create a",
        "keyspace add-route a k --shards 1 --replicas 1 --regions paris",
        "keyspace set a --regions paris,ohio --allow residency:a=ohio",
        "keyspace create b",
        "keyspace add-route b k --shards 1 --replicas 1 --regions ohio",
        "backup save before --keyspace a --region paris",
        "keyspace copy a b --finish",
    ] {
        run_or_store(&cluster, line);
    }

    cluster.kill(2);
    let is_refused = |output: &std::process::Output| String::from_utf8_lossy(&output.stderr).contains("a was copied to b");
    cluster.cli().retry_until(&restore("a", "before"), is_refused);
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_copy_of_unknown_origin_warns_of_a_writable_original() {
    let cluster = start(&["keyspace copy a b --finish", "keyspace copy b c", "keyspace remove b --yes", "keyspace copy a b --cancel"]);
    let assert_warns = |line: &str| {
        let output = cluster.cli().command(line).output().unwrap();
        assert!(output.status.success() && String::from_utf8_lossy(&output.stderr).contains("c and a may be copies"), "{output:?}");
    };
    assert_warns("keyspace copy b c --cancel");

    run_without_warning(&cluster, &["backup save opened", "keyspace remove c --yes"]);
    assert_warns(&restore("c", "opened"));

    cluster.cli().run("backup save original --keyspace a");
    for (backups, expects_warning) in [("--from opened", false), ("--from opened --from original", true)] {
        let output = cluster.cli().command(&format!("restore --all {backups} --yes")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("a, c, d may include copies"), expects_warning, "{output:?}");
    }
}
