//! Thrifty fan-out between five regions, compared with broadcast.

use concur_base::{CommitPath, Phase, ReplicaSet, Strategy, nearest_quorum_rtt};
use concur_network::{NoThriftyEffect, check_thrifty};
use concur_simulator::latency::{PUBLISHED_TOPOLOGIES, Topology};
use concur_simulator::load::{Answer, Clients, Cost, Load, LoadFault, LoadResult, run};
use std::time::Duration;

/// The leader's region, California. Its round trips to the others are 85, 21, 118 and 156 ms.
const HOME: usize = 0;
/// Oregon is in every nearest quorum of [`HOME`], and Europe is in none.
const NEAREST: usize = 2;
const FARTHEST: usize = 4;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn affected_strategies() -> impl Iterator<Item = Strategy> {
    concur_decision::registry().iter().copied().filter(|strategy| check_default_quorums(strategy, 5).is_ok())
}

fn check_default_quorums(strategy: &Strategy, voter_count: usize) -> Result<(), NoThriftyEffect> {
    check_thrifty(strategy, &(strategy.quorums)(ReplicaSet::first(voter_count)))
}

/// Fifty writes per second at each of `places`, with a node's default timeouts.
fn load(strategy: Strategy, places: &[usize]) -> Load {
    let (_, table) = PUBLISHED_TOPOLOGIES.iter().find(|(name, _)| *name == "sosp13-5").expect("the topology is published");
    let round_trips = Topology::parse(table).expect("a published topology parses").rtt;
    let clients = places.iter().map(|&place| Clients { rate: Some(50.0), ..Clients::at(place, 64) }).collect();
    let (heartbeat, election, warm_up, lasts) = (ms(100), ms(1000), ms(1000), ms(4000));
    Load { leader: Some(HOME), clients, heartbeat, election, warm_up, lasts, record: true, ..Load::new(strategy, round_trips) }
}

fn measure(load: &Load, thrifty: bool) -> LoadResult {
    run(&Load { thrifty, ..load.clone() }).expect("the load is valid")
}

fn median(result: &LoadResult, is_included: impl Fn(&Answer) -> bool) -> Duration {
    let mut latencies: Vec<Duration> = result.answers.iter().filter(|answer| is_included(answer)).map(|answer| answer.took).collect();
    latencies.sort_unstable();
    latencies[latencies.len() / 2]
}

/// Asserts that the median of these operations is at most 5% above broadcast's.
fn assert_same_median(load: &Load, [broadcast, thrifty]: &[LoadResult; 2], is_included: impl Fn(&Answer) -> bool) {
    let (expected, actual) = (median(broadcast, &is_included), median(thrifty, &is_included));
    assert!(actual <= expected * 21 / 20, "{:?} with {:?}: {actual:?}, and {expected:?} with broadcast", load.strategy, load.clients);
}

fn compare(load: &Load) -> [LoadResult; 2] {
    [false, true].map(|thrifty| measure(load, thrifty))
}

/// The voters that answer each request from [`HOME`] in this second of the run. The others answer several at once, or none.
fn selected_voters(result: &LoadResult, second: u64) -> Vec<usize> {
    let responses = || result.messages.iter().filter(|message| message.to == HOME && message.left.as_secs() == second);
    let counts: Vec<usize> = (0..5).map(|voter| responses().filter(|message| message.from == voter).count()).collect();
    let highest_count = counts.iter().copied().max().unwrap_or(0);
    (0..5).filter(|&voter| counts[voter] * 5 > highest_count * 4).collect()
}

/// A table in which only the round trips from [`HOME`] differ.
fn round_trips_from_home(round_trips_ms: [u64; 5]) -> Vec<Vec<Duration>> {
    let between = |a: usize, b: usize| match (a, b) {
        (HOME, other) | (other, HOME) => ms(round_trips_ms[other]),
        _ => ms(if a == b { 0 } else { 50 }),
    };
    (0..5).map(|a| (0..5).map(|b| between(a, b)).collect()).collect()
}

#[test]
fn thrifty_has_no_effect_where_writes_need_every_voter() {
    for strategy in concur_decision::registry() {
        let reasons = [5, 2].map(|voter_count| check_default_quorums(strategy, voter_count).err());
        if strategy.traits.delay == CommitPath::Turns {
            assert_eq!(reasons, [Some(NoThriftyEffect::WritesNeedEveryVoter); 2]);
            let [broadcast, thrifty] = compare(&Load { lasts: ms(500), ..load(*strategy, &[HOME]) });
            assert!(broadcast == thrifty, "{strategy:?}");
        } else {
            assert_eq!(reasons, [None, Some(NoThriftyEffect::QuorumIsEveryVoter)], "{strategy:?}");
        }
    }
}

sample_and_matrix!(writes_keep_the_latency_of_broadcast_with_fewer_messages, affected_strategies());
fn writes_keep_the_latency_of_broadcast_with_fewer_messages(strategies: impl Iterator<Item = Strategy>) {
    for strategy in strategies {
        for places in [&[HOME][..], &[FARTHEST], &[0, 1, 2]] {
            let load = load(strategy, places);
            let results = compare(&load);
            places.iter().for_each(|&place| assert_same_median(&load, &results, |answer| answer.place == place));
            let [broadcast, thrifty] = results.each_ref().map(|result| result.messages.len() as f64 / result.answers.len() as f64);
            assert!(thrifty < broadcast * 0.9, "{strategy:?} at {places:?}: {thrifty} messages per write, and {broadcast} with broadcast");
        }
    }
}

sample_and_matrix!(strong_reads_outside_the_quorum_keep_the_latency_of_broadcast, affected_strategies());
fn strong_reads_outside_the_quorum_keep_the_latency_of_broadcast(strategies: impl Iterator<Item = Strategy>) {
    for strategy in strategies {
        let mut load = load(strategy, &[HOME]);
        load.keys.hot_per_million = 1_000_000;
        load.clients.push(Clients { rate: Some(5.0), reads: 1.0, ..Clients::at(FARTHEST, 8) });
        assert_same_median(&load, &compare(&load), |answer| answer.read);
    }
}

sample_and_matrix!(selection_follows_a_change_of_round_trips, affected_strategies());
fn selection_follows_a_change_of_round_trips(strategies: impl Iterator<Item = Strategy>) {
    for strategy in strategies {
        let round_trip_changes = vec![(ms(2000), round_trips_from_home([0, 60, 40, 30, 20]))];
        let load = Load { round_trips: round_trips_from_home([0, 20, 30, 40, 60]), round_trip_changes, ..load(strategy, &[HOME]) };
        let results = compare(&load);
        let (before, after) = (selected_voters(&results[1], 1), selected_voters(&results[1], 3));
        assert!(before.contains(&1) && !before.contains(&4), "{strategy:?}: {before:?}");
        assert!(after.contains(&4) && !after.contains(&1), "{strategy:?}: {after:?}");
        assert_same_median(&load, &results, |answer| answer.asked > ms(3000));
    }
}

#[test]
fn selection_ignores_jitter_and_small_gains() {
    for strategy in affected_strategies() {
        let round_trip_changes = vec![(ms(2000), round_trips_from_home([0, 42, 41, 40, 39]))];
        let round_trips = round_trips_from_home([0, 39, 40, 41, 42]);
        let result = measure(&Load { round_trips, round_trip_changes, jitter: ms(3), ..load(strategy, &[HOME]) }, true);
        let selections: Vec<Vec<usize>> = (1..5).map(|second| selected_voters(&result, second)).collect();
        assert!(selections.iter().all(|selection| selection.len() < 4 && *selection == selections[0]), "{strategy:?}: {selections:?}");
    }
}

sample_and_matrix!(failure_of_a_selected_voter_costs_at_most_three_round_trips, affected_strategies());
fn failure_of_a_selected_voter_costs_at_most_three_round_trips(strategies: impl Iterator<Item = Strategy>) {
    // The fault begins between two probes, so only the overdue proposals reveal it.
    let (from, lasts) = (ms(2400), ms(60_000));
    let faults = [
        LoadFault::Down { replicas: vec![NEAREST], from, lasts },
        LoadFault::SlowDisk { replica: NEAREST, factor: 10_000, from, lasts },
        LoadFault::Cut { places: (HOME, NEAREST), from, lasts },
    ];
    for strategy in strategies {
        for fault in &faults {
            // With these timeouts, retransmissions and delayed messages come too late to help.
            let (heartbeat, election, cost) = (ms(2000), ms(20_000), Cost { sync: 200_000, ..Cost::default() });
            let load = Load { heartbeat, election, cost, faults: vec![fault.clone()], ..load(strategy, &[HOME]) };
            let results = compare(&load);
            let phase = if strategy.traits.delay == CommitPath::Fast { Phase::Fast } else { Phase::Accept };
            let round_trip = nearest_quorum_rtt(&(strategy.quorums)(ReplicaSet::first(5)), phase, &load.round_trips[HOME]);
            let [broadcast, thrifty] = results.each_ref().map(|result| result.answers.iter().map(|answer| answer.took).max().unwrap());
            assert!(
                thrifty <= broadcast + round_trip * 3 + ms(10),
                "{strategy:?}, {fault:?}: {thrifty:?}, and {broadcast:?} with broadcast"
            );
            assert_same_median(&load, &results, |answer| answer.asked > ms(3000));
            let selection = selected_voters(&results[1], 4);
            assert!(!selection.contains(&NEAREST), "{strategy:?}, {fault:?}: {selection:?}");
        }
    }
}
