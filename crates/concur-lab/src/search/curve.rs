//! Latency as one parameter of the workload changes, and the crossovers at which another strategy becomes better.

use crate::model::distribution::Distribution;
use crate::model::downscale::service_time_s;
use crate::model::search_space::SearchSpace;
use crate::model::trial::{Conditions, Trial};
use crate::search::candidate_result::{CandidateResult, MODEL_ERROR, mean_of, tie_margin_ms};
use crate::search::successive_halving::{Runner, SearchError, TrialSpec};
use concur::Order;
use serde::Serialize;

/// The parameters that are varied, and the metrics whose crossovers are reported.
pub(crate) const AXES: [(Axis, &[Metric]); 3] =
    [(Axis::Conflicts, &[Metric::P99, Metric::Mean]), (Axis::Reads, &[Metric::Mean]), (Axis::Load, &[Metric::Mean])];
/// A crossover at a larger share is not reported: only the end of the scale differs.
const SHARE_MAX: f64 = 0.95;
/// The loads of the load curve, as multiples of the load that saturates one replica or link.
const SATURATION_MULTIPLES: [f64; 7] = [1.0 / 16.0, 0.25, 0.5, 1.0, 2.0, 4.0, 10.0];
/// How many seeds confirm a crossover, on either side of it.
const CONFIRMING_SEEDS: u64 = 3;

/// About how many runs the curves and crossovers of one strategy take.
pub(crate) const RUNS_PER_STRATEGY: usize = 35;
/// A run of a curve stops after fewer replies if it would take more events than this.
const RUN_EVENTS_MAX: f64 = 15_000.0;
const REPLIES_MIN: usize = 150;
/// Strategies beyond the first two are left out of the curves if all together would take more events than this.
const CURVES_EVENTS_MAX: f64 = 3_000_000.0;

/// A parameter of the workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Axis {
    /// The conflict rate: the share of operations on one hot key.
    Conflicts,
    /// The share of reads.
    Reads,
    /// A multiple of the scenario's clients, or of its rate.
    Load,
}

/// A statistic of latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Metric {
    /// The mean.
    Mean,
    /// The 99th percentile.
    P99,
}

/// The runs of several candidates as one parameter changes.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Curve {
    /// The parameter.
    pub axis: Axis,
    /// Its values, in ascending order.
    pub values: Vec<f64>,
    /// For each candidate, its index in [`Comparison::standings`](crate::Comparison::standings) and its runs at each value.
    pub lines: Vec<(usize, Vec<Vec<Trial>>)>,
}

/// The value at which the line of another strategy crosses that of the recommended one.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Crossover {
    /// The parameter.
    pub axis: Axis,
    /// Whether the other strategy is better above the value, or below it.
    pub above: bool,
    /// The metric by which it is better.
    pub measure: Metric,
    /// The value.
    pub at: f64,
    /// The other candidate's index in [`Comparison::standings`](crate::Comparison::standings).
    pub place: usize,
    /// Its strategy.
    pub winner: &'static str,
}

impl Axis {
    /// Its name in serialised data.
    pub fn name(self) -> &'static str {
        match self {
            Self::Conflicts => "conflicts",
            Self::Reads => "reads",
            Self::Load => "load",
        }
    }

    fn values(self, space: &SearchSpace<'_>, best: &CandidateResult) -> Vec<f64> {
        match self {
            Self::Conflicts => vec![0.0, 0.01, 0.02, 0.05, 0.1, 0.2, 0.4, 0.8],
            Self::Reads => vec![0.0, 0.1, 0.25, 0.5, 0.75, 0.9, 1.0],
            Self::Load => {
                let workload = &space.workload;
                let rate = workload.rate.unwrap_or(workload.clients as f64 * 1e3 / best.ranked.now_ms.max(1.0));
                let saturating_load = 1.0 / (rate * service_time_s(space, &best.ranked.candidate, workload.reads));
                let is_useful =
                    |load: &f64| !(0.8..1.25).contains(load) && (workload.rate.is_some() || load * workload.clients as f64 >= 1.0);
                let mut loads: Vec<f64> =
                    SATURATION_MULTIPLES.iter().map(|multiple| multiple * saturating_load).filter(is_useful).chain([1.0]).collect();
                loads.sort_by(f64::total_cmp);
                loads
            }
        }
    }

    /// The scenario's own value.
    pub(crate) fn scenario_value(self, conditions: &Conditions) -> f64 {
        match self {
            Self::Conflicts => conditions.conflicts,
            Self::Reads => conditions.reads,
            Self::Load => conditions.load,
        }
    }

    /// The scenario's conditions with this parameter at `value`, for [`run_trial`](crate::run_trial).
    pub fn conditions(self, space: &SearchSpace<'_>, value: f64) -> Conditions {
        match self {
            Self::Conflicts => Conditions { conflicts: value.min(1.0), ..Conditions::of(space) },
            Self::Reads => Conditions { reads: value.min(1.0), ..Conditions::of(space) },
            Self::Load => Conditions { load: value, ..Conditions::of(space) },
        }
    }
}

impl Metric {
    /// Its name in a sentence.
    pub fn name(self) -> &'static str {
        match self {
            Self::Mean => "mean",
            Self::P99 => "p99",
        }
    }

    /// Its value over several runs.
    pub fn of(self, trials: &[Trial]) -> f64 {
        let pooled_distribution = Distribution::new(trials.iter().flat_map(|trial| &trial.samples));
        match self {
            Self::Mean => mean_of(trials, |trial| trial.mean_ms),
            Self::P99 if pooled_distribution.is_empty() => mean_of(trials, |trial| trial.quantile_ms(0.99)),
            Self::P99 => pooled_distribution.quantile_ms(0.99),
        }
    }
}

impl Curve {
    /// Simulates the `contenders` among the results at each value of a parameter. Each result has its own space.
    pub(crate) fn simulate(
        runner: &Runner<'_>,
        spaces: &[SearchSpace<'_>],
        results: &[CandidateResult],
        contenders: &[usize],
        axis: Axis,
    ) -> Result<Self, SearchError> {
        let values = axis.values(&spaces[0], &results[0]);
        // Only the p99 needs a second seed.
        let seeds = if axis == Axis::Conflicts { 0..2 } else { 0..1 };
        let points = simulate_points(runner, spaces, results, contenders, (axis, &values), seeds)?;
        let lines = contenders.iter().copied().zip(points.chunks(values.len()).map(<[Vec<Trial>]>::to_vec)).collect();
        Ok(Self { axis, values, lines })
    }

    /// The crossover nearest to the scenario's value that runs at half and at twice its value confirm.
    pub(crate) fn find_crossover(
        &self,
        runner: &Runner<'_>,
        spaces: &[SearchSpace<'_>],
        results: &[CandidateResult],
        metric: Metric,
    ) -> Result<Option<Crossover>, SearchError> {
        let Some(((own, own_line), others)) = self.lines.split_first() else { return Ok(None) };
        let scenario_value = self.axis.scenario_value(&Conditions::of(&spaces[0]));
        let current_index = self.values.partition_point(|value| *value <= scenario_value).saturating_sub(1);
        let mut crossings = Vec::new();
        for (other_index, line) in others {
            // Positive where the recommended candidate is better.
            let advantage_ms: Vec<f64> = line.iter().zip(own_line).map(|(other, own)| metric.of(other) - metric.of(own)).collect();
            let interpolate = |at: usize| {
                self.values[at - 1]
                    + (self.values[at] - self.values[at - 1]) * advantage_ms[at - 1] / (advantage_ms[at - 1] - advantage_ms[at])
            };
            let above = (current_index + 1..advantage_ms.len())
                .find(|&at| advantage_ms[at - 1] > 0.0 && advantage_ms[at..].iter().all(|advantage_ms| *advantage_ms < 0.0));
            let below = (1..=current_index)
                .rev()
                .find(|&at| advantage_ms[at] > 0.0 && advantage_ms[..at].iter().all(|advantage_ms| *advantage_ms < 0.0));
            crossings.extend(above.map(|at| (interpolate(at), true, *other_index)).filter(|(at, ..)| *at > scenario_value));
            crossings.extend(below.map(|at| (interpolate(at), false, *other_index)).filter(|(at, ..)| *at < scenario_value));
        }
        crossings.sort_by(|a, b| (a.0 - scenario_value).abs().total_cmp(&(b.0 - scenario_value).abs()));
        for (at, above, other_index) in crossings.into_iter().filter(|(at, ..)| self.axis == Axis::Load || *at < SHARE_MAX) {
            let points = simulate_points(
                runner,
                spaces,
                results,
                &[*own, other_index],
                (self.axis, &[at / 2.0, at * 2.0]),
                100..100 + CONFIRMING_SEEDS,
            )?;
            let other_gains = |side: usize, share_min: f64| {
                let (own_ms, other_ms) = (metric.of(&points[side]), metric.of(&points[2 + side]));
                other_ms + tie_margin_ms(other_ms) < own_ms * (1.0 - share_min)
            };
            // A more complex candidate changes the answer only if it goes on to gain more than the model's error.
            let is_more_complex = results[other_index].ranked.candidate.complexity() > results[*own].ranked.candidate.complexity();
            let (near_side, far_side) = if above { (0, 1) } else { (1, 0) };
            if !other_gains(near_side, 0.0) && other_gains(far_side, if is_more_complex { MODEL_ERROR } else { 0.0 }) {
                return Ok(Some(Crossover {
                    axis: self.axis,
                    above,
                    measure: metric,
                    at,
                    place: other_index,
                    winner: results[other_index].ranked.candidate.name(),
                }));
            }
        }
        Ok(None)
    }
}

/// The first `contenders` that fit the event budget of the curves.
pub(crate) fn contenders_within_budget(results: &[CandidateResult], mut contenders: Vec<usize>) -> Vec<usize> {
    let mut total = 0.0;
    let is_within_budget = |contender: &&usize| {
        let events = mean_of(&results[**contender].now, |trial| trial.events as f64);
        // The warm-up and the slowest region keep a run from getting much shorter.
        total += RUNS_PER_STRATEGY as f64 * events.min(RUN_EVENTS_MAX).max(events / 2.5);
        total <= CURVES_EVENTS_MAX
    };
    let count = contenders.iter().take_while(is_within_budget).count();
    contenders.truncate(count.max(2));
    contenders
}

/// The runs of each contender at each value, in that order. Where a value changes nothing for a contender, its runs from successive halving
/// are reused, so that curves and verdict agree.
fn simulate_points(
    runner: &Runner<'_>,
    spaces: &[SearchSpace<'_>],
    results: &[CandidateResult],
    contenders: &[usize],
    (axis, values): (Axis, &[f64]),
    seeds: std::ops::Range<u64>,
) -> Result<Vec<Vec<Trial>>, SearchError> {
    let scenario_value = axis.scenario_value(&Conditions::of(&spaces[0]));
    let points = || contenders.iter().flat_map(|&contender| values.iter().map(move |&value| (&results[contender], value)));
    // In a total order, all commands conflict anyway.
    let is_unchanged = |result: &CandidateResult, value: f64| {
        value == scenario_value || (axis == Axis::Conflicts && result.ranked.candidate.order == Order::Total)
    };
    let mut trials = Vec::new();
    for (result, space) in contenders.iter().map(|&contender| (&results[contender], &spaces[contender])) {
        let mut runs: Vec<TrialSpec<'_>> = Vec::new();
        for &value in values.iter().filter(|value| !is_unchanged(result, **value)) {
            let (full_conditions, share) =
                (axis.conditions(space, value), (RUN_EVENTS_MAX / mean_of(&result.now, |trial| trial.events as f64)).min(1.0));
            let conditions =
                Conditions { answers_max: ((full_conditions.answers_max as f64 * share) as usize).max(REPLIES_MIN), ..full_conditions };
            runs.extend(seeds.clone().map(|seed| (&result.ranked.candidate, conditions.clone(), seed)));
        }
        trials.extend(runner.run(space, &runs)?);
    }

    let (mut trials, seeds) = (trials.into_iter(), seeds.count());
    let point = |(result, value): (&CandidateResult, f64)| {
        if is_unchanged(result, value) { result.now.clone() } else { trials.by_ref().take(seeds).collect() }
    };
    Ok(points().map(point).collect())
}
