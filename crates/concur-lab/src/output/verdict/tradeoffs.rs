//! The sentences that weigh the recommendation against today's system and a single region.

use super::system_phrase;
use crate::model::candidate::Candidate;
use crate::model::objective::{format_objective, objective_noun, objective_value};
use crate::model::text::{format_latency, format_percent};
use crate::model::zones::ZONES_PER_REGION;
use crate::search::candidate_result::{CandidateResult, MODEL_ERROR};
use crate::search::choice::{is_latency, is_noticeable};
use crate::search::comparison::Comparison;
use concur::{Objective, Order, System};

impl Comparison<'_> {
    pub(super) fn baseline_sentence(&self) -> Option<String> {
        let (baseline, gain, objective) = (self.baseline.as_ref()?, self.baseline()?.gain, self.space.objective());
        let (noun, [before, before_fault], [after, after_fault]) =
            (objective_noun(objective), self.format_values(&baseline.result), self.format_values(self.best()));
        if baseline.is_kept {
            let quickest = self.standings.iter().min_by(|a, b| a.mean_ms().total_cmp(&b.mean_ms()))?;
            let aside = is_noticeable(Objective::Mean, quickest.mean_ms(), self.best().mean_ms()).then(|| {
                let [own, other] = [self.best(), quickest].map(|result| format_latency(result.mean_ms()));
                format!(" For the healthy mean latency alone, {other} instead of {own}, choose {}.", system_phrase(&self.space, quickest))
            });
            return Some(format!("Keep today's system: no change pays for itself. Its {noun} is {before}.{}", aside.unwrap_or_default()));
        }
        let verb = if (gain > 0.0) == (objective == Objective::Throughput) { "raises" } else { "lowers" };
        let change = match (gain.abs() * 100.0).round() / 100.0 {
            share if before == after || share == 0.0 => format!("keeps the {noun} at about {after}"),
            share if share.is_finite() => format!("{verb} the {noun} by {}, from {before} to {after}", format_percent(share)),
            _ => format!("{verb} the {noun} from {before} to {after}"),
        };
        let reason = match baseline.unmet_constraint() {
            Some(predicate) => format!(" It {predicate}."),
            None if gain < MODEL_ERROR => format!(" Under its worst failure it has {before_fault}, and the recommendation {after_fault}."),
            None => String::new(),
        };
        Some(format!("The recommendation {change}. Today's system is {}.{reason}", system_phrase(&baseline.space, &baseline.result)))
    }

    /// Why the score in the tables is not the value of the objective.
    pub(super) fn score_sentence(&self) -> Option<String> {
        let objective = self.space.objective();
        let [score, healthy] = [self.best().score(), objective_value(objective, &self.best().now)].map(format_latency);
        (is_latency(objective) && score != healthy).then(|| {
            format!(
                "The recommendation has a `score` of {score}, which weighs its {} while nothing fails ({healthy}) by three quarters, and \
                 that under its worst failure by one quarter.",
                objective_noun(objective)
            )
        })
    }

    /// The gain of giving up the survival of a region, if the scenario does not ask for it and a third of the latency is at stake.
    pub(super) fn zone_sentence(&self) -> Option<String> {
        let (space, scenario, now_ms) = (&self.space, self.space.scenario, self.best().ranked.now_ms);
        (scenario.candidates.survive.is_none() && space.goals.regions_lost == 0 && scenario.failures.is_empty()).then_some(())?;
        let gain_ms = |&region: &usize| {
            let (strategy, replicas) = (System::default().decision_making, vec![region; ZONES_PER_REGION]);
            (now_ms - space.mean_ms(&Candidate { strategy, replicas, leader: Some(0), quorums: None, order: Order::Total }, &[]), region)
        };
        let (gain_ms, region) =
            space.regions.iter().filter(|&&region| !space.is_zone(region)).map(gain_ms).max_by(|a, b| a.0.total_cmp(&b.0))?;
        (space.objective() == Objective::Mean && gain_ms >= self.best().mean_ms() / 3.0).then(|| {
            format!(
                "If it is enough to survive the loss of a zone (`survive = \"zone\"` under `[candidates]`), three zones of {} save about {} on the mean.",
                space.places.names[region],
                format_latency(gain_ms)
            )
        })
    }

    /// A candidate's value of the objective when healthy, and under its worst fault.
    fn format_values(&self, result: &CandidateResult) -> [String; 2] {
        let under_fault = result.scored_fault().map(|(_, trials)| trials);
        let objective = self.space.objective();
        [&result.now, under_fault.unwrap_or(&result.now)].map(|trials| format_objective(objective, objective_value(objective, trials)))
    }
}
