//! The core of `cargo xtask check --namespaces`: runs a sweep or replays a seed, and reports the result as text.

use crate::namespaces::faults::{CONTINUOUS_FAULTS, EPISODE_FAULTS};
use crate::namespaces::run::{QUORUM_LOST, generate, run_script};
use crate::suite::Suite;
use concur_simulator::{Options, Outcome, Progress, Report, SweepConfig};

pub(crate) const SUITE: Suite = Suite {
    flag: "--namespaces",
    generate,
    run: run_script,
    covering_seeds_min: 200,
    has_disks: true,
    continuous_faults: &CONTINUOUS_FAULTS,
    episode_faults: &EPISODE_FAULTS,
    situations: &[
        "node joined",
        "node removed",
        "new node announced",
        "lost disk announced",
        "retired node removed",
        "retiring node listed again",
        "directory's voters changed",
        "namespace created",
        "store written",
        "tree written",
        "move planned",
        "target replaced during a move",
        "member added",
        "member replaced",
        "member removed",
        "snapshot installed",
        "voter rebuilt",
        "rule changed",
        "placement withdrawn",
        "mislabelled member added",
        "copy erased",
        "files scrubbed",
        "scrub interrupted",
        "leaver added again",
        "namespace removed",
        "name used again",
        "name used again while a node has the old copy",
    ],
    rare_situations: &[
        "removal withdrawn",
        "removed during creation",
        "all other members unknown",
        "forgotten node still a member",
        "joined while listed as a voter",
        "unregistered disk listed after leaving",
        "move reverted behind a change",
        "ended membership rejected",
        QUORUM_LOST,
    ],
};

/// Runs one seed. Of the options, the strategy, the ordering and the faults apply.
pub fn run(options: &Options, seed: u64) -> Outcome {
    SUITE.run_seed(options, seed)
}

/// Runs a sweep, and reports its coverage and its failures. The first failure is shrunk.
pub fn report(config: &SweepConfig, progress: impl FnMut(Progress)) -> Report {
    SUITE.report(config, progress)
}

/// Runs one seed, and reports its faults, requests and changes in order.
pub fn report_seed(options: &Options, seed: u64) -> Report {
    SUITE.report_seed(options, seed)
}
