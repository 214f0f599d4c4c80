//! `concur check --latency`: each strategy's commit latencies by site, beside the closed form and what papers printed.

use super::topology;
use crate::exit::{Exit, Failure, Outcome, Tone, say};
use crate::output::{Output, Table};
use concur_core::Strategy;
use concur_sim::latency::{PUBLISHED, Topology, attempt};
use concur_sim::literature::{Line, Printed, compare, exceptions, printed, tolerance};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

/// Measures the strategies over one table of round trips, or over every published one.
pub(super) fn run(strategies: &[Strategy], file: Option<&Path>, regions: &[String], output: &Output) -> Outcome {
    let mut tables = Vec::new();
    for (name, topology) in topologies(file, regions)? {
        let printed = printed(&name);
        let mut lines = Vec::new();
        for &strategy in strategies {
            match measured(strategy, &topology, &printed) {
                Some(measured) => lines.extend(measured),
                None => say(Tone::Note, &format!("{name}: {} is left out: {UNANSWERED}", strategy.traits.title)),
            }
        }
        if lines.is_empty() {
            return Err(Failure::new(Exit::Failure, format!("{name}: no strategy could be measured")));
        }
        tables.push((name, topology, lines));
    }
    let value = Value::Array(tables.iter().map(|(name, _, lines)| value(name, lines)).collect());
    output.show(&value, |_| tables.iter().map(|(name, topology, lines)| text(name, topology, lines)).collect::<Vec<_>>().join("\n"))
}

const UNANSWERED: &str = "over these round trips its writes take longer than the simulator's clients wait. Try shorter ones or fewer sites";

/// How long one strategy may be measured. It takes a second or so, but over some distances replicas that compete never get on.
const TIME_MAX: Duration = Duration::from_secs(60);

/// Measures a strategy; nothing if its writes are not answered.
fn measured(strategy: Strategy, topology: &Topology, printed: &[Printed]) -> Option<Vec<Line>> {
    let (tell, told) = std::sync::mpsc::channel();
    let (topology, printed) = (topology.clone(), printed.to_vec());
    std::thread::spawn(move || tell.send(attempt(|| compare(strategy, &topology, &printed))));
    told.recv_timeout(TIME_MAX).ok()?.ok()
}

fn topologies(file: Option<&Path>, regions: &[String]) -> Outcome<Vec<(String, Topology)>> {
    if !regions.is_empty() {
        return Ok(vec![topology::of_regions(regions)?]);
    }
    if let Some(path) = file {
        return Ok(vec![(path.display().to_string(), topology::read(path, topology::SITES_MAX)?)]);
    }
    let published = |(name, csv): &(&str, &str)| Ok(((*name).to_owned(), Topology::parse(csv)?));
    let published = PUBLISHED.iter().map(published).collect::<Result<_, String>>();
    published.map_err(|why| Failure::new(Exit::Failure, format!("a published table cannot be read: {why}")))
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

fn value(name: &str, lines: &[Line]) -> Value {
    let line = |line: &Line| {
        let printed = line.printed.as_ref();
        json!({
            "strategy": line.strategy,
            "leader": line.leader,
            "site": line.site,
            "alone_ms": millis(line.alone),
            "closed_form_ms": millis(line.closed_form),
            "contended_ms": { "commit": millis(line.committed), "answer": millis(line.answered) },
            "printed_ms": {
                "alone": printed.and_then(|printed| printed.alone).map(millis),
                "contended": printed.and_then(|printed| printed.contended).map(millis),
            },
        })
    };
    json!({ "topology": name, "latencies": lines.iter().map(line).collect::<Vec<_>>() })
}

fn text(name: &str, topology: &Topology, lines: &[Line]) -> String {
    let show = |duration: Duration| format!("{:.0}", millis(duration));
    let beside = |line: &Line, contended| line.beside(contended).map(|(_, printed)| show(printed)).unwrap_or_else(|| "-".into());
    let headings = ["STRATEGY", "LEADER", "SITE", "ALONE", "CLOSED FORM", "PRINTED", "CONTENDED COMMIT", "PRINTED", "CONTENDED ANSWER"];
    let mut table = Table::new(&headings);
    for line in lines {
        table.row([
            line.strategy.to_owned(),
            line.leader.clone().unwrap_or_else(|| "-".into()),
            line.site.clone(),
            show(line.alone),
            show(line.closed_form),
            beside(line, false),
            show(line.committed),
            beside(line, true),
            show(line.answered),
        ]);
    }
    format!("{name}: milliseconds from a client's request, medians\n{}{}", table.text(), remarks(name, topology, lines))
}

/// Why cells differ from the published figures by more than is tolerated.
fn remarks(name: &str, topology: &Topology, lines: &[Line]) -> String {
    let far = exceptions().into_iter().filter(|far| far.topology == name && lines.iter().any(|line| line.strategy == far.strategy));
    let remark = |far: concur_sim::literature::Exception| {
        let which = if far.contended { "contended" } else { "alone" };
        format!("more than {} % from what is printed: {} at {}, {which}: {}\n", tolerance(topology), far.strategy, far.site, far.why)
    };
    far.map(remark).collect()
}
