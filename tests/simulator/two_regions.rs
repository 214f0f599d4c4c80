//! Namespaces that survive the loss of either of their two regions.

use crate::seed_search::assert_valid_and_covers;
use concur_base::Strategy;
use concur_simulations::namespaces::disasters::two_regions;
use concur_simulator::{Options, Verdict};
use std::collections::BTreeSet;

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

fn bad_link_between_the_regions_stops_them_only_briefly(strategies: impl Iterator<Item = Strategy>) {
    for strategy in strategies {
        let mut situations = BTreeSet::new();
        // Every tenth seed has a bad link.
        for seed in [9, 19, 29] {
            let outcome = two_regions::run(&Options::new(strategy), seed);
            assert_eq!(outcome.verdict, Verdict::Valid, "replay it with --two-regions --strategy {} --seed {seed}", strategy.traits.name);
            situations.extend(outcome.met);
        }
        for situation in ["served despite a flapping link", "served despite a lossy link", "served despite a slow link", "region relapsed"]
        {
            assert!(situations.contains(situation), "no run has reached `{situation}`");
        }
    }
}

fn strategies_with_leader() -> impl Iterator<Item = Strategy> {
    concur_decision::all_strategies().iter().copied().filter(|strategy| strategy.traits.has_leader)
}

sample_and_matrix!(bad_link_between_the_regions_stops_them_only_briefly, strategies_with_leader());
sample_and_matrix!(protected_namespace_survives_each_region_in_turn, strategies_with_leader());
