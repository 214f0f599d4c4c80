//! Commit latencies equal their closed forms, for every published table and every strategy.

use concur_core::{Delay, Ordering, Strategy};
use concur_sim::latency::{PUBLISHED, Topology, measure, measure_in_turn, quorums};
use concur_sim::literature::{Line, compare, exceptions, printed, tolerance};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

fn topologies() -> impl Iterator<Item = (&'static str, Topology)> {
    PUBLISHED.iter().map(|&(name, csv)| (name, Topology::parse(csv).expect("a published table")))
}

fn strategies(delay: Delay) -> impl Iterator<Item = Strategy> {
    concur_decision::registry().iter().copied().filter(move |strategy| strategy.traits.delay == delay)
}

#[test]
fn leader_commit_takes_the_trip_to_it_plus_its_nearest_majority() {
    for strategy in strategies(Delay::Leader) {
        for (name, topology) in topologies() {
            let quorums = quorums(&strategy, &topology);
            let site_count = topology.sites.len();
            let mut measured: BTreeMap<(usize, usize), Duration> = BTreeMap::new();
            // The leader is elected at random; with enough seeds every site leads.
            for seed in 0..400 {
                let site = seed as usize % site_count;
                let run = measure(strategy, &topology, &[site], false, seed);
                let leader = usize::from(run.leader.expect("a leader is elected").0);
                let expected = topology.through_leader(&quorums, leader, site);
                assert_eq!(run.answered[0], expected, "{} in {name}: a client at {site}, {leader} leads", strategy.traits.name);
                measured.insert((leader, site), run.answered[0]);
                if measured.len() == site_count * site_count {
                    break;
                }
            }
            assert_eq!(measured.len(), site_count * site_count, "{name}: every site leads in some seed");
        }
    }
}

#[test]
fn leaderless_commit_without_conflicts_takes_one_fast_round_trip() {
    for strategy in strategies(Delay::Fast).filter(|strategy| strategy.traits.order == Ordering::Partial) {
        for (name, topology) in topologies() {
            let quorums = quorums(&strategy, &topology);
            let sites: Vec<usize> = (0..topology.sites.len()).collect();
            let run = measure(strategy, &topology, &sites, false, 1);
            for site in sites {
                assert_eq!(run.answered[site], topology.fast(&quorums, site), "{} in {name}: a client at {site}", strategy.traits.name);
            }
        }
    }
}

#[test]
fn lone_write_in_a_total_order_takes_one_fast_round_trip_at_any_site() {
    for strategy in strategies(Delay::Fast).filter(|strategy| strategy.traits.order == Ordering::Total) {
        for (name, topology) in topologies() {
            let quorums = quorums(&strategy, &topology);
            for (site, seed) in (0..topology.sites.len()).flat_map(|site| (0..4).map(move |seed| (site, seed))) {
                let run = measure(strategy, &topology, &[site], false, seed);
                let expected = topology.fast(&quorums, site);
                assert_eq!(run.answered[0], expected, "{} in {name}: a client at {site}", strategy.traits.name);
            }
        }
    }
}

#[test]
fn leaderless_conflicting_commands_take_a_second_round_trip() {
    for strategy in strategies(Delay::Fast).filter(|strategy| strategy.traits.order == Ordering::Partial) {
        for (name, topology) in topologies() {
            let quorums = quorums(&strategy, &topology);
            let site_count = topology.sites.len();
            let mut slow_pairs = 0;
            for (site, other) in (0..site_count).flat_map(|a| (0..site_count).map(move |b| (a, b))).filter(|(a, b)| a != b) {
                let run = measure(strategy, &topology, &[site, other], true, 1);
                let Some(slow) = run.slow[0] else { continue };
                slow_pairs += 1;
                let expected = topology.slow(&quorums, site, other);
                assert_eq!(slow, expected, "{} in {name}: {site} conflicts with {other}", strategy.traits.name);
                let bound = topology.fast(&quorums, site) + topology.nearest(quorums.size(concur_core::Phase::Accept), site);
                assert!(slow <= bound, "{name}: a slow path begins at the latest when a fast quorum has answered");
            }
            assert!(slow_pairs >= site_count, "{name}: {slow_pairs} of {} pairs took the slow path", site_count * (site_count - 1));
        }
    }
}

#[test]
fn lone_write_with_prepare_takes_two_round_trips_to_a_majority() {
    for strategy in strategies(Delay::TwoRounds) {
        for (name, topology) in topologies() {
            let quorums = quorums(&strategy, &topology);
            for (site, seed) in (0..topology.sites.len()).flat_map(|site| [(site, 1), (site, 2)]) {
                let run = measure(strategy, &topology, &[site], false, seed);
                let expected = topology.both_phases(&quorums, site);
                assert_eq!(run.answered[0], expected, "{} in {name}: a client at {site}", strategy.traits.name);
            }
        }
    }
}

#[test]
fn rotating_lone_commit_waits_for_the_owners_of_skipped_slots() {
    for strategy in strategies(Delay::Turns) {
        for (name, topology) in topologies() {
            let (quorums, site_count) = (quorums(&strategy, &topology), topology.sites.len());
            for (first, second) in (0..site_count).flat_map(|a| (0..site_count).map(move |b| (a, b))) {
                let run = measure_in_turn(strategy, &topology, &[first, second], 1);
                let expected = [topology.in_turn(&quorums, None, first), topology.in_turn(&quorums, Some(first), second)];
                assert_eq!(run.answered, expected, "{} in {name}: {first}, then {second}", strategy.traits.name);
            }
            let farthest = |site: usize| topology.nearest(site_count, site);
            assert!(
                (0..site_count).all(|site| topology.in_turn(&quorums, Some(site), site) == farthest(site)),
                "a single writer waits for all sites"
            );
        }
    }
}

#[test]
fn rotating_commits_at_even_load_wait_for_earlier_slots() {
    for strategy in strategies(Delay::Turns) {
        for (name, topology) in topologies() {
            let quorums = quorums(&strategy, &topology);
            let sites: Vec<usize> = (0..topology.sites.len()).collect();
            let run = measure(strategy, &topology, &sites, false, 1);
            for site in sites {
                assert_eq!(run.answered[site], topology.all_at_once(&quorums, site), "{} in {name}: {site}", strategy.traits.name);
            }
        }
    }
}

/// Every line of the tables that `concur check --latency` prints.
fn lines() -> impl Iterator<Item = (&'static str, Topology, Line)> {
    let lines_of = |(name, topology): (&'static str, Topology)| {
        let site_count =
            concur_decision::registry().iter().flat_map(|&strategy| compare(strategy, &topology, &printed(name))).collect::<Vec<_>>();
        site_count.into_iter().map(move |line| (name, topology.clone(), line))
    };
    topologies().flat_map(lines_of)
}

#[test]
fn latency_tables_match_closed_forms_and_published_results() {
    let mut deviations = Vec::new();
    for (name, topology, line) in lines() {
        println!("{name} {line:?}");
        assert_eq!(line.alone, line.closed_form, "{} in {name}: a client at {}", line.strategy, line.site);
        for contended in [false, true] {
            let Some((measured, published)) = line.measured_and_published(contended) else { continue };
            if measured.abs_diff(published) * 100 > published * tolerance(&topology) {
                deviations.push((name, line.strategy, line.site.clone(), contended, measured, published));
            }
        }
    }
    let cells = deviations.iter().map(|(name, strategy, site, contended, ..)| (*name, *strategy, site.as_str(), *contended));
    let excepted = exceptions().into_iter().map(|exception| (exception.topology, exception.strategy, exception.site, exception.contended));
    assert_eq!(
        cells.collect::<BTreeSet<_>>(),
        excepted.collect(),
        "left: results outside the tolerance; right: the listed exceptions: {deviations:?}"
    );
}

#[test]
fn fast_paxos_contended_falls_back_to_a_coordinator_and_its_majority() {
    let strategy = concur_decision::find("fastpaxos").expect("the strategy is registered");
    for (name, topology) in topologies() {
        let quorums = quorums(&strategy, &topology);
        let lines = compare(strategy, &topology, &[]);
        // The first voter coordinates until another is elected.
        for (site, line) in lines.iter().enumerate() {
            assert_eq!(line.answered, topology.through_leader(&quorums, 0, site), "{name}: a client at {}", line.site);
        }
        assert!(lines[0].answered < lines[0].closed_form, "{name}: the coordinator's majority is nearer than its fast quorum");
    }
}
