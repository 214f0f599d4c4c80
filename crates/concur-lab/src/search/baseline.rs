//! `Baseline` is today's system, simulated with the same seeds as the candidates.

use crate::model::candidate::Candidate;
use crate::model::placements::RankedCandidate;
use crate::model::search_space::SearchSpace;
use crate::model::text::{format_approximate, format_latency, to_ms};
use crate::search::candidate_result::{CandidateResult, MODEL_ERROR, mean_of};
use crate::search::spread::is_near_saturation;
use crate::search::successive_halving::{Runner, SearchError};
use concur::{Design, Order};

#[derive(Debug)]
pub(crate) struct Baseline<'s> {
    pub(crate) space: SearchSpace<'s>,
    pub(crate) result: CandidateResult,
    /// Whether it is recommended, because the chosen candidate gains nothing noticeable over it.
    pub(crate) is_kept: bool,
}

impl<'s> Baseline<'s> {
    /// Simulates a design with the seeds of the recommended candidate, which is the first of `results`.
    pub(crate) fn simulate(
        runner: &Runner<'_>,
        space: &SearchSpace<'s>,
        design: &Design,
        results: &[CandidateResult],
    ) -> Result<Self, SearchError> {
        let (space, candidate) = space.resolve(design)?;
        let mut result = CandidateResult::new(RankedCandidate::new(&space, candidate));
        runner.run_round(&space, std::slice::from_mut(&mut result), 0..results[0].now.len() as u64)?;
        runner.run_remaining_losses(&space, &mut result)?;

        let is_close = !results[0].beats(&result, space.objective());
        let baseline = Self { space, result, is_kept: false };
        Ok(Self { is_kept: baseline.unmet_constraint().is_none() && is_close, ..baseline })
    }

    /// The first constraint of the scenario that it misses, as a predicate.
    pub(crate) fn unmet_constraint(&self) -> Option<String> {
        let (space, candidate): (_, &Candidate) = (&self.space, &self.result.ranked.candidate);
        let throughput = mean_of(&self.result.now, |trial| trial.throughput);
        if space.workload.rate.is_some_and(|rate| is_near_saturation(space, &self.result) && throughput < rate * (1.0 - MODEL_ERROR)) {
            return Some(format!("carries only about {} operations a second", format_approximate(throughput)));
        }
        if let Some(lost_regions) = space.losses.iter().find(|lost_regions| !candidate.survives(lost_regions)) {
            return Some(format!("does not survive the loss of {}", space.places.join_names(lost_regions, "and")));
        }
        if let Some(goal_ms) = space.goals.write_latency.map(to_ms).filter(|goal_ms| space.slowest_write_ms(candidate) > *goal_ms) {
            return Some(format!("misses the write latency of {}", format_latency(goal_ms)));
        }
        if let Some(limit) = space.p99_max.filter(|_| self.result.misses_p99(space)) {
            return Some(format!("misses the p99 of {}", format_latency(to_ms(limit))));
        }
        let is_searched = space.strategies.contains(&candidate.strategy)
            && space.counts.contains(&candidate.replicas.len())
            && space.stated_quorums.is_none_or(|quorums| quorums == candidate.quorum_rule())
            && space.scenario.candidates.observers_max.is_none_or(|count| space.observers(candidate).len() <= count)
            && space.member_regions(candidate).iter().all(|region| space.regions.contains(region));
        let constraints = [
            (space.allows(candidate), "does not survive the required losses"),
            (space.order != Some(Order::Total) || candidate.order == Order::Total, "lacks the total order that the clients need"),
            (is_searched, "is not among the `[candidates]` that the file allows"),
        ];
        constraints.into_iter().find(|(is_met, _)| !is_met).map(|(_, predicate)| predicate.into())
    }
}
