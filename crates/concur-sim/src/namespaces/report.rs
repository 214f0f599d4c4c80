//! The core of `concur check --namespaces`: runs a sweep or replays a seed, and reports the result as text.

use crate::coverage::CoverageRow;
use crate::fault::Fault;
use crate::namespaces::faults::{CONTINUOUS_FAULTS, EPISODE_FAULTS};
use crate::namespaces::run::{QUORUM_LOST, run, run_traced};
use crate::report::{Report, replay_command, write_failures, write_totals};
use crate::schedule::Options;
use crate::simulator::Simulator;
use crate::sweep::{Progress, Sweep, SweepConfig, sweep_with};
use std::fmt::Write;

/// A sweep of at least this many seeds, with all faults, must cover every fault and transition.
const COVERING_SEEDS_MIN: u64 = 200;
const TRANSITIONS: [&str; 19] = [
    "node joined",
    "node removed",
    "directory's voters changed",
    "namespace created",
    "move planned",
    "member added",
    "member replaced",
    "member removed",
    "snapshot installed",
    "voter rebuilt",
    "rule changed",
    "mislabelled member added",
    "copy erased",
    "files scrubbed",
    "scrub interrupted",
    "leaver added again",
    "namespace removed",
    "name used again",
    "name used again while a node has the old copy",
];

/// Runs a sweep, and reports its coverage and its failures.
pub fn report(config: &SweepConfig, progress: impl FnMut(Progress)) -> Report {
    let sweep = sweep(config, progress);
    let has_all_faults = Fault::ALL.iter().all(|fault| config.options.faults.contains(fault));
    let least = u64::from(has_all_faults && sweep.coverage.seeds >= COVERING_SEEDS_MIN);
    let row = |name, least| CoverageRow { name, seeds: sweep.coverage.met.get(name).copied().unwrap_or(0), least };
    let names = CONTINUOUS_FAULTS.into_iter().chain(EPISODE_FAULTS).map(Fault::name).chain(TRANSITIONS);
    let rows: Vec<_> = names.map(|name| row(name, least)).chain([row(QUORUM_LOST, 0)]).collect();
    let mut text = format!("coverage: in how many of {} seeds\n", sweep.coverage.seeds);
    for row in &rows {
        let _ = writeln!(text, "{row}");
    }
    write_totals(&mut text, config, &sweep);
    write_failures(&mut text, &sweep);
    Report::conclude(sweep, rows.iter().any(|row| row.seeds < row.least), text)
}

/// Runs one seed, and reports its faults, requests and changes in order.
pub fn report_seed(options: &Options, seed: u64) -> Report {
    let sweep = sweep(&SweepConfig { threads: 1, twice_every: 1, ..SweepConfig::new(options.clone(), seed, 1) }, |_| {});
    let mut text = run_traced(options, seed, true).1.join("\n");
    let _ = writeln!(text, "\ncovered: {}", sweep.coverage.met.keys().copied().collect::<Vec<_>>().join(", "));
    write_failures(&mut text, &sweep);
    Report::conclude(sweep, false, text)
}

fn sweep(config: &SweepConfig, progress: impl FnMut(Progress)) -> Sweep {
    let replay = |seed| replay_command(Simulator::STORE, &config.options, seed) + " --namespaces";
    sweep_with(config, &|seed| run(&config.options, seed), &replay, progress)
}
