//! The core of `cargo xtask check --tree`: runs a sweep or replays a seed, and reports the result as text.

use crate::suite::Suite;
use crate::tree::faults::{CONTINUOUS_FAULTS, EPISODE_FAULTS};
use crate::tree::run::{generate, run_script};
use concur_simulator::{Options, Outcome, Progress, Report, SweepConfig};

pub(crate) const SUITE: Suite = Suite {
    flag: "--tree",
    generate,
    run: run_script,
    covering_seeds_min: 1000,
    has_disks: true,
    continuous_faults: &CONTINUOUS_FAULTS,
    episode_faults: &EPISODE_FAULTS,
    situations: &[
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
        "voter rebuilt",
        "restore behind a client",
        "session revoked by a restore",
        "second restore",
    ],
    rare_situations: &[],
};

/// Runs one seed. Of the options, the strategy and the faults apply.
pub fn run(options: &Options, seed: u64) -> Outcome {
    SUITE.run_seed(options, seed)
}

/// Runs a sweep, and reports its coverage and its failures. The first failure is shrunk.
pub fn report(config: &SweepConfig, progress: impl FnMut(Progress)) -> Report {
    SUITE.report(config, progress)
}

/// Runs one seed, and reports its faults, requests and responses in order.
pub fn report_seed(options: &Options, seed: u64) -> Report {
    SUITE.report_seed(options, seed)
}
