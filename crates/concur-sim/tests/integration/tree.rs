//! Trees with ZooKeeper clients.

use concur_sim::{Options, SweepConfig, tree};

#[test]
fn zookeeper_guarantees_hold_under_faults_with_every_strategy() {
    for (start, &strategy) in (0..).step_by(64).zip(concur_decision::registry()) {
        let mut uncovered =
            vec!["read between pipelined writes", "event", "event from setWatches", "session resumed", "ephemeral node expired"];
        // Eight seeds at a time, until they have covered every situation.
        for first in (start..start + 64).step_by(8) {
            let report = tree::report(&SweepConfig { threads: 1, ..SweepConfig::new(Options::new(strategy), first, 8) }, |_| {});
            assert_eq!(report.exit_code, 0, "{}", report.text);
            uncovered.retain(|situation| !report.sweep.coverage.met.contains_key(situation));
            if uncovered.is_empty() {
                break;
            }
        }
        assert!(uncovered.is_empty(), "no seed of {} covers {uncovered:?}", strategy.traits.name);
    }
}

#[test]
fn single_seed_is_deterministic_and_reports_its_frames() {
    let report = tree::report_seed(&Options::new(concur_decision::registry()[0]), 1);
    assert_eq!(report.exit_code, 0, "{}", report.text);
    assert!(report.text.contains("→ Connect(None") && report.text.contains("← Reply("), "{}", report.text);
}

#[test]
fn session_of_a_paused_client_may_expire_while_it_reads_old_frames() {
    let report = tree::report_seed(&Options::new(concur_decision::find("mencius").unwrap()), 246);
    assert_eq!(report.exit_code, 0, "{}", report.text);
}
