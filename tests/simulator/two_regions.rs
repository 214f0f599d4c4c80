//! Namespaces that survive the loss of either of their two regions.

use crate::seed_search::assert_valid_and_covers;
use concur_base::Strategy;
use concur_simulations::namespaces::disasters::two_regions;
use concur_simulator::Options;

fn protected_namespace_survives_each_region_in_turn(strategies: impl Iterator<Item = Strategy>) {
    let situations = [
        "survived a crash",
        "survived a pause",
        "survived hung disks",
        "survived empty disks",
        "survived a cut between the regions",
        "opposite region lost after failback",
        "survivors restarted without the third site",
    ];
    for strategy in strategies {
        assert_valid_and_covers(two_regions::run, &Options::new(strategy), 0, &situations);
    }
}

sample_and_matrix!(
    protected_namespace_survives_each_region_in_turn,
    concur_decision::all_strategies().iter().copied().filter(|strategy| strategy.traits.has_leader)
);
