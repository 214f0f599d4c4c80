//! The figures for failures. Both come from the same simulation of an outage, so they state the same pause.

use crate::candidate_result::CandidateResult;
use crate::comparison::Comparison;
use crate::downscale::ScaledWorkload;
use crate::fault::Fault;
use crate::parallel::parallel_map;
use crate::search_space::SearchSpace;
use crate::successive_halving::SearchError;
use crate::trial::{Conditions, build_load};
use concur::{Freshness, Workload};
use concur_sim::load::{Load, LoadError, run};
use concur_viz::{Line, Loss, LossMatrix, Outcome, Span};
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const PROBE_NOTE: &str = "Writes and strong reads, under a light load. A very short pause does not show.";
/// The steps at which the fault begins and ends, and at which the run ends. A step is half a second, or longer for slow systems.
const OUTAGE_STEPS: [u32; 3] = [8, 28, 40];
/// The probing clients, and the most operations of each in a step.
const PROBES: (usize, u32) = (20, 3);

/// Injects a fault under a light, steady load and counts the replies in each step.
struct OutageProbe<'s> {
    comparison: &'s Comparison<'s>,
    step: Duration,
    seed: u64,
}

impl Comparison<'_> {
    /// The throughput during the recommended candidate's worst fault, or else during the loss of its most critical region.
    ///
    /// # Errors
    ///
    /// Fails if the simulator rejects a run.
    pub fn fault_timeline(&self) -> Result<concur_viz::FaultTimeline, SearchError> {
        let (best, outage) = (&self.best().ranked.candidate, OutageProbe::new(self));
        let region = best.critical_regions().first().copied().unwrap_or(best.replicas[0]);
        let worst_fault = self.best().worst_fault().filter(|_| self.best().ranked.after_ms.is_finite());
        let fault = worst_fault.map_or(Fault::Lost(vec![region]), |(fault, _)| fault.clone());
        let lines = parallel_map(self.runner.threads, &self.contender_results(), |result| outage.throughput(result, &fault));
        Ok(concur_viz::FaultTimeline { lines: lines.into_iter().collect::<Result<_, _>>()?, spans: vec![outage.span(&fault)] })
    }

    /// The effect of losing each region with replicas, and of each configured loss.
    pub fn loss_matrix(&self) -> LossMatrix {
        let (outage, candidates) = (OutageProbe::new(self), self.contender_results());
        let regions = candidates.iter().flat_map(|result| &result.ranked.candidate.replicas).map(|region| vec![*region]);
        let losses: BTreeSet<Vec<usize>> =
            regions.chain(self.space.losses.iter().filter(|lost_regions| lost_regions.len() > 1).cloned()).collect();
        let cells: Vec<(&Vec<usize>, &CandidateResult)> =
            losses.iter().flat_map(|lost_regions| candidates.iter().map(move |candidate| (lost_regions, *candidate))).collect();
        let outcomes = parallel_map(self.runner.threads, &cells, |(lost_regions, candidate)| outage.outcome(candidate, lost_regions));
        let loss = |(lost_regions, outcomes): (&Vec<usize>, &[Outcome])| Loss {
            name: self.space.places.join_names(lost_regions, "and"),
            outcomes: outcomes.to_vec(),
        };
        LossMatrix {
            strategies: self.contender_results().into_iter().map(|result| self.label(result)).collect(),
            losses: losses.iter().zip(outcomes.chunks(candidates.len())).map(loss).collect(),
        }
    }
}

impl<'s> OutageProbe<'s> {
    fn new(comparison: &'s Comparison<'s>) -> Self {
        // A step outlasts an operation, and the fault outlasts an election and the clients' retries.
        let step_s = |result: &CandidateResult| {
            let (space, candidate) = (with_probing_load(comparison.space_of(result)), &result.ranked.candidate);
            let election = build_load(&space, candidate, &Conditions::of(&space), 0).election;
            ScaledWorkload::new(&space, candidate, 1.0, space.workload.reads, &[]).slowest_s.max(election.as_secs_f64() / 6.0)
        };
        let step_s = comparison.contender_results().into_iter().map(step_s).fold(0.5, f64::max);
        Self { comparison, step: Duration::from_secs_f64((step_s * 4.0).ceil() / 4.0), seed: comparison.runner.first_seed }
    }

    fn span(&self, fault: &Fault) -> Span {
        let [from_s, to_s, _] = OUTAGE_STEPS.map(|steps| (self.step * steps).as_secs_f64());
        Span { name: fault.describe(&self.comparison.space.places), from_s, to_s }
    }

    fn throughput(&self, result: &CandidateResult, fault: &Fault) -> Result<Line, LoadError> {
        let (space, candidate) = (with_probing_load(self.comparison.space_of(result)), &result.ranked.candidate);
        let [from, to, end] = OUTAGE_STEPS.map(|steps| self.step * steps);
        let faults = fault.load_faults(&space.member_regions(candidate), from, to - from);
        let conditions =
            Conditions { troubles: faults, warm_up: Duration::ZERO, lasts: end, answers_max: usize::MAX, ..Conditions::of(&space) };
        let load_result = run(&Load { cycle_min: self.step / PROBES.1, ..build_load(&space, candidate, &conditions, self.seed) })?;
        let step_s = self.step.as_secs_f64();
        let mut rates = vec![0.0; (load_result.lasted.as_secs_f64() / step_s).round() as usize];
        for answer in &load_result.answers {
            if let Some(rate) = rates.get_mut(((answer.asked + answer.took).as_secs_f64() / step_s) as usize) {
                *rate += 1.0 / step_s;
            }
        }
        Ok(Line::new(self.comparison.label(result), rates.into_iter().enumerate().map(|(step, rate)| ((step as f64 + 0.5) * step_s, rate))))
    }

    fn outcome(&self, result: &CandidateResult, lost_regions: &[usize]) -> Outcome {
        let candidate = &result.ranked.candidate;
        let (survives, fault) = (candidate.survives(lost_regions), Fault::Lost(lost_regions.to_vec()));
        let loses_replica = candidate.replicas.iter().any(|region| lost_regions.contains(region));
        let timeline = concur_viz::FaultTimeline { lines: Vec::new(), spans: vec![self.span(&fault)] };
        let line = (survives && loses_replica).then(|| self.throughput(result, &fault).ok()).flatten();
        Outcome { reads: survives, writes: survives, pause_ms: line.map_or(0.0, |line| timeline.pause_s(&line) * 1e3) }
    }
}

fn with_probing_load<'s>(space: &SearchSpace<'s>) -> SearchSpace<'s> {
    // Weak reads need no quorum, and would hide its outage.
    let workload = Workload { clients: PROBES.0, rate: None, freshness: Some(Freshness::Strong), ..space.workload.clone() };
    SearchSpace { workload, ..space.clone() }
}
