//! The sentences on today's system, and on a single region.

use super::system_phrase;
use crate::model::candidate::Candidate;
use crate::model::zones::ZONES_PER_REGION;
use crate::search::comparison::Comparison;
use concur::{Objective, Order, System};

impl Comparison<'_> {
    pub(super) fn baseline_sentence(&self) -> Option<String> {
        let baseline = self.baseline.as_ref()?;
        if baseline.is_kept {
            return Some("Keep today's system: no change pays for itself.".into());
        }
        let flaw = baseline.unmet_constraint().map(|predicate| format!(" It {predicate}.")).unwrap_or_default();
        Some(format!("The recommendation replaces today's {}.{flaw}", system_phrase(&baseline.space, &baseline.result)))
    }

    /// The option of giving up the survival of a region, if the scenario does not ask for it and a third of the latency is at stake.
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
                "If it is enough to survive the loss of a zone, write `survive = \"zone\"` under `[candidates]` to try three zones of {}.",
                space.places.names[region]
            )
        })
    }
}
