//! Without load, the closed forms match the latencies of the real replicas.

use concur::{DecisionMaking, Execution, Quorums, Scenario};
use concur_base::Rng;
use concur_lab::{Candidate, Conditions, SearchSpace, build_load, rank_candidates};
use concur_simulator::latency::{PUBLISHED_TOPOLOGIES, Topology};
use concur_simulator::load::{Clients, Cost, Load, run};
use std::time::Duration;

/// The largest allowed relative deviation.
const DEVIATION_MAX: f64 = 0.02;

/// The regions of a table of round trips, as a scenario with clients in each.
fn scenario(topology: &Topology) -> Scenario {
    let mut text = String::from("[clients]\n");
    topology.sites.iter().for_each(|site| text += &format!("\"{site}\" = 1\n"));
    topology.sites.iter().for_each(|site| text += &format!("[regions.\"{site}\"]\n"));
    for (a, from) in topology.sites.iter().enumerate() {
        for (b, to) in topology.sites.iter().enumerate().skip(a + 1) {
            text += &format!("[[link]]\nbetween = [\"{from}\", \"{to}\"]\nround_trip = \"{} us\"\n", topology.rtt[a][b].as_micros());
        }
    }
    Scenario::from_toml(&text).expect("the scenario is valid")
}

/// The predicted and the measured latency of the third write of one client in `region`.
fn predicted_and_measured(space: &SearchSpace<'_>, candidate: &Candidate, region: usize, seed: u64) -> (f64, f64) {
    let base_load = build_load(space, candidate, &Conditions::of(space), seed);
    let load = Load { clients: vec![Clients::at(region, 1)], cost: Cost::default(), jitter: Duration::ZERO, answers_max: 3, ..base_load };
    let load_result = run(&load).expect("the load is valid");
    let latency_ms = load_result.answers.last().map_or(f64::NAN, |answer| answer.took.as_secs_f64() * 1e3);
    (space.write_ms(candidate, region, &[]), latency_ms)
}

fn check_placement(space: &SearchSpace<'_>, replicas: &[usize], region: usize, rng: &mut Rng, mismatches: &mut Vec<String>) {
    for &strategy in concur::all_strategies() {
        let leader = strategy.traits.has_leader.then(|| rng.below(replicas.len() as u64) as usize);
        let order = if strategy.traits.order == concur_base::Ordering::Total { concur::Order::Total } else { concur::Order::PerKey };
        let candidate = Candidate { strategy: DecisionMaking::from(strategy), replicas: replicas.to_vec(), leader, quorums: None, order };
        let (predicted_ms, measured_ms) = predicted_and_measured(space, &candidate, region, rng.next_u64());
        let deviation = (predicted_ms - measured_ms).abs() / predicted_ms;
        if deviation.is_nan() || deviation > DEVIATION_MAX {
            let name = |region: &usize| space.places.names[*region].as_str();
            let regions: Vec<&str> = replicas.iter().map(name).collect();
            let name = strategy.traits.name;
            mismatches.push(format!(
                "{name} in {regions:?} led by {leader:?}, client {}: {predicted_ms:.1} and {measured_ms:.1} ms",
                space.places.names[region]
            ));
        }
    }
}

#[test]
fn closed_forms_agree_with_the_replicas_on_published_tables() {
    let (mut rng, mut mismatches) = (Rng::new(1), Vec::new());
    for (_, csv) in PUBLISHED_TOPOLOGIES {
        let scenario = scenario(&Topology::parse(csv).expect("the table is valid"));
        let space = SearchSpace::new(&scenario).expect("every round trip is given");
        let all_regions: Vec<usize> = (0..space.places.names.len()).collect();
        all_regions.iter().for_each(|region| check_placement(&space, &all_regions, *region, &mut rng, &mut mismatches));
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[test]
fn closed_forms_agree_with_the_replicas_on_random_placements() {
    check_random_placements(6);
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn closed_forms_agree_with_the_replicas_matrix() {
    check_random_placements(200);
}

fn check_random_placements(count: usize) {
    let (mut rng, mut mismatches) = (Rng::new(2), Vec::new());
    let tables = [
        include_str!("../../../machines/concur-regions/measurements/aws-2020-19.csv"),
        include_str!("../../../machines/concur-regions/measurements/gcp-2020-20.csv"),
    ];
    for csv in tables {
        let scenario = scenario(&Topology::parse(csv).expect("the table is valid"));
        let space = SearchSpace::new(&scenario).expect("every round trip is given");
        for index in 0..count / tables.len() {
            let mut regions: Vec<usize> = (0..space.places.names.len()).collect();
            let mut replicas: Vec<usize> =
                (0..[3, 5, 7][index % 3]).map(|_| regions.swap_remove(rng.below(regions.len() as u64) as usize)).collect();
            replicas.sort_unstable();
            let region = rng.below(space.places.names.len() as u64) as usize;
            check_placement(&space, &replicas, region, &mut rng, &mut mismatches);
        }
    }
    assert!(mismatches.is_empty(), "{} mismatches, such as\n{}", mismatches.len(), mismatches[..mismatches.len().min(25)].join("\n"));
}

#[test]
fn closed_forms_agree_with_the_replicas_for_every_searched_quorum_and_execution() {
    let mut scenario = Scenario::from_toml(
        "clients = { virginia = 4, ohio = 3, ireland = 2, tokyo = 1 }\ncandidates = { replicas = 7 }\nworkload = { reads = 0.5, clients = 1 }\n\
         failure = [{ lose = \"tokyo\" }]",
    )
    .expect("the scenario is valid");
    let mut mismatches = Vec::new();
    for execution in [Execution::OnCommit, Execution::Everywhere] {
        scenario.system.execution = execution;
        let space = SearchSpace::new(&scenario).expect("every round trip is known");
        let mut candidates: Vec<Candidate> = rank_candidates(&space).0.into_iter().map(|ranked| ranked.candidate).collect();
        candidates.sort_by_key(|candidate| (candidate.name(), candidate.quorums));
        candidates.dedup_by_key(|candidate| (candidate.name(), candidate.quorums));
        assert!(candidates.iter().any(|candidate| candidate.quorum_rule() == Quorums::ByRegion));
        assert!(candidates.iter().any(|candidate| matches!(candidate.quorum_rule(), Quorums::Counts { prepare: ..=3, .. })));
        for (index, candidate) in candidates.iter().enumerate() {
            let region = index % space.places.names.len();
            for (reads, predicted_ms) in [(0.0, space.write_ms(candidate, region, &[])), (1.0, space.read_ms(candidate, region, &[]))] {
                // The closed forms assume the first replica of the client's region.
                let via = candidate.replicas.iter().position(|other| *other == region);
                let clients = vec![Clients { reads, via, ..Clients::at(region, 1) }];
                let base_load = build_load(&space, candidate, &Conditions::of(&space), 1);
                let result = run(&Load { clients, cost: Cost::default(), jitter: Duration::ZERO, answers_max: 3, ..base_load });
                let measured_ms = result.expect("the load is valid").answers.last().map_or(f64::NAN, |last| last.took.as_secs_f64() * 1e3);
                if !(0.0..=DEVIATION_MAX).contains(&((predicted_ms - measured_ms).abs() / predicted_ms)) {
                    mismatches
                        .push(format!("{candidate:?}, {execution:?}, {reads} reads in {region}: {predicted_ms} and {measured_ms} ms"));
                }
            }
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}
