//! The figures of a report, each with its numbers as a table, and the method `figure`, which draws one for given systems.

use super::reply::{ApiError, ApiResult, check_count, figure, print_progress, table};
use super::scenario::{ScenarioParams, SystemParams, system_names};
use concur_charts::{
    Candidate, Crossovers, Line, LossMatrix, Message, NamespaceMaps, ParetoFront, Picture, ReadLevels, RegionLatencies, RoundTripTable,
    Row, SequenceDiagram, TailLatency,
};
use concur_lab::{Axis, Comparison, Evaluation, FIGURES};
use serde::Deserialize;
use serde_json::{Value, json};

type TableBuilder = fn(&Comparison<'_>) -> ApiResult;

/// Each figure's name in [`FIGURES`], its name here, and its numbers.
const TABLES: [(&str, &str, TableBuilder); 12] = [
    ("map", "map", |runs| Ok(sites(&runs.namespace_maps()))),
    ("round-trips", "round_trips", |runs| Ok(round_trips(&runs.round_trips()))),
    ("front", "pareto_front", |runs| Ok(candidates(&runs.pareto_front()))),
    ("flip", "crossovers", |runs| Ok(crossovers(&runs.first_crossover()))),
    ("who-pays", "region_latencies", |runs| Ok(region_latencies(&runs.region_latencies()))),
    ("tail", "tail_latency", |runs| Ok(quantiles(&runs.tail_latency()))),
    ("fault", "fault_timeline", |runs| Ok(points("strategy time_s throughput", &runs.fault_timeline()?.lines))),
    ("losses", "loss_matrix", |runs| Ok(losses(&runs.loss_matrix()))),
    ("knee", "load_curve", |runs| Ok(points("strategy throughput median_ms", &runs.load_curve().lines))),
    ("lanes", "sequence_diagram", |runs| Ok(messages(&runs.sequence_diagram()?))),
    ("replicas", "replica_counts", |runs| Ok(points("strategy replicas mean_ms", &runs.replica_count_curve().lines))),
    ("levels", "read_levels", |runs| Ok(read_levels(&runs.read_levels()?))),
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Params {
    name: String,
    systems: Vec<(Option<String>, SystemParams)>,
    scenario: ScenarioParams,
    seeds: usize,
    seed: u64,
}

pub(super) fn figures(comparison: &Comparison<'_>, pictures: &[(&str, Box<dyn Picture>)]) -> ApiResult {
    let mut figures = json!({});
    for (key, picture) in pictures {
        if let Some((_, name, build_table)) = TABLES.iter().find(|(other, ..)| other == key) {
            figures[name] = figure(picture.as_ref(), split_labels(comparison, build_table(comparison)?));
        }
    }
    Ok(figures)
}

pub(super) fn draw(Params { name, systems, scenario, seeds, seed }: Params) -> ApiResult {
    // The figure of replica counts compares the placements of a search.
    let drawable = || TABLES.iter().filter(|(key, ..)| *key != "replicas");
    let fix = format!("use one of {}", Vec::from_iter(drawable().map(|(_, name, _)| *name)).join(", "));
    let unknown = || ApiError::invalid("name", format!("{name:?} is not a figure of given systems"), &fix);
    let (key, _, build_table) = drawable().find(|(_, other, _)| *other == name).ok_or_else(unknown)?;
    let (_, build_picture) = FIGURES.iter().find(|(other, _)| other == key).ok_or_else(unknown)?;

    let (mut seeds, count) = (check_count("seeds", seeds, 100)?, check_count("systems", systems.len(), 12)?);
    if matches!(name.as_str(), "map" | "sequence_diagram" | "read_levels") {
        if count > 1 {
            return Err(ApiError::invalid("systems", format!("this figure shows one system, not {count}"), "draw one for each"));
        }
        seeds = 1;
    }
    let axes: &[Axis] = match name.as_str() {
        "crossovers" => &[Axis::Conflicts, Axis::Reads, Axis::Load],
        "load_curve" => &[Axis::Load],
        _ => &[],
    };

    let scenarios = scenario.read_each(systems.iter().map(|(_, system)| system.clone()))?;
    let evaluations = scenarios.iter().map(Evaluation::new).collect::<Result<Vec<_>, _>>()?;
    let names = system_names(systems.iter().map(|(name, system)| (name.as_deref(), system)));
    let comparison = Evaluation::compare(names.into_iter().zip(evaluations).collect(), seed, seeds, axes, print_progress)?;
    Ok(figure(build_picture(&comparison)?.as_ref(), split_labels(&comparison, build_table(&comparison)?)))
}

/// Moves the series' labels from the column `strategy` to a last column `system`, and leaves their strategies.
fn split_labels(comparison: &Comparison<'_>, mut table: Value) -> Value {
    let Some(columns) = table["columns"].as_array_mut().filter(|columns| columns[0] == "strategy") else { return table };
    columns.push("system".into());

    let strategies = comparison.strategies_by_label();
    for row in table["rows"].as_array_mut().into_iter().flatten().filter_map(Value::as_array_mut) {
        row.push(row[0].clone());
        if let Some((_, strategy)) = strategies.iter().find(|(label, _)| row[0] == *label) {
            row[0] = json!(strategy);
        }
    }
    table
}

fn points(columns: &str, lines: &[Line]) -> Value {
    table(columns, lines.iter().flat_map(|line| line.points.iter().map(|(x, y)| json!([line.name, x, y]))))
}

/// One row for each value of a matrix. `label` names the value at an index of a row.
fn cells(columns: &str, rows: &[Row], label: &dyn Fn(&Row, usize) -> Value) -> Value {
    let cells =
        rows.iter().flat_map(|row| row.values.iter().enumerate().map(move |(index, value)| json!([row.name, label(row, index), value])));
    table(columns, cells)
}

/// One row for each region of the default namespace, which has the last map.
fn sites(maps: &NamespaceMaps) -> Value {
    let mut rows = Vec::new();
    if let Some(map) = maps.maps.last() {
        for ((site, write_ms), read_ms) in map.map.sites.iter().zip(&map.write_ms).zip(&map.read_ms) {
            rows.push(json!([site.name, site.client_share, site.replica_count, site.is_leader, site.has_observer, write_ms, read_ms]));
        }
    }
    table("region client_share replicas is_leader has_observer write_median_ms read_median_ms", rows)
}

fn round_trips(matrix: &RoundTripTable) -> Value {
    cells("from to rtt_ms", &matrix.rows, &|_, index| json!(matrix.rows[index].name))
}

fn candidates(front: &ParetoFront) -> Value {
    let row = |Candidate { name, detail, now_ms, after_ms, cost, .. }: &Candidate| json!([name, detail, now_ms, after_ms, cost]);
    table("strategy description mean_ms mean_after_failure_ms cross_region_bytes", front.candidates.iter().map(row))
}

fn crossovers(Crossovers { axis, measure, lines, .. }: &Crossovers) -> Value {
    let rows = lines.iter().flat_map(|line| line.points.iter().map(|(x, y)| json!([line.name, axis.name, x, measure.name, y])));
    table("strategy parameter value metric latency_ms", rows)
}

fn region_latencies(latencies: &RegionLatencies) -> Value {
    cells("strategy region mean_ms", &latencies.rows, &|_, index| json!(latencies.regions[index]))
}

fn quantiles(tail: &TailLatency) -> Value {
    cells("strategy quantile latency_ms", &tail.rows, &|row, index| json!((index + 1) as f64 / row.values.len() as f64))
}

fn losses(matrix: &LossMatrix) -> Value {
    let rows = matrix.losses.iter().flat_map(|loss| {
        let outcomes = matrix.strategies.iter().zip(&loss.outcomes);
        outcomes.map(|(strategy, outcome)| json!([strategy, loss.name, outcome.reads, outcome.writes, outcome.pause_ms]))
    });
    table("strategy loss serves_reads serves_writes pause_ms", rows)
}

fn messages(SequenceDiagram { replicas, begins_ms, messages, .. }: &SequenceDiagram) -> Value {
    let row = |Message { kind, from, to, sent_ms, received_ms, .. }: &Message| {
        json!([kind, replicas.get(*from), replicas.get(*to), sent_ms - begins_ms, received_ms - begins_ms])
    };
    table("message from to sent_ms received_ms", messages.iter().map(row))
}

fn read_levels(levels: &ReadLevels) -> Value {
    let rows = levels.regions.iter().map(|region| json!([region.name, region.strong_ms, region.local_ms, region.stale_ms]));
    table("region strong_ms local_ms staleness_ms", rows)
}
