//! The figures of a report, each with its numbers as a table.

use super::reply::{ApiResult, figure, table};
use concur_lab::{Comparison, FIGURES};
use concur_viz::{
    Candidate, Crossovers, Line, LossMatrix, Map, Message, Page, ParetoFront, ReadLevels, RegionLatencies, RoundTripTable, Row,
    SequenceDiagram, Site, TailLatency,
};
use serde_json::{Value, json};

pub(super) fn figures(comparison: &Comparison<'_>, report: &Page) -> ApiResult {
    let mut figures = json!({});
    for ((name, _), section) in FIGURES.iter().zip(&report.sections) {
        let (name, data) = match *name {
            "map" => ("map", sites(&comparison.map())),
            "round-trips" => ("round_trips", round_trips(&comparison.round_trips())),
            "front" => ("pareto_front", candidates(&comparison.pareto_front())),
            "flip" => ("crossovers", crossovers(&comparison.first_crossover())),
            "who-pays" => ("region_latencies", region_latencies(&comparison.region_latencies())),
            "tail" => ("tail_latency", quantiles(&comparison.tail_latency())),
            "fault" => ("fault_timeline", points("strategy time_s throughput", &comparison.fault_timeline()?.lines)),
            "losses" => ("loss_matrix", losses(&comparison.loss_matrix())),
            "knee" => ("load_curve", points("strategy throughput median_ms", &comparison.load_curve().lines)),
            "lanes" => ("sequence_diagram", messages(&comparison.sequence_diagram()?)),
            "replicas" => ("replica_counts", points("strategy replicas mean_ms", &comparison.replica_count_curve().lines)),
            "levels" => ("read_levels", read_levels(&comparison.read_levels()?)),
            _ => continue,
        };
        figures[name] = figure(section.picture.as_ref(), data);
    }
    Ok(figures)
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

fn sites(map: &Map) -> Value {
    let row = |site: &Site| json!([site.name, site.client_share, site.replica_count, site.is_leader, site.has_observer]);
    table("region client_share replicas is_leader has_observer", map.sites.iter().map(row))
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
