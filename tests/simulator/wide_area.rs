//! Between regions, write latency follows from the round trips, whatever the number of clients. On a LAN, one batch is in flight at a time.

use concur_base::{CommitPath, Ordering, Strategy};
use concur_simulator::latency::{PUBLISHED_TOPOLOGIES, Topology, quorums};
use concur_simulator::load::{Clients, Cost, Load, LoadResult, run};
use std::time::Duration;

/// The number of closed-loop writers in each region, each with private keys.
const CLIENTS_PER_REGION: usize = 4;

fn load(strategy: Strategy, round_trips: Vec<Vec<Duration>>) -> Load {
    let clients = (0..round_trips.len()).map(|place| Clients::at(place, CLIENTS_PER_REGION)).collect();
    Load { leader: Some(0), clients, ..Load::new(strategy, round_trips) }
}

fn measure(load: &Load) -> LoadResult {
    run(load).expect("the load is valid")
}

fn median(result: &LoadResult, place: usize) -> Duration {
    let mut latencies: Vec<Duration> = result.answers.iter().filter(|answer| answer.place == place).map(|answer| answer.took).collect();
    latencies.sort_unstable();
    latencies[latencies.len() / 2]
}

/// The write latency at `site` while every site writes.
fn closed_form(strategy: &Strategy, topology: &Topology, site: usize) -> Duration {
    let quorums = quorums(strategy, topology);
    match (strategy.traits.delay, strategy.traits.order) {
        // Values of several sites collide in every slot of a total order, so a coordinator chooses the slots.
        (CommitPath::Fast, Ordering::Total) => topology.leader_commit_latency(&quorums, 0, site),
        // A write is applied after the earlier slots, which belong to other sites.
        (delay @ (CommitPath::Turns | CommitPath::TwoRounds), _) => {
            let learn_latency = |other: usize| delay.min_latency(&quorums, &topology.rtt, other, other) + topology.rtt[other][site] / 2;
            (0..topology.sites.len()).map(learn_latency).max().unwrap_or_default()
        }
        (delay, _) => delay.min_latency(&quorums, &topology.rtt, 0, site),
    }
}

sample_and_matrix!(median_write_latency_between_regions_matches_closed_form, concur_decision::registry().iter().copied());
fn median_write_latency_between_regions_matches_closed_form(strategies: impl Iterator<Item = Strategy> + Clone) {
    for (table, topology) in
        PUBLISHED_TOPOLOGIES.iter().map(|&(name, csv)| (name, Topology::parse(csv).expect("a published topology parses")))
    {
        for strategy in strategies.clone() {
            let result = measure(&load(strategy, topology.rtt.clone()));
            for site in 0..topology.sites.len() {
                let (median, expected) = (median(&result, site), closed_form(&strategy, &topology, site));
                let context = format!("{} in {table}: {median:?} at {site}, expected {expected:?}", strategy.traits.name);
                match strategy.traits.delay {
                    // The closed form does not include contention between proposers.
                    CommitPath::TwoRounds | CommitPath::Turns => assert!(median < expected * 8 / 5, "{context}"),
                    CommitPath::Leader | CommitPath::Fast => assert_eq!(median, expected, "{context}"),
                }
            }
        }
    }
}

sample_and_matrix!(lan_has_one_batch_in_flight_at_a_time, concur_decision::registry().iter().copied());
fn lan_has_one_batch_in_flight_at_a_time(strategies: impl Iterator<Item = Strategy>) {
    let cost = Cost { step: 20_000, request: 10_000, apply: 2_000, message_in: 5_000, send: 5_000, sync: 300_000, ..Cost::default() };
    for strategy in strategies {
        let round_trips = (0..3).map(|a| (0..3).map(|b| Duration::from_micros(if a == b { 0 } else { 400 })).collect()).collect();
        let load = Load { cost, lasts: Duration::from_millis(500), ..load(strategy, round_trips) };
        let result = measure(&load);
        assert!(result.answers.len() > 1_000, "{}: {}", strategy.traits.name, result.answers.len());
        let single_batch = measure(&Load { batches_in_flight_max: Some(1), ..load });
        assert!(result == single_batch, "{}: a larger window changes nothing", strategy.traits.name);
    }
}
