//! Commit latencies equal their closed forms, for every published table and every strategy.

use concur_base::{CommitPath, Ordering, Strategy};
use concur_simulator::latency::{PUBLISHED_TOPOLOGIES, Topology, measure_sequential, measure_simultaneous, quorums};
use concur_simulator::literature::{SiteLatencies, compare_latencies, exceptions, published_results, tolerance_percent};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

fn topologies() -> impl Iterator<Item = (&'static str, Topology)> {
    PUBLISHED_TOPOLOGIES.iter().map(|&(name, csv)| (name, Topology::parse(csv).expect("a published topology parses")))
}

fn strategies(delay: CommitPath) -> impl Iterator<Item = Strategy> {
    concur_decision::registry().iter().copied().filter(move |strategy| strategy.traits.delay == delay)
}

#[test]
fn leader_commit_takes_the_leader_rtt_plus_its_majority_rtt() {
    for strategy in strategies(CommitPath::Leader) {
        for (name, topology) in topologies() {
            let quorums = quorums(&strategy, &topology);
            let site_count = topology.sites.len();
            let mut latencies: BTreeMap<(usize, usize), Duration> = BTreeMap::new();
            // The leader is elected at random; with enough seeds every site leads.
            for seed in 0..400 {
                let site = seed as usize % site_count;
                let measurement = measure_simultaneous(strategy, &topology, &[site], false, seed);
                let leader = usize::from(measurement.leader.expect("a leader is elected").0);
                let expected = topology.leader_commit_latency(&quorums, leader, site);
                assert_eq!(measurement.answered[0], expected, "{} in {name}: a client at {site}, {leader} leads", strategy.traits.name);
                latencies.insert((leader, site), measurement.answered[0]);
                if latencies.len() == site_count * site_count {
                    break;
                }
            }
            assert_eq!(latencies.len(), site_count * site_count, "{name}: every site leads in some seed");
        }
    }
}

#[test]
fn leaderless_commit_without_conflicts_takes_one_fast_round_trip() {
    for strategy in strategies(CommitPath::Fast).filter(|strategy| strategy.traits.order == Ordering::Partial) {
        for (name, topology) in topologies() {
            let quorums = quorums(&strategy, &topology);
            let sites: Vec<usize> = (0..topology.sites.len()).collect();
            let measurement = measure_simultaneous(strategy, &topology, &sites, false, 1);
            for site in sites {
                assert_eq!(
                    measurement.answered[site],
                    topology.fast_path_latency(&quorums, site),
                    "{} in {name}: a client at {site}",
                    strategy.traits.name
                );
            }
        }
    }
}

#[test]
fn uncontended_write_in_a_total_order_takes_one_fast_round_trip() {
    for strategy in strategies(CommitPath::Fast).filter(|strategy| strategy.traits.order == Ordering::Total) {
        for (name, topology) in topologies() {
            let quorums = quorums(&strategy, &topology);
            for (site, seed) in (0..topology.sites.len()).flat_map(|site| (0..4).map(move |seed| (site, seed))) {
                let measurement = measure_simultaneous(strategy, &topology, &[site], false, seed);
                let expected = topology.fast_path_latency(&quorums, site);
                assert_eq!(measurement.answered[0], expected, "{} in {name}: a client at {site}", strategy.traits.name);
            }
        }
    }
}

#[test]
fn leaderless_conflicting_commands_take_a_second_round_trip() {
    for strategy in strategies(CommitPath::Fast).filter(|strategy| strategy.traits.order == Ordering::Partial) {
        for (name, topology) in topologies() {
            let quorums = quorums(&strategy, &topology);
            let site_count = topology.sites.len();
            let mut slow_pairs = 0;
            for (site, other) in (0..site_count).flat_map(|a| (0..site_count).map(move |b| (a, b))).filter(|(a, b)| a != b) {
                let measurement = measure_simultaneous(strategy, &topology, &[site, other], true, 1);
                let Some(slow_path_latency) = measurement.slow[0] else { continue };
                slow_pairs += 1;
                let expected = topology.slow_path_latency(&quorums, site, other);
                assert_eq!(slow_path_latency, expected, "{} in {name}: {site} conflicts with {other}", strategy.traits.name);
                let bound =
                    topology.fast_path_latency(&quorums, site) + topology.kth_smallest_rtt(quorums.size(concur_base::Phase::Accept), site);
                assert!(slow_path_latency <= bound, "{name}: a slow path begins at the latest when a fast quorum has replied");
            }
            assert!(slow_pairs >= site_count, "{name}: {slow_pairs} of {} pairs took the slow path", site_count * (site_count - 1));
        }
    }
}

#[test]
fn uncontended_write_with_prepare_takes_two_majority_round_trips() {
    for strategy in strategies(CommitPath::TwoRounds) {
        for (name, topology) in topologies() {
            let quorums = quorums(&strategy, &topology);
            for (site, seed) in (0..topology.sites.len()).flat_map(|site| [(site, 1), (site, 2)]) {
                let measurement = measure_simultaneous(strategy, &topology, &[site], false, seed);
                let expected = topology.two_phase_latency(&quorums, site);
                assert_eq!(measurement.answered[0], expected, "{} in {name}: a client at {site}", strategy.traits.name);
            }
        }
    }
}

#[test]
fn rotating_uncontended_commit_waits_for_the_owners_of_skipped_slots() {
    for strategy in strategies(CommitPath::Turns) {
        for (name, topology) in topologies() {
            let (quorums, site_count) = (quorums(&strategy, &topology), topology.sites.len());
            for (first, second) in (0..site_count).flat_map(|a| (0..site_count).map(move |b| (a, b))) {
                let measurement = measure_sequential(strategy, &topology, &[first, second], 1);
                let expected =
                    [topology.rotating_idle_latency(&quorums, None, first), topology.rotating_idle_latency(&quorums, Some(first), second)];
                assert_eq!(measurement.answered, expected, "{} in {name}: {first}, then {second}", strategy.traits.name);
            }
            let farthest_rtt = |site: usize| topology.kth_smallest_rtt(site_count, site);
            assert!(
                (0..site_count).all(|site| topology.rotating_idle_latency(&quorums, Some(site), site) == farthest_rtt(site)),
                "a single writer waits for all sites"
            );
        }
    }
}

#[test]
fn rotating_commits_at_even_load_wait_for_earlier_slots() {
    for strategy in strategies(CommitPath::Turns) {
        for (name, topology) in topologies() {
            let quorums = quorums(&strategy, &topology);
            let sites: Vec<usize> = (0..topology.sites.len()).collect();
            let measurement = measure_simultaneous(strategy, &topology, &sites, false, 1);
            for site in sites {
                assert_eq!(
                    measurement.answered[site],
                    topology.rotating_concurrent_latency(&quorums, site),
                    "{} in {name}: {site}",
                    strategy.traits.name
                );
            }
        }
    }
}

/// Every row of the tables that `concur check --latency` prints.
fn table_rows() -> impl Iterator<Item = (&'static str, Topology, SiteLatencies)> {
    let rows_of = |(name, topology): (&'static str, Topology)| {
        let rows = concur_decision::registry()
            .iter()
            .flat_map(|&strategy| compare_latencies(strategy, &topology, &published_results(name)))
            .collect::<Vec<_>>();
        rows.into_iter().map(move |row| (name, topology.clone(), row))
    };
    topologies().flat_map(rows_of)
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_latency_tables_match_closed_forms_and_published_results() {
    let mut deviations = Vec::new();
    for (name, topology, row) in table_rows() {
        println!("{name} {row:?}");
        assert_eq!(row.alone, row.closed_form, "{} in {name}: a client at {}", row.strategy, row.site);
        for contended in [false, true] {
            let Some((measured, published)) = row.measured_and_published(contended) else { continue };
            if measured.abs_diff(published) * 100 > published * tolerance_percent(&topology) {
                deviations.push((name, row.strategy, row.site.clone(), contended, measured, published));
            }
        }
    }
    let cells = deviations.iter().map(|(name, strategy, site, contended, ..)| (*name, *strategy, site.as_str(), *contended));
    let listed_exceptions =
        exceptions().into_iter().map(|exception| (exception.topology, exception.strategy, exception.site, exception.contended));
    assert_eq!(
        cells.collect::<BTreeSet<_>>(),
        listed_exceptions.collect(),
        "left: results outside the tolerance; right: the listed exceptions: {deviations:?}"
    );
}

#[test]
fn fast_paxos_contended_falls_back_to_a_coordinator_and_its_majority() {
    let strategy = concur_decision::find("fastpaxos").expect("the strategy is registered");
    for (name, topology) in topologies() {
        let quorums = quorums(&strategy, &topology);
        let lines = compare_latencies(strategy, &topology, &[]);
        // The first voter coordinates until another is elected.
        for (site, row) in lines.iter().enumerate() {
            assert_eq!(row.answered, topology.leader_commit_latency(&quorums, 0, site), "{name}: a client at {}", row.site);
        }
        assert!(lines[0].answered < lines[0].closed_form, "{name}: the coordinator's majority is nearer than its fast quorum");
    }
}
