//! Replays and lessons, checked through the pages that they produce. `tests/browser/check_replay.py` tests the player.

mod playground;

use bytes::Bytes;
use concur_base::{AnyEffect, AnyInput, AnyProtocol, Frontier, Inspection, Level, Strategy, Ticket, Time, Traits};
use concur_decision::registry;
use concur_replay::{CustomScript, Lesson, Limits, Replay, Request, Step, course};
use concur_simulations::{CheckMode, namespaces, tree};
use concur_simulator::{Fault, ObservationKind, Operation, Options, Schedule, Verdict};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

static COURSE: LazyLock<Vec<Lesson>> = LazyLock::new(|| course(registry()).unwrap());

fn embedded_data(html: &str) -> Value {
    let (_, rest) = html.split_once("id=\"run\">").unwrap();
    serde_json::from_str(rest.split_once("</script>").unwrap().0).unwrap()
}

fn lesson(file_name: &str) -> &'static Lesson {
    COURSE.iter().find(|lesson| lesson.file_name == file_name).unwrap_or_else(|| panic!("there is no {file_name}"))
}

fn small_schedule(strategy: Strategy, seed: u64) -> Schedule {
    let faults = vec![Fault::Kill, Fault::Split, Fault::Loss];
    Schedule::generate(&Options { replicas: Some(3), faults, ..Options::new(strategy) }, seed)
}

/// A run of a protocol that ignores its log when it restarts.
fn failing_schedule() -> Schedule {
    let loses_log_on_restart = Strategy {
        recover: |mut boot, start, effects| {
            boot.records.clear();
            (registry()[0].recover)(boot, start, effects)
        },
        ..registry()[0]
    };
    let is_failing = |schedule: &Schedule| matches!(concur_simulator::run(schedule).verdict, Verdict::Violated(_));
    (0..100).map(|seed| small_schedule(loses_log_on_restart, seed)).find(is_failing).unwrap()
}

/// A protocol that serves linearizable reads without a read index.
struct StaleReads(Box<dyn AnyProtocol>);

impl AnyProtocol for StaleReads {
    fn step(&mut self, now: Time, input: AnyInput, out: &mut Vec<AnyEffect>) {
        match input {
            AnyInput::Read { id, .. } => out.push(AnyEffect::ReadAt { id, frontier: Frontier::default() }),
            other => self.0.step(now, other, out),
        }
    }
    fn wake_at(&self) -> Option<Time> {
        self.0.wake_at()
    }
    fn checkpoint(&self) -> Vec<Bytes> {
        self.0.checkpoint()
    }
    fn inspect(&self) -> Inspection {
        self.0.inspect()
    }
    fn persisted(&self) -> Ticket {
        self.0.persisted()
    }
}

#[test]
fn namespaces_and_trees_have_pages_of_their_unrecorded_runs() {
    let options = Options::new(registry()[0]);
    let runs = [(CheckMode::Namespaces, namespaces::run(&options, 1), "default#0"), (CheckMode::Tree, tree::run(&options, 1), "")];
    for (mode, unrecorded, title) in runs {
        let replay = mode.replay(&options, 1);
        assert_eq!((replay.outcome.fingerprint, replay.outcome.verdict), (unrecorded.fingerprint, Verdict::Valid));
        assert_eq!(embedded_data(&replay.html)["settings"]["panels"][0]["title"], title);
    }
}

#[test]
fn kind_of_message_has_its_colour_in_every_run() {
    for (strategy, seed) in [(registry()[0], 1), (registry()[0], 2), (registry()[1], 1)] {
        let data = embedded_data(&Replay::record(&small_schedule(strategy, seed)).html);
        let sent_rows = Vec::from_iter(data["rows"].as_array().unwrap().iter().filter(|row| row[0] == 0));
        assert!(!sent_rows.is_empty());
        for row in sent_rows {
            let kind = data["strings"][row[5].as_u64().unwrap() as usize].as_str().unwrap();
            let (light, dark) = concur_charts::message_colours(kind);
            assert_eq!(data["settings"]["colors"][kind], format!("light-dark({light}, {dark})"), "{kind}");
        }
    }
}

/// `concur-charts` does not depend on the protocols, so it lists them itself.
#[test]
fn built_in_strategies_have_their_own_colours_by_name_and_by_title() {
    let colour_of = |name: &str| concur_charts::Palette::default().class(name);
    let spare_colours = BTreeSet::from_iter(('a'..='z').map(|letter| colour_of(&format!("own{letter}"))));
    let mut colours = BTreeSet::new();
    // A new protocol may do with a spare colour.
    for strategy in concur_decision::all_strategies().iter().filter(|strategy| !spare_colours.contains(&colour_of(strategy.traits.name))) {
        let colour = colour_of(strategy.traits.name);
        assert_eq!(colour_of(strategy.traits.title), colour, "{}", strategy.traits.name);
        assert!(colours.insert(colour), "{}", strategy.traits.name);
    }
    assert_eq!(colours.len(), 10, "see concur-charts/data/protocol_colours.txt");
}

#[test]
fn recording_does_not_change_a_run() {
    assert_recording_changes_nothing(&registry()[..2]);
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_recording_does_not_change_a_run() {
    assert_recording_changes_nothing(registry());
}

fn assert_recording_changes_nothing(strategies: &[Strategy]) {
    for (seed, &strategy) in (0..).zip(strategies) {
        let schedule = Schedule::generate(&Options { groups: 1 + seed as usize % 2, ..Options::new(strategy) }, seed);
        let mut in_flight = BTreeSet::new();
        let recorded = concur_simulator::record(&schedule, |observation| match observation.kind {
            ObservationKind::Sent { id, delay: Some(_), .. } => assert!(in_flight.insert(id)),
            ObservationKind::Arrived { id, .. } => assert!(in_flight.remove(&id), "message {id} arrives once, after it was sent"),
            _ => {}
        });
        let (recorded, unrecorded) = (recorded.outcome, concur_simulator::run(&schedule));
        assert_eq!(
            (recorded.fingerprint, recorded.events, recorded.verdict),
            (unrecorded.fingerprint, unrecorded.events, unrecorded.verdict)
        );
    }
}

#[test]
fn same_seed_gives_same_page() {
    let schedule = small_schedule(registry()[0], 1);
    let replay = Replay::record(&schedule);
    assert!(replay.html == Replay::record(&schedule).html);
    assert_eq!((replay.shown_steps, replay.opening_step), (1..replay.step_count + 1, 0));
    assert_eq!(embedded_data(&replay.html)["rows"].as_array().unwrap().len() as u64, replay.step_count);
    assert!(!replay.html.contains("too long for one page"));
}

#[test]
fn failing_run_opens_at_its_violation() {
    let replay = Replay::record_within(&failing_schedule(), Limits { steps_max: 100, ..Limits::default() });
    let Verdict::Violated(violation) = &replay.outcome.verdict else { panic!("the run is valid") };
    assert!(replay.html.contains(&format!("Violation ({})", violation.kind)) && replay.html.contains("around the violation"));
    assert_eq!((replay.opening_step, replay.shown_steps), (replay.step_count, replay.step_count - 99..replay.step_count + 1));
    assert_eq!(embedded_data(&replay.html)["settings"]["opening"], replay.step_count);
}

#[test]
fn violation_in_a_history_opens_at_its_operation_inside_the_window() {
    let recover = |boot, start, effects: &mut _| Ok(Box::new(StaleReads((registry()[0].recover)(boot, start, effects)?)) as _);
    let schedules = (0..100).map(|seed| small_schedule(Strategy { recover, ..registry()[0] }, seed));
    let is_failing = |schedule: &Schedule| matches!(concur_simulator::run(schedule).verdict, Verdict::Violated(violation) if violation.kind == "linearizability");
    let replay = Replay::record_within(&schedules.into_iter().find(is_failing).unwrap(), Limits { steps_max: 100, ..Limits::default() });
    assert!(replay.html.contains("opens at the last event of operation c"));
    assert!(replay.shown_steps.contains(&replay.opening_step) && replay.shown_steps.end < replay.step_count, "{:?}", replay.shown_steps);
    let data = embedded_data(&replay.html);
    let row = data["settings"]["context"].as_u64().unwrap() + replay.opening_step - replay.shown_steps.start;
    assert_eq!(data["rows"][row as usize][0], 7, "the step is a reply");
}

#[test]
fn long_run_is_cut_to_its_end_and_keeps_the_initial_state() {
    let replay = Replay::record_within(&small_schedule(registry()[0], 1), Limits { bytes_max: 80_000, ..Limits::default() });
    assert!(replay.html.len() < 80_000 && replay.html.contains("too long for one page"));
    assert!(replay.shown_steps.start > 1 && replay.shown_steps.end == replay.step_count + 1, "{:?}", replay.shown_steps);
    let data = embedded_data(&replay.html);
    let context = &data["rows"].as_array().unwrap()[..data["settings"]["context"].as_u64().unwrap() as usize];
    assert_eq!(context.iter().filter(|row| row[0] == 2).count(), 3, "one state for each replica");
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_hundred_thousand_events_fit_without_a_window() {
    let mut schedule = Schedule::generate(&Options { replicas: Some(5), faults: Vec::new(), ..Options::new(registry()[0]) }, 1);
    // An operation causes about 25 events at five replicas.
    let repeat_count = 4_000_usize.div_ceil(schedule.operation_count());
    for client in &mut schedule.clients {
        let operations = client.operations.repeat(repeat_count).into_iter().zip(0..);
        client.operations = operations.map(|(operation, number)| Operation { number, ..operation }).collect();
    }
    schedule.healed *= repeat_count as u32;
    let replay = Replay::record(&schedule);
    println!("{} events, {} steps, {} bytes", replay.outcome.events, replay.step_count, replay.html.len());
    assert_eq!(replay.outcome.verdict, Verdict::Valid, "a replica must catch up from a snapshot of hundreds of chunks");
    assert!(replay.outcome.events >= 100_000);
    assert!(replay.html.len() < 10_000_000 && replay.shown_steps.start == 1, "{} bytes, steps {:?}", replay.html.len(), replay.shown_steps);
}

#[test]
fn names_are_html_escaped() {
    const NAME: &str = "</script><!--<img src=x>&\"";
    let traits = Box::leak(Box::new(Traits { title: NAME, ..*registry()[0].traits }));
    let strategy = Strategy { traits, describe: |_| format!("Kind {NAME}"), ..registry()[0] };
    let replay = Replay::record(&small_schedule(strategy, 1));
    assert!(embedded_data(&replay.html)["strings"].as_array().unwrap().contains(&Value::from(format!(" {NAME}"))));
    for html in course(&[strategy]).unwrap().into_iter().map(|lesson| lesson.html).chain([replay.html]) {
        assert!(!html.contains("<img") && !html.contains("<!--"));
        assert_eq!(html.matches("</script>").count(), html.matches("<script").count());
    }
}

#[test]
fn every_strategy_has_three_lessons_and_the_index_links_all() {
    assert_eq!(COURSE.len(), 3 * registry().len() + 3);
    for Strategy { traits, .. } in registry() {
        for topic in ["write", "failure", if traits.has_leader { "election" } else { "conflict" }] {
            let data = embedded_data(&lesson(&format!("{}-{topic}.html", traits.name)).html);
            assert!(data["settings"]["panels"][0]["captions"].as_array().unwrap().len() >= 4, "{} {topic}", traits.name);
        }
    }
    assert!(COURSE[1..].iter().all(|lesson| COURSE[0].html.contains(&format!("href=\"./{}\"", lesson.file_name))));
    let panels = &embedded_data(&lesson("compare-write.html").html)["settings"]["panels"];
    assert_eq!(panels.as_array().unwrap().len(), registry().len());
}

#[test]
fn elections_have_several_candidates() {
    for Strategy { traits, .. } in registry().iter().filter(|strategy| strategy.traits.has_leader) {
        assert!(lesson(&format!("{}-election.html", traits.name)).title.contains("contested"), "{}", traits.name);
    }
}

#[test]
fn write_at_a_leader_takes_one_round_trip_and_one_sync() {
    for Strategy { traits, .. } in registry().iter().filter(|strategy| strategy.traits.has_leader) {
        let summary = &lesson(&format!("{}-write.html", traits.name)).summary;
        assert!(summary.contains("reply after 44 ms"), "{}: {summary}", traits.name);
    }
}

#[test]
fn only_levels_that_allow_it_read_a_stale_value() {
    for &strategy in registry() {
        let summary = course(&[strategy]).unwrap().pop().unwrap().summary;
        assert!(summary.contains("stale value at monotonic and eventual."), "{}: {summary}", strategy.traits.name);
    }
}

#[test]
fn lessons_give_reasons_in_each_protocols_terms() {
    for Lesson { file_name, html, .. } in &COURSE[1..] {
        let data = embedded_data(html);
        let (captions, strings) = (data["settings"]["panels"].to_string(), data["strings"].to_string());
        assert_eq!(captions.split("reports “").nth(1), None, "{file_name} has a transition that assets/explanations.txt lacks");
        assert!(!strings.contains(['{', '_']), "{file_name} shows debug output: {strings}");
        assert!(!file_name.starts_with("raft") || !(captions + &strings).contains("ballot"), "{file_name}");
    }
    assert_eq!(lesson("raft-election.html").html.matches("so a term cannot have two leaders").count(), 1);
}

fn request(via: usize) -> Request {
    Request { key: "x".into(), via, client: None, waits: true }
}

#[test]
fn scripted_minority_is_stale_until_the_partition_heals() {
    let put = |via, value: &str| Step::Put(request(via), Some(value.into()));
    let (read, pause) = (Step::Get(request(1), Level::Eventual), Step::Run(Duration::from_secs(3)));
    let partition = [put(0, "old"), pause.clone(), Step::Isolate(vec![0, 1]), pause.clone(), put(2, "new"), read.clone()];
    let steps = [&partition[..], &[Step::Heal, pause, read]].concat();
    for &strategy in registry() {
        let attempts = CustomScript { strategy, replicas: 5, seed: 1, steps: steps.clone() }.play().unwrap().attempts;
        let values: Vec<String> = attempts.iter().filter_map(|attempt| attempt.result.clone().ok()?).collect();
        assert_eq!(values, ["old", "new"], "{}: {attempts:?}", strategy.traits.name);
    }
}

#[test]
fn scripted_replay_shows_keys_and_values_instead_of_operation_names() {
    let put = Step::Put(Request { waits: false, ..request(0) }, Some("cat".into()));
    let steps = vec![put.clone(), put.clone(), put, Step::Get(request(1), Level::Strong)];
    let playback = CustomScript { strategy: registry()[0], replicas: 3, seed: 1, steps }.play().unwrap();

    let shown = embedded_data(&playback.html).to_string();
    assert!(shown.contains("“put x = cat” is committed") && shown.contains("replies to “put x = cat #3”"), "{:?}", playback.captions);
    for attempt in &playback.attempts {
        assert!(attempt.result.is_ok() && !shown.contains(&attempt.operation), "{attempt:?}");
    }
}

#[test]
fn protocol_that_reports_no_details_is_shown_without_them() {
    let recover = |boot, start, effects: &mut _| Ok(Box::new(StaleReads((registry()[0].recover)(boot, start, effects)?)) as _);
    let steps = vec![Step::Put(request(1), None)];
    let playback = CustomScript { strategy: Strategy { recover, ..registry()[0] }, replicas: 3, seed: 1, steps }.play().unwrap();

    assert!(playback.attempts[0].result.is_ok());
    let data = embedded_data(&playback.html);
    let details = data["settings"]["panels"][0]["details"].as_array().unwrap();
    assert_eq!(details.len(), 3);
    assert!(details.iter().all(|row| row[2].is_null() && row[3] == serde_json::json!([])), "{details:?}");
}

#[test]
fn impossible_steps_are_rejected() {
    let unawaited = Step::Put(Request { client: Some("a".into()), waits: false, ..request(0) }, None);
    for (steps, problem) in [
        (vec![], "1 to 200 steps"),
        (vec![Step::Crash(3)], "step 1: there is no replica 3"),
        (vec![Step::Crash(0), Step::Put(request(0), None)], "step 2: r0 has crashed"),
        (vec![Step::Restart(0)], "has not crashed"),
        (vec![Step::Isolate(vec![0, 1, 2])], "on each side"),
        (vec![Step::Run(Duration::MAX)], "the limit is 120s"),
        (vec![unawaited; 2], "still waits"),
        ((0..8).map(|key| Step::Put(Request { key: key.to_string(), ..request(0) }, None)).collect(), "at most 7 keys"),
    ] {
        let error = CustomScript { strategy: registry()[0], replicas: 3, seed: 1, steps }.play().unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
    }
}
