//! Runs whose groups have local reads.

use crate::seed_search::{assert_valid_and_covers, options, run_seed};
use concur_base::Strategy;
use concur_simulations::namespaces::disasters;
use concur_simulator::Options;
use concur_simulator::kind::Ordering;

/// From this seed on, every run has local reads.
const FIRST_SEED: u64 = 1_000_000_000;

fn strategies() -> impl Iterator<Item = Strategy> {
    concur_decision::registry().iter().copied()
}

sample_and_matrix!(reads_stay_linearizable_under_faults, strategies());

fn reads_stay_linearizable_under_faults(strategies: impl Iterator<Item = Strategy>) {
    let situations = [
        "local read served at once",
        "local read waited for a write",
        "local read at an observer",
        "lease of local reads changed",
        "group fell asleep",
        "strategy switched",
        "drift",
        "suspend",
    ];
    for strategy in strategies {
        assert_valid_and_covers(run_seed, &Options::new(strategy), FIRST_SEED, &situations);
    }
}

#[test]
fn no_lease_outlasts_the_switch_to_a_successor() {
    let options = Options { ordering: Some(Ordering::Total), ..options("raft") };
    assert_valid_and_covers(disasters::run, &options, FIRST_SEED, &["replaced member with local reads still runs"]);
}
