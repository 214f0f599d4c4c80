//! Clusters that lose quorums, regions or everything, and are recovered and restored.

use crate::seed_search::assert_valid_and_covers;
use concur_base::Strategy;
use concur_simulations::namespaces::disasters;
use concur_simulator::Options;

fn every_disaster_has_a_way_back(strategies: impl Iterator<Item = Strategy>) {
    let situations = ["namespace recovered", "namespace restored", "directory recovered", "stale node returned", "other history refused"];
    for strategy in strategies {
        assert_valid_and_covers(disasters::run, &Options::new(strategy), 0, &situations);
    }
}

sample_and_matrix!(every_disaster_has_a_way_back, concur_decision::registry().iter().copied());

#[test]
fn waiting_namespace_does_not_block_the_recovery_of_the_directory() {
    for (strategy, seed) in [("raft", 215), ("raft", 496), ("multipaxos", 488), ("epaxos", 484)] {
        let options = Options::new(concur_decision::find(strategy).unwrap());
        assert_valid_and_covers(disasters::run, &options, seed, &["directory recovered"]);
    }
}

#[test]
fn copies_that_a_lost_directory_has_erased_or_sealed_have_a_way_back() {
    for (strategy, seed) in [("fastpaxos", 235), ("epaxos", 430)] {
        let options = Options::new(concur_decision::find(strategy).unwrap());
        assert_valid_and_covers(disasters::run, &options, seed, &["directory recovered"]);
    }
}
