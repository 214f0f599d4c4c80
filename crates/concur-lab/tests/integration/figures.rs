//! Figures have enough samples, say what they show, and agree with the verdict.

use crate::verdicts::search;
use concur::Scenario;
use concur_charts::{Palette, Picture};
use concur_lab::{Comparison, Evaluation, FIGURES, Search};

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
fn read_levels_repeat_the_verdict() {
    let scenario = Scenario::from_toml(&format!("{DISTANT_CLIENTS}strategies = \"raft\"\n[workload]\nreads = 0.8")).unwrap();
    let comparison = Search::new(&scenario).unwrap().seeds(1).crossovers(false).run().unwrap();
    let result = comparison.result();
    for (shown, region) in comparison.read_levels().unwrap().regions.iter().zip(&result.recommendations[0].by_region) {
        assert_eq!(shown.strong_ms, region.reads.unwrap().median_ms);
    }
}

/// The classes of the colours of a drawing's lines and bars, in the order of its legend.
fn legend_colours(picture: &dyn Picture) -> Vec<String> {
    let drawing = picture.draw(720, &Palette::new(picture.names()));
    let classes = drawing.split("class=\"line ").skip(1).take(picture.names().len());
    classes.map(|rest| rest.split(' ').find(|class| class.starts_with('p')).unwrap().to_owned()).collect()
}

fn colour_of(name: &str) -> String {
    Palette::default().class(name).split_once(' ').unwrap().0.to_owned()
}

#[test]
fn figures_draw_the_systems_of_the_table_under_their_plain_names() {
    let text = r#"
        clients = { virginia = 1, ireland = 1, oregon = 1 }
        workload = { clients = 3 }
        baseline = { strategy = "raft", regions = ["ireland", "oregon", "virginia"] }
        [candidates]
        regions = ["virginia", "ireland", "oregon"]
        replicas = 3
        strategies = ["raft", "raft-direct", "paxos"]
    "#;
    let scenario = Scenario::from_toml(text).unwrap();
    let comparison = Search::new(&scenario).unwrap().seeds(1).run().unwrap();
    assert!(comparison.standings.iter().any(|result| result.ranked.candidate.name() == "paxos"));
    assert_eq!(Vec::from_iter(comparison.picks().iter().map(|pick| pick.system.strategy)), ["raft-direct", "raft"]);

    let names = ["Raft with direct votes", "Raft (simplest)", "Raft (today)"];
    for name in ["who-pays", "tail", "fault", "losses", "knee", "flip"] {
        let picture = figure(&comparison, name);
        assert_eq!(picture.names(), names, "{name}");
        let today = picture.footnotes().pop().unwrap();
        assert!(today.starts_with("Raft (today) runs in") && today.ends_with("led from ireland."), "{name}: {today}");
    }
    assert_eq!(legend_colours(figure(&comparison, "tail").as_ref()), ["raft-direct", "raft", "raft"].map(colour_of));
    assert_eq!(figure(&comparison, "why").names(), names[..2]);
    assert_eq!(figure(&comparison, "replicas").names(), ["Raft with direct votes", "Raft"]);
}

#[test]
fn given_systems_keep_their_names_and_have_the_colours_of_their_protocols() {
    let strategies = ["epaxos", "raft", "raft"];
    let scenarios = strategies.map(|strategy| {
        let baseline = format!("baseline = {{ strategy = '{strategy}', regions = ['ohio'] }}");
        Scenario::from_toml(&format!("clients = {{ ohio = 1 }}\nworkload = {{ clients = 1 }}\n{baseline}")).unwrap()
    });
    let names = ["raft or not", "near", "far"];
    let systems = names.iter().zip(&scenarios).map(|(name, scenario)| ((*name).into(), Evaluation::new(scenario).unwrap()));
    let comparison = Evaluation::compare(systems.collect(), 1, 1, &[], |_| {}).unwrap();

    let picture = figure(&comparison, "tail");
    assert_eq!(picture.names(), names);
    assert_eq!(legend_colours(picture.as_ref()), strategies.map(colour_of));
}

#[test]
fn report_begins_with_the_verdicts_table_and_the_map() {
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
    let table = comparison.table();
    let first_screen = first_screen.replace('\u{a0}', " ").replace("<br>", "\n");
    for text in table.rows.iter().flatten().chain([&table.total]) {
        assert!(first_screen.contains(text), "{text}");
    }
    for fragment in ["Run Raft on", "read-your-writes", "EEA (GDPR)", "estimated from distance", "Why"] {
        assert!(first_screen.contains(fragment), "{fragment}: {table:#?}");
    }
    assert!(details.contains("Where may the data lie?"));
    let first_map = details.split_once("</svg>").unwrap().0;
    assert!(first_map.contains("namespace customers"), "{first_map}");

    let targets = Vec::from_iter(html.split("href=\"#chapter").skip(1).map(|rest| rest.split_once('"').unwrap().0));
    assert!(targets.len() >= 5 && targets.iter().all(|target| html.contains(&format!("id=\"chapter{target}\""))), "{targets:?}");
    assert_eq!(html.matches(&format!("{} runs in", comparison.label(comparison.best()))).count(), 1, "a placement is stated once");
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
