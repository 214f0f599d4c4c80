//! Finds the seeds whose runs reach a situation. Any change to a run's random numbers gives every seed a new meaning, so no test relies on one.

use concur_simulator::{Options, Outcome, Schedule, Verdict};

const SEEDS_MAX: u64 = 500;

pub(crate) fn options(strategy: &str) -> Options {
    Options::new(concur_decision::find(strategy).expect("the strategy is registered"))
}

/// Runs seeds until they have covered all situations, and asserts that each run is valid. `first` only shortens the search.
pub(crate) fn assert_valid_and_covers(run: fn(&Options, u64) -> Outcome, options: &Options, first: u64, situations: &[&str]) {
    let (name, mut uncovered) = (options.strategy.traits.name, situations.to_vec());
    for seed in first..first + SEEDS_MAX {
        let outcome = run(options, seed);
        assert_eq!(outcome.verdict, Verdict::Valid, "replay it in its mode with --strategy {name} --seed {seed}");
        uncovered.retain(|situation| !outcome.met.contains(situation));
        if uncovered.is_empty() {
            return println!("{name}: the search ended at seed {seed}");
        }
    }
    panic!("none of {SEEDS_MAX} seeds of {name} covers {uncovered:?}");
}

/// An ordinary run.
pub(crate) fn run_seed(options: &Options, seed: u64) -> Outcome {
    concur_simulator::run(&Schedule::generate(options, seed))
}
