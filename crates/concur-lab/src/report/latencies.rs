//! The pictures of the simulated latencies: by candidate, region, quantile, conflict rate, load and number of replicas.

use crate::comparison::Comparison;
use crate::curve::{Axis, Crossover, Curve, Measure};
use crate::placements::{placement_count, ranked};
use crate::setting::Setting;
use crate::standing::{Standing, mean_of};
use crate::text::{counted, list, ms};
use crate::trial::Trial;
use concur_viz::{
    Axis as Label, Crossing, Crossovers, Line, LoadCurve, ParetoFront, RegionLatencies, Row, TailLatency, Unit, ValidationCurve,
};

pub(super) const MACHINE_NOTE: &str = "The simulated machines have two cores; `concur bench` measures your own.";
/// The numbers of replicas in the validation curve, beside those of the scenario.
const COUNTS: [usize; 3] = [3, 5, 7];
/// One of these is left out if it has more placements.
const EXTRA_PLACEMENTS_MAX: f64 = 60_000.0;
/// How many evenly spaced quantiles stand for a weighted distribution in the picture of the tail.
const TAIL_QUANTILES: usize = 1_000;

impl Comparison<'_> {
    /// The candidates by their mean latency when healthy and under their worst fault, and by their traffic between regions.
    pub fn front(&self) -> ParetoFront {
        let candidate = |standing: &Standing| concur_viz::Candidate {
            name: standing.ranked.candidate.name().into(),
            detail: standing.ranked.candidate.detail(&self.setting),
            now_ms: standing.mean_ms(),
            after_ms: standing.after_ms(),
            cost: mean_of(&standing.now, |trial| trial.far_bytes),
        };
        let worst = |standing: &Standing| standing.worst().map(|(fault, _)| fault.clone());
        let fear = match worst(self.best()) {
            own if self.standings.iter().any(|standing| worst(standing) != own) => "its worst failure occurs".into(),
            Some(fault) => fault.says(&self.setting.places),
            None => "nothing fails".into(),
        };
        ParetoFront {
            fear,
            cost: Label::new("bytes between regions for each operation", Unit::Bytes),
            candidates: self.standings.iter().map(candidate).collect(),
        }
    }

    /// The p99 latency by the conflict rate, with its confirmed crossover.
    pub fn flip(&self) -> Crossovers {
        let Some(curve) = self.curves.iter().find(|curve| curve.axis == Axis::Conflicts) else { return Crossovers::default() };
        let is_shown = |crossover: &&Crossover| crossover.axis == Axis::Conflicts && crossover.measure == Measure::P99;
        Crossovers {
            axis: Label::new("conflict rate", Unit::Share),
            measure: Label::new("p99 latency", Unit::Milliseconds),
            lines: self.lines(curve, |value, trials| (value, Measure::P99.of(trials))),
            flips: self
                .flips
                .iter()
                .filter(is_shown)
                .map(|crossover| Crossing { at: crossover.at, winner: crossover.winner.into() })
                .collect(),
            today: Some(self.setting.workload.conflict_rate()),
        }
    }

    /// The mean latency of each region's clients.
    pub fn who_pays(&self) -> RegionLatencies {
        let places = || self.setting.clients.iter().map(|(place, _)| *place);
        let row = |standing: &Standing| {
            Row::new(
                standing.ranked.candidate.name(),
                places().map(|place| standing.distribution(|sample| sample.place == place).mean_ms()),
            )
        };
        RegionLatencies {
            regions: places().map(|place| self.setting.places.names[place].clone()).collect(),
            rows: self.contender_standings().into_iter().map(row).collect(),
        }
    }

    /// The weighted distribution of the latency of writes, or of reads if there are no writes.
    pub fn tail(&self) -> TailLatency {
        let is_read = self.setting.workload.reads >= 1.0;
        let row = |standing: &Standing| {
            let distribution = standing.distribution(|sample| sample.is_read == is_read);
            Row::new(
                standing.ranked.candidate.name(),
                (1..=TAIL_QUANTILES).map(|rank| distribution.quantile_ms(rank as f64 / TAIL_QUANTILES as f64)),
            )
        };
        TailLatency {
            rows: self.contender_standings().into_iter().map(row).collect(),
            goal_ms: self.setting.goals.write_latency.filter(|_| !is_read).map(ms),
        }
    }

    pub(super) fn tail_note(&self) -> String {
        let reads = self.setting.workload.reads;
        if reads > 0.0 && reads < 1.0 { "Only writes are shown.".into() } else { String::new() }
    }

    /// The latency by the throughput, up to saturation.
    pub fn knee(&self) -> LoadCurve {
        let Some(curve) = self.curves.iter().find(|curve| curve.axis == Axis::Load) else { return LoadCurve::default() };
        let quantile = |trials: &[Trial], share: f64| mean_of(trials, |trial| trial.quantile_ms(share));
        let mut lines = self.lines(curve, |_, trials| (mean_of(trials, |trial| trial.throughput), quantile(trials, 0.5)));
        for (line, (_, points)) in lines.iter_mut().zip(&curve.lines) {
            line.band = points.iter().map(|trials| (quantile(trials, 0.5), quantile(trials, 0.99))).collect();
        }
        LoadCurve { lines }
    }

    /// The mean latency by the number of replicas, among candidates that meet the constraints.
    pub fn replicas(&self) -> ValidationCurve {
        let mut candidates = self.candidates.clone();
        for count in COUNTS.into_iter().filter(|count| !self.setting.counts.contains(count)) {
            let setting = Setting { counts: vec![count], ..self.setting.clone() };
            if placement_count(&setting) <= EXTRA_PLACEMENTS_MAX {
                candidates.extend(ranked(&setting).0);
            }
        }
        let line = |standing: &Standing| {
            let name = standing.ranked.candidate.name();
            let best =
                |count: usize| candidates.iter().find(|ranked| ranked.candidate.name() == name && ranked.candidate.replicas.len() == count);
            Line::new(name, (1..=crate::setting::MEMBERS_MAX).filter_map(|count| Some((count as f64, best(count)?.now_ms))))
        };
        ValidationCurve {
            knob: Label::new("number of replicas", Unit::Of("replicas".into())),
            measure: Label::new("idle mean latency", Unit::Milliseconds),
            lines: self.contender_standings().into_iter().map(line).collect(),
            set: Some(self.best().ranked.candidate.replicas.len() as f64),
        }
    }

    pub(super) fn replicas_note(&self) -> String {
        let (counts, regions) = (list(self.setting.counts.iter().map(usize::to_string), "or"), self.setting.regions.len());
        let mut note = format!("The recommendation is among {counts} replicas, and also weighs the latency after a failure.");
        if regions < COUNTS[2] {
            note += &format!(" Above {}, a region holds several, which can bring a quorum nearer.", counted(regions, "replicas"));
        }
        note
    }

    fn lines(&self, curve: &Curve, point: impl Fn(f64, &[Trial]) -> (f64, f64)) -> Vec<Line> {
        let line = |(index, points): &(usize, Vec<Vec<Trial>>)| {
            Line::new(
                self.standings[*index].ranked.candidate.name(),
                curve.values.iter().zip(points).map(|(value, trials)| point(*value, trials)),
            )
        };
        curve.lines.iter().map(line).collect()
    }
}
