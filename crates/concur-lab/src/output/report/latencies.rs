//! The figures for the simulated latencies: by candidate, region, quantile, conflict rate, load and number of replicas.

use crate::model::distribution::Distribution;
use crate::model::placements::{placement_count, rank_candidates};
use crate::model::search_space::SearchSpace;
use crate::model::text::{join_list, to_ms};
use crate::model::trial::{Conditions, Trial};
use crate::output::captioned::Captioned;
use crate::search::candidate_result::{CandidateResult, mean_of};
use crate::search::comparison::Comparison;
use crate::search::curve::{Axis, Curve, Metric};
use crate::search::successive_halving::Runner;
use concur::DecisionMaking;
use concur_charts::{Axis as Label, Crossovers, Line, LoadCurve, ParetoFront, RegionLatencies, Row, TailLatency, Unit, ValidationCurve};

/// The numbers of replicas in the validation curve, in addition to those of the scenario.
const CURVE_REPLICA_COUNTS: [usize; 3] = [3, 5, 7];
/// An additional number of replicas is omitted if it has more placements than this.
const EXTRA_PLACEMENTS_MAX: f64 = 60_000.0;
/// How many evenly spaced quantiles stand for a weighted distribution in the tail latency figure.
const TAIL_QUANTILES: usize = 1_000;

/// A system, and its runs at each value of a curve.
type SystemRuns<'a> = (&'a CandidateResult, Vec<Vec<Trial>>);

impl Comparison<'_> {
    /// The candidates by their mean latency when healthy and under their worst fault, and by their traffic between regions.
    pub fn pareto_front(&self) -> ParetoFront {
        let candidate = |result: &CandidateResult| concur_charts::Candidate {
            name: if self.given_systems.is_empty() { result.ranked.candidate.strategy.0.traits.title.into() } else { self.label(result) },
            detail: self.space_of(result).describe_placement(&result.ranked.candidate),
            now_ms: result.mean_ms(),
            // A given system is simulated only under the losses that it survives.
            after_ms: if result.ranked.after_ms.is_infinite() { f64::INFINITY } else { result.mean_under_fault_ms() },
            cost: mean_of(&result.now, |trial| trial.far_bytes),
        };
        let worst_fault = |result: &CandidateResult| result.worst_fault().map(|(fault, _)| fault.clone());
        let failure_label = match worst_fault(self.best()) {
            _ if self.standings.iter().any(|result| result.ranked.after_ms.is_infinite()) => "its worst failure occurs".into(),
            best_fault if self.standings.iter().any(|result| worst_fault(result) != best_fault) => "its worst failure occurs".into(),
            Some(fault) => fault.describe(&self.space.places),
            None => "nothing fails".into(),
        };
        ParetoFront {
            failure: failure_label,
            cost: Label::new("bytes between regions for each operation", Unit::Bytes),
            candidates: self.standings.iter().map(candidate).collect(),
        }
    }

    /// The p99 latency by the conflict rate.
    pub fn conflict_crossovers(&self) -> Crossovers {
        self.crossover_chart(Axis::Conflicts, Metric::P99)
    }

    /// The curve on which the first confirmed crossover lies, or else the p99 latency by the conflict rate.
    pub fn first_crossover(&self) -> Crossovers {
        self.crossovers.first().map_or_else(|| self.conflict_crossovers(), |first| self.crossover_chart(first.axis, first.measure))
    }

    fn crossover_chart(&self, axis: Axis, metric: Metric) -> Crossovers {
        let Some(curve) = self.curves.iter().find(|curve| curve.axis == axis) else { return Crossovers::default() };
        let workload = &self.space.workload;
        let (label, today) = match (axis, workload.rate) {
            (Axis::Conflicts, _) => (Label::new("conflict rate", Unit::Share), workload.conflict_rate()),
            (Axis::Reads, _) => (Label::new("share of reads", Unit::Share), workload.reads),
            (Axis::Load, None) => (Label::new("number of clients", Unit::Count), workload.clients as f64),
            (Axis::Load, Some(rate)) => (Label::new("operations a second", Unit::Count), rate),
        };
        let scale = if axis == Axis::Load { today } else { 1.0 };
        let shown_crossovers = self.crossovers.iter().filter(|crossover| (crossover.axis, crossover.measure) == (axis, metric));
        let runs = self.curve_runs(curve, shown_crossovers.map(|crossover| &self.standings[crossover.place]));
        Crossovers {
            axis: label,
            measure: Label::new(format!("{} latency", metric.name()), Unit::Milliseconds),
            lines: self.curve_lines(curve, &runs, |value, trials| (value * scale, metric.of(trials))),
            crossings: Vec::new(),
            today: Some(today),
        }
    }

    /// The mean latency of each region's clients.
    pub fn region_latencies(&self) -> RegionLatencies {
        let client_regions = || self.space.clients.iter().map(|(region, _)| *region);
        let row = |result: &CandidateResult| {
            Row::new(self.label(result), client_regions().map(|region| result.distribution(|sample| sample.place == region).mean_ms()))
        };
        RegionLatencies {
            regions: client_regions().map(|region| self.space.places.names[region].clone()).collect(),
            rows: self.drawn_results().into_iter().map(row).collect(),
        }
    }

    /// The weighted distribution of the latency of writes, or of reads if there are no writes.
    pub fn tail_latency(&self) -> TailLatency {
        let is_read = self.space.workload.reads >= 1.0;
        let row = |result: &CandidateResult| {
            let distribution = result.distribution(|sample| sample.is_read == is_read);
            Row::new(self.label(result), (1..=TAIL_QUANTILES).map(|rank| distribution.quantile_ms(rank as f64 / TAIL_QUANTILES as f64)))
        };
        TailLatency {
            rows: self.drawn_results().into_iter().map(row).collect(),
            goal_ms: self.space.goals.write_latency.filter(|_| !is_read).map(to_ms),
        }
    }

    /// That distribution, with a note that names the kind of operation.
    pub(super) fn tail_figure(&self) -> Captioned {
        let is_read = self.space.workload.reads >= 1.0;
        let kind = if is_read { "reads" } else { "writes" };
        let mut note = format!("Only {kind} are drawn.");

        // The figure has quantiles in place of samples, so it cannot tell that these are few.
        let count = self.best().now.iter().flat_map(|trial| &trial.samples).filter(|sample| sample.is_read == is_read).count();
        if count < 100 {
            note += &format!(" The first line has only {count} samples.");
        }
        self.with_placements(self.tail_latency(), &note)
    }

    /// The latency by the throughput, up to saturation.
    pub fn load_curve(&self) -> LoadCurve {
        let Some(curve) = self.curves.iter().find(|curve| curve.axis == Axis::Load) else { return LoadCurve::default() };
        let quantile = |trials: &[Trial], share: f64| Distribution::new(trials.iter().flat_map(|trial| &trial.samples)).quantile_ms(share);
        let runs = self.curve_runs(curve, []);
        let mut lines = self.curve_lines(curve, &runs, |_, trials| (mean_of(trials, |trial| trial.throughput), quantile(trials, 0.5)));
        let bands = self.curve_lines(curve, &runs, |_, trials| (quantile(trials, 0.5), quantile(trials, 0.99)));
        for (line, band) in lines.iter_mut().zip(bands) {
            line.band = band.points;
        }
        LoadCurve { lines }
    }

    /// The mean latency by the number of replicas, among candidates that meet the constraints.
    pub fn replica_count_curve(&self) -> ValidationCurve {
        let mut candidates = self.candidates.clone();
        for count in CURVE_REPLICA_COUNTS.into_iter().filter(|count| !self.space.counts.contains(count)) {
            let space = SearchSpace { counts: vec![count], ..self.space.clone() };
            if placement_count(&space) <= EXTRA_PLACEMENTS_MAX {
                candidates.extend(rank_candidates(&space).0);
            }
        }
        let mut strategies = Vec::new();
        for result in self.drawn_results() {
            if !strategies.contains(&result.ranked.candidate.strategy) {
                strategies.push(result.ranked.candidate.strategy);
            }
        }
        let line = |strategy: DecisionMaking| {
            let best = |count: usize| {
                candidates.iter().find(|ranked| ranked.candidate.strategy == strategy && ranked.candidate.replicas.len() == count)
            };
            Line::new(
                strategy.0.traits.title,
                (1..=crate::model::search_space::MEMBERS_MAX).filter_map(|count| Some((count as f64, best(count)?.now_ms))),
            )
        };
        ValidationCurve {
            knob: Label::new("number of replicas", Unit::Of("replicas".into())),
            measure: Label::new("idle mean latency", Unit::Milliseconds),
            lines: strategies.into_iter().map(line).filter(|line| !line.points.is_empty()).collect(),
            set: Some(self.best().ranked.candidate.replicas.len() as f64),
        }
    }

    /// That curve, with a note on its points.
    pub(super) fn replicas_figure(&self) -> Captioned {
        let counts = join_list(self.space.counts.iter().map(usize::to_string), "or");
        let note = format!("Each point is calculated for its own best placement and quorums. The search covered {counts} replicas.");
        Captioned { footnotes: vec![note], ..self.with_colours(self.replica_count_curve()) }
    }

    /// The runs of the drawn systems and of `others` along a curve. The search varied only the best candidate of each strategy, so any
    /// other system is simulated here, and left out if the simulator rejects it.
    fn curve_runs<'a>(&'a self, curve: &Curve, others: impl IntoIterator<Item = &'a CandidateResult>) -> Vec<SystemRuns<'a>> {
        let mut results = self.drawn_results();
        for other in others {
            if !results.iter().any(|result| std::ptr::eq(*result, other)) {
                results.push(other);
            }
        }

        // The search's own runner would report progress after the search has ended.
        let mut runner = Runner::new();
        runner.first_seed = self.runner.first_seed;
        runner.threads = self.runner.threads;
        let runs = |result: &'a CandidateResult| {
            if let Some((_, points)) = curve.lines.iter().find(|(index, _)| std::ptr::eq(&self.standings[*index], result)) {
                return Some((result, points.clone()));
            }
            // The recommended system determines the curve's values.
            let pair = [self.best(), result];
            let spaces = pair.map(|result| self.deployed_space(result));
            let (_, points) = Curve::simulate(&runner, &spaces, &pair.map(Clone::clone), &[1], curve.axis).ok()?.lines.pop()?;
            Some((result, points))
        };
        results.into_iter().filter_map(runs).collect()
    }

    /// A line for each system. At the scenario's own value it shows the runs of the search, and so the numbers of the table.
    fn curve_lines(&self, curve: &Curve, runs: &[SystemRuns<'_>], point: impl Fn(f64, &[Trial]) -> (f64, f64)) -> Vec<Line> {
        let today = curve.axis.scenario_value(&Conditions::of(&self.space));
        let line = |(result, points): &SystemRuns<'_>| {
            let points =
                curve.values.iter().zip(points).map(|(&value, trials)| point(value, if value == today { &result.now } else { trials }));
            Line::new(self.label(result), points)
        };
        runs.iter().map(line).collect()
    }
}
