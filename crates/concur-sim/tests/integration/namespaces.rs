//! Clusters with a directory, whose namespaces and nodes come and go.

use concur_sim::load::Cost;
use concur_sim::{Options, SweepConfig, namespaces};

fn assert_valid(strategy: &str, seed: u64) {
    let report = namespaces::report_seed(&Options::new(concur_decision::find(strategy).unwrap()), seed);
    assert_eq!(report.exit_code, 0, "{}", report.text);
}

#[test]
fn namespaces_come_and_go_under_faults_with_every_strategy() {
    for &strategy in concur_decision::registry() {
        let mut uncovered =
            vec!["namespace created", "member replaced", "copy erased", "files scrubbed", "namespace removed", "name used again"];
        // Three seeds at a time, until they have covered every transition.
        for first in (0..30).step_by(3) {
            let report = namespaces::report(&SweepConfig { threads: 1, ..SweepConfig::new(Options::new(strategy), first, 3) }, |_| {});
            assert_eq!(report.exit_code, 0, "{}", report.text);
            assert!(report.sweep.completed > 0, "no write was acknowledged\n{}", report.text);
            uncovered.retain(|transition| !report.sweep.coverage.met.contains_key(transition));
            if uncovered.is_empty() {
                break;
            }
        }
        assert!(uncovered.is_empty(), "no seed of {} covers {uncovered:?}", strategy.traits.name);
    }
}

#[test]
fn namespace_that_is_removed_during_its_creation_stays_hidden() {
    assert_valid("raft", 537);
}

#[test]
fn member_catches_up_after_all_others_were_replaced() {
    assert_valid("raft", 63);
}

#[test]
fn node_that_is_forgotten_while_it_is_added_leaves_the_directory() {
    assert_valid("fastpaxos", 1_000_245);
}

#[test]
fn only_newcomer_outside_the_rule_is_dropped_from_the_target() {
    assert_valid("epaxos", 1_001_974);
}

#[test]
fn rebuilt_node_joins_although_a_stale_observer_lists_it_as_a_voter() {
    assert_valid("epaxos", 1_000_362);
}

#[test]
fn new_disk_does_not_join_a_namespace_that_its_predecessor_left() {
    assert_valid("zab", 1_001_096);
}

#[test]
fn target_outlasts_the_changes_toward_an_earlier_one() {
    assert_valid("raft", 17);
}

#[test]
fn node_that_is_added_again_joins_under_its_new_membership() {
    assert_valid("raft", 365);
}

#[test]
fn twelve_namespaces_carry_twice_the_writes_on_nine_nodes_as_on_three() {
    let raft = concur_decision::find("raft").unwrap();
    let [on_three, on_nine] = [3, 9].map(|node_count| namespaces::write_capacity(raft, 12, node_count, Cost::machine()).unwrap());
    println!("{on_three:.0} writes per second on three nodes, {on_nine:.0} on nine");
    assert!(on_three > 0.0 && on_nine >= 2.0 * on_three, "{on_three} writes per second on three nodes, {on_nine} on nine");
}
