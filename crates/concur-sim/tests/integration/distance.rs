//! Between regions a write takes as long as the distance says, however many clients there are. On a LAN one batch is under way at a time.

use concur_core::{Delay, Ordering, Strategy};
use concur_sim::latency::{PUBLISHED, Topology, quorums};
use concur_sim::load::{Clients, Cost, Load, Measured, run};
use std::time::Duration;

/// So many clients in each region write all the time, each a key of its own.
const CLIENTS: usize = 4;

fn load(strategy: Strategy, round_trips: Vec<Vec<Duration>>) -> Load {
    let clients = (0..round_trips.len()).map(|place| Clients::at(place, CLIENTS)).collect();
    Load { leader: Some(0), clients, ..Load::new(strategy, round_trips) }
}

fn measure(load: &Load) -> Measured {
    run(load).expect("the load makes sense")
}

fn median(measured: &Measured, place: usize) -> Duration {
    let mut took: Vec<Duration> = measured.answers.iter().filter(|answer| answer.place == place).map(|answer| answer.took).collect();
    took.sort_unstable();
    took[took.len() / 2]
}

/// What a write at `site` takes while every site writes.
fn closed_form(strategy: &Strategy, topology: &Topology, site: usize) -> Duration {
    let quorums = quorums(strategy, topology);
    match (strategy.traits.delay, strategy.traits.order) {
        // Values of several sites collide in every slot of a total order, so a coordinator chooses the slots.
        (Delay::Fast, Ordering::Total) => topology.through_leader(&quorums, 0, site),
        // A write is applied after those in the slots before it, which are other sites'.
        (delay @ (Delay::Turns | Delay::TwoRounds), _) => {
            let learned = |other: usize| delay.least(&quorums, &topology.rtt, other, other) + topology.rtt[other][site] / 2;
            (0..topology.sites.len()).map(learned).max().unwrap_or_default()
        }
        (delay, _) => delay.least(&quorums, &topology.rtt, 0, site),
    }
}

#[test]
fn median_write_between_regions_takes_what_the_distance_says() {
    for (table, topology) in PUBLISHED.iter().map(|&(name, csv)| (name, Topology::parse(csv).expect("a published table"))) {
        for &strategy in concur_decision::registry() {
            let measured = measure(&load(strategy, topology.rtt.clone()));
            for site in 0..topology.sites.len() {
                let (median, expected) = (median(&measured, site), closed_form(&strategy, &topology, site));
                let where_from = format!("{} in {table}: {median:?} at {site}, and not {expected:?}", strategy.traits.name);
                match strategy.traits.delay {
                    // How long proposers get into each other's way is not in the closed form.
                    Delay::TwoRounds | Delay::Turns => assert!(median < expected * 8 / 5, "{where_from}"),
                    Delay::Leader | Delay::Fast => assert_eq!(median, expected, "{where_from}"),
                }
            }
        }
    }
}

#[test]
fn batches_on_a_lan_are_under_way_one_at_a_time() {
    let cost = Cost { step: 20_000, request: 10_000, apply: 2_000, message_in: 5_000, send: 5_000, sync: 300_000, ..Cost::default() };
    for &strategy in concur_decision::registry() {
        let round_trips = (0..3).map(|a| (0..3).map(|b| Duration::from_micros(if a == b { 0 } else { 400 })).collect()).collect();
        let load = Load { cost, lasts: Duration::from_millis(500), ..load(strategy, round_trips) };
        let measured = measure(&load);
        assert!(measured.answers.len() > 1_000, "{}: {}", strategy.traits.name, measured.answers.len());
        let one = measure(&Load { batches_in_flight_max: Some(1), ..load });
        assert!(measured == one, "{}: a larger window changes nothing", strategy.traits.name);
    }
}
