//! Latency as one parameter of the workload changes, and the crossovers at which another strategy becomes better.

use crate::distribution::Distribution;
use crate::downscale::service_s;
use crate::setting::Setting;
use crate::standing::{Standing, mean_of, tie_ms};
use crate::successive_halving::{Run, Runner, SearchError};
use crate::trial::{Conditions, Trial};
use concur::Order;
use serde::Serialize;

/// The parameters that are varied, and the measures whose crossovers are reported.
pub(crate) const AXES: [(Axis, &[Measure]); 3] =
    [(Axis::Conflicts, &[Measure::P99, Measure::Mean]), (Axis::Reads, &[Measure::Mean]), (Axis::Load, &[Measure::Mean])];
/// A crossover at a larger share is not reported: only the end of the scale differs.
const SHARE_MAX: f64 = 0.95;
/// The loads of the load curve, as multiples of the load that saturates one replica or link.
const SATURATIONS: [f64; 7] = [1.0 / 16.0, 0.25, 0.5, 1.0, 2.0, 4.0, 10.0];
/// How many seeds confirm a crossover, on either side of it.
const CONFIRMING_SEEDS: u64 = 3;

/// About how many runs the curves and crossovers of one strategy take.
pub(crate) const RUNS_PER_STRATEGY: usize = 35;
/// A run of a curve stops after fewer replies if it would take more events than this.
const RUN_EVENTS: f64 = 15_000.0;
const ANSWERS_MIN: usize = 150;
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
pub enum Measure {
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
    /// For each candidate, its index among the standings and its runs at each value.
    pub lines: Vec<(usize, Vec<Vec<Trial>>)>,
}

/// A value beyond which another strategy is better than the recommended one.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Crossover {
    /// The parameter.
    pub axis: Axis,
    /// Whether the other strategy is better above the value, or below it.
    pub above: bool,
    /// The measure by which it is better.
    pub measure: Measure,
    /// The value.
    pub at: f64,
    /// The other candidate's index among the standings.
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

    fn values(self, setting: &Setting<'_>, best: &Standing) -> Vec<f64> {
        match self {
            Self::Conflicts => vec![0.0, 0.01, 0.02, 0.05, 0.1, 0.2, 0.4, 0.8],
            Self::Reads => vec![0.0, 0.1, 0.25, 0.5, 0.75, 0.9, 1.0],
            Self::Load => {
                let workload = &setting.workload;
                let rate = workload.rate.unwrap_or(workload.clients as f64 * 1e3 / best.ranked.now_ms.max(1.0));
                let saturating = 1.0 / (rate * service_s(setting, &best.ranked.candidate, workload.reads));
                let is_useful =
                    |load: &f64| !(0.8..1.25).contains(load) && (workload.rate.is_some() || load * workload.clients as f64 >= 1.0);
                let mut loads: Vec<f64> = SATURATIONS.iter().map(|multiple| multiple * saturating).filter(is_useful).chain([1.0]).collect();
                loads.sort_by(f64::total_cmp);
                loads
            }
        }
    }

    /// The scenario's own value.
    fn current(self, conditions: &Conditions) -> f64 {
        match self {
            Self::Conflicts => conditions.conflicts,
            Self::Reads => conditions.reads,
            Self::Load => conditions.load,
        }
    }

    fn conditions(self, setting: &Setting<'_>, value: f64) -> Conditions {
        match self {
            Self::Conflicts => Conditions { conflicts: value.min(1.0), ..Conditions::of(setting) },
            Self::Reads => Conditions { reads: value.min(1.0), ..Conditions::of(setting) },
            Self::Load => Conditions { load: value, ..Conditions::of(setting) },
        }
    }
}

impl Measure {
    /// Its name in a sentence.
    pub fn name(self) -> &'static str {
        match self {
            Self::Mean => "mean",
            Self::P99 => "p99",
        }
    }

    /// Its value over several runs.
    pub fn of(self, trials: &[Trial]) -> f64 {
        let pooled = Distribution::new(trials.iter().flat_map(|trial| &trial.samples));
        match self {
            Self::Mean => mean_of(trials, |trial| trial.mean_ms),
            Self::P99 if pooled.is_empty() => mean_of(trials, |trial| trial.quantile_ms(0.99)),
            Self::P99 => pooled.quantile_ms(0.99),
        }
    }
}

impl Curve {
    /// Simulates the `contenders` among the standings at each value of a parameter.
    pub(crate) fn measure(
        runner: &Runner<'_>,
        setting: &Setting<'_>,
        standings: &[Standing],
        contenders: &[usize],
        axis: Axis,
    ) -> Result<Self, SearchError> {
        let values = axis.values(setting, &standings[0]);
        // Only the p99 needs a second seed.
        let seeds = if axis == Axis::Conflicts { 0..2 } else { 0..1 };
        let points = simulate(runner, setting, standings, contenders, (axis, &values), seeds)?;
        let lines = contenders.iter().copied().zip(points.chunks(values.len()).map(<[Vec<Trial>]>::to_vec)).collect();
        Ok(Self { axis, values, lines })
    }

    /// The crossover nearest to the scenario's value that runs at half and at twice its value confirm.
    pub(crate) fn crossover(
        &self,
        runner: &Runner<'_>,
        setting: &Setting<'_>,
        standings: &[Standing],
        measure: Measure,
    ) -> Result<Option<Crossover>, SearchError> {
        let Some(((own, own_line), others)) = self.lines.split_first() else { return Ok(None) };
        let current = self.axis.current(&Conditions::of(setting));
        let here = self.values.partition_point(|value| *value <= current).saturating_sub(1);
        let mut crossings = Vec::new();
        for (place, line) in others {
            // Positive where the recommended candidate is better.
            let lead: Vec<f64> = line.iter().zip(own_line).map(|(other, own)| measure.of(other) - measure.of(own)).collect();
            let interpolate =
                |at: usize| self.values[at - 1] + (self.values[at] - self.values[at - 1]) * lead[at - 1] / (lead[at - 1] - lead[at]);
            let above = (here + 1..lead.len()).find(|&at| lead[at - 1] > 0.0 && lead[at..].iter().all(|lead| *lead < 0.0));
            let below = (1..=here).rev().find(|&at| lead[at] > 0.0 && lead[..at].iter().all(|lead| *lead < 0.0));
            crossings.extend(above.map(|at| (interpolate(at), true, *place)).filter(|(at, ..)| *at > current));
            crossings.extend(below.map(|at| (interpolate(at), false, *place)).filter(|(at, ..)| *at < current));
        }
        crossings.sort_by(|a, b| (a.0 - current).abs().total_cmp(&(b.0 - current).abs()));
        for (at, above, place) in crossings.into_iter().filter(|(at, ..)| self.axis == Axis::Load || *at < SHARE_MAX) {
            let points =
                simulate(runner, setting, standings, &[*own, place], (self.axis, &[at / 2.0, at * 2.0]), 100..100 + CONFIRMING_SEEDS)?;
            let other_wins = |side: usize| {
                let (own_ms, other_ms) = (measure.of(&points[side]), measure.of(&points[2 + side]));
                other_ms + tie_ms(other_ms) < own_ms
            };
            if other_wins(0) != above && other_wins(1) == above {
                return Ok(Some(Crossover {
                    axis: self.axis,
                    above,
                    measure,
                    at,
                    place,
                    winner: standings[place].ranked.candidate.name(),
                }));
            }
        }
        Ok(None)
    }
}

/// The first `contenders` that fit the event budget of the curves.
pub(crate) fn contenders_within_budget(standings: &[Standing], mut contenders: Vec<usize>) -> Vec<usize> {
    let mut total = 0.0;
    let is_within_budget = |contender: &&usize| {
        let events = mean_of(&standings[**contender].now, |trial| trial.events as f64);
        // The warm-up and the slowest region keep a run from getting much shorter.
        total += RUNS_PER_STRATEGY as f64 * events.min(RUN_EVENTS).max(events / 2.5);
        total <= CURVES_EVENTS_MAX
    };
    let count = contenders.iter().take_while(is_within_budget).count();
    contenders.truncate(count.max(2));
    contenders
}

/// The runs of each contender at each value, in that order. Where a value changes nothing for a contender, these are its runs of the race,
/// so that curves and verdict agree.
fn simulate(
    runner: &Runner<'_>,
    setting: &Setting<'_>,
    standings: &[Standing],
    contenders: &[usize],
    (axis, values): (Axis, &[f64]),
    seeds: std::ops::Range<u64>,
) -> Result<Vec<Vec<Trial>>, SearchError> {
    let current = axis.current(&Conditions::of(setting));
    let points = || contenders.iter().flat_map(|&contender| values.iter().map(move |&value| (&standings[contender], value)));
    // In a total order, all commands conflict anyway.
    let is_unchanged =
        |standing: &Standing, value: f64| value == current || (axis == Axis::Conflicts && standing.ranked.candidate.order == Order::Total);
    let mut runs: Vec<Run<'_>> = Vec::new();
    for (standing, value) in points().filter(|(standing, value)| !is_unchanged(standing, *value)) {
        let (full, share) = (axis.conditions(setting, value), (RUN_EVENTS / mean_of(&standing.now, |trial| trial.events as f64)).min(1.0));
        let conditions = Conditions { answers_max: ((full.answers_max as f64 * share) as usize).max(ANSWERS_MIN), ..full };
        runs.extend(seeds.clone().map(|seed| (&standing.ranked.candidate, conditions.clone(), seed)));
    }
    let (mut trials, seeds) = (runner.run(setting, &runs)?.into_iter(), seeds.count());
    let point = |(standing, value): (&Standing, f64)| {
        if is_unchanged(standing, value) { standing.now.clone() } else { trials.by_ref().take(seeds).collect() }
    };
    Ok(points().map(point).collect())
}
