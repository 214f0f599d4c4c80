//! `concur check --latency`: each strategy's commit latency per site, next to published figures and the *closed form*, which computes the
//! latency from round-trip times alone.

use super::topology;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, Table};
use concur_base::Strategy;
use concur_simulator::latency::{PUBLISHED_TOPOLOGIES, Topology, catch_violation};
use concur_simulator::literature::{PublishedLatency, SiteLatencies, compare_latencies, exceptions, published_results, tolerance_percent};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

/// Measures the strategies on the given topology, or on every published one.
pub(super) fn run(strategies: &[Strategy], file: Option<&Path>, regions: &[String], output: &OutputArgs) -> CliResult {
    let mut tables = Vec::new();
    for (name, topology) in load_topologies(file, regions)? {
        let published = published_results(&name);
        let mut lines = Vec::new();
        for &strategy in strategies {
            match measure_with_timeout(strategy, &topology, &published) {
                Some(comparisons) => lines.extend(comparisons),
                None => print_message(MessageKind::Note, &format!("{name}: skipping {}: {TIMED_OUT_HINT}", strategy.traits.title)),
            }
        }
        if lines.is_empty() {
            return Err(Failure::new(ExitStatus::Failure, format!("{name}: no strategy could be measured")));
        }
        tables.push((name, topology, lines));
    }
    let value = Value::Array(tables.iter().map(|(name, _, lines)| latencies_json(name, lines)).collect());
    output.print(&value, |_| {
        tables.iter().map(|(name, topology, lines)| latencies_text(name, topology, lines)).collect::<Vec<_>>().join("\n")
    })
}

const TIMED_OUT_HINT: &str = "its writes time out in the simulator with these round trips; try shorter round trips or fewer sites";

/// The time limit for measuring one strategy. It usually takes about a second, but competing replicas livelock on some topologies.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(60);

/// Measures a strategy. Returns `None` if its writes time out.
fn measure_with_timeout(strategy: Strategy, topology: &Topology, published: &[PublishedLatency]) -> Option<Vec<SiteLatencies>> {
    let (sender, receiver) = std::sync::mpsc::channel();
    let (topology, published) = (topology.clone(), published.to_vec());
    std::thread::spawn(move || sender.send(catch_violation(|| compare_latencies(strategy, &topology, &published))));
    receiver.recv_timeout(MEASURE_TIMEOUT).ok()?.ok()
}

pub(super) fn load_topologies(file: Option<&Path>, regions: &[String]) -> CliResult<Vec<(String, Topology)>> {
    if !regions.is_empty() {
        return Ok(vec![topology::from_regions(regions)?]);
    }
    if let Some(path) = file {
        return Ok(vec![(path.display().to_string(), topology::read_complete_topology(path)?)]);
    }
    let topologies = |(name, csv): &(&str, &str)| Ok(((*name).to_owned(), Topology::parse(csv)?));
    let topologies = PUBLISHED_TOPOLOGIES.iter().map(topologies).collect::<Result<_, String>>();
    topologies.map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot parse a published table: {error}")))
}

pub(super) fn to_millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

fn latencies_json(name: &str, lines: &[SiteLatencies]) -> Value {
    let line = |line: &SiteLatencies| {
        let published = line.printed.as_ref();
        json!({
            "strategy": line.strategy,
            "leader": line.leader,
            "site": line.site,
            "alone_ms": to_millis(line.alone),
            "closed_form_ms": to_millis(line.closed_form),
            "contended_ms": { "commit": to_millis(line.committed), "answer": to_millis(line.answered) },
            "printed_ms": {
                "alone": published.and_then(|published| published.alone).map(to_millis),
                "contended": published.and_then(|published| published.contended).map(to_millis),
            },
        })
    };
    json!({ "topology": name, "latencies": lines.iter().map(line).collect::<Vec<_>>() })
}

fn latencies_text(name: &str, topology: &Topology, lines: &[SiteLatencies]) -> String {
    let format_ms = |duration: Duration| format!("{:.0}", to_millis(duration));
    let published_cell = |line: &SiteLatencies, is_contended| {
        line.measured_and_published(is_contended).map(|(_, published)| format_ms(published)).unwrap_or_else(|| "-".into())
    };
    let headers =
        ["STRATEGY", "LEADER", "SITE", "UNCONTENDED", "CLOSED FORM", "PUBLISHED", "CONTENDED COMMIT", "PUBLISHED", "CONTENDED RESPONSE"];
    let mut table = Table::new(&headers);
    for line in lines {
        table.add_row([
            line.strategy.to_owned(),
            line.leader.clone().unwrap_or_else(|| "-".into()),
            line.site.clone(),
            format_ms(line.alone),
            format_ms(line.closed_form),
            published_cell(line, false),
            format_ms(line.committed),
            published_cell(line, true),
            format_ms(line.answered),
        ]);
    }
    format!(
        "{name}: median latency from the client's request, in milliseconds\n{}{}",
        table.render(),
        deviation_notes(name, topology, lines)
    )
}

/// Explains the cells that differ from the published figures by more than the tolerance.
fn deviation_notes(name: &str, topology: &Topology, lines: &[SiteLatencies]) -> String {
    let deviation = exceptions()
        .into_iter()
        .filter(|deviation| deviation.topology == name && lines.iter().any(|line| line.strategy == deviation.strategy));
    let format_note = |deviation: concur_simulator::literature::Exception| {
        let mode = if deviation.contended { "contended" } else { "alone" };
        format!(
            "more than {} % off the published figure: {} at {}, {mode}: {}\n",
            tolerance_percent(topology),
            deviation.strategy,
            deviation.site,
            deviation.why
        )
    };
    deviation.map(format_note).collect()
}
