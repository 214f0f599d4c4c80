//! The method `validation_curve`: several systems at several values of one parameter.

use super::reply::{ApiError, ApiResult, check_count, figure, print_progress, table};
use super::scenario::{ScenarioParams, SystemParams, system_names};
use concur::{Objective, Scenario};
use concur_charts::{Axis, Line, Palette, Picture, Unit, ValidationCurve};
use concur_lab::Evaluation;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Params {
    lines: Vec<LineParams>,
    scenario: ScenarioParams,
    parameter: String,
    values: Vec<Value>,
    seeds: usize,
    seed: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LineParams {
    name: Option<String>,
    system: SystemParams,
    /// The system and the scenario at each value, unless the parameter is one of the workload's numbers.
    points: Option<Vec<(SystemParams, ScenarioParams)>>,
}

pub(super) fn validation_curve(Params { lines, scenario, parameter, values, seeds, seed }: Params) -> ApiResult {
    check_count("systems", lines.len(), 16)?;
    check_count("values", values.len(), 100)?;
    let seeds = Vec::from_iter((0..check_count("seeds", seeds, 100)? as u64).map(|offset| seed.wrapping_add(offset)));

    let mut scenarios = Vec::new();
    for line in &lines {
        let vary = |value| Ok((line.system.clone(), vary_workload(scenario.clone(), &parameter, value)?));
        let points = line.points.clone().map_or_else(|| values.iter().map(vary).collect::<ApiResult<_>>(), Ok)?;
        if points.len() != values.len() {
            let problem = format!("a line has {} points for {} values", points.len(), values.len());
            return Err(ApiError::invalid("points", problem, "pass one point for each value"));
        }
        for (system, scenario) in points {
            scenarios.push(scenario.read(Some(system))?.scenario);
        }
    }
    let evaluations = scenarios.iter().map(Evaluation::new).collect::<Result<Vec<_>, _>>()?;
    let scores = Evaluation::score_all(&evaluations, &seeds, print_progress)?;

    let (axis, positions) = build_axis(&parameter, &values);
    let names = system_names(lines.iter().map(|line| (line.name.as_deref(), &line.system)));
    let common_strategy = |(name, points): (&String, &[Scenario])| {
        let mut strategies = points.iter().filter_map(|point| Some(point.baseline.as_ref()?.strategy.0.traits.name));
        let first = strategies.next()?;
        strategies.all(|other| other == first).then(|| (name.clone(), first))
    };
    let protocols = names.iter().zip(scenarios.chunks(values.len())).filter_map(common_strategy).collect();
    let lines = names.into_iter().zip(scores.chunks(values.len())).map(|(name, scores)| build_line(name, &positions, scores));
    let measure = match scenarios[0].candidates.objective {
        Objective::Throughput => Axis::new("throughput", Unit::PerSecond),
        Objective::Cost => Axis::new("monthly cost", Unit::Of("dollars".into())),
        objective => Axis::new(format!("{} latency", objective.name()), Unit::Milliseconds),
    };
    let curve = ValidationCurve { knob: axis, measure, lines: lines.collect(), set: None };

    let rows = curve.lines.iter().flat_map(|line| {
        let cells = values.iter().map(|value| value.as_f64().map_or_else(|| value.clone(), Value::from));
        cells.zip(&line.points).zip(&line.band).map(|((value, (_, mean)), (min, max))| json!([line.name, value, mean, min, max]))
    });
    let mut data = table("system value score score_min score_max", rows);
    data["columns"][1] = json!(parameter);
    Ok(figure(&ColouredCurve { curve, protocols }, data))
}

/// A curve whose lines have the colours of their protocols, whatever the user calls them.
struct ColouredCurve {
    curve: ValidationCurve,
    protocols: Vec<(String, &'static str)>,
}

impl Picture for ColouredCurve {
    fn question(&self) -> String {
        self.curve.question()
    }

    fn answer(&self) -> String {
        self.curve.answer()
    }

    fn names(&self) -> Vec<String> {
        self.curve.names()
    }

    fn draw(&self, width: u32, palette: &Palette) -> String {
        self.curve.draw(width, &palette.with_protocols(&self.protocols))
    }
}

fn vary_workload(mut scenario: ScenarioParams, parameter: &str, value: &Value) -> ApiResult<ScenarioParams> {
    let ((key, _), value) = (find_parameter(parameter)?, f64::deserialize(value)?);
    scenario.set(&format!("workload.{key}"), if value as i64 as f64 == value { json!(value as i64) } else { json!(value) });
    if key == "clients" {
        // A rate would override the number of clients.
        scenario.set("workload.rate", Value::Null);
    }
    Ok(scenario)
}

/// A parameter's axis, and the position of each value on it. Values other than numbers are evenly spaced.
fn build_axis(parameter: &str, values: &[Value]) -> (Axis, Vec<f64>) {
    let axis = match parameter {
        "replicas" | "quorum_size" => Axis::new("number of replicas", Unit::Of("replicas".into())),
        "level" => Axis::new("read level", Unit::Count),
        _ => find_parameter(parameter).map_or_else(|_| Axis::new(format!("choice of {parameter}"), Unit::Count), |(_, axis)| axis),
    };
    if let Some(numbers) = values.iter().map(Value::as_f64).collect() {
        return (axis, numbers);
    }

    let names = values.iter().map(|value| value.as_str().map_or_else(|| value.to_string(), String::from));
    (Axis { unit: Unit::Choice(names.collect()), ..axis }, (1..=values.len()).map(|position| position as f64).collect())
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

/// The mean of the seeds' scores at each value, with their range as the band.
fn build_line(name: String, values: &[f64], scores: &[Vec<f64>]) -> Line {
    let means = scores.iter().map(|scores| scores.iter().sum::<f64>() / scores.len() as f64);
    let band = scores.iter().map(|scores| scores.iter().fold((f64::INFINITY, 0.0), |(min, max), score| (score.min(min), score.max(max))));
    Line { name, points: values.iter().copied().zip(means).collect(), band: band.collect() }
}
