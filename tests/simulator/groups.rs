//! Several groups share each machine's log and disk. Every group's invariants hold regardless of the other groups.

use crate::seed_search::{assert_valid_and_covers, options, run_seed};
use concur_simulator::{Options, Schedule, run};

fn three_group_options(name: &str) -> Options {
    Options { replicas: Some(3), groups: 3, ..options(name) }
}

sample_and_matrix!(invariants_hold_for_groups_that_share_a_log, ["raft", "epaxos", "mencius"].into_iter().map(three_group_options));
fn invariants_hold_for_groups_that_share_a_log(all_options: impl Iterator<Item = Options>) {
    let situations = ["log checkpoint of a quiet group", "a group came to a machine that ran for others", "rebuilt member is a voter"];
    all_options.for_each(|options| assert_valid_and_covers(run_seed, &options, 3_000_000, &situations));
}

sample_and_matrix!(groups_sleep_and_wake_under_faults, concur_decision::registry().iter().copied().map(Options::new));
fn groups_sleep_and_wake_under_faults(all_options: impl Iterator<Item = Options>) {
    let situations = ["group fell asleep", "woke", "a member failed or returned during sleep"];
    all_options.for_each(|options| assert_valid_and_covers(run_seed, &options, 2, &situations));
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
