//! `concur namespace recover` brings one namespace back, while the others keep serving.

use super::protection::{ROOT, enable_auth};
use super::{Fleet, names};
use concur_testkit::{CommandExt, wait_until};

/// Kills a node, and waits until the others have noticed.
async fn lose_node(fleet: &mut Fleet, lost: usize, flags: &str) {
    fleet.cluster.kill(lost);
    for i in (0..3).filter(|i| *i != lost) {
        let list = format!("namespace list {flags} --endpoints {}", fleet.cluster.client_address(i));
        wait_until!(fleet.cluster, fleet.retry(&list).contains(&format!("n{lost} is unreachable")));
    }
}

#[tokio::test]
async fn recovery_keeps_acknowledged_writes_and_seals_a_returning_member() {
    let mut fleet = Fleet::start("online-recovery", 3, [0, 1, 2]);
    fleet.run("namespace create orders --members n1,n2");
    let token = fleet.json("put key old -n orders")["stamp"]["token"].as_str().unwrap().to_owned();
    fleet.run("put key new -n orders");
    fleet.command("namespace recover orders --yes").assert_fails_with(1, &["needs no recovery"]);
    lose_node(&mut fleet, 2, "").await;
    fleet.command("namespace recover orders").assert_fails_with(64, &["survives on n1", "are lost", "--yes"]);
    fleet.command("namespace recover orders --survivor n0 --yes").assert_fails_with(3, &["not a reachable node with a copy"]);
    assert_eq!(fleet.json("namespace recover orders --yes")["source_node"], "n1");
    assert_eq!(fleet.run("get key --value-only -n orders").trim(), "new");
    fleet.command(&format!("get key -n orders --level causal --token {token}")).assert_fails_with(3, &["another history"]);
    fleet.command("get key -n orders --revision 2").assert_fails_with(3, &["compacted"]);

    fleet.start_node(2);
    fleet.retry("namespace set orders --members n1,n2 --allow tolerance:orders");
    assert_eq!(names(&fleet.json("namespace describe orders")["former_holders"]), ["n1", "n2"]);
    fleet.command("erase key --yes -n orders").assert_fails_with(1, &["concur namespace release orders"]);
    fleet.command("namespace release orders").assert_fails_with(64, &["n1, n2", "--yes"]);
    fleet.run("namespace release orders --yes");
    wait_until!(fleet.cluster, fleet.run("audit list").contains("erasure_completed"));
}

#[tokio::test]
async fn recovered_primary_namespace_still_defines_the_operators() {
    let mut fleet = Fleet::start("online-recovery-primary", 3, [0, 1, 2]);
    fleet.run("namespace set default --members n0,n2 --allow tolerance:default");
    fleet.run("put key value");
    enable_auth(&fleet).await;
    lose_node(&mut fleet, 2, ROOT).await;
    fleet.run(&format!("namespace recover default --yes {ROOT}"));
    fleet.cluster.kill(0);
    fleet.start_node(0);
    assert_eq!(fleet.retry(&format!("get key --value-only {ROOT}")).trim(), "value");
    fleet.run(&format!("user add second:password {ROOT}"));
    fleet.retry(&format!("user grant-role second root {ROOT}"));
    wait_until!(fleet.cluster, fleet.run(&format!("audit list {ROOT}")).contains("second"));
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_every_kind_is_recovered_under_every_strategy() {
    let mut fleet = Fleet::start("online-recovery-matrix", 3, [0, 1, 2]);
    let mut namespaces = vec![("per-key".to_owned(), "--strategy epaxos --order per-key".to_owned(), "put", "get")];
    for name in concur::strategies().iter().map(|strategy| strategy.traits.name) {
        namespaces.push((format!("store-{name}"), format!("--strategy {name}"), "put", "get"));
        namespaces.push((format!("tree-{name}"), format!("--strategy {name} --kind tree"), "tree create", "tree get"));
    }
    for (name, flags, write, _) in &namespaces {
        fleet.run(&format!("namespace create {name} --members n1,n2 {flags}"));
        fleet.run(&format!("{write} /key value -n {name} --endpoints {}", fleet.cluster.client_address(1)));
    }
    // The latest writes are only in the survivor's log.
    (1..3).for_each(|i| fleet.cluster.kill(i));
    fleet.start_node(1);
    for (name, _, write, read) in &namespaces {
        fleet.retry(&format!("namespace recover {name} --yes"));
        fleet.run(&format!("namespace set {name} --members n0 --allow tolerance:{name}"));
        fleet.retry(&format!("{write} /other value -n {name}"));
        assert!(fleet.run(&format!("{read} /key -n {name}")).contains("value"), "{name}");
    }
    assert!(fleet.json("get /key -n per-key")["kvs"][0]["mod_revision"].as_u64().unwrap() > 1_000_000);
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_recovery_of_an_open_primary_namespace_survives_a_crash_of_every_node() {
    let mut fleet = Fleet::start("online-recovery-crash", 3, [0, 1, 2]);
    fleet.run("namespace create orders --members n0,n2");
    fleet.run("namespace set default --members n0,n2 --allow tolerance:default");
    fleet.run("put key value");
    fleet.cluster.kill(2);
    fleet.retry("namespace recover default --dry-run");
    let error = || concur_testkit::text(&fleet.command("namespace recover orders --timeout 5s").output().unwrap().stderr);
    fleet.cluster.wait_for("the advice", || error().contains("recover it first").then_some(()));
    fleet.retry("namespace recover default --yes --wait false");
    (0..2).for_each(|i| fleet.cluster.kill(i));
    (0..2).for_each(|i| fleet.start_node(i));
    assert_eq!(fleet.retry("get key --value-only").trim(), "value");
    fleet.retry("namespace recover orders --yes");
}

#[tokio::test]
#[ignore = "run by `cargo xtask full matrix`"]
async fn matrix_copy_from_before_auth_needs_its_own_flag() {
    let mut fleet = Fleet::start("online-recovery-open-copy", 3, [0, 1, 2]);
    fleet.run("namespace create orders --members n2");
    fleet.run(&format!("put key value --endpoints {}", fleet.cluster.client_address(2)));
    lose_node(&mut fleet, 2, "").await;
    fleet.retry("put other value");
    enable_auth(&fleet).await;
    wait_until!(fleet.cluster, fleet.retry(&format!("audit list {ROOT}")).contains("operator_set"));
    // Once the other copies are sealed, n2 cannot catch up.
    fleet.run(&format!("namespace recover default --ignore-quorum --yes {ROOT}"));
    fleet.start_node(2);
    let recover = format!("namespace recover default --survivor n2 --ignore-quorum --yes {ROOT}");
    fleet.retry(&format!("{recover} --dry-run"));
    fleet.command(&recover).assert_fails_with(1, &["precedes `auth enable`", "--accept-open"]);
    fleet.run(&format!("namespace cancel default {ROOT}"));
    fleet.retry(&format!("{recover} --accept-open"));
    assert_eq!(fleet.retry("get key --value-only").trim(), "value");
}
