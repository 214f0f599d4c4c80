//! The sentences on the cost, and on choices that the user did not ask about: other regions, and `everywhere`.

use super::system_phrase;
use crate::model::client_places::is_client_only;
use crate::model::objective::{convert_score, format_objective, objective_noun, objective_value};
use crate::model::search_space::SearchSpace;
use crate::model::text::{contrast_values, format_approximate, format_dollars, format_latency};
use crate::search::candidate_result::{CandidateResult, MODEL_ERROR};
use crate::search::comparison::Comparison;
use concur::{Api, Execution, Fanout, Level, Objective, Prices};
use concur_base::helpers::pluralise;

/// From this share of reads, `everywhere` is considered.
const READ_HEAVY_SHARE: f64 = 0.8;
/// Strong reads that are faster than this leave `everywhere` nothing to gain.
const REMOTE_READ_MIN_MS: f64 = 10.0;

impl Comparison<'_> {
    pub(crate) fn cost_sentence(&self) -> String {
        let cost = self.cost();
        let [total, nodes, traffic] = [cost.total, cost.nodes, cost.traffic].map(format_dollars);
        let source = match self.space.scenario.prices == Prices::default() {
            true => format!(" These are rough prices for AWS in Virginia as of {}; `[prices]` takes your own.", Prices::DEFAULTS_DATE),
            false => String::new(),
        };
        format!(
            "The cluster costs about {total} a month: {nodes} for {}, and {traffic} for {} GB between regions if the load never pauses.{source}",
            pluralise(cost.node_count, "node"),
            format_approximate(cost.gigabytes.round())
        )
    }

    pub(super) fn alternative_sentences(&self) -> impl Iterator<Item = String> {
        let other_regions = self.with_other_regions.as_ref().map(|(space, result)| {
            format!(
                "Other regions would do better, by the catalog's round trips: {}. The recommendation keeps to the file's regions; to allow \
                 others, list all as `regions` under `[candidates]`.",
                self.contrast_phrase(space, result)
            )
        });
        [self.zone_loss_sentence(), self.added_regions_sentence(), other_regions, self.everywhere_sentence()].into_iter().flatten()
    }

    fn zone_loss_sentence(&self) -> Option<String> {
        let objective = self.space.objective();
        let value = convert_score(objective, self.best().now.first()?.zone_loss_ms?);
        Some(format!("After the worst loss of a zone, the {} is {}.", objective_noun(objective), format_objective(objective, value)))
    }

    fn added_regions_sentence(&self) -> Option<String> {
        let mut added_regions = self.node_regions();
        added_regions.retain(|&region| self.is_unnamed(region));
        added_regions.dedup();
        let scenario = self.space.scenario;
        let own = if scenario.region_names().all(|name| is_client_only(scenario, name)) { "nearest" } else { "named" };
        let otherwise = match &self.within_named_regions {
            Some((space, result)) => format!(" Within the {own} regions, the best is {}.", self.contrast_phrase(space, result)),
            None if self.space.is_sharded() || self.space.added_regions(&self.best().ranked.candidate).is_empty() => String::new(),
            None => format!(" Within the {own} regions, no candidate meets the constraints."),
        };
        let names = self.space.places.join_names(&added_regions, "and");
        (!names.is_empty()).then(|| format!("The lab added {names}; `regions` under `[candidates]` restricts its choice.{otherwise}"))
    }

    /// Another system, with its value of the objective beside the recommendation's.
    fn contrast_phrase(&self, space: &SearchSpace<'_>, result: &CandidateResult) -> String {
        let objective = space.objective();
        let contrast = |own: &[_], recommended: &[_]| {
            contrast_values([own, recommended].map(|trials| format_objective(objective, objective_value(objective, trials))), "likewise")
        };
        let critical_regions = space.places.join_names(&space.critical_places(&result.ranked.candidate), "or");
        let under_failure = match result.scored_fault().zip(self.best().scored_fault()) {
            _ if !critical_regions.is_empty() => format!(", but losing {critical_regions} stops it"),
            Some(((_, own), (_, recommended))) if objective != Objective::Cost => {
                format!(" ({} under failure)", contrast(own, recommended))
            }
            _ => String::new(),
        };
        let healthy = contrast(&result.now, &self.best().now);
        format!("{}, with a {} of {healthy}{under_failure}", system_phrase(space, result), objective_noun(objective))
    }

    /// Local reads of writes that every member has confirmed, if they beat strong reads. They promise less, so only the user can choose them.
    fn everywhere_sentence(&self) -> Option<String> {
        let (space, candidate) = (&self.space, &self.best().ranked.candidate);
        let is_possible = space.volume.fanout() == Fanout::Broadcast && space.workload.api != Some(Api::ZooKeeper);
        if !is_possible || space.execution == Execution::Everywhere || space.workload.reads < READ_HEAVY_SHARE {
            return None;
        }

        let variant = |execution, level| {
            let mut variant = SearchSpace { execution, stated_observers: None, ..space.clone() };
            variant.workload.level = Some(level);
            variant
        };
        let everywhere = variant(Execution::Everywhere, Level::Eventual);
        let strong_ms = variant(Execution::OnCommit, Level::Strong).mean_ms(candidate, &[]);
        let mean_ms = everywhere.mean_ms(candidate, &[]);
        let write_ms: f64 = space.clients.iter().map(|&(region, share)| share * everywhere.write_ms(candidate, region, &[])).sum();
        (strong_ms >= REMOTE_READ_MIN_MS && mean_ms < strong_ms * (1.0 - MODEL_ERROR)).then(|| {
            format!(
                "With `execution = \"everywhere\"`, `eventual` reads are local and see every acknowledged write, unless their member is cut \
                 off; they are not linearizable. With members {}, writes would take about {}, and the mean would be about {}.",
                everywhere.describe_placement(candidate),
                format_latency(write_ms),
                format_latency(mean_ms)
            )
        })
    }
}
