//! The method `validation_curve`: several systems at several values of one workload parameter.

use super::reply::{ApiError, ApiResult, check_count, figure, print_progress, table};
use super::scenario::{ScenarioParams, SystemParams};
use concur::Objective;
use concur_lab::Evaluation;
use concur_viz::{Axis, Line, Unit, ValidationCurve};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Params {
    lines: Vec<LineParams>,
    scenario: ScenarioParams,
    parameter: String,
    values: Vec<f64>,
    seeds: usize,
    seed: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LineParams {
    name: Option<String>,
    system: SystemParams,
}

pub(super) fn validation_curve(Params { lines, scenario, parameter, values, seeds, seed }: Params) -> ApiResult {
    check_count("systems", lines.len(), 16)?;
    check_count("values", values.len(), 100)?;
    let seeds = Vec::from_iter((0..check_count("seeds", seeds, 100)? as u64).map(|offset| seed.wrapping_add(offset)));
    let (key, axis) = find_parameter(&parameter)?;
    let mut scenarios = Vec::new();
    for (line, &value) in lines.iter().flat_map(|line| values.iter().map(move |value| (line, value))) {
        let mut scenario = scenario.clone();
        scenario.set("workload", key, if value as i64 as f64 == value { json!(value as i64) } else { json!(value) });
        if key == "clients" {
            // A rate would override the number of clients.
            scenario.set("workload", "rate", Value::Null);
        }
        scenarios.push(scenario.read(Some(line.system.clone()))?.scenario);
    }
    let evaluations = scenarios.iter().map(Evaluation::new).collect::<Result<Vec<_>, _>>()?;
    let scores = Evaluation::score_all(&evaluations, &seeds, print_progress)?;
    let lines = line_names(&lines).into_iter().zip(scores.chunks(values.len())).map(|(name, scores)| build_line(name, &values, scores));
    let measure = match scenarios[0].candidates.objective {
        Objective::Throughput => Axis::new("throughput", Unit::PerSecond),
        objective => Axis::new(format!("{} latency", objective.name()), Unit::Milliseconds),
    };
    let curve = ValidationCurve { knob: axis, measure, lines: lines.collect(), set: None };
    let rows = curve
        .lines
        .iter()
        .flat_map(|line| line.points.iter().zip(&line.band).map(|((value, mean), (min, max))| json!([line.name, value, mean, min, max])));
    Ok(figure(&curve, table(&format!("system {parameter} score score_min score_max"), rows)))
}

/// A parameter's key in `[workload]`, and its axis.
fn find_parameter(name: &str) -> ApiResult<(&str, Axis)> {
    Ok(match name {
        "conflicts" => (name, Axis::new("conflict rate", Unit::Share)),
        "reads" => (name, Axis::new("share of reads", Unit::Share)),
        "skew" => (name, Axis::new("key skew", Unit::Count)),
        "keys" => (name, Axis::new("number of keys", Unit::Count)),
        "n_clients" => ("clients", Axis::new("number of clients", Unit::Count)),
        "rate" => (name, Axis::new("request rate", Unit::PerSecond)),
        "value_bytes" => (name, Axis::new("value size", Unit::Bytes)),
        _ => {
            let fix = "use conflicts, reads, skew, keys, n_clients, rate or value_bytes";
            return Err(ApiError::invalid("parameter", format!("{name:?} is not a parameter of the workload"), fix));
        }
    })
}

/// A line without a name is called after its strategy. Equal names get their positions.
fn line_names(lines: &[LineParams]) -> Vec<String> {
    let names = lines.iter().map(|line| line.name.as_deref().or_else(|| line.system.get("strategy")?.as_str()).unwrap_or("system"));
    let is_unique = |name: &str| names.clone().filter(|other| *other == name).count() == 1;
    names.clone().zip(1..).map(|(name, position)| if is_unique(name) { name.into() } else { format!("{name} {position}") }).collect()
}

/// The mean of the seeds' scores at each value, with their range as the band.
fn build_line(name: String, values: &[f64], scores: &[Vec<f64>]) -> Line {
    let means = scores.iter().map(|scores| scores.iter().sum::<f64>() / scores.len() as f64);
    let band = scores.iter().map(|scores| scores.iter().fold((f64::INFINITY, 0.0), |(min, max), score| (score.min(min), score.max(max))));
    Line { name, points: values.iter().copied().zip(means).collect(), band: band.collect() }
}
