//! The core of `concur check --tree`: runs a sweep or replays a seed, and reports the result as text.

use crate::coverage::CoverageRow;
use crate::fault::Fault;
use crate::report::{Report, replay_command, write_failures, write_totals};
use crate::schedule::Options;
use crate::simulator::Simulator;
use crate::sweep::{Progress, Sweep, SweepConfig, sweep_with};
use crate::tree::faults::{CONTINUOUS_FAULTS, EPISODE_FAULTS};
use crate::tree::run::{run, run_traced};
use std::fmt::Write;

/// A sweep of at least this many seeds, with all faults, must cover every fault and situation.
const COVERING_SEEDS_MIN: u64 = 1000;
const SITUATIONS: [&str; 39] = [
    "read between pipelined writes",
    "stale local read",
    "sync",
    "multi",
    "multi rolled back",
    "sequential node",
    "container removed",
    "denied by an ACL",
    "lock acquired",
    "event",
    "event from setWatches",
    "event withheld by an ACL",
    "recursive watch set again",
    "reading paused",
    "queue of commands full",
    "refusal inside a pipeline",
    "command timed out",
    "write applied after its connection closed",
    "command behind a gap rejected",
    "command of an old connection rejected",
    "command of an ended session rejected",
    "client gave up",
    "client of an observer",
    "session resumed",
    "idle sessions kept",
    "session closed",
    "session expired",
    "ephemeral node expired",
    "client told of its expiry",
    "closed: session moved",
    "closed: no renewal",
    "closed: command refused",
    "closed: snapshot installed",
    "snapshot installed",
    "strategy switched",
    "voters changed",
    "restore behind a client",
    "session revoked by a restore",
    "second restore",
];

/// Runs a sweep, and reports its coverage and its failures.
pub fn report(config: &SweepConfig, progress: impl FnMut(Progress)) -> Report {
    let sweep = sweep(config, progress);
    let has_all_faults = Fault::ALL.iter().all(|fault| config.options.faults.contains(fault));
    let least = u64::from(has_all_faults && sweep.coverage.seeds >= COVERING_SEEDS_MIN);
    let names = CONTINUOUS_FAULTS.into_iter().chain(EPISODE_FAULTS).map(Fault::name).chain(SITUATIONS);
    let rows: Vec<_> = names.map(|name| CoverageRow { name, seeds: sweep.coverage.met.get(name).copied().unwrap_or(0), least }).collect();
    let mut text = format!("coverage: in how many of {} seeds\n", sweep.coverage.seeds);
    for row in &rows {
        let _ = writeln!(text, "{row}");
    }
    write_totals(&mut text, config, &sweep);
    write_failures(&mut text, &sweep);
    Report::conclude(sweep, rows.iter().any(|row| row.seeds < row.least), text)
}

/// Runs one seed, and reports its faults, requests and responses in order.
pub fn report_seed(options: &Options, seed: u64) -> Report {
    let sweep = sweep(&SweepConfig { threads: 1, twice_every: 1, ..SweepConfig::new(options.clone(), seed, 1) }, |_| {});
    let mut text = run_traced(options, seed, true).1.join("\n");
    let _ = writeln!(text, "\ncovered: {}", sweep.coverage.met.keys().copied().collect::<Vec<_>>().join(", "));
    write_failures(&mut text, &sweep);
    Report::conclude(sweep, false, text)
}

fn sweep(config: &SweepConfig, progress: impl FnMut(Progress)) -> Sweep {
    let replay = |seed| replay_command(Simulator::STORE, &config.options, seed) + " --tree";
    sweep_with(config, &|seed| run(&config.options, seed), &replay, progress)
}
