//! The conformance suite explains its failures, and runs of whole replicas take the paths that a node takes.

use crate::seed_search::{assert_valid_and_covers, options, run_seed};
use concur_base::{
    Boot, Context, Corrupt, Input, Inspection, Instance, Protocol, QuorumRule, QuorumSystem, ReplicaId, ReplicaSet, Traits, Urgent, Value,
    wire_struct,
};
use concur_simulator::examination::ConformanceSuite;
use concur_simulator::search::{SearchCase, search, write_submission};
use concur_simulator::{Options, Report, Schedule};

/// Decides each value at once, without asking any peer. Its quorums need every voter.
#[derive(Debug, Clone, Hash)]
struct Hasty {
    next_slot: u64,
}

#[derive(Debug, Clone, Hash)]
struct Proposal {
    value: Value,
}

wire_struct!(Proposal { value });

impl Urgent for Proposal {}

impl Protocol for Hasty {
    type Message = Proposal;
    type Record = Proposal;
    type Timer = u8;
    type Order = ();

    const TRAITS: Traits = Traits { name: "hasty", transitions: &[], ..<concur_decision::paxos::Paxos as Protocol>::TRAITS };

    fn quorums(voters: ReplicaSet) -> QuorumSystem {
        QuorumSystem { voters, rule: QuorumRule::Counts { prepare: 1, accept: voters.len(), fast: voters.len() } }
    }

    fn recover(_: Boot<Self>, _: &mut Context<Self>) -> Result<Self, Corrupt> {
        Ok(Self { next_slot: 0 })
    }

    fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>) {
        if let Input::Submit(value) = input {
            cx.send(cx.config.others(), Proposal { value: value.clone() });
            cx.decide(Instance::slot(self.next_slot), value, ());
            self.next_slot += 1;
        }
    }

    fn checkpoint(&self) -> Vec<Proposal> {
        Vec::new()
    }

    fn inspect(&self) -> Inspection {
        Inspection { role: "replica", ..Inspection::default() }
    }
}

/// Only r0 decides. The others send their values to all peers, which ignore them or panic.
#[derive(Debug, Clone, Hash)]
struct Central<const PANICS: bool>;

impl<const PANICS: bool> Protocol for Central<PANICS> {
    type Message = Proposal;
    type Record = Proposal;
    type Timer = u8;
    type Order = ();

    const TRAITS: Traits = Traits { name: "central", ..Hasty::TRAITS };

    fn recover(_: Boot<Self>, _: &mut Context<Self>) -> Result<Self, Corrupt> {
        Ok(Self)
    }

    fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>) {
        match input {
            Input::Submit(value) if cx.config.me == ReplicaId(0) => cx.decide(Instance::slot(0), value, ()),
            Input::Submit(value) => cx.send(cx.config.others(), Proposal { value }),
            Input::Receive { .. } if PANICS => panic!("applied 7 is out of range [0, 5]"),
            _ => {}
        }
    }

    fn checkpoint(&self) -> Vec<Proposal> {
        Vec::new()
    }

    fn inspect(&self) -> Inspection {
        Inspection { role: "replica", ..Inspection::default() }
    }
}

fn suite() -> ConformanceSuite<Hasty> {
    ConformanceSuite::new("hasty", "examination")
}

fn failure_of(test: fn(&ConformanceSuite<Hasty>)) -> String {
    report_of(|| test(&suite()))
}

fn report_of(test: impl FnOnce() + std::panic::UnwindSafe) -> String {
    let payload = std::panic::catch_unwind(test).expect_err("the protocol is wrong");
    *payload.downcast().expect("a failure is a text")
}

#[test]
fn violation_of_agreement_is_named_and_shown_by_any_test_that_meets_it() {
    for test in [ConformanceSuite::invariants, ConformanceSuite::adversarial_schedules, ConformanceSuite::wire] {
        let report = failure_of(test);
        assert!(report.starts_with("hasty failed: agreement") && report.contains("decide differently"), "{report}");
        assert!(report.matches(" decides 0.").count() >= 2, "the diagram shows both decisions: {report}");
        assert_fits_on_a_screen(&report);
    }
}

#[test]
fn other_failures_have_a_command_and_a_diagram() {
    let tests = [
        ConformanceSuite::liveness_within_its_bound,
        ConformanceSuite::restarts,
        ConformanceSuite::inspection,
        ConformanceSuite::latencies,
        ConformanceSuite::bounded_memory,
    ];
    for test in tests {
        assert_fits_on_a_screen(&failure_of(test));
    }
}

#[test]
fn stuck_group_shows_its_last_messages_and_suggests_tolerating_no_failure() {
    let report = report_of(|| ConformanceSuite::<Central<false>>::new("hasty", "examination").liveness_within_its_bound());
    assert!(report.starts_with("central failed: liveness") && report.contains("tolerates_failures = false"), "{report}");
    assert!(report.contains("r1→r2 Proposal{value=b1/1/1} (last of "), "{report}");
    assert_fits_on_a_screen(&report);
}

#[test]
fn panic_keeps_its_text_and_marks_its_replica() {
    let report = report_of(|| ConformanceSuite::<Central<true>>::new("hasty", "examination").liveness_within_its_bound());
    let words = report.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.starts_with("central failed: panic") && words.contains("applied 7 is out of range [0, 5]"), "{report}");
    assert!(report.contains("│ │ !  r2 panics"), "{report}");
}

#[test]
fn latency_failure_has_no_source_location() {
    let report = failure_of(ConformanceSuite::latencies);
    assert!(report.starts_with("hasty failed: latency") && !report.contains("panicked"), "{report}");
}

#[test]
fn search_names_the_rule_and_the_replicas() {
    let case = SearchCase::<Hasty> { submissions: vec![write_submission(0, 0), write_submission(1, 0)], ..SearchCase::default() };
    let counterexample = search(case, 1_000).unwrap_err();
    assert_eq!(counterexample.message, "agreement: 0.0 was decided as b0/1/0 by r0, but as b1/1/0 by r1");
    assert_eq!(counterexample.schedule[0], "r0 is asked to propose b0/1/0");
}

fn assert_fits_on_a_screen(report: &str) {
    assert!(report.contains("cargo test -p hasty") && report.contains('●'), "{report}");
    assert!(report.lines().count() <= 40 && !report.contains("b\""), "{report}");
    assert!(report.lines().all(|line| line.chars().count() <= 100 || line.contains("replay:")), "{report}");
}

#[test]
fn protocol_may_declare_that_it_tolerates_no_failure() {
    assert!(failure_of(ConformanceSuite::quorums).contains("tolerates_failures"));
    suite().tolerates_failures(false).quorums();
}

#[test]
fn regions_never_replace_a_protocols_own_quorums() {
    let begins_by_region = |options: &Options| (0..40).any(|seed| Schedule::generate(options, seed).has_quorums_by_region());
    let mut raft = options("raft");
    assert!(begins_by_region(&raft));

    raft.strategy.quorums = Hasty::quorums;
    assert!(!begins_by_region(&raft));
}

#[test]
fn check_of_a_seed_includes_adversarial_schedules() {
    // Whole replicas run as group 0, and the cores of a schedule as group 1.
    let mut strategy = options("raft").strategy;
    strategy.recover = |boot, start, effects| match start.config.group.0 {
        0 => (options("raft").strategy.recover)(boot, start, effects),
        _ => Err(Corrupt::new("it runs only in the first group")),
    };
    let report = Report::of_seed(&Options::new(strategy), 0);
    assert_eq!(report.exit_code, 1, "{}", report.text);
    assert!(report.text.contains("an adversarial schedule of seed 0"), "{}", report.text);
}

#[test]
fn replicas_get_overlapping_reads_shared_pieces_and_the_controls_of_a_driver() {
    let situations = ["strong reads overlapped at a member", "large value shared in pieces", "slowed down by the driver"];
    assert_valid_and_covers(run_seed, &options("raft"), 0, &situations);
}
