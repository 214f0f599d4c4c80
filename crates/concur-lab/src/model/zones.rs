//! Availability zones, and the losses that a candidate must survive.
//!
//! A scenario has zones in two ways. The voters of one region are assumed to be spread over its three zones. A scenario may also name zones
//! in place of regions; those of one cloud region then fail together. If it names both a region and its zones, a voter in the region may
//! be in any of them, so it is lost with each, as in the cluster's [`FailureDomains`](concur_directory::FailureDomains).

use crate::model::candidate::Candidate;
use crate::model::search_space::{SearchSpace, sorted_unique};
use concur::{FailureDomain, FailureScenario};

pub(crate) const ZONES_PER_REGION: usize = 3;

impl SearchSpace<'_> {
    /// Whether the scenario asks to survive only the loss of a zone.
    pub(crate) fn needs_only_zones(&self) -> bool {
        self.scenario.candidates.survive == Some(FailureDomain::Zone) && !self.survives_either_region
    }

    /// Whether the allowed regions are too few to survive the loss of each, which more regions would make a requirement.
    pub(crate) fn depends_on_its_regions(&self) -> bool {
        (1..3).contains(&self.region_groups.len()) && !self.needs_only_zones()
    }

    /// Whether the scenario's name at this index is that of a zone.
    pub(crate) fn is_zone(&self, place: usize) -> bool {
        self.domains.is_zone(&self.places.names[place])
    }

    /// The places whose voters may be lost with this one: a region with its zones, or a zone with its region.
    pub(crate) fn places_lost_with(&self, place: usize) -> Vec<usize> {
        let known_group = self.region_groups.iter().find(|group| group.contains(&place)).cloned();
        let mut group = known_group.unwrap_or_else(|| self.whole_regions(&[place]).concat());
        group.retain(|&other| other == place || !self.is_zone(place) || !self.is_zone(other));
        group
    }

    /// A loss without the regions that it takes only in part, unless they hold one of `members`.
    pub(crate) fn narrow_loss(&self, lost: &[usize], members: &[usize]) -> Vec<usize> {
        let is_partly_lost =
            |place| self.region_groups.iter().any(|group| group.contains(place) && !group.iter().all(|it| lost.contains(it)));
        lost.iter().filter(|&place| members.contains(place) || !is_partly_lost(place) || self.is_zone(*place)).copied().collect()
    }

    /// The loss of each allowed zone, and of each allowed region that has none.
    fn smallest_losses(&self) -> Vec<Vec<usize>> {
        let has_allowed_zone =
            |place| self.places_lost_with(place).iter().any(|&other| self.regions.contains(&other) && self.is_zone(other));
        let places = self.regions.iter().filter(|&&place| self.is_zone(place) || !has_allowed_zone(place));
        places.map(|&place| self.places_lost_with(place)).collect()
    }

    /// The named zones of each region, if `regions_lost` counts them together. With fewer than three regions, it counts zones.
    pub(crate) fn correlated_zones(&self) -> Vec<Vec<usize>> {
        let groups = if self.region_groups.len() >= 3 { self.region_groups.clone() } else { self.smallest_losses() };
        if groups.iter().any(|zones| zones.len() > 1) { groups } else { Vec::new() }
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
        // Its majorities survive no region, and the lab does not simulate the tie-break.
        if self.survives_either_region {
            return Vec::new();
        }

        let lost_regions = |failure: &FailureScenario| match failure {
            FailureScenario::Lose(names) => {
                let places = names.iter().filter_map(|name| self.places.find(name));
                Some(sorted_unique(places.flat_map(|place| self.places_lost_with(place)).collect()))
            }
            _ => None,
        };
        let mut losses: Vec<Vec<usize>> = self.scenario.failures.iter().filter_map(lost_regions).collect();
        let whole_regions = self.region_groups.clone();
        // Fewer than three regions cannot survive the loss of each.
        let can_survive_regions = whole_regions.len() >= 3;
        if losses.is_empty() && can_survive_regions && !self.needs_only_zones() {
            return whole_regions;
        }
        if self.needs_only_zones() {
            losses.extend(self.regions.iter().filter(|&&place| self.is_zone(place)).map(|&zone| self.places_lost_with(zone)));
        } else if losses.is_empty() && self.smallest_losses().len() >= 3 && self.scenario.candidates.survive.is_none() {
            losses = self.smallest_losses();
        }
        if self.scenario.candidates.survive == Some(FailureDomain::Region) || (self.goals.regions_lost > 0 && can_survive_regions) {
            losses.extend(whole_regions.into_iter().filter(|zones| zones.len() > 1));
        }
        losses
    }

    /// The losses by which a candidate is scored: the required ones, and those of any `regions_lost` regions, or of any one, that it
    /// survives. Losses that take no member are left out.
    pub(crate) fn scored_losses(&self, candidate: &Candidate, observers: &[usize]) -> Vec<Vec<usize>> {
        let has_voter = |place: &usize| candidate.replicas.contains(place);
        let is_used = |place: &usize| has_voter(place) || observers.contains(place);
        let is_felt = |lost: &&Vec<usize>| lost.iter().any(is_used);
        let mut losses: Vec<Vec<usize>> = self.losses.iter().map(|lost| self.narrow_loss(lost, &candidate.replicas)).collect();
        losses.retain(|lost| is_felt(&lost));
        if self.region_groups.len() < 3 || (self.needs_only_zones() && self.goals.regions_lost == 0) {
            return losses;
        }

        let mut promised: Vec<Vec<usize>> = self.region_groups.iter().filter(is_felt).cloned().collect();
        if self.goals.regions_lost > 1 {
            let groups: Vec<_> = self.region_groups.iter().filter(|group| group.iter().any(has_voter)).collect();
            for subset in
                (0..1_usize << groups.len()).filter(|subset| (2..=self.goals.regions_lost).contains(&(subset.count_ones() as usize)))
            {
                promised.push((0..groups.len()).filter(|index| subset >> index & 1 == 1).flat_map(|index| groups[index].clone()).collect());
            }
        }
        promised.retain(|lost| !losses.contains(lost) && candidate.survives(lost));
        losses.extend(promised);
        losses
    }

    /// The losses of unnamed zones, if zones are the goal. Each is the loss of a new place, to which that zone's voters have moved.
    pub(crate) fn zone_losses(&self, candidate: &Candidate) -> Vec<(Self, Candidate, Vec<usize>)> {
        if !self.needs_only_zones() {
            return Vec::new();
        }
        let split_off_zone = |voters: &[usize]| {
            let (region, mut space) = (voters[0], self.clone());
            let zone = space.push_place(String::new(), &self.places.round_trips[region], &self.bandwidth_table[region]);
            // Under quorums by region, a split would add a region, so the whole region's voters stand for the zone's.
            let lost_count = if candidate.quorums == Candidate::BY_REGION { voters.len() } else { voters.len().div_ceil(ZONES_PER_REGION) };
            let mut replicas = candidate.replicas.clone();
            replicas.iter_mut().filter(|place| **place == region).take(lost_count).for_each(|place| *place = zone);

            let moved = candidate.placed(replicas, candidate.leader_region().filter(|&leader| leader != region).unwrap_or(zone));
            space.stated_observers = Some((moved.clone(), self.observers(candidate)));
            moved.survives(&[zone]).then(|| (space, moved, vec![zone]))
        };
        let is_unnamed = |voters: &&[usize]| !self.is_zone(voters[0]) && !self.losses.iter().any(|lost| lost[..] == voters[..1]);
        candidate.replicas.chunk_by(PartialEq::eq).filter(is_unnamed).filter_map(split_off_zone).collect()
    }

    /// Whether a candidate stops with some cloud region, all of whose named zones fail together.
    pub(crate) fn depends_on_a_region(&self, candidate: &Candidate) -> bool {
        self.whole_regions(&candidate.regions()).iter().any(|zones| !candidate.survives(zones))
    }

    /// For each cloud region among `places`, all the scenario's names in it.
    pub(crate) fn whole_regions(&self, places: &[usize]) -> Vec<Vec<usize>> {
        let ids: Vec<&str> = self.places.names.iter().map(|name| self.domains.region_of(name)).collect();
        let mut groups: Vec<Vec<usize>> =
            places.iter().map(|&place| (0..ids.len()).filter(|&other| ids[other] == ids[place]).collect()).collect();
        groups.sort_unstable();
        groups.dedup();
        groups
    }
}
