//! The regions of a scenario, each once whatever its spellings, and the round trips between them.

use crate::model::areas::area_finding;
use crate::model::client_places::nearest_hosts;
use crate::model::text::{error_finding, join_list, limit_error, to_ms};
use concur::{Finding, Link, RoundTripSource, RoundTrips, Scenario, ValidationError};
use concur_regions::{canonical_name, places};
use std::collections::BTreeSet;
use std::time::Duration;
use unicode_normalization::UnicodeNormalization;

/// The most regions of a scenario.
pub const REGIONS_MAX: usize = 40;
/// The round trip between two zones of one region, unless a link gives it.
pub(crate) const INTRA_REGION_ROUND_TRIP: Duration = Duration::from_micros(500);
const ROUND_TRIP_MAX: Duration = Duration::from_secs(10);
/// The most unknown round trips that one error lists.
const UNKNOWN_LISTED_MAX: usize = 10;

/// Regions, and the round trips between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionTable {
    /// Their names, as the scenario spells them first. Those with most clients come first; the order does not depend on the names.
    pub names: Vec<String>,
    /// The round trips, in the order of the names.
    pub round_trips: Vec<Vec<Duration>>,
}

impl RegionTable {
    /// Collects every region that a scenario names.
    ///
    /// # Errors
    ///
    /// C081 for a pair of regions whose round trip is unknown, C083 for more than [`REGIONS_MAX`] regions.
    pub fn of(scenario: &Scenario) -> Result<Self, ValidationError> {
        let names = distinct_region_names(scenario)?;
        let (known_rtts, mut findings) = (RoundTrips::new(&scenario.system.links).with_places(), Vec::new());
        let mut between = |a: &String, b: &String| {
            known_rtts.between(a, b).map(|round_trip| round_trip.time).unwrap_or_else(|| {
                if a < b && findings.len() < UNKNOWN_LISTED_MAX {
                    // An area with links is the user's own site, which lacks only this one.
                    let has_links =
                        |name: &String| scenario.system.links.iter().any(|link| [&link.between.0, &link.between.1].contains(&name));
                    let area = [a, b].into_iter().filter(|name| !has_links(name)).find_map(|name| area_finding(name));
                    let finding = area.unwrap_or_else(|| unknown_round_trip_finding(a, b));
                    if !findings.contains(&finding) {
                        findings.push(finding);
                    }
                }
                INTRA_REGION_ROUND_TRIP
            })
        };
        let round_trips: Vec<Vec<Duration>> = names.iter().map(|a| names.iter().map(|b| between(a, b)).collect()).collect();
        if !findings.is_empty() {
            return Err(ValidationError { findings });
        }
        if let Some(longest) = round_trips.iter().flatten().max().filter(|longest| **longest > ROUND_TRIP_MAX) {
            let problem = format!("a round trip takes {longest:?}, and the limit is {ROUND_TRIP_MAX:?}");
            return Err(limit_error("link", problem, "check the unit of each `round_trip`"));
        }
        Ok(Self { names, round_trips }.into_canonical_order(scenario))
    }

    /// The index of a region, under any spelling.
    pub fn find(&self, name: &str) -> Option<usize> {
        let wanted_identity = canonical_name(name);
        self.names.iter().position(|known| canonical_name(known) == wanted_identity)
    }

    /// The longest round trip between these regions.
    pub(crate) fn diameter(&self, regions: &[usize]) -> Duration {
        regions.iter().flat_map(|&a| regions.iter().map(move |&b| self.round_trips[a][b])).max().unwrap_or_default()
    }

    /// The cloud region that has this index, or that contains the zone with it.
    pub(crate) fn cloud_region(&self, index: usize) -> Option<&'static concur_regions::CloudRegion> {
        concur_regions::find(&self.names[index]).or_else(|| concur_regions::find_by_zone(&self.names[index]))
    }

    /// The latitude and longitude of a region, if it is a known one, or a city or country.
    pub fn position(&self, index: usize) -> Option<(f64, f64)> {
        places::position(&self.names[index])
    }

    /// The weight of each region among these clients.
    pub(crate) fn weights(&self, clients: &[(String, f64)]) -> Vec<f64> {
        let mut weights = vec![0.0; self.names.len()];
        for (region, weight) in clients.iter().filter_map(|(name, weight)| Some((self.find(name)?, weight))) {
            weights[region] += weight;
        }
        weights
    }

    /// The names of some regions, joined by a conjunction.
    pub(crate) fn join_names(&self, region_indexes: &[usize], conjunction: &str) -> String {
        join_list(region_indexes.iter().map(|region| &self.names[*region]), conjunction)
    }

    /// The source of the round trip between each two different regions.
    pub(crate) fn sources(&self, links: &[Link]) -> Vec<(usize, usize, RoundTripSource)> {
        let (known_rtts, region_indexes) = (RoundTrips::new(links).with_places(), 0..self.names.len());
        let pairs = region_indexes.clone().flat_map(|a| region_indexes.clone().filter(move |b| *b != a).map(move |b| (a, b)));
        pairs.filter_map(|(a, b)| Some((a, b, known_rtts.between(&self.names[a], &self.names[b])?.source))).collect()
    }

    /// Orders the regions by their role in the scenario. Ties between candidates and the simulator's random choices follow this order, so
    /// renaming a region changes no result.
    fn into_canonical_order(self, scenario: &Scenario) -> Self {
        let clients = std::iter::once(&scenario.clients).chain(scenario.namespaces.iter().map(|namespace| &namespace.clients));
        let weights: Vec<Vec<f64>> = clients.map(|clients| self.weights(clients)).collect();
        let key = |region: usize| {
            let is_named = |names: Vec<&String>| -f64::from(names.iter().any(|name| self.find(name) == Some(region)));
            let row = &self.round_trips[region];
            let mut neighbours: Vec<[f64; 2]> = row.iter().zip(&weights[0]).map(|(time, weight)| [to_ms(*time), *weight]).collect();
            neighbours.sort_by(|a, b| compare_keys(a, b));
            let mut key: Vec<f64> = weights.iter().map(|weights| -weights[region]).collect();
            key.push(is_named(scenario.candidates.regions.iter().collect()));
            key.extend(neighbours.into_iter().flatten());
            key.extend(scenario.failures.iter().map(|failure| is_named(failure.regions())));
            key
        };
        let mut order: Vec<(Vec<f64>, usize)> = (0..self.names.len()).map(|region| (key(region), region)).collect();
        order.sort_by(|a, b| compare_keys(&a.0, &b.0).then_with(|| canonical_name(&self.names[a.1]).cmp(canonical_name(&self.names[b.1]))));
        Self {
            names: order.iter().map(|(_, region)| self.names[*region].clone()).collect(),
            round_trips: order.iter().map(|(_, a)| order.iter().map(|(_, b)| self.round_trips[*a][*b]).collect()).collect(),
        }
    }
}

/// Gives names that look the same one form: composed characters of normal width, single plain spaces, and no invisible marks.
pub fn normalize_site_name(name: &str) -> String {
    let is_invisible = |character: &char| matches!(character, '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2060}' | '\u{feff}');
    // NFKC would narrow these too, but would also turn a footnote's superscript into a digit.
    let narrow = |wide: char| if ('！'..='～').contains(&wide) { char::from_u32(u32::from(wide) - 0xfee0).unwrap_or(wide) } else { wide };
    let composed: String = name.chars().filter(|character| !is_invisible(character)).map(narrow).nfc().collect();
    composed.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn compare_keys(a: &[f64], b: &[f64]) -> std::cmp::Ordering {
    a.partial_cmp(b).unwrap_or(std::cmp::Ordering::Equal)
}

fn distinct_region_names(scenario: &Scenario) -> Result<Vec<String>, ValidationError> {
    let mut identities = BTreeSet::new();
    let names: Vec<String> = scenario.region_names().filter(|name| identities.insert(canonical_name(name))).cloned().collect();
    if names.len() > REGIONS_MAX {
        let problem = format!("the scenario names {} regions, and the limit is {REGIONS_MAX}", names.len());
        return Err(limit_error("clients", problem, "count the clients of small regions towards their neighbours"));
    }
    if let Some(name) = names.iter().find(|name| name.trim().is_empty() || name.contains(char::is_control)) {
        let (problem, reason) = (format!("{name:?} is not a valid name of a region"), "names appear in terminals, tables and comments");
        return Err(ValidationError {
            findings: vec![error_finding("C017", "clients", problem, reason, "use a name of printable characters".into())],
        });
    }
    Ok([names, nearest_hosts(scenario)].concat())
}

fn unknown_round_trip_finding(a: &str, b: &str) -> Finding {
    let mut unknown_names = [a, b].into_iter().filter(|name| places::position(name).is_none());
    let suggestion = unknown_names.find_map(|name| concur_regions::suggest(name).or_else(|| places::suggest(name)));
    let suggestion = suggestion.map(|name| format!("; did you mean `{name}`?")).unwrap_or_default();
    let fix = format!(
        "use a cloud's region such as `us-east-1`, a large city or a country, or give the round trip: in a `[[link]]` with \
         `between = [{a:?}, {b:?}]` and `round_trip = \"80 ms\"`, or in a table (`--topology`, or `round_trips` in Python)"
    );
    let reason = "distance decides which protocol and which placement is best";
    error_finding("C081", "link", format!("the round trip between `{a}` and `{b}` is not known{suggestion}"), reason, fix)
}
