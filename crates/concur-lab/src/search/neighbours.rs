//! Adds the provider's most useful other regions and zones to a search space.
//!
//! A provider has too many regions to enumerate their placements. A local search by the closed forms therefore finds a good placement for
//! each protocol, size and quorum, and only the regions of the best ones join the exhaustive ranking.

use crate::model::candidate::Candidate;
use crate::model::client_places::{RESTRICTED_PREFIXES, familiar_name, widens_jurisdiction};
use crate::model::closed_forms::QuorumShape;
use crate::model::placements::{concentrates_risk, distinct_templates};
use crate::model::search_space::{SearchSpace, score};
use crate::model::text::to_ms;
use crate::search::candidate_result::MODEL_ERROR;
use crate::search::choice::{departure_weight, simplicity};
use crate::search::namespaces::{is_constrained, namespace_space};
use concur::{Objective, RoundTripSource, RoundTrips};
use concur_regions::CloudRegion;

/// Regions this near to each other may fail together.
pub(crate) const NEIGHBOURHOOD_KM: f64 = 100.0;
/// Further placements contribute no regions once a namespace has this many new ones.
const ADDED_REGIONS_TARGET: usize = 5;
/// A placement contributes no regions if its score exceeds the best one's by this factor.
const SCORE_RATIO_MAX: f64 = 1.25;
/// The share of the score that a new region must gain, if its round trips are measured and if they are estimated.
const GAIN_MIN: (f64, f64) = (0.005, 0.03);
/// The further share that a new region must gain for each ms of [remoteness](SearchSpace::remoteness_ms). A spare voter hardly affects the
/// score, and could otherwise land on any continent.
const GAIN_MIN_PER_MS: f64 = 0.005;
/// The search also starts around this many of the places with the most clients.
const CLIENT_STARTS_MAX: usize = 3;
/// The share of `p99_max` that network delay should take at most, so that the simulated p99 meets it too.
const P99_BUDGET_SHARE: f64 = 0.95;

impl SearchSpace<'_> {
    /// The names of the other regions and zones that help some namespace. Empty if the scenario restricts the regions.
    pub(crate) fn useful_neighbours(&self) -> Vec<String> {
        let whole_space = self.with_regions(&self.neighbours());
        if whole_space.regions == self.regions {
            return Vec::new();
        }

        let namespaces = self.scenario.system.namespaces.iter().filter(|namespace| is_constrained(self.scenario, namespace));
        let other_spaces: Vec<_> = namespaces.filter_map(|namespace| namespace_space(&whole_space, namespace).ok()).collect();
        let useful_regions = std::iter::once(&whole_space).chain(&other_spaces).flat_map(|space| LocalSearch::new(space).useful_regions());
        useful_regions.map(|region| whole_space.places.names[region].clone()).collect()
    }

    /// This space with more regions that may hold replicas, except those with an unknown round trip. Existing regions keep their indexes.
    pub(crate) fn with_regions(&self, names: &[String]) -> Self {
        let known_rtts = RoundTrips::new(&self.scenario.system.links).with_places();
        let bandwidth = self.scenario.bandwidths.iter().find(|link| link.between.is_none()).map_or(0, |link| link.bits_per_second);
        let mut space = self.clone();
        for name in names {
            let round_trips: Option<Vec<_>> = space.places.names.iter().map(|other| Some(known_rtts.between(name, other)?.time)).collect();
            if let Some(round_trips) = round_trips.filter(|_| !space.places.names.contains(name)) {
                let region = space.push_place(name.clone(), &round_trips, &vec![bandwidth; round_trips.len()]);
                space.regions.push(region);
            }
        }
        space.set_regions(space.regions.clone());
        space
    }

    /// The other zones of regions with named zones, and the other regions of the provider that has most of the named ones.
    pub(super) fn neighbours(&self) -> Vec<String> {
        let scenario = self.scenario;
        let mut taken: Vec<&CloudRegion> = self.regions.iter().filter_map(|&region| self.places.cloud_region(region)).collect();
        let popularity = |region: &&CloudRegion| taken.iter().filter(|other| partition(other) == partition(region)).count();
        let home = taken.iter().copied().rev().max_by_key(popularity);
        let Some(home) = home.filter(|_| scenario.candidates.regions.is_empty()) else { return Vec::new() };

        let zoned_regions = self.places.names.iter().filter_map(|name| concur_regions::find_by_zone(name));
        let mut names: Vec<String> = zoned_regions.flat_map(zone_names).collect();
        // Zones of a single region describe a regional system.
        let is_regional = !names.is_empty() && taken.iter().all(|region| *region == home) && scenario.candidates.survive.is_none();
        let uses_ids = self.places.names.iter().any(|name| name.starts_with(home.id));
        for region in concur_regions::all().iter().filter(|region| !is_regional && partition(region) == partition(home)) {
            if !widens_jurisdiction(scenario, region) && taken.iter().all(|other| other.distance_km(region) >= NEIGHBOURHOOD_KM) {
                names.push(if uses_ids { region.id.into() } else { familiar_name(region) });
                taken.push(region);
            }
        }
        names
    }
}

/// The provider of a region, and its sovereign cloud, which needs an account of its own.
pub(crate) fn partition(region: &CloudRegion) -> (&str, Option<&str>) {
    (region.provider, RESTRICTED_PREFIXES.into_iter().find(|prefix| region.id.starts_with(prefix)))
}

/// The usual names of a region's three zones. The catalog does not list zones, and a few regions skip a letter.
fn zone_names(region: &CloudRegion) -> Vec<String> {
    let names = ["a", "b", "c", "-a", "-b", "-c", "-1", "-2", "-3"].map(|suffix| format!("{}{suffix}", region.id));
    names.into_iter().filter(|name| concur_regions::find_by_zone(name) == Some(region)).collect()
}

/// The merit of a placement; lower is better.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct Rating {
    /// By how much it misses the latency goals.
    excess_ms: f64,
    score: f64,
}

/// Hill climbing over the regions of the voters, of which the first leads.
struct LocalSearch<'a> {
    space: &'a SearchSpace<'a>,
    /// By region, the share of the score that a voter there must gain.
    handicaps: Vec<f64>,
    /// For each region, all regions by their distance from it.
    clusters: Vec<Vec<usize>>,
    /// The same for the places with the most clients.
    client_clusters: Vec<Vec<usize>>,
}

impl<'a> LocalSearch<'a> {
    fn new(space: &'a SearchSpace<'a>) -> Self {
        let (names, catalog) = (&space.places.names, RoundTrips::new(&[]));
        let is_measured = |a: &str, b: &str| catalog.between(a, b).is_some_and(|it| matches!(it.source, RoundTripSource::Measured { .. }));
        let handicap = |region: usize| {
            if !space.is_added(region) {
                return 0.0;
            }
            let has_measurements = names.iter().any(|other| is_measured(&names[region], other));
            space.remoteness_ms(region) * GAIN_MIN_PER_MS + if has_measurements { GAIN_MIN.0 } else { GAIN_MIN.1 }
        };
        let cluster = |&centre: &usize| {
            let mut regions = space.regions.clone();
            regions.sort_by_key(|&region| space.places.round_trips[centre][region]);
            regions
        };
        let mut clients = space.clients.clone();
        clients.sort_by(|(_, a), (_, b)| b.total_cmp(a));

        Self {
            space,
            handicaps: (0..names.len()).map(handicap).collect(),
            clusters: space.regions.iter().map(cluster).collect(),
            client_clusters: clients.iter().take(CLIENT_STARTS_MAX).map(|(place, _)| cluster(place)).collect(),
        }
    }

    /// The places of the two allowed regions that are nearest to the clients.
    fn nearest_two_regions(&self) -> Vec<usize> {
        let space = self.space;
        let mean_ms = |places: &[usize]| space.clients.iter().map(|&(client, share)| share * space.rtt_ms[client][places[0]]).sum::<f64>();
        let mut regions = space.region_groups.clone();
        regions.sort_by(|a, b| mean_ms(a).total_cmp(&mean_ms(b)));
        regions.into_iter().take(2).flatten().collect()
    }

    fn useful_regions(&self) -> Vec<usize> {
        // No move of a single voter leads from two pairs to two other pairs.
        if self.space.survives_either_region {
            return self.nearest_two_regions();
        }

        let mut optima = Vec::new();
        for template in distinct_templates(self.space) {
            optima.extend(self.climb_from_compact_placements(&template));
            // Moving one voter at a time rarely leads from a compact placement to a dispersed one, whose regions come first.
            optima.extend(self.climb(&template, std::slice::from_ref(&self.space.regions)));
        }
        optima.sort_by(|(a, _), (b, _)| a.excess_ms.total_cmp(&b.excess_ms).then(a.score.total_cmp(&b.score)));

        let Some(best) = optima.first().cloned() else { return Vec::new() };

        // A departure is judged against the simplest system, which therefore needs its best regions too. After the best placement follow
        // those that are most likely to be recommended.
        let feasible = optima.iter().filter(|(rating, _)| rating.excess_ms <= best.0.excess_ms);
        let simplest = feasible.min_by_key(|(_, candidate)| simplicity(candidate)).cloned();
        let required: Vec<(Rating, Candidate)> = simplest.into_iter().chain([best.clone()]).collect();
        let merit = |(rating, candidate): &(Rating, Candidate)| rating.score / (1.0 - MODEL_ERROR).powi(departure_weight(candidate).into());
        optima.retain(|(rating, _)| rating.score <= best.0.score * SCORE_RATIO_MAX);
        optima.sort_by(|a, b| a.0.excess_ms.total_cmp(&b.0.excess_ms).then(merit(a).total_cmp(&merit(b))));

        let mut useful_regions = Vec::new();
        for (index, (_, candidate)) in required.iter().chain(&optima).enumerate() {
            if index >= required.len() && useful_regions.len() >= ADDED_REGIONS_TARGET {
                break;
            }
            for region in self.space.added_regions(candidate) {
                if !useful_regions.contains(&region) {
                    useful_regions.push(region);
                }
            }
        }
        useful_regions
    }

    /// The best compact placement may be a local optimum, while a worse one near many clients leads to a better result.
    fn climb_from_compact_placements(&self, template: &Candidate) -> Option<(Rating, Candidate)> {
        let starts = std::iter::once(&self.clusters[..]).chain(self.client_clusters.chunks(1));
        starts.filter_map(|starts| self.climb(template, starts)).reduce(|best, other| if other.0 < best.0 { other } else { best })
    }

    /// Takes the best of `starts`, and moves a voter or the leadership for as long as that helps.
    fn climb(&self, template: &Candidate, starts: &[Vec<usize>]) -> Option<(Rating, Candidate)> {
        let count = template.replicas.len();
        let mut moves: Vec<Vec<usize>> = starts.iter().map(|regions| regions.iter().copied().cycle().take(count).collect()).collect();
        let mut best: Option<(Rating, Candidate)> = None;
        loop {
            let mut improved_voters = None;
            for voters in moves.drain(..) {
                let candidate = template.placed(voters.clone(), voters[0]);
                if let Some(rating) = self.rate_if_better(&candidate, best.as_ref().map(|(rating, _)| *rating)) {
                    (best, improved_voters) = (Some((rating, candidate)), Some(voters));
                }
            }

            let Some(voters) = improved_voters else { return best };
            for index in 0..count {
                moves.push([&voters[index..], &voters[..index]].concat());
                moves.extend(self.space.regions.iter().map(|&region| [&voters[..index], &[region], &voters[index + 1..]].concat()));
            }
        }
    }

    /// The rating of a candidate, if it survives the required losses and beats `best`.
    fn rate_if_better(&self, candidate: &Candidate, best: Option<Rating>) -> Option<Rating> {
        let (space, observers) = (self.space, self.space.observers(candidate));
        let predict = |objective| space.predicted_ms(objective, candidate, &observers, &[]);
        let excess_ms = space.latency_excess_ms(candidate, &observers);
        let is_marginal = space.p99_max.is_some_and(|limit| predict(Objective::P99) > to_ms(limit) * P99_BUDGET_SHARE);
        let handicap: f64 = candidate.replicas.iter().map(|&region| self.handicaps[region]).sum();
        let factor = handicap + if is_marginal { SCORE_RATIO_MAX } else { 1.0 };
        let rate = |score: f64| Some(Rating { excess_ms, score: score * factor }).filter(|rating| best.is_none_or(|best| *rating < best));

        // The healthy value is a cheap lower bound of the score.
        rate(predict(space.objective()))?;
        let shape = QuorumShape::of(candidate);
        if !space.survives_losses(&candidate.replicas, shape) || concentrates_risk(space, &candidate.replicas, shape) {
            return None;
        }
        let (healthy, worst) = space.healthy_and_worst_ms(space.objective(), candidate);
        rate(score(healthy, worst))
    }
}
