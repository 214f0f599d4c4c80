//! How much a result varies between seeds. Near saturation, queues make single runs differ widely.

use crate::model::downscale::shared_service_time_s;
use crate::model::objective::{convert_score, format_objective, objective_noun, objective_value};
use crate::model::search_space::SearchSpace;
use crate::model::subjects::SUBJECT;
use crate::search::candidate_result::{CandidateResult, MODEL_ERROR, mean_of};
use crate::search::choice::is_noticeable;
use concur::Objective;

/// From this utilisation of the scarcest resource, a system counts as near saturation.
pub(crate) const SATURATION_UTILISATION: f64 = 0.7;
/// The fewest seeds of a recommendation near saturation, however expensive they are, unless the caller allows fewer.
pub(crate) const SATURATION_SEEDS_MIN: u64 = 3;

/// The range over the seeds of the objective's healthy value; for the objective `cost`, of the mean latency.
#[derive(Debug, Clone, Copy, PartialEq, serde::Serialize)]
#[non_exhaustive]
pub struct Spread {
    /// The lowest value.
    pub min: f64,
    /// The highest value.
    pub max: f64,
    /// The number of seeds, at least 2.
    pub seeds: usize,
}

impl Spread {
    pub(crate) fn of(space: &SearchSpace<'_>, result: &CandidateResult) -> Option<Self> {
        let values = result.now.chunks(1).map(|trial| objective_value(space.speed_objective(), trial));
        let spread = Self { min: values.clone().reduce(f64::min)?, max: values.reduce(f64::max)?, seeds: result.now.len() };
        (spread.seeds > 1).then_some(spread)
    }
}

/// The share of its scarcest resource that a result's load takes.
pub(crate) fn utilisation(space: &SearchSpace<'_>, result: &CandidateResult) -> f64 {
    mean_of(&result.now, |trial| trial.throughput) * shared_service_time_s(space, &result.ranked.candidate)
}

/// Whether a result's load nearly fills a machine or a link. A peak throughput is always measured there.
pub(crate) fn is_near_saturation(space: &SearchSpace<'_>, result: &CandidateResult) -> bool {
    space.objective() == Objective::Throughput || utilisation(space, result) > SATURATION_UTILISATION
}

/// The spread of a result that is near saturation, or whose seeds differ noticeably for another reason.
pub(crate) fn spread_sentence(space: &SearchSpace<'_>, result: &CandidateResult) -> Option<String> {
    let (objective, is_saturated) = (space.speed_objective(), is_near_saturation(space, result));
    let noun = objective_noun(objective);
    let Some(Spread { min, max, seeds }) = Spread::of(space, result) else {
        return is_saturated.then(|| format!("Near saturation, results vary between seeds, and {SUBJECT} ran with only one."));
    };

    let [low, high] = [min, max].map(|value| format_objective(objective, value));
    let range = if low == high { format!("is {low} with each of") } else { format!("ranges from {low} to {high} over") };
    if is_saturated {
        return Some(format!("Near saturation, the {noun} of {SUBJECT} {range} {seeds} seeds."));
    }
    // The seeds must differ by the model's error on either side of their middle.
    let is_wide = is_noticeable(objective, convert_score(objective, min) / (1.0 - MODEL_ERROR), convert_score(objective, max));
    is_wide.then(|| format!("The {noun} of {SUBJECT} {range} {seeds} seeds."))
}
