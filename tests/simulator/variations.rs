//! A default sweep has ambushes of reconfigurations, lease renewals and varied timeouts.

use crate::seed_search::{assert_valid_and_covers, options, run_seed};
use concur_base::Strategy;
use concur_simulations::CheckMode;
use concur_simulator::{Options, Schedule, Verdict};
use std::collections::BTreeSet;
use std::time::Duration;

/// The first seed that may have a variation.
const FIRST_SEED: u64 = 100;

fn strategies() -> impl Iterator<Item = Strategy> {
    concur_decision::registry().iter().copied()
}

sample_and_matrix!(ordinary_runs_have_ambushes_and_a_lease_holder, strategies());

fn ordinary_runs_have_ambushes_and_a_lease_holder(strategies: impl Iterator<Item = Strategy>) {
    let situations =
        ["partition at a reconfiguration", "power lost by several at a reconfiguration", "lease renewed", "lease ended without a renewal"];
    for strategy in strategies {
        assert_valid_and_covers(run_seed, &Options::new(strategy), FIRST_SEED, &situations);
    }
}

#[test]
fn timeouts_vary_by_seed_and_never_grow() {
    let usual = Schedule::generate(&options("raft"), 0);
    let timeouts_of = |seed: u64| -> (Duration, Duration) {
        let mut schedule = Schedule { seed, ..usual.clone() };
        schedule.vary_timeouts();
        (schedule.tuning.heartbeat, schedule.tuning.election)
    };
    for seed in (0..FIRST_SEED).chain(1_000_000..1_000_000 + FIRST_SEED) {
        assert_eq!(timeouts_of(seed), (usual.tuning.heartbeat, usual.tuning.election), "seed {seed} has no variation");
    }

    let all_timeouts: BTreeSet<_> = (FIRST_SEED..1_000).map(timeouts_of).collect();
    assert!(all_timeouts.len() > 50, "{all_timeouts:?}");
    for (heartbeat, election) in all_timeouts {
        assert!(election <= usual.tuning.election);
        assert!(heartbeat <= usual.tuning.heartbeat);
        assert!(heartbeat * 3 <= election);
    }
}

#[test]
fn scripted_modes_are_valid_with_other_timeouts() {
    let usual_elections =
        [(CheckMode::Namespaces, 750), (CheckMode::Tree, 500), (CheckMode::Transactions, 400), (CheckMode::Collections, 500)];
    for (mode, usual_ms) in usual_elections {
        let run = mode.record(&options("raft"), FIRST_SEED + 1, |_| {});
        assert_eq!(run.result.outcome.verdict, Verdict::Valid, "{mode:?}");
        assert!(run.description.contains("election "), "{}", run.description);
        assert!(!run.description.contains(&format!("election {usual_ms}ms")), "the seed varies the timeouts: {}", run.description);
    }
}
