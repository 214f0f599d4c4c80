//! Distance costs few round trips: no member starves, and neither bursts, observers nor concurrent reads pay for extra ones.

use concur_base::Strategy;
use concur_decision::{all_strategies, find};
use concur_simulator::latency::Topology;
use concur_simulator::load::{Clients, Load, LoadFault, run};
use concur_simulator::round_trips::{OperationCost, measure};
use std::fs;
use std::time::Duration;

const NEAR: Duration = Duration::from_millis(2);
const FAR: Duration = Duration::from_millis(300);

/// A voter at each place, in total order. The second leads.
fn load(strategy: Strategy, place_count: usize, is_far: impl Fn(usize) -> bool) -> Load {
    let round_trip = |from, to| if from != to && (is_far(from) || is_far(to)) { FAR } else { NEAR * u32::from(from != to) };
    let round_trips = (0..place_count).map(|from| (0..place_count).map(|to| round_trip(from, to)).collect()).collect();
    let (heartbeat, election) = (Duration::from_millis(100), FAR * 10);
    Load { leader: Some(1), ordering: concur_kv::Ordering::Total, heartbeat, election, ..Load::new(strategy, round_trips) }
}

/// The highest latency at a place; `Duration::MAX` if nothing completes there in the second half of the measurement.
fn latency_max(load: &Load, place: usize) -> Duration {
    let mut answers = run(load).expect("the load is valid").answers;
    answers.retain(|answer| answer.place == place);
    let is_live = answers.last().is_some_and(|answer| answer.asked + answer.took > load.warm_up + load.lasts / 2);
    answers.iter().map(|answer| answer.took).max().filter(|_| is_live).unwrap_or(Duration::MAX)
}

#[test]
fn costs_match_the_golden_table() {
    let topology = Topology::parse("site,Virginia,Ireland,Tokyo\nVirginia,0,68,148\nIreland,68,0,202\nTokyo,148,202,0").unwrap();
    let costs = all_strategies().iter().flat_map(|&strategy| measure(strategy, &topology).unwrap());
    let rows: String = costs.map(|cost| cost.cells().join(",") + "\n").collect();
    let table = format!("{}\n{rows}", OperationCost::HEADINGS.join(","));

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/round_trips.csv");
    if std::env::var_os("CONCUR_TEST_WRITE").is_some() {
        fs::write(path, &table).unwrap();
    }
    assert!(!table.contains("starved"), "{table}");
    assert!(fs::read_to_string(path).unwrap() == table, "{path} differs; run `cargo xtask bless` and review the diff");
}

#[test]
fn distant_voter_wins_slots_beside_near_writers() {
    distant_voter_progresses_beside_near_writers(["paxos", "fastpaxos"].map(|name| find(name).unwrap()).into_iter());
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_no_strategy_starves_a_distant_voter() {
    distant_voter_progresses_beside_near_writers(all_strategies().iter().copied());
}

fn distant_voter_progresses_beside_near_writers(strategies: impl Iterator<Item = Strategy>) {
    for strategy in strategies {
        // The first voter coordinates Fast Paxos.
        for (distant, near_writers) in [(4, 1..2), (4, 1..3), (0, 1..2)] {
            let mut clients = vec![Clients::at(distant, 3)];
            clients.extend(near_writers.clone().map(|place| Clients::at(place, 1)));
            let contended = Load { clients, warm_up: FAR, lasts: FAR * 8, ..load(strategy, 5, |place| place == distant) };
            let latency = latency_max(&contended, distant);
            assert!(latency <= FAR * 4, "{} at {distant}, beside {near_writers:?}: {latency:?}", strategy.traits.name);
        }
    }
}

#[test]
fn repeated_burst_commits_in_one_round_trip() {
    let (clients, cycle_min) = (vec![Clients::at(1, 20)], Duration::from_secs(5));
    let bursts = Load { clients, value_bytes: 50_000, cycle_min, warm_up: cycle_min * 2, ..load(find("raft").unwrap(), 3, |_| true) };
    let latency = latency_max(&bursts, 1);
    assert!(latency < FAR * 11 / 10, "{latency:?}");
}

sample_and_matrix!(concurrent_reads_do_not_wait_for_each_other, all_strategies().iter().copied());
fn concurrent_reads_do_not_wait_for_each_other(strategies: impl Iterator<Item = Strategy>) {
    for strategy in strategies {
        let clients = (0..3).map(|place| Clients { rate: Some(100.0), reads: 1.0, ..Clients::at(place, 1) }).collect();
        let latency = latency_max(&Load { clients, warm_up: Duration::ZERO, lasts: FAR * 6, ..load(strategy, 3, |_| true) }, 1);
        assert!(latency < FAR * 11 / 10, "{}: {latency:?}", strategy.traits.name);
    }
}

/// Five voters, and a client at an observer.
fn observer_load(name: &str, place: usize, is_far: impl Fn(usize) -> bool) -> Load {
    let clients = vec![Clients { via: Some(5), reads: 0.5, ..Clients::at(place, 1) }];
    Load { replicas: (0..5).collect(), observers: vec![place], clients, cycle_min: FAR, ..load(find(name).unwrap(), 6, is_far) }
}

#[test]
fn observer_avoids_a_distant_voter() {
    for name in ["raft", "multipaxos", "zab", "paxos", "fastpaxos", "epaxos"] {
        let latency = latency_max(&observer_load(name, 5, |place| place == 0), 5);
        assert!(latency < FAR / 10, "{name}: {latency:?}");
    }
}

#[test]
fn distant_observer_remembers_the_leader_and_finds_the_next() {
    let healthy = observer_load("raft", 5, |place| place == 5);
    let faults = vec![LoadFault::Down { replicas: vec![1], from: FAR * 10, lasts: FAR * 1_000 }];
    for load in [Load { faults, warm_up: FAR * 70, ..healthy.clone() }, healthy] {
        let latency = latency_max(&load, 5);
        assert!(latency < FAR * 11 / 10, "{:?}: {latency:?}", load.faults);
    }
}

#[test]
fn observer_returns_to_the_near_voters_after_an_outage() {
    let faults = (0..5).map(|voter| LoadFault::Cut { places: (voter, 5), from: FAR, lasts: FAR * 5 }).collect();
    let mut load = Load { faults, warm_up: FAR * 20, ..observer_load("raft", 5, |place| place == 0) };
    load.clients[0].reads = 1.0;
    let latency = latency_max(&load, 5);
    assert!(latency < FAR / 10, "{latency:?}");
}
