//! Chooses the volume of a namespace: whether proposals go to all voters, or to the nearest quorum first.
//!
//! Both volumes have the same closed form, so only the simulator can tell them apart. The search runs with broadcast. It is repeated with
//! thrifty fan-out only if one seed of a finalist promises a gain, which keeps the usual cost at a few runs.

use crate::model::placements::RankedCandidate;
use crate::model::search_space::SearchSpace;
use crate::model::volume_choice::VolumeChoice;
use crate::search::candidate_result::CandidateResult;
use crate::search::successive_halving::{Runner, SearchError};
use concur::Execution;

/// The share of the score that thrifty fan-out must save. It makes local reads staler, and a voter's failure slower.
const GAIN_MIN: f64 = 0.05;

impl Runner<'_> {
    /// Runs [successive halving](Self::run_successive_halving) with the better volume, and records that volume in `space`.
    pub(crate) fn run_with_best_volume(
        &self,
        space: &mut SearchSpace<'_>,
        ranked: &[RankedCandidate],
    ) -> Result<Vec<CandidateResult>, SearchError> {
        let broadcast = self.run_successive_halving(space, ranked);
        // `validate` refuses thrifty fan-out together with `everywhere`.
        if space.volume != VolumeChoice::Default || space.execution == Execution::Everywhere {
            return broadcast;
        }
        let thrifty_space = SearchSpace { volume: VolumeChoice::Measured { is_needed: broadcast.is_err() }, ..space.clone() };
        let is_promising = match &broadcast {
            Ok(results) => self.probe_promises_gain(&thrifty_space, results)?,
            Err(error) => matches!(error, SearchError::Invalid(_) | SearchError::Overload(_)),
        };
        if !is_promising {
            return broadcast;
        }
        match self.run_successive_halving(&thrifty_space, ranked) {
            Ok(thrifty) if broadcast.as_ref().ok().is_none_or(|broadcast| is_gain(&thrifty[0], &broadcast[0])) => {
                space.volume = thrifty_space.volume;
                Ok(thrifty)
            }
            Ok(_) | Err(SearchError::Invalid(_) | SearchError::Overload(_)) => broadcast,
            Err(error) => Err(error),
        }
    }

    /// Simulates the recommended candidate with one seed. A bandwidth limit can change the ranking, so then all candidates run.
    fn probe_promises_gain(&self, thrifty_space: &SearchSpace<'_>, broadcast: &[CandidateResult]) -> Result<bool, SearchError> {
        let probe_count = if thrifty_space.scenario.bandwidths.is_empty() { 1 } else { broadcast.len() };
        let mut probes: Vec<_> = broadcast[..probe_count].iter().map(|result| CandidateResult::new(result.ranked.clone())).collect();
        self.run_round(thrifty_space, &mut probes, 0..1)?;
        Ok(probes.iter().any(|probe| is_gain(probe, &broadcast[0])))
    }
}

/// Whether `thrifty` beats `broadcast` by more than a tie and by at least [`GAIN_MIN`], over the seeds that both ran with.
fn is_gain(thrifty: &CandidateResult, broadcast: &CandidateResult) -> bool {
    let pairs = thrifty.scores().into_iter().zip(broadcast.scores());
    let (thrifty_sum, broadcast_sum) = pairs.fold((0.0, 0.0), |sums, scores| (sums.0 + scores.0, sums.1 + scores.1));
    thrifty_sum < broadcast_sum * (1.0 - GAIN_MIN) && !broadcast.is_as_good_as(thrifty)
}
