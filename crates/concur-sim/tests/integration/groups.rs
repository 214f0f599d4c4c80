//! Several groups share each machine's log and disk. Every group's invariants hold regardless of the other groups.

use concur_sim::{Options, Schedule, SweepConfig, run, sweep};
use std::collections::BTreeSet;

/// The number of seeds for each of three dissimilar protocols.
const SEEDS: u64 = 10;

fn three_group_options(name: &str) -> Options {
    let strategy = concur_decision::find(name).expect("the strategy is registered");
    Options { replicas: Some(3), groups: 3, ..Options::new(strategy) }
}

#[test]
fn invariants_hold_for_groups_that_share_a_log() {
    let mut coverage = BTreeSet::new();
    for name in ["raft", "epaxos", "mencius"] {
        let result = sweep(&SweepConfig { twice_every: 8, ..SweepConfig::new(three_group_options(name), 3_000_000, SEEDS) }, |_| {});
        assert!(result.failures.is_empty(), "{:?}", result.failures);
        coverage.extend(result.coverage.met.into_keys());
    }
    for counter in ["log checkpoint of a quiet group", "a group came to a machine that ran for others", "rebuilt member is a voter"] {
        assert!(coverage.contains(counter), "no seed covered: {counter}");
    }
}

#[test]
fn adding_a_group_does_not_change_the_first_groups_schedule() {
    let three_groups = three_group_options("raft");
    let one_group = Options { groups: 1, ..three_groups.clone() };
    for seed in 0..20 {
        let (single_schedule, multi_schedule) = (Schedule::generate(&one_group, seed), Schedule::generate(&three_groups, seed));
        assert!(single_schedule.others.is_empty());
        assert_eq!(multi_schedule.others.len(), 2);
        assert_eq!(
            (&single_schedule.clients, &single_schedule.episodes, &single_schedule.wishes),
            (&multi_schedule.clients, &multi_schedule.episodes, &multi_schedule.wishes),
            "seed {seed}"
        );
    }
}

#[test]
fn seed_with_several_groups_is_deterministic() {
    let schedule = Schedule::generate(&three_group_options("raft"), 7);
    assert_eq!(run(&schedule).fingerprint, run(&schedule).fingerprint);
}
