//! Figures have enough samples, say what they show, and agree with the verdict.

use crate::verdicts::{assert_verdict_contains, search};
use concur::Scenario;
use concur_lab::{Axis, Comparison, Evaluation, FIGURES, Search};
use concur_viz::{Picture, Unit};

const DISTANT_CLIENTS: &str = r#"
    clients = { virginia = 5, frankfurt = 3, mumbai = 1 }
    [candidates]
    regions = ["virginia", "ohio", "montreal", "frankfurt", "mumbai"]
    replicas = 3
"#;

fn figure(comparison: &Comparison<'_>, name: &str) -> Box<dyn Picture> {
    let (_, build_figure) = FIGURES.iter().find(|(known, _)| *known == name).unwrap();
    build_figure(comparison).unwrap()
}

#[test]
fn rare_operations_are_measured_in_every_region() {
    for workload in ["reads = 0.9999", "reads = 0.0001", "reads = 0.9999\nrate = 100", "reads = 0.9999\nclients = 1000"] {
        let result = search(&format!("{DISTANT_CLIENTS}strategies = \"raft\"\n[workload]\n{workload}"));
        let best = &result.recommendations[0];
        for region in &best.by_region {
            for (own, all) in [(region.writes, best.writes), (region.reads, best.reads)] {
                assert!(own.expect(workload).median_ms <= all.unwrap().p99_ms, "{workload}: {best:#?}");
            }
        }
    }
}

#[test]
fn read_levels_repeat_the_verdict_and_name_a_missing_observer() {
    let scenario = Scenario::from_toml(&format!("{DISTANT_CLIENTS}strategies = \"raft\"\n[workload]\nreads = 0.8")).unwrap();
    let comparison = Search::new(&scenario).unwrap().seeds(1).crossovers(false).run().unwrap();
    let answer = figure(&comparison, "levels").answer();
    assert!(answer.split_once("observer").is_some_and(|(_, rest)| rest.contains("mumbai")), "{answer}");

    let result = comparison.result();
    for (shown, region) in comparison.read_levels().unwrap().regions.iter().zip(&result.recommendations[0].by_region) {
        assert_eq!(shown.strong_ms, region.reads.unwrap().median_ms);
    }
    assert_verdict_contains(&result, &format!("`score` of {}", Unit::Milliseconds.text(result.rows[0].score)));
}

#[test]
fn series_name_their_placements() {
    let scenario = Scenario::from_toml(&format!("{DISTANT_CLIENTS}strategies = [\"raft\", \"epaxos\"]")).unwrap();
    let mut comparison = Search::new(&scenario).unwrap().seeds(1).crossovers(false).run().unwrap();
    let runner_up = comparison.contenders()[1];
    comparison.standings[runner_up].ranked.candidate.replicas = vec![0, 0, 0];

    let row = &comparison.rows()[runner_up];
    let label = format!("{} #{}", row.param_strategy, row.rank);
    for name in ["who-pays", "tail"] {
        let picture = figure(&comparison, name);
        assert_eq!(picture.names()[1], label);
        assert!(concur_viz::svg(picture.as_ref()).contains(&format!("{label} runs in {} (3 replicas)", row.param_regions[0])));
    }
}

#[test]
fn report_begins_with_the_table_the_answers_and_the_declared_namespace() {
    let text = r#"
        clients = { "New York" = 3, Lagos = 1 }
        workload = { clients = 2, api = "etcd", needs = ["see-own-edits"], reads = 0.5 }
        candidates = { strategies = "raft", replicas = 3 }
        namespace = [{ name = "customers", jurisdiction = "GDPR" }]
    "#;
    let scenario = Scenario::from_toml(text).unwrap();
    let comparison = Search::new(&scenario).unwrap().seeds(1).crossovers(false).run().unwrap();
    assert!(comparison.map().sites.iter().all(|site| site.position.is_some()));
    assert!(comparison.map().sites.iter().all(|site| site.client_share > 0.0 || site.replica_count > 0 || site.has_observer));

    let html = comparison.report("shop").unwrap().html();
    let (first_screen, details) = html.split_once("<h2 class=\"chapter\"").unwrap();
    for fragment in [
        "simplest",
        "cheapest",
        "For <code>customers</code>",
        "read-your-writes",
        "within EEA (suggested for GDPR",
        "Run Raft",
        "estimated distances",
        "Lagos",
    ] {
        assert!(first_screen.contains(fragment), "{fragment}: {:#?}", comparison.answers());
    }
    let first_map = details.split_once("</svg>").unwrap().0;
    assert!(first_map.contains("namespace customers"), "{first_map}");

    let targets = Vec::from_iter(html.split("href=\"#chapter").skip(1).map(|rest| rest.split_once('"').unwrap().0));
    assert!(targets.len() >= 5 && targets.iter().all(|target| html.contains(&format!("id=\"chapter{target}\""))), "{targets:?}");
    assert_eq!(html.matches("raft runs in").count(), 1, "a placement is stated once");
}

#[test]
fn load_curve_states_its_spread_over_seeds() {
    let text = "clients = { ohio = 1 }\nworkload = { clients = 2 }\nbaseline = { strategy = 'raft', regions = ['ohio'] }";
    let scenario = Scenario::from_toml(text).unwrap();
    let systems = vec![("one".into(), Evaluation::new(&scenario).unwrap())];
    let comparison = Evaluation::compare(systems, 1, 1, &[Axis::Load], |_| {}).unwrap();
    let footnotes = figure(&comparison, "knee").footnotes();
    assert!(footnotes[0].starts_with("Near saturation, 3 seeds give one ") && footnotes[0].contains("/s"), "{footnotes:?}");
}

/// The ratios to one replica are those of real processes, from the simulator's README.
#[test]
fn capacity_by_replica_count_matches_the_measurements() {
    for (value_bytes, measured) in [(256, [1.63, 1.83]), (4096, [0.92, 0.87])] {
        let [one, three, five] = [1, 3, 5].map(|replicas| {
            let candidates = format!("regions = [\"ohio\"], strategies = \"raft\", objective = \"throughput\", replicas = {replicas}");
            let text = format!("clients = {{ ohio = 1 }}\nworkload = {{ value_bytes = {value_bytes} }}\ncandidates = {{ {candidates} }}");
            let scenario = Scenario::from_toml(&text).unwrap();
            let search = Search::new(&scenario).unwrap().keep_quorums().keep_volume();
            search.seeds(5).crossovers(false).run().unwrap().recommendations()[0].objective_value
        });
        for (predicted, measured) in [three / one, five / one].into_iter().zip(measured) {
            assert!((predicted / measured - 1.0).abs() < 0.15, "{value_bytes} bytes: {one:.0}, {three:.0}, {five:.0}");
        }
    }
}
