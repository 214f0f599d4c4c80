//! A pause is the longest gap between acknowledged writes, whatever the workload.

use concur::Scenario;
use concur_charts::{Outcome, Picture};
use concur_lab::{Comparison, Evaluation, FIGURES, Search};
use std::ops::Range;

const RAFT: &str = "{ strategy = 'raft', leader = 'virginia', regions = ['virginia', 'ohio', 'montreal'] }";
const EPAXOS: &str = "{ strategy = 'epaxos', regions = ['virginia', 'ohio', 'montreal'] }";
/// An election timeout of 1 s begins at the last heartbeat, and is drawn out to at most twice its length.
const ELECTION_MS: Range<f64> = 850.0..2_400.0;

fn compare<T>(scenario: &str, systems: &[&str], seeds: Range<u64>, inspect: impl FnOnce(&Comparison<'_>) -> T) -> T {
    let scenarios = Vec::from_iter(systems.iter().map(|system| Scenario::from_toml(&format!("baseline = {system}\n{scenario}")).unwrap()));
    let evaluations = scenarios.iter().enumerate().map(|(index, scenario)| (format!("s{index}"), Evaluation::new(scenario).unwrap()));
    inspect(&Evaluation::compare(evaluations.collect(), seeds.start, seeds.count(), &[], |_| {}).unwrap())
}

/// The outcome of the first system.
fn outcome(comparison: &Comparison<'_>, region: &str) -> Outcome {
    comparison.loss_matrix().losses.iter().find(|loss| loss.name == region).unwrap().outcomes[0]
}

#[test]
fn region_is_lost_with_its_zones_and_a_voter_of_unknown_zone_with_each() {
    let places = "clients = { virginia = 1, ireland = 1, us-east-1a = 1, us-east-1b = 1, us-east-1c = 1 }\nworkload.clients = 5";
    let mixed = "{ strategy = 'raft', regions = ['us-east-1', 'us-east-1a', 'ireland'] }";
    let zoned = "{ strategy = 'raft', regions = ['us-east-1a', 'us-east-1b', 'us-east-1c'] }";
    compare(places, &[mixed, zoned], 1..2, |comparison| {
        let losses = comparison.loss_matrix().losses;
        let writes = |is_row: &dyn Fn(&str) -> bool| {
            let loss = losses.iter().find(|loss| is_row(&loss.name)).unwrap();
            Vec::from_iter(loss.outcomes.iter().map(|outcome| outcome.writes))
        };
        assert_eq!(writes(&|name| name.contains("virginia")), [false, false]);
        assert_eq!(writes(&|name| name == "us-east-1a"), [false, true]);
        assert_eq!(writes(&|name| name == "us-east-1b"), [true, true]);
    });
}

#[test]
fn report_names_no_failure_that_it_lacks_and_counts_the_nodes_that_its_map_hides() {
    let system = "{ strategy = 'raft', regions = ['ohio', 'ohio', 'ohio'], observers = ['ohio'] }";
    compare("clients = { ohio = 1 }\nworkload.clients = 1", &[system], 1..2, |comparison| {
        let answer = comparison.pareto_front().answer();
        assert!(answer.ends_with(" when healthy."), "{answer}");
        let footnotes = FIGURES[0].1(comparison).unwrap().footnotes();
        assert!(footnotes.concat().contains("The whole cluster has 4 nodes."), "{footnotes:?}");
    });
}

#[test]
fn pause_does_not_depend_on_the_workload() {
    // All clients are in the leader's region.
    let workloads = ["rate = 100, reads = 0.9", "reads = 1.0, clients = 1", "rate = 0.1", "rate = 20000"];
    let pauses_ms = workloads.map(|workload| {
        compare(&format!("clients = {{ virginia = 1 }}\nworkload = {{ {workload} }}"), &[RAFT], 1..2, |comparison| {
            assert_eq!(outcome(comparison, "ohio"), Outcome { reads: true, writes: true, pause_ms: 0.0 }, "{workload}");
            outcome(comparison, "virginia").pause_ms
        })
    });
    assert!(ELECTION_MS.contains(&pauses_ms[0]), "{pauses_ms:?}");
    assert_eq!(pauses_ms, [pauses_ms[0]; 4]);
}

#[test]
fn short_pause_shows_beside_a_system_with_a_long_election_timeout() {
    let scenarios = ["election = '200ms', heartbeat = '20ms'", "election = '20s'"].map(|timeouts| {
        let text = format!("baseline = {RAFT}\nclients = {{ ohio = 1 }}\nworkload = {{ clients = 1 }}\ntimeouts = {{ {timeouts} }}");
        Scenario::from_toml(&text).unwrap()
    });
    let systems = ["quick", "slow"].into_iter().zip(&scenarios).map(|(name, scenario)| (name.into(), Evaluation::new(scenario).unwrap()));
    let comparison = Evaluation::compare(systems.collect(), 1, 1, &[], |_| {}).unwrap();

    let (timeline, pause_ms) = (comparison.fault_timeline().unwrap(), outcome(&comparison, "virginia").pause_ms);
    assert!((170.0..550.0).contains(&pause_ms), "{pause_ms}");
    assert!((timeline.pause_s(&timeline.lines[0]) * 1e3 - pause_ms).abs() < 1e-6, "{}", timeline.answer());
    assert!(timeline.pause_s(&timeline.lines[1]) > 17.0, "{}", timeline.answer());
}

#[test]
fn writes_that_never_resume_are_not_a_pause() {
    let system = "{ strategy = 'raft', leader = 'virginia', regions = ['virginia', 'virginia', 'ohio'] }";
    compare("clients = { ohio = 1 }\nworkload = { clients = 1, reads = 0.9 }", &[system], 1..2, |comparison| {
        assert_eq!(outcome(comparison, "virginia"), Outcome::default());
        assert_eq!(comparison.fault_timeline().unwrap().answer(), "When virginia is lost, s0 stops for the duration of the fault.");
    });
}

#[test]
fn timeline_shows_each_system_under_its_own_worst_loss() {
    let elsewhere = "{ strategy = 'raft', leader = 'ohio', regions = ['ohio', 'montreal', 'oregon'] }";
    let scenario = "clients = { virginia = 1, ohio = 1, montreal = 1, oregon = 1 }\nworkload = { clients = 4, reads = 0.5 }";
    compare(scenario, &[RAFT, EPAXOS, elsewhere], 1..2, |comparison| {
        let timeline = comparison.fault_timeline().unwrap();
        let [raft_ms, epaxos_ms, elsewhere_ms] = [0, 1, 2].map(|index| timeline.pause_s(&timeline.lines[index]) * 1e3);
        assert!((raft_ms - outcome(comparison, "virginia").pause_ms).abs() < 1e-6, "{raft_ms} ms");
        assert!(epaxos_ms < ELECTION_MS.start, "{epaxos_ms} ms");
        assert!(ELECTION_MS.contains(&elsewhere_ms), "{elsewhere_ms} ms");

        let (_, build_figure) = FIGURES.iter().find(|(name, _)| *name == "fault").unwrap();
        let faults = build_figure(comparison).unwrap().footnotes().remove(0);
        assert!(faults.starts_with("For s0, virginia is lost.") && faults.ends_with("For s2, ohio is lost."), "{faults}");
    });
}

#[test]
fn distant_members_lengthen_only_the_pause_of_their_own_system() {
    let text = "clients = { virginia = 4, ohio = 3, sydney = 2 }\nworkload = { clients = 3, reads = 0.6, level = 'eventual' }\n\
                candidates = { strategies = 'raft', replicas = 3, regions = ['virginia', 'ohio', 'montreal', 'sydney'] }\n";
    let scenario = Scenario::from_toml(text).unwrap();
    let comparison = Search::new(&scenario).unwrap().seeds(1).crossovers(false).run().unwrap();
    let observers = Vec::from_iter(comparison.picks().into_iter().map(|pick| pick.system.observers.len()));
    assert_eq!(observers[..2], [1, 0], "the simplest system must lack the observer in sydney");

    let timeline = comparison.fault_timeline().unwrap();
    let [recommended_ms, simplest_ms] = [0, 1].map(|index| timeline.pause_s(&timeline.lines[index]) * 1e3);
    assert!(ELECTION_MS.contains(&simplest_ms) && recommended_ms > 1.5 * simplest_ms, "{recommended_ms} ms and {simplest_ms} ms");
}

#[test]
fn regional_namespace_pauses_for_its_own_election_timeout() {
    let text = "clients = { sydney = 1 }\nworkload = { clients = 1 }\nnamespace = [{ name = 'eu', jurisdiction = 'EU' }]\n\
                [candidates]\nstrategies = 'raft'\nreplicas = 3\nregions = ['sydney', 'singapore', 'tokyo', 'paris', 'frankfurt', 'ireland']";
    let result = crate::verdicts::search_widely(text);
    assert!(result.timeouts.election_ms > ELECTION_MS.end, "{:?}", result.timeouts);

    let pause_s: f64 = result.table.rows[1].last().unwrap().strip_suffix(" s").unwrap().parse().unwrap();
    assert!(ELECTION_MS.contains(&(pause_s * 1e3)), "{:#?}", result.table);
}

#[test]
fn pause_is_the_longest_of_several_seeds() {
    let scenario = "clients = { ohio = 1 }\nworkload = { clients = 1 }";
    let [first_ms, second_ms, both_ms] =
        [0..1, 1..2, 0..2].map(|seeds| compare(scenario, &[RAFT], seeds, |comparison| outcome(comparison, "virginia").pause_ms));
    assert!(first_ms < second_ms, "the first seed must not be the worst: {first_ms} ms and {second_ms} ms");
    assert_eq!(both_ms, second_ms);
}
