//! Clusters with a directory, whose namespaces and nodes come and go. A test names the seeded defect that it must catch.

use crate::seed_search::{assert_valid_and_covers, options};
use concur_simulations::namespaces;
use concur_simulator::Options;
use concur_simulator::load::Cost;

const COMMON_SITUATIONS: &[&str] = &[
    "store written",
    "tree written",
    "member replaced",
    "files scrubbed",
    "name used again",
    "voter rebuilt",
    "lost segment refused at restart",
];

#[test]
fn namespaces_come_and_go_under_faults() {
    assert_valid_and_covers(namespaces::run, &options("raft"), 0, COMMON_SITUATIONS);
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_namespaces_come_and_go_under_faults() {
    for (first, &strategy) in (0..).step_by(64).zip(concur_decision::registry()) {
        assert_valid_and_covers(namespaces::run, &Options::new(strategy), first, COMMON_SITUATIONS);
    }
}

#[test]
fn namespace_that_is_removed_during_its_creation_stays_hidden() {
    assert_valid_and_covers(namespaces::run, &options("raft"), 22, &["removed during creation"]);
}

#[test]
fn listed_nodes_announce_themselves_and_retire() {
    let run_with_list = |options: &Options, number| namespaces::run(options, 4 * number + 3);
    assert_valid_and_covers(run_with_list, &options("raft"), 0, &["new node announced", "lost disk announced", "retired node removed"]);
}

#[test]
fn orders_are_withdrawn_under_faults() {
    assert_valid_and_covers(namespaces::run, &options("raft"), 2, &["placement withdrawn", "removal withdrawn"]);
}

#[test]
fn member_catches_up_after_all_others_were_replaced() {
    assert_valid_and_covers(namespaces::run, &options("raft"), 256, &["all other members unknown"]);
}

/// `namespace-forgotten-node-stays`
#[test]
fn node_that_is_forgotten_while_it_is_added_leaves_the_directory() {
    assert_valid_and_covers(namespaces::run, &options("raft"), 0, &["forgotten node still a member"]);
}

/// `namespace-rebuild-awaits-every-group`
#[test]
fn rebuilt_node_joins_although_a_namespace_lists_it_as_a_voter() {
    assert_valid_and_covers(namespaces::run, &options("raft"), 18, &["joined while listed as a voter"]);
}

#[test]
fn new_disk_does_not_join_a_namespace_that_its_predecessor_left() {
    assert_valid_and_covers(namespaces::run, &options("epaxos"), 94, &["unregistered disk listed after leaving"]);
}

#[test]
fn target_outlasts_the_changes_toward_an_earlier_one() {
    assert_valid_and_covers(namespaces::run, &options("raft"), 61, &["move reverted behind a change"]);
}

/// `namespace-ended-membership-forgotten`
#[test]
fn node_that_is_added_again_joins_under_its_new_membership() {
    assert_valid_and_covers(namespaces::run, &options("raft"), 292, &["ended membership rejected"]);
}

#[test]
fn twelve_namespaces_carry_twice_the_writes_on_nine_nodes_as_on_three() {
    let raft = concur_decision::find("raft").unwrap();
    let [on_three, on_nine] = [3, 9].map(|node_count| namespaces::write_capacity(raft, 12, node_count, Cost::machine()).unwrap());
    println!("{on_three:.0} writes per second on three nodes, {on_nine:.0} on nine");
    assert!(on_three > 0.0 && on_nine >= 2.0 * on_three, "{on_three} writes per second on three nodes, {on_nine} on nine");
}
