//! The pictures of failures. Both come from the same simulation of an outage, so they state the same pause.

use crate::candidate::Candidate;
use crate::comparison::Comparison;
use crate::downscale::Downscale;
use crate::fault::Fault;
use crate::parallel::parallel_map;
use crate::setting::Setting;
use crate::successive_halving::SearchError;
use crate::trial::{Conditions, load};
use concur::Workload;
use concur_sim::load::{Load, LoadError, run};
use concur_viz::{Line, Loss, LossMatrix, Outcome, Span};
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const PROBE_NOTE: &str = "This shows availability under a light load; the verdict gives the latency under your workload.";
/// The steps at which the fault begins and ends, and at which the run ends. A step is half a second, or longer for slow systems.
const STEPS: [u32; 3] = [8, 28, 40];
/// The probing clients, and the most operations of each in a step.
const PROBES: (usize, u32) = (20, 3);

/// Injects a fault under a light, steady load and counts the answers in each step.
struct Outage<'s> {
    setting: Setting<'s>,
    step: Duration,
    seed: u64,
}

impl Comparison<'_> {
    /// The throughput during the recommended candidate's worst fault, or else during the loss of its most critical region.
    ///
    /// # Errors
    /// If the simulator refuses a run.
    pub fn fault(&self) -> Result<concur_viz::FaultTimeline, SearchError> {
        let (best, outage) = (&self.best().ranked.candidate, Outage::new(self));
        let region = best.critical_regions().first().copied().unwrap_or(best.replicas[0]);
        let fault = self.best().worst().map_or(Fault::Lost(vec![region]), |(fault, _)| fault.clone());
        let lines = parallel_map(self.runner.threads, &self.contender_standings(), |standing| {
            outage.throughput(&standing.ranked.candidate, &fault)
        });
        Ok(concur_viz::FaultTimeline { lines: lines.into_iter().collect::<Result<_, _>>()?, spans: vec![outage.span(&fault)] })
    }

    /// The effect of losing each region with replicas, and of each configured loss.
    pub fn losses(&self) -> LossMatrix {
        let (outage, candidates) =
            (Outage::new(self), self.contender_standings().into_iter().map(|standing| &standing.ranked.candidate).collect::<Vec<_>>());
        let regions = candidates.iter().flat_map(|candidate| &candidate.replicas).map(|region| vec![*region]);
        let losses: BTreeSet<Vec<usize>> = regions.chain(self.setting.losses.iter().filter(|lost| lost.len() > 1).cloned()).collect();
        let cells: Vec<(&Vec<usize>, &Candidate)> =
            losses.iter().flat_map(|lost| candidates.iter().map(move |candidate| (lost, *candidate))).collect();
        let outcomes = parallel_map(self.runner.threads, &cells, |(lost, candidate)| outage.outcome(candidate, lost));
        let loss =
            |(lost, outcomes): (&Vec<usize>, &[Outcome])| Loss { name: self.setting.places.list(lost, "and"), outcomes: outcomes.to_vec() };
        LossMatrix {
            strategies: candidates.iter().map(|candidate| candidate.name().into()).collect(),
            losses: losses.iter().zip(outcomes.chunks(candidates.len())).map(loss).collect(),
        }
    }
}

impl<'s> Outage<'s> {
    fn new(comparison: &Comparison<'s>) -> Self {
        let workload = Workload { clients: PROBES.0, rate: None, ..comparison.setting.workload.clone() };
        let setting = Setting { workload, ..comparison.setting.clone() };
        // A step outlasts an operation, and the fault outlasts an election and the clients' retries.
        let step_s = |candidate: &Candidate| {
            let election = load(&setting, candidate, &Conditions::of(&setting), 0).election;
            Downscale::new(&setting, candidate, 1.0, setting.workload.reads, &[]).slowest_s.max(election.as_secs_f64() / 6.0)
        };
        let step_s = comparison.contender_standings().iter().map(|standing| step_s(&standing.ranked.candidate)).fold(0.5, f64::max);
        Self { setting, step: Duration::from_secs_f64((step_s * 4.0).ceil() / 4.0), seed: comparison.runner.seed }
    }

    fn span(&self, fault: &Fault) -> Span {
        let [from_s, to_s, _] = STEPS.map(|steps| (self.step * steps).as_secs_f64());
        Span { name: fault.says(&self.setting.places), from_s, to_s }
    }

    fn throughput(&self, candidate: &Candidate, fault: &Fault) -> Result<Line, LoadError> {
        let [from, to, end] = STEPS.map(|steps| self.step * steps);
        let troubles = fault.troubles(&candidate.replicas, from, to - from);
        let conditions =
            Conditions { troubles, warm_up: Duration::ZERO, lasts: end, answers_max: usize::MAX, ..Conditions::of(&self.setting) };
        let measured = run(&Load { cycle_min: self.step / PROBES.1, ..load(&self.setting, candidate, &conditions, self.seed) })?;
        let step_s = self.step.as_secs_f64();
        let mut rates = vec![0.0; (measured.lasted.as_secs_f64() / step_s).round() as usize];
        for answer in &measured.answers {
            if let Some(rate) = rates.get_mut(((answer.asked + answer.took).as_secs_f64() / step_s) as usize) {
                *rate += 1.0 / step_s;
            }
        }
        Ok(Line::new(candidate.name(), rates.into_iter().enumerate().map(|(step, rate)| ((step as f64 + 0.5) * step_s, rate))))
    }

    fn outcome(&self, candidate: &Candidate, lost: &[usize]) -> Outcome {
        let (survives, fault) = (candidate.survives(lost), Fault::Lost(lost.to_vec()));
        let is_hit = candidate.replicas.iter().any(|region| lost.contains(region));
        let picture = concur_viz::FaultTimeline { lines: Vec::new(), spans: vec![self.span(&fault)] };
        let line = (survives && is_hit).then(|| self.throughput(candidate, &fault).ok()).flatten();
        Outcome { reads: survives, writes: survives, pause_ms: line.map_or(0.0, |line| picture.pause_s(&line) * 1e3) }
    }
}
