//! The files in `examples/systems` are valid, and the table in `examples/README.md` states their predictions.

use concur::{Execution, Fanout, Network, Prediction, Quorums, Strategy, System, Transport};
use concur_base::duration_to_string;
use concur_testkit::golden;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const TABLE_HEADER: &str = "\
| file | strategy | other choices | write quorum | failures tolerated | survives any region's loss | write latency |
| --- | --- | --- | --- | --- | --- | --- |
";
/// The test kit reserves the ports from here on, and outgoing connections use those from 32768 on.
const PORTS_END: u16 = 23_000;

fn repository_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

/// Each file's name and system, by name.
fn read_gallery() -> Vec<(String, System)> {
    let read = |path: PathBuf| {
        let system = System::from_toml(&std::fs::read_to_string(&path).unwrap());
        (path.file_name().unwrap().to_string_lossy().into_owned(), system.unwrap_or_else(|error| panic!("{}: {error}", path.display())))
    };
    let mut systems: Vec<_> =
        std::fs::read_dir(repository_path("examples/systems")).unwrap().map(|file| read(file.unwrap().path())).collect();
    systems.sort_by(|a, b| a.0.cmp(&b.0));
    systems
}

fn table_row(subject: &str, strategy: Strategy, choices: &[(bool, &str)], prediction: &Prediction) -> String {
    let choices: Vec<&str> = choices.iter().filter(|(is_chosen, _)| *is_chosen).map(|(_, name)| *name).collect();
    let latencies = || prediction.latencies.iter().map(|latency| latency.usual);
    let [fastest, slowest] =
        [latencies().min(), latencies().max()].map(|latency| duration_to_string(latency.expect("round trips are known")));
    let Prediction { quorum, voters, failures_survived, regions_needed, .. } = prediction;
    format!(
        "| {subject} | {} | {} | {quorum} of {voters} | {failures_survived} | {} | {fastest} to {slowest} |\n",
        strategy.traits.title,
        choices.join(", "),
        if regions_needed.is_empty() { "yes" } else { "no" }
    )
}

/// A row for the default namespace, and one for each namespace that has its own prediction.
fn table_rows(name: &str, system: &System) -> String {
    let Network::Stream { protocol, volume } = system.network else { panic!("{name} has no transport") };
    let (prediction, strategy) = (system.predict(), system.decision_making.0);
    let choices = [
        (protocol == Transport::Grpc, "`grpc`"),
        (volume == Fanout::Thrifty, "`thrifty`"),
        (system.execution == Execution::Everywhere, "`everywhere`"),
        (system.quorums == Quorums::ByRegion, "quorums by region"),
        (matches!(system.quorums, Quorums::Counts { .. }), "quorum sizes"),
    ];
    let mut rows = table_row(&format!("[{name}](systems/{name})"), strategy, &choices, &prediction);
    for namespace in &system.namespaces {
        let Some(prediction) = prediction.namespaces.get(&namespace.name) else { continue };
        let (subject, choices) = (format!("its namespace `{}`", namespace.name), [(prediction.waits_for_all_members, "`everywhere`")]);
        rows += &table_row(&subject, namespace.decision_making.map_or(strategy, |own| own.0), &choices, prediction);
    }
    rows
}

#[test]
fn example_systems_have_no_warnings_and_can_run_side_by_side() {
    let mut ports = BTreeSet::new();
    for (name, system) in read_gallery() {
        assert_eq!(system.validate().unwrap().warnings, [], "{name}");
        for address in system.members.iter().flat_map(|member| [&member.peer, &member.client]) {
            let port = address.strip_prefix("127.0.0.1:").and_then(|port| port.parse::<u16>().ok());
            assert!(port.is_some_and(|port| (1024..PORTS_END).contains(&port) && ports.insert(port)), "{name}: {address}");
        }
    }
}

#[test]
fn golden_table_states_the_predictions() {
    let path = repository_path("examples/README.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(TABLE_HEADER).expect("the page has the table's header");
    let after: String = rest.split_inclusive('\n').skip_while(|line| line.starts_with('|')).collect();
    let rows: String = read_gallery().iter().map(|(name, system)| table_rows(name, system)).collect();
    golden::assert_all([golden::check(&path, &[before, TABLE_HEADER, &rows, &after].concat())]);
}
