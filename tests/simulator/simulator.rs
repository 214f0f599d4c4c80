//! Runs are deterministic, and the simulator catches a broken protocol, shrinks the failing run and replays it.

use crate::SHRINK_BUDGET;
use crate::seed_search::{assert_valid_and_covers, options, run_seed};
use concur_base::{
    Boot, CommitPath, Context, Corrupt, Family, Floor, Frontier, Input, Inspection, Instance, Ordering, Protocol, Strategy, Traits, Urgent,
    Value, wire_enum,
};
use concur_simulations::CheckMode;
use concur_simulator::kind::StoreKind;
use concur_simulator::{Fault, Options, Report, Schedule, ShrinkBudget, Simulator, SweepConfig, Verdict, run, run_traced, shrink, sweep};
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

fn short_sweep(options: Options, seeds: u64) -> concur_simulator::Sweep {
    let mut config = SweepConfig::new(options, 1_000_000, seeds);
    config.twice_every = 8;
    sweep(&config, |_| {})
}

/// The conformance suite repeats runs of every strategy.
#[test]
fn same_seed_gives_same_trace() {
    let (options, schedule) = (options("raft"), Schedule::generate(&options("raft"), 7));
    assert_eq!(run_traced(&schedule).0.fingerprint, run_seed(&options, 7).fingerprint, "tracing does not change a run");
    assert_ne!(run_seed(&options, 7).fingerprint, run_seed(&options, 8).fingerprint);
}

/// A joining replica that is removed before its first snapshot reports the start of its epoch, where another may have stopped.
#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_replica_without_a_state_is_not_compared() {
    let options = Options { replicas: Some(3), faults: Fault::parse("change,observer,slow-engine").unwrap(), ..options("raft") };
    assert_valid_and_covers(run_seed, &options, 0, &["replica without a state at the end"]);
}

#[test]
fn old_copy_never_starts_as_a_quorum_by_itself() {
    let faults = Fault::parse("old-copy,recent-copy,slow-engine,switch,change").expect("the fault names are valid");
    let options = Options { replicas: Some(3), faults, ..options("mencius") };
    assert_valid_and_covers(run_seed, &options, 70, &["disk of a sole quorum not copied"]);
}

#[test]
fn check_takes_values_in_both_forms_and_rejects_unknown_flags() {
    let check = |line: &str| concur_simulator::check(options("raft"), line.split(' ').map(str::to_owned));
    assert_eq!(check("--seed=5 --faults none --replicas=3 --nocapture --test-threads=1 --color never -q filter"), ExitCode::SUCCESS);
    for line in ["--sed 5", "--seed", "--seed=x", "--seed=5 --seeds=2", "--tree"] {
        assert_eq!(check(line), ExitCode::from(64), "{line}");
    }
}

#[test]
fn check_of_a_mode_rejects_other_modes_and_flags_that_do_not_apply() {
    let lines = [
        "--tree=yes",
        "--tree --namespaces",
        "--tree --disasters",
        "--apply --tree",
        "--tree --order total",
        "--namespaces --replicas 3",
        "--overload --groups 2",
        "--two-regions --strategy epaxos",
        "--tree --out replay.html",
        "--tree --seed 1 --out",
    ];
    for line in lines {
        assert_eq!(concur_simulations::check(line.split(' ').map(str::to_owned)), ExitCode::from(64), "{line}");
    }
}

#[test]
fn check_of_a_mode_writes_the_replay_of_a_seed() {
    let file = format!("{}/collections-{}.html", env!("CARGO_TARGET_TMPDIR"), std::process::id());
    let args = ["--collections", "--seed", "1", "--faults", "none", "--out", &file];
    assert_eq!(concur_simulations::check(args.map(str::to_owned)), ExitCode::SUCCESS);
    assert!(std::fs::read_to_string(&file).unwrap().contains("seed 1"));
    std::fs::remove_file(file).unwrap();
}

#[test]
fn failing_runs_of_namespaces_and_trees_are_shrunk() {
    let mut strategy = options("raft").strategy;
    strategy.recover = |boot, start, effects| match boot.records.is_empty() {
        true => (options("raft").strategy.recover)(boot, start, effects),
        false => Err(Corrupt::new("it cannot restart")),
    };
    let options = Options { faults: vec![Fault::PowerLossAll, Fault::Loss], ..Options::new(strategy) };
    for (mode, flag) in [(CheckMode::Namespaces, "--namespaces"), (CheckMode::Tree, "--tree")] {
        let config = SweepConfig { threads: 1, failures_max: 1, shrink_budget: SHRINK_BUDGET, ..SweepConfig::new(options.clone(), 0, 100) };
        let report = mode.report(&config, |_| {});
        let (_, shrunk) = report.text.split_once(" shrunk in ").expect("a run restarts its nodes");
        assert!(shrunk.contains(" 0 turns") && shrunk.matches("begins: ").count() == 1, "{}", report.text);
        assert_eq!(report.exit_code, 1);
        assert_fits_on_a_screen(&report.text);
        let replay_command = &report.sweep.failures[0].replay;
        assert!(replay_command.starts_with(&format!("cargo xtask check {flag} --strategy raft --seed ")), "{replay_command}");
    }
}

#[test]
fn failure_in_every_mode_fits_on_a_screen() {
    let mut strategy = options("raft").strategy;
    strategy.recover = |_, _, _| Err(Corrupt::new("it cannot start"));
    let config = SweepConfig { threads: 1, shrink_budget: ShrinkBudget::Runs(2), ..SweepConfig::new(Options::new(strategy), 0, 2) };

    // The runs of a growth have no protocol that could fail.
    let reports = CheckMode::ALL.into_iter().filter(|mode| *mode != CheckMode::Growth).map(|mode| mode.report(&config, |_| {}));
    for report in reports.chain([Report::of(&config, |_| {})]) {
        let (text, first) = (&report.text, &report.sweep.failures[0]);
        assert!(text.starts_with(&format!("raft failed: {}\n", first.to_violation().kind)), "{text}");
        assert!(text.contains(&format!("  replay: {}\n", first.replay)), "{text}");
        assert!(text.ends_with("2 of 2 seeds failed, such as 1\nviolated\n"), "{text}");
        assert_fits_on_a_screen(text);
    }
}

#[test]
fn replay_of_a_failure_ends_with_the_screen_of_its_sweep() {
    let options = Options { faults: Vec::new(), replicas: Some(3), ..Options::new(Strategy::of::<NoQuorum>()) };
    let swept = Report::of(&SweepConfig { shrink_budget: SHRINK_BUDGET, ..SweepConfig::new(options.clone(), 0, 1) }, |_| {});
    assert!(swept.text.matches(" decides 0.").count() >= 2, "the diagram shows both decisions: {}", swept.text);
    assert_fits_on_a_screen(&swept.text);

    let replayed = Report::of_seed(&options, 0);
    let (details, screen) = replayed.text.split_once("hasty failed: ").expect("the seed fails");
    assert!(details.contains("the shrunk run:") && details.contains("client c0"), "{details}");
    assert_fits_on_a_screen(screen);
}

fn assert_fits_on_a_screen(text: &str) {
    assert!(text.lines().count() <= 40, "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 100 || line.contains("replay:")), "{text}");
}

#[test]
fn protocol_without_quorums_is_caught_and_shrunk() {
    let options = Options { faults: Vec::new(), replicas: Some(3), ..Options::new(Strategy::of::<NoQuorum>()) };
    let result = short_sweep(options.clone(), 4);
    assert_eq!(result.failures.len(), 4, "in every seed two replicas decide at once");
    let seed = result.failures[0].seed;
    let replay_command = format!("concur_sim::check of hasty, with the flags --seed {seed} --replicas 3 --faults none");
    assert_eq!(result.failures[0].replay, replay_command, "the CLI does not know this protocol");

    let schedule = Schedule::generate(&options, seed);
    let shrink_result = Simulator::new(&StoreKind).shrink_within(&schedule, SHRINK_BUDGET).expect("the schedule fails");
    assert!(shrink_result.schedule.operation_count() <= 6, "{}", shrink_result.schedule);
    let (Verdict::Violated(original_violation), Verdict::Violated(shrunk_violation)) =
        (run(&schedule).verdict, shrink_result.outcome.verdict)
    else {
        panic!("both runs have a violation")
    };
    assert_eq!(original_violation.kind, shrunk_violation.kind);
    assert!(shrink_result.trace.render_diagram(3, 100).contains("executed 0.0"), "{}", shrink_result.trace.render_diagram(3, 100));
}

#[test]
fn shrinking_stops_when_its_budget_is_spent() {
    let options = Options { faults: Vec::new(), replicas: Some(3), ..Options::new(Strategy::of::<NoQuorum>()) };
    let schedule = Schedule::generate(&options, 1_000_000);

    let after_three_runs = Simulator::new(&StoreKind).shrink_within(&schedule, ShrinkBudget::Runs(3)).expect("the schedule fails");
    assert_eq!(after_three_runs.runs, 3);

    let without_time = shrink(&schedule, Duration::ZERO).expect("the schedule fails");
    assert_eq!(without_time.runs, 1);
    assert_eq!(without_time.schedule.operation_count(), schedule.operation_count());
}

#[test]
fn member_that_serves_no_write_is_caught_although_every_client_finishes() {
    let mut strategy = options("paxos").strategy;
    strategy.recover = |boot, start, effects| {
        let (now, me) = (start.now, start.config.me);
        let mut protocol = (options("paxos").strategy.recover)(boot, start, effects)?;
        if me.0 == 2 {
            // It still votes, but rejects every proposal.
            protocol.step(now, concur_base::AnyInput::Leave, effects);
        }
        Ok(protocol)
    };
    let mut schedule = Schedule::generate(&Options { faults: Vec::new(), replicas: Some(3), ..Options::new(strategy) }, 0);
    schedule.clients.iter_mut().for_each(|client| (client.home.0, client.moves) = (0, false));

    let Verdict::Violated(violation) = run(&schedule).verdict else { panic!("the starved member was not noticed") };
    assert!(violation.to_string().contains("r2 has not served"), "{violation}");
}

#[test]
fn generated_schedules_meet_the_minimum_requirements() {
    let options = Options::new(concur_decision::registry()[0]);
    for seed in 0..200 {
        let schedule = Schedule::generate(&options, seed);
        let mut kinds: Vec<Fault> = schedule.episodes.iter().map(|episode| episode.fault).collect();
        kinds.sort_unstable();
        kinds.dedup();
        assert!((3..=7).contains(&schedule.replicas));
        assert!(schedule.operation_count() >= 200, "seed {seed} has {} operations", schedule.operation_count());
        assert!(kinds.len() >= 3, "seed {seed} has {kinds:?}");
        assert!(schedule.clients.len() >= 3);
    }
}

/// A broken protocol that decides each submission in its next free slot without a quorum, and notifies the others afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct NoQuorum {
    slots: BTreeMap<u64, Value>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Message {
    Decided { number: u64, value: Value },
}
wire_enum!(Message { 0 => Decided { number, value } });
impl Urgent for Message {}

impl NoQuorum {
    fn decide(&mut self, number: u64, value: Value, cx: &mut Context<Self>) {
        self.slots.entry(number).or_insert_with(|| value.clone());
        cx.persist(Message::Decided { number, value: value.clone() });
        cx.decide(Instance::slot(number), value, ());
    }

    fn next_slot(&self) -> u64 {
        self.slots.last_key_value().map_or(0, |(number, _)| number + 1)
    }
}

impl Protocol for NoQuorum {
    type Message = Message;
    type Record = Message;
    type Timer = ();
    type Order = ();
    const TRAITS: Traits = Traits {
        name: "hasty",
        title: "Hasty",
        paper: "none",
        family: Family::Classic,
        order: Ordering::Total,
        floor: Floor::Local,
        has_leader: false,
        one_ballot: false,
        delay: CommitPath::Turns,
        delays: "none",
        quorums: "none",
        reads: "local state",
        choose: "never",
        avoid: "always",
        transitions: &[],
    };

    fn recover(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        let mut protocol = Self { slots: BTreeMap::new() };
        for Message::Decided { number, value } in boot.records {
            protocol.decide(number, value, cx);
        }
        Ok(protocol)
    }

    fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>) {
        match input {
            Input::Submit(value) => {
                let number = self.next_slot();
                self.decide(number, value.clone(), cx);
                cx.send(cx.config.others(), Message::Decided { number, value });
            }
            Input::Receive { message: Message::Decided { number, value }, .. } => self.decide(number, value, cx),
            Input::Read { id, .. } => cx.read_at(id, Frontier::start(cx.config.epoch)),
            _ => {}
        }
    }

    fn checkpoint(&self) -> Vec<Message> {
        self.slots.iter().map(|(&number, value)| Message::Decided { number, value: value.clone() }).collect()
    }

    fn inspect(&self) -> Inspection {
        Inspection { role: "replica", ..Inspection::default() }
    }
}
