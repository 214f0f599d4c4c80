//! Properties of the recommendation, over generated scenarios.

use concur::{Order, Scenario, System};
use concur_base::Rng;
use concur_lab::{Comparison, Search, SearchError};
use std::fmt::Write;

/// Two spellings of each region.
const REGIONS: [[&str; 2]; 10] = [
    ["virginia", "US East (N. Virginia)"],
    ["oregon", "us-west-2"],
    ["ohio", "US_EAST_2"],
    ["frankfurt", "eu-central-1"],
    ["ireland", "Dublin"],
    ["eu-north-1", "Stockholm"],
    ["westeurope", "West Europe"],
    ["tokyo", "ap-northeast-1"],
    ["seoul", "aws:ap-northeast-2"],
    ["sao-paulo", "São Paulo"],
];

/// The scenario of a seed. With `respelt`, the same one with other names, and its regions in the opposite order.
pub(crate) fn generate_scenario(seed: u64, respelt: bool) -> String {
    let mut rng = Rng::new(seed);
    let mut pick = |count: usize| rng.below(count as u64) as usize;
    let mut pool: Vec<usize> = (0..REGIONS.len()).collect();
    let regions: Vec<usize> = (0..[1, 2, 3, 3, 4, 4, 5, 6][pick(8)]).map(|_| pool.swap_remove(pick(pool.len()))).collect();
    let name = |region: usize| format!("{:?}", REGIONS[region][usize::from(respelt)]);
    let table = |lines: Vec<String>| if respelt { lines.into_iter().rev().collect::<String>() } else { lines.concat() };
    let mut text = String::from("[system]\ncluster_token = \"kept\"\n[limits]\nquota_bytes = 12345678\n[clients]\n");
    text += &table(regions.iter().map(|region| format!("{} = {}\n", name(*region), [1, 1, 2, 5, 20][pick(5)])).collect());
    let extra =
        ["", "", "reads = 0.5\n", "conflicts = 0.2\n", "api = \"etcd\"\n", "needs = \"watch\"\n", "reads = 0.8\nlevel = \"bounded=2s\"\n"];
    write!(text, "[workload]\nclients = {}\n{}", 1 + pick(8), extra[pick(extra.len())]).unwrap();
    let strategies = ["\"raft\"", "\"raft\"", "\"epaxos\"", "\"raft\", \"epaxos\"", "\"multipaxos\"", "\"mencius\"", "\"fastpaxos\""];
    write!(text, "[candidates]\nstrategies = [{}]\nreplicas = {}\n", strategies[pick(strategies.len())], [3, 3, 3, 5][pick(4)]).unwrap();
    match pick(6) {
        0 => text += "[goals]\nregions_lost = 1\n",
        1 => write!(text, "[goals]\nwrite_latency = \"{} ms\"\n", 50 + pick(300)).unwrap(),
        2 => write!(text, "[[failure]]\nlose = [{}]\n", name(regions[0])).unwrap(),
        _ => {}
    }
    match pick(6) {
        0 => text += "[[namespace]]\nname = \"customers\"\njurisdiction = \"EU\"\n",
        1 => write!(text, "[[namespace]]\nname = \"carts\"\n[namespace.clients]\n{} = 1\n", name(regions[regions.len() - 1])).unwrap(),
        _ => {}
    }
    let setting = pick(8);
    let objective = ["mean", "mean", "median", "p99", "worst-region"][pick(5)];
    let text = text.replace("[candidates]\n", &format!("[candidates]\nobjective = {objective:?}\n"));
    match setting {
        0 => text.replace("[system]\n", "[system]\nexecution = \"everywhere\"\n"),
        1 => text + "[network]\nvolume = \"thrifty\"\n",
        _ => text,
    }
}

fn search(scenario: &Scenario) -> Result<Comparison<'_>, SearchError> {
    Search::new(scenario)?.seeds(1).crossovers(false).threads(1).run()
}

fn identities<'a>(names: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    let mut identities: Vec<&str> = names.into_iter().map(concur_regions::canonical_name).collect();
    identities.sort_unstable();
    identities
}

fn check_constraints(scenario: &Scenario, system: &System) {
    let report = system.validate().unwrap();
    assert!(
        report.warnings.iter().all(|warning| !["C030", "C032", "C035", "C041", "C053"].contains(&warning.code)),
        "{:?}",
        report.warnings
    );
    assert_eq!((&system.goals, &system.limits, &*system.cluster_token), (&scenario.system.goals, &scenario.system.limits, "kept"));
    assert_eq!(system.execution, scenario.system.execution);
    assert!(system.network == scenario.system.network || scenario.system.network == System::default().network);
    assert!(!scenario.workload.needs_total_order() || system.order == Order::Total);
    assert!(scenario.candidates.strategies.contains(&system.decision_making));
    for lost_region in scenario.failures.iter().flat_map(|failure| failure.regions()) {
        assert!(!report.prediction.regions_needed.contains(lost_region));
    }
    for configured in &scenario.system.namespaces {
        let namespace_in_system = system.namespaces.iter().find(|namespace| namespace.name == configured.name).unwrap();
        assert_eq!(namespace_in_system.jurisdiction, configured.jurisdiction);
        let mut voters = system
            .members
            .iter()
            .filter(|member| namespace_in_system.members.is_empty() || namespace_in_system.members.contains(&member.name));
        assert!(configured.jurisdiction.is_empty() || voters.all(|member| concur_regions::find(&member.region).unwrap().is_in("EU")));
    }
}

fn check_loss_sentences(verdict: &[String], system: &System) {
    let critical_regions = system.predict().regions_needed;
    // The regions of the warning that names a namespace, alone or with others.
    let regions_stopping = |namespace: &str| {
        verdict.iter().find_map(|sentence| {
            let (regions, rest) = sentence.strip_prefix("Losing ")?.split_once(" stops ")?;
            let subject = rest.split_once(": ")?.0;
            (["the system", "every namespace"].contains(&subject) || subject.contains(&format!("`{namespace}`"))).then_some(regions)
        })
    };
    let stated_regions = regions_stopping("default");
    let stated_regions = stated_regions.into_iter().flat_map(|names| names.split(" or ")).flat_map(|names| names.split(", "));
    assert_eq!(identities(stated_regions), identities(critical_regions.iter().map(String::as_str)));
    assert_eq!(verdict.iter().any(|sentence| sentence.contains(" survives the loss of any one region")), critical_regions.is_empty());
    for (namespace, regions) in system.predict().namespaces_needing {
        let sentence = regions_stopping(&namespace).unwrap();
        assert!(regions.iter().all(|region| sentence.contains(region)), "{sentence}");
    }
    assert!(critical_regions.is_empty() || verdict[0].starts_with("Losing "));
}

/// Checks that each reported quantile matches the share of clients with faster operations, by the file's own weights.
fn check_weights(scenario: &Scenario, comparison: &Comparison<'_>) {
    let (trial, total) = (&comparison.best().now[0], scenario.clients.iter().map(|(_, weight)| weight).sum::<f64>());
    let weight_of =
        |is_included: &dyn Fn(&concur_lab::Sample) -> bool| trial.samples.iter().filter(|s| is_included(s)).map(|s| s.weight).sum::<f64>();
    for (region, weight) in &scenario.clients {
        let region_index = comparison.space().places.find(region).unwrap();
        assert!((weight_of(&|sample| sample.place == region_index) - weight / total).abs() < 1e-9, "{region}");
    }
    let row = &comparison.rows()[0];
    for (share, reported_ms) in [(0.5, row.p50_ms), (0.99, row.p99_ms)] {
        assert!(weight_of(&|sample| sample.latency_ms < reported_ms) <= share + 1e-6);
        assert!(weight_of(&|sample| sample.latency_ms <= reported_ms) >= share - 1e-6);
    }
}

/// Returns whether the scenario has a recommendation.
fn check_seed(seed: u64) -> bool {
    let [scenario, respelt] = [false, true].map(|respelt| Scenario::from_toml(&generate_scenario(seed, respelt)).unwrap());
    let (comparison, other) = match (search(&scenario), search(&respelt)) {
        (Ok(comparison), Ok(other)) => (comparison, other),
        (Err(SearchError::Invalid(error)), Err(SearchError::Invalid(_))) => {
            assert_eq!(error.findings[0].code, "C082", "{error}");
            return false;
        }
        (one, other) => panic!("{:?} and {:?}", one.err(), other.err()),
    };
    let result = comparison.result();
    let system = System::from_toml(&result.system_toml).unwrap();
    assert_eq!(system, comparison.system());
    assert_eq!(Scenario::from_toml(&result.system_toml).unwrap().workload, scenario.workload);
    check_constraints(&scenario, &system);
    check_loss_sentences(&result.verdict, &system);
    check_weights(&scenario, &comparison);
    // As text, because a lost region's latency is NaN.
    assert!(format!("{:?}", comparison.standings) == format!("{:?}", other.standings), "the spelling changes the runs");
    for (one, other) in result.recommendations.iter().zip(other.recommendations()) {
        assert_eq!((one.strategy, one.writes, one.reads), (other.strategy, other.writes, other.reads));
        assert_eq!(identities(one.regions.iter().map(String::as_str)), identities(other.regions.iter().map(String::as_str)));
    }
    true
}

fn check_seeds(seeds: impl Iterator<Item = u64>) {
    let check = |seed: u64| {
        std::panic::catch_unwind(|| check_seed(seed)).unwrap_or_else(|_| panic!("seed {seed}:\n{}", generate_scenario(seed, false)))
    };
    let has_recommendation: Vec<bool> = seeds.map(check).collect();
    assert!(
        has_recommendation.iter().filter(|has_recommendation| **has_recommendation).count() * 4 > has_recommendation.len() * 3,
        "too many scenarios were rejected"
    );
}

#[test]
fn recommendations_hold() {
    check_seeds(0..5);
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn recommendations_hold_matrix() {
    let count: u64 = std::env::var("CONCUR_LAB_SCENARIOS").map_or(195, |count| count.parse().unwrap());
    check_seeds(5..5 + count);
}
