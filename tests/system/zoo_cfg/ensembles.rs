//! Ensembles that grow and lose disks, with no other step than editing `zoo.cfg` and restarting.

use super::{ALL_WORDS, SUPER, ensemble, start_standalone, wait_for_answer};
use crate::zookeeper_client::Client;
use concur_testkit::Cluster;
use std::net::TcpStream;

const WAITING: &str = "waits for its ensemble to admit it";

async fn create_node(cluster: &Cluster) {
    Client::connect(cluster.zookeeper_address(0), None).await.create("/old", "x", 0).await;
}

async fn assert_has_node(cluster: &Cluster, i: usize) {
    wait_for_answer(cluster, i, "isro", "rw").await;
    assert_eq!(cluster.cli_at(&[i]).run("tree get /old"), "x");
}

fn assert_waits(cluster: &mut Cluster, i: usize, reason: &str) {
    cluster.process(i).wait_for_log(reason);
    assert!(TcpStream::connect(cluster.zookeeper_address(i)).is_err());
}

/// Grows a standalone server to three.
async fn grown_ensemble(strategy: &str) -> Cluster {
    let mut cluster = start_standalone(ensemble(3, &format!("{ALL_WORDS}concur.strategy={strategy}")));
    create_node(&cluster).await;
    cluster.set_initial_members(0..3);
    cluster.start_with_new_log(0);
    cluster.wait_until_ready([0]);
    (1..3).for_each(|i| cluster.start(i));
    for i in 0..3 {
        assert_has_node(&cluster, i).await;
    }
    cluster
}

async fn check_rolling_replacement(strategy: &str, has_directory: bool) {
    let mut cluster = grown_ensemble(strategy).await;
    if has_directory {
        let cli = cluster.cli_at(&[0]);
        cli.retry(&format!("tree create /erased -n zookeeper --digest {SUPER}"));
        cli.retry(&format!("erase /erased --yes -n zookeeper --digest {SUPER}"));
    }
    for i in 0..3 {
        cluster.lose_disk(i);
        cluster.start_with_new_log(i);
        wait_for_answer(&cluster, i, "ruok", "imok").await;
    }
    assert_has_node(&cluster, 2).await;
}

#[tokio::test]
async fn standalone_server_grows_and_outlives_all_its_disks() {
    check_rolling_replacement("raft", false).await;
}

#[tokio::test]
#[ignore = "takes seconds per strategy; `cargo xtask full zookeeper` runs it"]
async fn disks_are_replaced_under_other_strategies_and_with_a_directory() {
    for (strategy, has_directory) in [("zab", true), ("epaxos", false)] {
        check_rolling_replacement(strategy, has_directory).await;
    }
}

#[tokio::test]
#[ignore = "takes seconds; `cargo xtask full zookeeper` runs it"]
async fn empty_server_that_starts_first_joins_when_the_others_return() {
    let mut cluster = grown_ensemble("raft").await;
    (0..3).for_each(|i| cluster.kill(i));
    cluster.lose_disk(2);
    cluster.start_with_new_log(2);
    wait_for_answer(&cluster, 2, "ruok", "imok").await;
    (0..2).for_each(|i| cluster.start(i));
    cluster.wait_until_ready([2]);
    assert_eq!(cluster.cli_at(&[2]).run("tree get /old"), "x");
}

#[tokio::test]
#[ignore = "takes seconds; `cargo xtask full zookeeper` runs it"]
async fn empty_quorum_waits_for_a_recovery_and_removed_servers_for_an_operator() {
    let mut cluster = grown_ensemble("raft").await;
    (1..3).for_each(|i| cluster.lose_disk(i));
    (1..3).for_each(|i| cluster.start_with_new_log(i));
    (1..3).for_each(|i| assert_waits(&mut cluster, i, WAITING));
    wait_for_answer(&cluster, 0, "isro", "null").await;

    cluster.kill(0);
    cluster.cli().run("recover --force-new-cluster --yes --data-dir n0/concur");
    cluster.start_with_new_log(0);
    cluster.process(0).wait_for_log("it was removed");
    cluster.cli_at(&[0]).run(&format!("member add 2 {} --digest {SUPER}", cluster.peer_address(1)));
    assert_has_node(&cluster, 1).await;
    assert_waits(&mut cluster, 2, WAITING);
}

#[tokio::test]
#[ignore = "takes seconds; `cargo xtask full zookeeper` runs it"]
async fn server_is_admitted_only_once_a_member_lists_it() {
    let mut cluster = ensemble(2, ALL_WORDS);
    cluster.set_initial_members([0]);
    cluster.start(0);
    create_node(&cluster).await;
    cluster.set_initial_members(0..2);
    cluster.start(1);
    assert_waits(&mut cluster, 1, WAITING);
    assert_eq!(cluster.cli_at(&[0]).json("members -n zookeeper").as_array().unwrap().len(), 1);
    cluster.start_with_new_log(0);
    assert_has_node(&cluster, 1).await;
}

#[tokio::test]
#[ignore = "takes seconds; `cargo xtask full zookeeper` runs it"]
async fn old_server_does_not_serve_beside_a_second_ensemble() {
    let mut cluster = start_standalone(ensemble(3, ALL_WORDS));
    create_node(&cluster).await;
    cluster.set_initial_members(0..3);
    (1..3).for_each(|i| cluster.start(i));
    cluster.wait_until_ready(1..3);
    cluster.start_with_new_log(0);
    assert_waits(&mut cluster, 0, "servers 2, 3 have bootstrapped another ensemble");
    (1..3).for_each(|i| cluster.lose_disk(i));
    (1..3).for_each(|i| cluster.start_with_new_log(i));
    assert_has_node(&cluster, 2).await;
}
