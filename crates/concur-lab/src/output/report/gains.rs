//! The figure that shows which clients gain from the recommendation.

use crate::model::distribution::Sample;
use crate::output::captioned::Captioned;
use crate::search::candidate_result::CandidateResult;
use crate::search::comparison::Comparison;
use crate::search::picks::PickLabel;
use concur::Objective;
use concur_charts::{LatencyBars, Row};

/// A kind of operation with a smaller share is left out, because its bars would look as important as the others.
const DRAWN_SHARE_MIN: f64 = 0.01;

impl Comparison<'_> {
    /// The latency of all operations and of each region's clients, with the recommendation and with the simplest system. If the
    /// recommendation is the simplest, the runner-up takes the second place.
    pub(super) fn gains_figure(&self) -> Captioned {
        let systems = Vec::from_iter(std::iter::once(self.best()).chain(self.simpler_system().or_else(|| self.runner_up())));
        let (measure, quantile) = match self.space.objective() {
            Objective::Median => ("median latency", Some(0.5)),
            Objective::P99 => ("p99 latency", Some(0.99)),
            _ => ("mean latency", None),
        };
        // The value of each system, unless one of them has no such operations.
        let latencies_ms = |is_included: &dyn Fn(&Sample) -> bool| -> Option<Vec<f64>> {
            let latency_ms = |result: &&CandidateResult| {
                let latencies = result.distribution(is_included);
                (!latencies.is_empty()).then(|| quantile.map_or_else(|| latencies.mean_ms(), |share| latencies.quantile_ms(share)))
            };
            systems.iter().map(latency_ms).collect()
        };

        let mut groups = Vec::new();
        let mut note = String::new();
        let reads = self.space.workload.reads;
        for (kind, is_read, share) in [("writes", false, 1.0 - reads), ("reads", true, reads)] {
            if share >= DRAWN_SHARE_MIN {
                for &(region, _) in &self.space.clients {
                    let values = latencies_ms(&|sample| sample.is_read == is_read && sample.place == region);
                    groups.extend(values.map(|values| (format!("{kind} in {}", self.space.places.names[region]), values)));
                }
            } else if share > 0.0 {
                note = format!("The rare {kind} have no bars of their own.");
            }
        }
        if let Some(values) = latencies_ms(&|_| true).filter(|_| groups.len() > 1) {
            groups.insert(0, ("all operations".into(), values));
        }

        let row =
            |(index, result): (usize, &&CandidateResult)| Row::new(self.label(result), groups.iter().map(|(_, values)| values[index]));
        let rows = systems.iter().enumerate().map(row).collect();
        self.with_placements(LatencyBars::new(measure, groups.into_iter().map(|(name, _)| name).collect(), rows), &note)
    }

    /// The simplest system, unless it is the recommended one.
    pub(super) fn simpler_system(&self) -> Option<&CandidateResult> {
        self.picked_results().into_iter().skip(1).find(|(_, labels)| labels.contains(&PickLabel::Simplest)).map(|(result, _)| result)
    }
}
