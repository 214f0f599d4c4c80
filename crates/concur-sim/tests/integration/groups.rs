//! Several groups share machines, each with one log and one disk: every group keeps its promises, whatever the others do.

use concur_sim::{Options, Schedule, Sweeping, run, sweep};
use std::collections::BTreeSet;

/// Ten seeds of each of three protocols that have little in common.
const SEEDS: u64 = 10;

fn of_three_groups(name: &str) -> Options {
    let strategy = concur_decision::find(name).expect("it is registered");
    Options { replicas: Some(3), groups: 3, ..Options::new(strategy) }
}

#[test]
fn groups_that_share_a_log_keep_every_promise() {
    let mut met = BTreeSet::new();
    for name in ["raft", "epaxos", "mencius"] {
        let swept = sweep(&Sweeping { twice_every: 8, ..Sweeping::new(of_three_groups(name), 3_000_000, SEEDS) }, |_| {});
        assert!(swept.failures.is_empty(), "{:?}", swept.failures);
        met.extend(swept.coverage.met.into_keys());
    }
    for word in ["log checkpoint of a quiet group", "a group came to a machine that ran for others", "a lost disk votes again"] {
        assert!(met.contains(word), "no seed met this: {word}");
    }
}

#[test]
fn adding_a_group_does_not_change_how_the_first_is_drawn() {
    let several = of_three_groups("raft");
    let alone = Options { groups: 1, ..several.clone() };
    for seed in 0..20 {
        let (first, both) = (Schedule::draw(&alone, seed), Schedule::draw(&several, seed));
        assert!(first.others.is_empty());
        assert_eq!(both.others.len(), 2);
        assert_eq!((&first.clients, &first.episodes, &first.wishes), (&both.clients, &both.episodes, &both.wishes), "seed {seed}");
    }
}

#[test]
fn seed_with_several_groups_is_deterministic() {
    let schedule = Schedule::draw(&of_three_groups("raft"), 7);
    assert_eq!(run(&schedule).fingerprint, run(&schedule).fingerprint);
}
