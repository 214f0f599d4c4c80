//! The value of an [`Objective`] in simulated runs, and its wording.

use crate::model::distribution::{Distribution, mean};
use crate::model::text::{format_approximate, format_dollars, format_latency};
use crate::model::trial::Trial;
use concur::Objective;
use std::collections::BTreeSet;

/// Throughput is scored as the time in ms that this many operations take, so that a lower score is always better.
const SCORED_OPERATIONS: f64 = 100_000.0;

/// The value of an objective over several runs: a latency in ms, operations per second, or US dollars a month.
pub fn objective_value(objective: Objective, trials: &[Trial]) -> f64 {
    let samples = || trials.iter().flat_map(|trial| &trial.samples);
    let mean_of = |statistic: fn(&Trial) -> f64| mean(&trials.iter().map(statistic).collect::<Vec<_>>());
    match objective {
        Objective::Median => Distribution::new(samples()).quantile_ms(0.5),
        Objective::P99 => Distribution::new(samples()).quantile_ms(0.99),
        Objective::WorstRegion => {
            let regions: BTreeSet<usize> = samples().map(|sample| sample.place).collect();
            let region_mean_ms = |region: usize| Distribution::new(samples().filter(|sample| sample.place == region)).mean_ms();
            regions.into_iter().map(region_mean_ms).reduce(f64::max).unwrap_or(f64::INFINITY)
        }
        Objective::Throughput => mean_of(|trial| trial.capacity.unwrap_or(trial.throughput)),
        Objective::Cost => mean_of(|trial| trial.monthly_cost),
        _ => mean_of(|trial| trial.mean_ms),
    }
}

/// Converts a value of the objective to the time that is scored, or back.
pub(crate) fn convert_score(objective: Objective, value: f64) -> f64 {
    if objective == Objective::Throughput { SCORED_OPERATIONS * 1e3 / value } else { value }
}

/// The share of `before` by which `after` is better.
pub(crate) fn relative_gain(objective: Objective, before: f64, after: f64) -> f64 {
    if objective == Objective::Throughput { after / before - 1.0 } else { 1.0 - after / before }
}

pub(crate) fn objective_noun(objective: Objective) -> &'static str {
    match objective {
        Objective::Median => "median latency",
        Objective::P99 => "p99 latency",
        Objective::WorstRegion => "mean latency in the worst region",
        Objective::Throughput => "peak throughput",
        Objective::Cost => "monthly cost",
        _ => "mean latency",
    }
}

pub(crate) fn format_objective(objective: Objective, value: f64) -> String {
    match objective {
        Objective::Throughput => format!("{} ops/s", format_approximate(value)),
        Objective::Cost => format_dollars(value),
        _ => format_latency(value),
    }
}
