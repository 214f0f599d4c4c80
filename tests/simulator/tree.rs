//! Trees with ZooKeeper clients.

use crate::seed_search::{assert_valid_and_covers, options};
use concur_simulations::tree;
use concur_simulator::Options;

const COMMON_SITUATIONS: &[&str] =
    &["read between pipelined writes", "event", "event from setWatches", "session resumed", "ephemeral node expired", "voter rebuilt"];

#[test]
fn zookeeper_guarantees_hold_under_faults() {
    assert_valid_and_covers(tree::run, &options("raft"), 0, COMMON_SITUATIONS);
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_zookeeper_guarantees_hold_under_faults() {
    for (first, &strategy) in (0..).step_by(64).zip(concur_decision::registry()) {
        assert_valid_and_covers(tree::run, &Options::new(strategy), first, COMMON_SITUATIONS);
    }
}

#[test]
fn single_seed_is_deterministic_and_reports_its_frames() {
    let report = tree::report_seed(&Options::new(concur_decision::registry()[0]), 1);
    assert_eq!(report.exit_code, 0, "{}", report.text);
    assert!(report.text.contains("→ Connect(None") && report.text.contains("← Reply("), "{}", report.text);
}
