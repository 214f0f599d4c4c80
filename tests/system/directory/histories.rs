//! Clusters with the same names and addresses, but different histories, meet each other.

use super::Fleet;
use crate::{SHORT_TIMEOUTS, cluster};
use concur_testkit::text;

const REFUSAL: &str = "belong to different histories";

/// A cluster that n0 founds alone. Its commands go to n0.
fn single_founder(label: &str) -> Fleet {
    let mut cluster = cluster(label, 3).with_args(&SHORT_TIMEOUTS);
    cluster.set_initial_members([0]);
    Fleet { founders: [0; 3], ..Fleet::of(cluster) }
}

fn move_away(fleet: &mut Fleet, i: usize, name: &str) {
    fleet.cluster.kill(i);
    fleet.cluster.clear_log(i);
    std::fs::rename(fleet.cluster.data_dir(i), fleet.cluster.dir().join(name)).unwrap();
}

fn restore_and_start(fleet: &mut Fleet, i: usize, noun: &str) {
    fleet.cluster.restore(i, &format!("{noun} restore {noun}"));
    fleet.cluster.start(i);
}

#[track_caller]
fn assert_refusal(fleet: &mut Fleet, i: usize) {
    fleet.cluster.process(i).wait_for_log(REFUSAL);
    fleet.cluster.cli_at(&[i]).retry_until("status -o json", |status| text(&status.stdout).contains(REFUSAL));
}

/// Moves the cluster from n0 to n1, and removes `orders`, so that the directory would erase all that n0 has.
fn leave_founder(fleet: &mut Fleet) {
    fleet.add_node(1);
    fleet.run("node list --settled");
    fleet.run("namespace remove orders --yes");
    fleet.run("namespace set default --members n1 --allow tolerance:default");
    move_away(fleet, 0, "drained");
}

#[test]
fn second_restore_of_a_backup_keeps_its_data() {
    let mut fleet = single_founder("two-restores");
    fleet.cluster.start_and_wait([0]);
    fleet.run("namespace create orders --replicas 1");
    fleet.run("put order saved --namespace orders");
    fleet.run(&format!("backup save {}", fleet.cluster.dir().file("backup")));
    move_away(&mut fleet, 0, "original");
    restore_and_start(&mut fleet, 0, "backup");
    fleet.retry("put key value");
    leave_founder(&mut fleet);
    restore_and_start(&mut fleet, 0, "backup");
    assert_refusal(&mut fleet, 0);
    assert!(fleet.retry("get order --namespace orders").contains("saved"));
    fleet.cluster.process(1).wait_for_log(REFUSAL);
}

#[test]
fn second_cluster_from_the_same_flags_keeps_its_data() {
    let mut fleet = single_founder("same-flags");
    fleet.cluster.start_and_wait([0]);
    fleet.run("namespace create orders --replicas 1");
    leave_founder(&mut fleet);
    fleet.cluster.start_and_wait([0]);
    fleet.run("put key second");
    assert_refusal(&mut fleet, 0);
    assert!(fleet.run("get key").contains("second"));
}

#[test]
fn restored_quorum_accepts_a_late_member_but_not_a_second_restore() {
    let mut fleet = Fleet::start("late-restore", 3, [0, 1, 2]);
    fleet.run(&format!("snapshot save {}", fleet.cluster.dir().file("snapshot")));
    (0..3).for_each(|i| move_away(&mut fleet, i, &format!("original{i}")));
    (0..2).for_each(|i| restore_and_start(&mut fleet, i, "snapshot"));
    fleet.retry("put key first");
    restore_and_start(&mut fleet, 2, "snapshot");
    assert!(fleet.retry(&format!("get key --endpoints {}", fleet.cluster.client_address(2))).contains("first"));

    // The removal concerns the first restore's n2, so the second one's must not exit.
    move_away(&mut fleet, 2, "first");
    fleet.retry("member remove n2 --allow tolerance:default");
    restore_and_start(&mut fleet, 2, "snapshot");
    fleet.cluster.process(2).wait_for_log(REFUSAL);
    assert_refusal(&mut fleet, 0);
    assert!(!fleet.cluster.log(2).contains("removed from the cluster"), "{}", fleet.cluster.log(2));
}

#[test]
fn old_directory_does_not_return_after_a_forced_recovery() {
    let mut fleet = single_founder("old-directory");
    fleet.cluster.start_and_wait([0]);
    fleet.run("put key value");
    (1..3).for_each(|i| fleet.add_node(i));
    fleet.run("node list --settled");
    fleet.cluster.kill(0);
    fleet.run(&format!("recover --force-new-cluster --yes --data-dir {}", fleet.cluster.data_dir(0).display()));
    fleet.cluster.start_and_wait([0]);
    fleet.run("region add basement");
    assert_refusal(&mut fleet, 0);

    // A new n1 joins the recovered cluster, although the old directory still dials its address.
    move_away(&mut fleet, 1, "old");
    fleet.add_node(1);
    let nodes = fleet.run("node list --settled");
    assert!(nodes.contains("n1") && !nodes.contains("n2"), "{nodes}");
    fleet.cluster.process(1).wait_for_log(REFUSAL);
    assert!(fleet.cluster.process(2).exit_status().is_none());
}
