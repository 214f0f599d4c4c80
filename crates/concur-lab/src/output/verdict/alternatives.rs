//! The sentences on the cost, and on choices that the user did not ask about: other regions, and `everywhere`.

use super::system_phrase;
use crate::model::search_space::SearchSpace;
use crate::model::text::{format_approximate, format_dollars};
use crate::search::candidate_result::MODEL_ERROR;
use crate::search::comparison::Comparison;
use concur::{Api, Execution, Fanout, Level, Prices};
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
                "The recommendation keeps to the file's regions. To allow {}, list all as `regions` under `[candidates]`.",
                system_phrase(space, result)
            )
        });
        [self.added_regions_sentence(), other_regions, self.everywhere_sentence()].into_iter().flatten()
    }

    fn added_regions_sentence(&self) -> Option<String> {
        let mut added_regions = self.node_regions();
        added_regions.retain(|&region| self.is_unnamed(region));
        added_regions.dedup();
        let names = self.space.places.join_names(&added_regions, "and");
        (!names.is_empty()).then(|| format!("The lab added {names}; `regions` under `[candidates]` restricts its choice."))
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
        let text = "With `execution = \"everywhere\"`, `eventual` reads are local and see every acknowledged write, unless their member is \
                    cut off. They are not linearizable, and each write waits for the farthest member. State both to get their latencies.";
        (strong_ms >= REMOTE_READ_MIN_MS && mean_ms < strong_ms * (1.0 - MODEL_ERROR)).then(|| text.into())
    }
}
