//! Availability zones, and the losses that a candidate must survive.
//!
//! A scenario has zones in two ways. The voters of one region are assumed to be spread over its three zones. A scenario may also name zones
//! in place of regions; those of one cloud region then fail together.

use crate::candidate::Candidate;
use crate::search_space::SearchSpace;
use concur::{FailureDomain, FailureScenario, regions};

pub(crate) const ZONES_PER_REGION: usize = 3;

impl SearchSpace<'_> {
    /// Whether the scenario asks to survive only the loss of a zone.
    pub(crate) fn needs_only_zones(&self) -> bool {
        self.scenario.candidates.survive == Some(FailureDomain::Zone)
    }

    /// Whether the scenario's name at this index is that of a zone.
    pub(crate) fn is_zone(&self, place: usize) -> bool {
        regions::find_by_zone(&self.places.names[place]).is_some()
    }

    fn is_zone_of(&self, place: usize, name: &str) -> bool {
        regions::find_by_zone(&self.places.names[place]).is_some_and(|region| region.id == regions::canonical_name(name))
    }

    /// The named zones of each region, if `regions_lost` counts them together. With fewer than three regions, it counts zones.
    pub(crate) fn correlated_zones(&self) -> Vec<Vec<usize>> {
        Some(self.whole_regions(&self.regions))
            .filter(|groups| groups.len() >= 3 && groups.iter().any(|zones| zones.len() > 1))
            .unwrap_or_default()
    }

    /// How many of these places the loss of `regions_lost` regions takes at worst, by their correlated zones.
    pub(crate) fn correlated_loss_count(&self, places: impl Iterator<Item = usize> + Clone) -> usize {
        let mut counts: Vec<usize> =
            self.zone_groups.iter().map(|zones| places.clone().filter(|place| zones.contains(place)).count()).collect();
        counts.sort_unstable();
        counts.iter().rev().take(self.goals.regions_lost).sum()
    }

    /// The losses that follow from the scenario and the allowed regions.
    pub(crate) fn required_losses(&self) -> Vec<Vec<usize>> {
        let lost_regions = |failure: &FailureScenario| match failure {
            FailureScenario::Lose(names) => Some(
                (0..self.places.names.len())
                    .filter(|&place| names.iter().any(|name| self.places.find(name) == Some(place) || self.is_zone_of(place, name)))
                    .collect(),
            ),
            _ => None,
        };
        let mut losses: Vec<Vec<usize>> = self.scenario.fears.iter().filter_map(lost_regions).collect();
        let whole_regions = self.whole_regions(&self.regions);
        // Fewer than three regions cannot survive the loss of each.
        let can_survive_regions = whole_regions.len() >= 3;
        if losses.is_empty() && can_survive_regions && !self.needs_only_zones() {
            return whole_regions;
        }
        if self.needs_only_zones() {
            losses.extend(self.regions.iter().filter(|&&place| self.is_zone(place)).map(|&zone| vec![zone]));
        } else if losses.is_empty() && self.regions.len() >= 3 && self.scenario.candidates.survive.is_none() {
            losses.extend(self.regions.iter().map(|&place| vec![place]));
        }
        if self.scenario.candidates.survive == Some(FailureDomain::Region) || (self.goals.regions_lost > 0 && can_survive_regions) {
            losses.extend(whole_regions.into_iter().filter(|zones| zones.len() > 1));
        }
        losses
    }

    /// Whether a candidate stops with some cloud region, all of whose named zones fail together.
    pub(crate) fn depends_on_a_region(&self, candidate: &Candidate) -> bool {
        self.whole_regions(&candidate.regions()).iter().any(|zones| !candidate.survives(zones))
    }

    /// For each cloud region among `places`, all the scenario's names in it.
    fn whole_regions(&self, places: &[usize]) -> Vec<Vec<usize>> {
        let names = self.places.names.iter();
        let ids: Vec<&str> =
            names.map(|name| regions::find_by_zone(name).map_or(regions::canonical_name(name), |region| region.id)).collect();
        let mut groups: Vec<Vec<usize>> =
            places.iter().map(|&place| (0..ids.len()).filter(|&other| ids[other] == ids[place]).collect()).collect();
        groups.sort_unstable();
        groups.dedup();
        groups
    }
}
