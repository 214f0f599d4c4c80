//! The playground's runs. `tests/browser/check_playground.py` tests its page.

use crate::embedded_data;
use concur_decision::{all_strategies, registry};
use concur_replay::{LessonError, Playground};
use serde_json::{Value, json};

fn query(setup: &str, actions: &[&str]) -> String {
    actions.iter().fold(setup.to_owned(), |query, action| format!("{query}&action={action}"))
}

fn try_run(query: &str) -> Result<Value, LessonError> {
    let mut answer: Value = serde_json::from_str(&query.parse::<Playground>()?.run_json()?).unwrap();
    Ok(answer["run"].take())
}

fn run(setup: &str, actions: &[&str]) -> Value {
    try_run(&query(setup, actions)).unwrap_or_else(|error| panic!("{}: {error}", query(setup, actions)))
}

fn captions(run: &Value, panel: usize) -> &[Value] {
    run["settings"]["panels"][panel]["captions"].as_array().unwrap()
}

fn story(run: &Value, panel: usize) -> String {
    Vec::from_iter(captions(run, panel).iter().map(|caption| caption[1].as_str().unwrap())).join("\n")
}

/// A replica's election timer and log after a step. An entry is `[lane, number, ballot, value]`.
#[derive(Debug, PartialEq)]
struct Details {
    at_us: u64,
    node: u64,
    deadline_us: Option<u64>,
    uncommitted: Vec<Value>,
    discarded: Vec<Value>,
}

fn details(run: &Value) -> Vec<Details> {
    let decode = |row: &Value| {
        let (at_us, node, deadline_us, uncommitted, discarded) = serde_json::from_value(row.clone()).unwrap();
        Details { at_us, node, deadline_us, uncommitted, discarded }
    };
    run["settings"]["panels"][0]["details"].as_array().unwrap().iter().map(decode).collect()
}

fn time_us(run: &Value, time_ms: u64) -> u64 {
    run["settings"]["origin"].as_u64().unwrap() + time_ms * 1000
}

fn details_at(run: &Value, node: u64, time_ms: u64) -> Details {
    details(run).into_iter().rfind(|details| details.node == node && details.at_us <= time_us(run, time_ms)).unwrap()
}

/// The rows, captions and details before a time. Strings are numbered in order of first use, so equal pasts have equal rows.
fn past(run: &Value, time_ms: u64) -> (Vec<Value>, Vec<Value>, Vec<Details>) {
    let end_us = time_us(run, time_ms);
    let mut time_us = 0;
    let rows = run["rows"].as_array().unwrap().iter().take_while(|row| {
        time_us += row[1].as_u64().unwrap();
        time_us < end_us
    });
    let captions = captions(run, 0).iter().filter(|caption| caption[0].as_u64().unwrap() < end_us);
    let details = details(run).into_iter().filter(|details| details.at_us < end_us);
    (rows.cloned().collect(), captions.cloned().collect(), details.collect())
}

#[test]
fn appended_action_leaves_the_past_unchanged() {
    let actions = ["1.put.1.x", "30.cut.0.1", "45.crash.0", "1500.get.2.x", "1700.restart.0"];
    for strategy in ["raft", "mencius", "epaxos"] {
        let setup = format!("strategy={strategy}");
        let whole_run = run(&setup, &actions);
        for count in [1, 2, 4] {
            let time_ms = actions[count].split('.').next().unwrap().parse().unwrap();
            let shorter_run = run(&setup, &actions[..count]);
            assert!(!past(&shorter_run, time_ms).1.is_empty(), "{setup}");
            assert!(past(&shorter_run, time_ms) == past(&whole_run, time_ms), "{setup} differs before {}", actions[count]);
        }
    }
}

#[test]
fn every_election_is_explained() {
    let story = story(&run("strategy=raft&replicas=5", &["1.crash.0", "2500.crash.1", "2501.crash.2", "5000.restart.0"]), 0);
    assert!(story.starts_with("r0 loses power"), "{story}");
    assert!(story.matches("becomes leader").count() >= 2, "{story}");
    assert!(story.matches("so a term cannot have two leaders").count() >= 2, "{story}");
}

#[test]
fn deposed_leaders_entry_appears_with_its_term_and_is_discarded() {
    let actions = ["1.cut.0.1", "2.cut.0.2", "3.put.0.x", "1600.put.1.x", "2000.heal.0.1", "2001.heal.0.2"];
    for strategy in all_strategies().iter().filter(|strategy| strategy.traits.has_leader) {
        let name = strategy.traits.name;
        let run = run(&format!("strategy={name}"), &actions);
        let (details, story) = (details(&run), story(&run, 0));

        let [old_entry] = &details_at(&run, 0, 10).uncommitted[..] else { panic!("{name}: {details:?}") };
        let ballot_name = run["settings"]["panels"][0]["termName"].as_str().unwrap();
        assert_eq!(old_entry[3], "put x = 1", "{name}");
        assert!(story.contains(&format!("r0 becomes follower in {ballot_name} {}.", old_entry[2])), "{name}: {story}");
        assert_eq!(details_at(&run, 0, 2000).uncommitted, std::slice::from_ref(old_entry), "{name}: it survives the step-down");

        let new_entry = details.iter().flat_map(|details| &details.uncommitted).find(|entry| entry[3] == "put x = 2").unwrap();
        assert!(new_entry[2].as_u64() > old_entry[2].as_u64(), "{name}: {new_entry} after {old_entry}");

        let discards = Vec::from_iter(details.iter().filter(|details| !details.discarded.is_empty()));
        let [discard] = discards[..] else { panic!("{name}: {discards:?}") };
        assert_eq!((discard.node, &discard.discarded[..]), (0, std::slice::from_ref(old_entry)), "{name}");
        assert!(discard.at_us > time_us(&run, 2000), "{name}");

        let steps = ["r0 now has the uncommitted entry", "“put x = 2” is committed", "r0 no longer has entry", "r0 applies “put x = 2”"];
        let positions = steps.map(|step| story.find(step).unwrap_or_else(|| panic!("{name} lacks {step:?}: {story}")));
        assert!(positions.is_sorted(), "{name}: {story}");
    }
}

#[test]
fn healthy_cluster_shows_each_write_until_it_is_committed_and_discards_nothing() {
    for strategy in registry() {
        let name = strategy.traits.name;
        let run = run(&format!("strategy={name}"), &["1.put.1.x", "1000.put.2.x"]);
        let details = details(&run);
        for node in 0..3 {
            let entries = Vec::from_iter(details.iter().filter(|details| details.node == node).flat_map(|details| &details.uncommitted));
            assert!(entries.iter().any(|entry| entry[3] == "put x = 1"), "{name}, r{node}: {entries:?}");
            assert_eq!(details_at(&run, node, 5000).uncommitted, [] as [Value; 0], "{name}, r{node}");

            let has_timer = details.iter().any(|details| details.node == node && details.deadline_us.is_some());
            assert_eq!(has_timer, strategy.traits.has_leader && node != 0, "{name}, r{node}");
        }
        assert!(details.iter().all(|details| details.discarded.is_empty()), "{name}: {details:?}");

        let background_kinds = run["settings"]["panels"][0]["backgroundKinds"].as_array().unwrap();
        assert!(
            ["Progress", "FeedRequest", "FeedChunk", "BarrierRequest", "BarrierResponse"]
                .iter()
                .all(|kind| background_kinds.contains(&json!(kind))),
            "{name}"
        );
        assert!(!strategy.traits.has_leader || !background_kinds.contains(&json!("Heartbeat")), "{name}: heartbeats reset the timers");
    }
}

#[test]
fn isolated_proposer_discards_only_an_entry_that_lost_its_slot() {
    let actions = ["1.cut.0.1", "2.cut.0.2", "3.put.0.x", "1600.put.1.x", "4000.heal.0.1", "4001.heal.0.2"];
    // Mencius also votes for many no-ops here. Classic Paxos accepts nothing without a quorum, and EPaxos keeps its instance.
    for (name, discard_count) in [("mencius", 1), ("fastpaxos", 1), ("paxos", 0), ("epaxos", 0)] {
        let details = details(&run(&format!("strategy={name}"), &actions));
        let discarded_values = Vec::from_iter(details.iter().flat_map(|details| &details.discarded).map(|entry| &entry[3]));
        assert_eq!(discarded_values, vec!["put x = 1"; discard_count], "{name}");
    }
}

#[test]
fn first_election_starts_when_the_shown_timer_runs_out() {
    for name in ["raft", "multipaxos", "zab"] {
        let run = run(&format!("strategy={name}"), &["1000.crash.0"]);
        // By then, the last heartbeat has arrived.
        let deadline_us = [1, 2].map(|node| details_at(&run, node, 1100).deadline_us.unwrap()).into_iter().min().unwrap();
        let next_step = &captions(&run, 0)[1];
        assert_eq!(next_step[0], deadline_us, "{name}: {next_step}");
    }
}

#[test]
fn isolated_replica_starts_a_pre_vote_and_is_never_called_a_candidate() {
    for name in ["raft", "multipaxos", "fastpaxos"] {
        let run = run(&format!("strategy={name}"), &["1.cut.0.2", "2.cut.1.2", "3.put.2.x"]);
        let (story, strings) = (story(&run, 0), run["strings"].as_array().unwrap());
        assert!(story.contains("r2 starts a pre-vote") && !story.contains("candidate"), "{name}: {story}");
        assert!(strings.contains(&json!("pre-candidate")), "{name}");
    }
}

#[test]
fn entry_that_a_crash_loses_is_not_called_discarded() {
    // A write that is not synced may or may not reach the disk. With this seed it does not.
    for (crash, entry_count) in [("2000.crash.0", 1), ("4.crash.0", 0)] {
        let run = run("strategy=raft&seed=3", &["1.cut.0.1", "2.cut.0.2", "3.put.0.x", crash, "2100.restart.0"]);
        assert_eq!(details_at(&run, 0, 2099).uncommitted.len(), 1, "{crash}");
        assert_eq!(details_at(&run, 0, 2200).uncommitted.len(), entry_count, "{crash}");
        assert!(details(&run).iter().all(|details| details.discarded.is_empty()), "{crash}");
    }
}

#[test]
fn restarted_leader_is_not_said_to_step_down() {
    let story = story(&run("strategy=raft", &["1.crash.0", "1500.restart.0"]), 0);
    assert!(story.contains("r0 becomes follower") && !story.contains("steps down"), "{story}");
}

#[test]
fn only_writes_to_one_key_take_the_slow_path() {
    let story = |key: &str| story(&run("strategy=epaxos", &["1.put.1.x", &format!("2.put.2.{key}")]), 0);
    assert!(story("x").contains("r2 completes the slow path"), "{}", story("x"));
    assert!(!story("y").contains("slow path"), "{}", story("y"));
}

#[test]
fn slow_path_names_the_dependency_that_caused_it() {
    let conflict = story(&run("strategy=epaxos", &["1.put.1.x", "2.put.2.x"]), 0);
    let answer = "answers that “put x = 2” must also depend on “put x = 1”";
    assert!(conflict.find(answer).expect(&conflict) < conflict.find("r2 completes the slow path").unwrap(), "{conflict}");
    let completion = conflict.lines().find(|caption| caption.contains("r2 completes the slow path")).unwrap();
    assert!(completion.contains("“put x = 2” is committed with a dependency on “put x = 1”"), "{completion}");

    // The last write depends on the first, but its proposal says so already.
    let no_conflict = story(&run("strategy=epaxos", &["1.put.1.x", "2.put.2.y", "1000.put.2.x"]), 0);
    assert!(!no_conflict.contains("depend on “") && !no_conflict.contains("dependency on “"), "{no_conflict}");
}

#[test]
fn cut_affects_one_link_until_it_heals() {
    let actions = ["1.cut.1.0", "2.put.0.x", "200.heal.0.1", "1000.put.0.x"];
    let story = story(&run("strategy=raft", &actions), 0);
    // The round trip from r0 takes 40 ms to r1 and 60 ms to r2, and a sync takes 4 ms.
    assert!(story.contains("replies to “put x = 1” after 64 ms"), "{story}");
    assert!(story.contains("replies to “put x = 2” after 44 ms"), "{story}");
}

#[test]
fn two_protocols_run_as_they_do_alone_and_are_saved_as_a_replay() {
    let (setup, actions) = ("strategy=raft&strategy=epaxos&seed=7", ["1.put.2.x", "300.crash.0", "2000.get.1.x"]);
    let both = run(setup, &actions);
    for (panel, name) in ["raft", "epaxos"].into_iter().enumerate() {
        assert_eq!(captions(&both, panel), captions(&run(&format!("strategy={name}&seed=7"), &actions), 0));
        assert!(story(&both, panel).contains("with the value 1"), "{}", story(&both, panel));
    }

    let page = query(setup, &actions).parse::<Playground>().unwrap().replay_html().unwrap();
    assert!(page.contains("<h1>Raft and EPaxos with 3 replicas</h1>"));
    assert!(embedded_data(&page) == both);
}

#[test]
fn impossible_and_excessive_runs_are_rejected() {
    let raft = |actions: &[&str]| query("strategy=raft", actions);
    let writes = |count: usize| String::from_iter((1..=count).map(|time| format!("&action={time}.put.1.x")));
    let endless_reads = String::from_iter((3..60).map(|time| format!("&action={time}.get.2.x")));
    for (query, problem) in [
        (String::new(), "1 or 2 strategies, not 0"),
        ("strategy=raft&strategy=zab&strategy=paxos".into(), "1 or 2 strategies, not 3"),
        ("strategy=chain".into(), "unknown strategy"),
        ("strategy=raft&replicas=0".into(), "1 to 5 replicas"),
        ("strategy=raft&seed=-1".into(), "the seed must be a whole number"),
        ("strategy=raft&speed".into(), "unknown parameter"),
        (raft(&["1.crash.3"]), "there is no replica 3"),
        (raft(&["1.crash"]), "unknown action"),
        (raft(&["1.put.0.<b>"]), "one letter"),
        (raft(&["1.cut.1.1"]), "no link to itself"),
        (raft(&["1.cut.0.1", "2.cut.1.0"]), "action 2: the link between r0 and r1 is cut already"),
        (raft(&["1.heal.0.1"]), "is not cut"),
        (raft(&["1.crash.0", "2.put.0.x"]), "action 2: r0 has crashed"),
        (raft(&["5.crash.0", "5.crash.1"]), "must be later"),
        (raft(&["18446744073709551615.crash.0"]), "60s of simulated time"),
        (raft(&[]) + &writes(61), "at most 60 actions"),
        (format!("strategy=epaxos&action=1.crash.0&action=2.crash.1{endless_reads}&action=60000.restart.0"), "at most 40,000 events"),
        (raft(&[]) + &writes(300), "the limit is 4096"),
    ] {
        let result = try_run(&query).map(drop);
        assert!(matches!(&result, Err(LessonError::Invalid(error)) if error.contains(problem)), "{query}: {result:?}");
    }
}
