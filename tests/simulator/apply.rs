//! Clusters to which operators apply random systems.

use crate::seed_search::{assert_valid_and_covers, options};
use concur_simulations::CheckMode;
use concur_simulations::namespaces::apply;
use concur_simulator::SweepConfig;

#[test]
fn applied_systems_reach_their_goals_under_faults() {
    let situations = [
        "second system reached",
        "refused for lack of consent",
        "consent to residency used",
        "consent to tolerance used",
        "apply repeated",
        "stale step refused",
        "operators raced",
        "strategy switched",
        "quorums changed",
        "voters swapped",
    ];
    assert_valid_and_covers(apply::run, &options("raft"), 0, &situations);
}

/// A sweep of this size also fails if it misses a fault or a situation.
#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_500_pairs_of_systems_are_applied_or_refused() {
    let report = CheckMode::Apply.report(&SweepConfig::new(options("raft"), 0, 500), |_| {});
    assert_eq!(report.exit_code, 0, "{}", report.text);
}
