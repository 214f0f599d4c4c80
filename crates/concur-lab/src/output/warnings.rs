//! The verdict's warnings: the ways in which a recommendation defeats the scenario's purpose.

use crate::model::client_places::familiar_name;
use crate::model::placements::EITHER_REGION_ADVICE;
use crate::model::placements::rank_candidates;
use crate::model::search_space::SearchSpace;
use crate::model::subjects::SUBJECT;
use crate::model::text::{format_latency, to_ms};
use crate::output::verdict::table::stops_with_a_region;
use crate::search::candidate_result::CandidateResult;
use crate::search::comparison::Comparison;
use crate::search::curve::Metric;
use crate::search::layout::{combined_load_warning, headroom_warning};
use crate::search::namespaces::{has_listed_regions, has_rule};
use crate::search::neighbours::{NEIGHBOURHOOD_KM, partition};
use crate::search::recommended_survival::unmet_survival_warning;
use crate::search::result::Recommendation;
use crate::search::spread::spread_sentence;
use crate::search::steps::keeps_regions;
use concur::{Api, Candidates, Quorums, RoundTripSource, RoundTrips, Scenario, System};
use concur_base::helpers::pluralise;
use concur_regions::CloudRegion;
use std::collections::BTreeMap;

impl Comparison<'_> {
    /// The members that the recommendation replaces, the ways in which it defeats the scenario's purpose, and the spread of results near
    /// saturation.
    pub fn warnings(&self) -> Vec<String> {
        let etcd_namespace = self.etcd_namespace();
        let recommend = |space: &SearchSpace<'_>, result: &CandidateResult| Recommendation::new(space, result, &etcd_namespace);

        let mut all = self.merge_for_namespaces(|space, result| unmet_survival_warning(space, &recommend(space, result)));
        all.extend(self.member_changes_sentence());
        all.extend(self.etcd_keyspace_warning());
        let subject = if self.assignments.is_empty() { "the system" } else { SUBJECT };
        all.extend(self.merge_for_namespaces(|space, result| {
            warnings(space, result, &recommend(space, result)).into_iter().map(|warning| warning.replace(SUBJECT, subject))
        }));
        all.extend(self.lower_tolerance_warning());
        all.extend(self.abroad_warning());
        all.extend(combined_load_warning(&Vec::from_iter(self.namespace_results())));
        all
    }

    /// The failures that today's system survives, and the recommendation does not.
    fn lower_tolerance_warning(&self) -> Option<String> {
        let today = self.baseline.as_ref()?;
        let [before, after] = [&today.result, self.best()].map(|result| result.ranked.candidate.quorum_system().tolerated_failures());

        let mut sentences = Vec::new();
        if after < before {
            let failures = pluralise(before, "failed replica");
            sentences.push(format!("Today's system tolerates {failures}, but the recommendation tolerates {after}."));
            if self.space.stated_quorums.is_none_or(|quorums| quorums == Quorums::Majority) {
                sentences.push(format!("To keep that, write `replicas = {}` under `[candidates]`.", 2 * before + 1));
            }
        }
        if stops_with_a_region(&self.space, self.best()) && !stops_with_a_region(&today.space, &today.result) {
            sentences.push("Today's system survives the loss of any one region, but the recommendation does not.".into());
        }
        (!sentences.is_empty()).then(|| sentences.join(" "))
    }

    /// A majority survives the loss of a region only with three, so the lab leaves a country that has two.
    fn abroad_warning(&self) -> Option<String> {
        let space = &self.space;
        let country = unprotected_country(space)?;

        let mut abroad = self.best().ranked.candidate.regions();
        abroad.retain(|&region| self.is_unnamed(region) && space.country(region) != Some(country));
        let names = space.places.join_names(&abroad, "and");
        (!abroad.is_empty()).then(|| format!("All clients are in {country}, but data also lies in {names}. {}", domestic_advice(country)))
    }
}

/// The closed forms and the simulated load rank candidates by their consensus rounds, which local reads do not change.
fn local_reads_warning(space: &SearchSpace<'_>) -> Option<String> {
    let namespace = space.scenario.system.namespaces.iter().find(|namespace| namespace.name == space.namespace)?;
    namespace.local_reads?;
    Some(format!(
        "The latencies of {SUBJECT} leave out its `local_reads`, which make strong reads faster and each write slower. `concur config \
         validate` predicts them at each member."
    ))
}

/// A city's name selects the region of any provider that has one there, which its user may not expect.
fn provider_warning(space: &SearchSpace<'_>, result: &CandidateResult) -> Option<String> {
    let mut regions_by_provider = BTreeMap::<&str, Vec<usize>>::new();
    for index in result.ranked.candidate.regions() {
        if let Some(region) = space.places.cloud_region(index) {
            regions_by_provider.entry(region.provider).or_default().push(index);
        }
    }
    let states_hosts = !space.scenario.candidates.regions.is_empty() || !space.scenario.system.members.is_empty();
    if regions_by_provider.len() < 2 || states_hosts {
        return None;
    }

    let describe = |(provider, regions): (&&str, &Vec<usize>)| format!("{} at {provider}", space.places.join_names(regions, "and"));
    let places = Vec::from_iter(regions_by_provider.iter().map(describe)).join("; ");
    Some(format!("{SUBJECT} spans providers: {places}. To choose, list `regions` under `[candidates]`."))
}

/// The warnings for one namespace.
fn warnings(space: &SearchSpace<'_>, result: &CandidateResult, recommendation: &Recommendation) -> Vec<String> {
    let candidate = &result.ranked.candidate;
    let mut warnings = Vec::new();
    let critical_regions = space.critical_places(candidate);
    if !critical_regions.is_empty() && !space.needs_only_zones() {
        warnings.push(format!(
            "Losing {} stops {SUBJECT}: {}",
            space.places.join_names(&critical_regions, "or"),
            cause_and_remedy(space, result)
        ));
    }
    for lost_regions in space
        .losses
        .iter()
        .filter(|lost_regions| !candidate.survives(lost_regions) && !lost_regions.iter().any(|region| critical_regions.contains(region)))
    {
        warnings.push(format!("Losing {} together stops {SUBJECT}.", space.places.join_names(lost_regions, "and")));
    }
    let region = |region_index: usize| space.places.cloud_region(region_index);
    let are_neighbours = |a: usize, b: usize| region(a).zip(region(b)).is_some_and(|(a, b)| a.distance_km(b) < NEIGHBOURHOOD_KM);
    let mut areas =
        candidate.regions().into_iter().map(|a| candidate.regions().into_iter().filter(|b| are_neighbours(a, *b)).collect::<Vec<_>>());
    let survives_region = critical_regions.is_empty() && !space.needs_only_zones();
    let stops_without = |area: &[usize]| match space.survives_either_region {
        true => space.domains.region_count(space.labels(area)) > 1,
        false => !candidate.survives(area),
    };
    if let Some(area) = areas.find(|area| survives_region && stops_without(area)) {
        let names = space.places.join_names(&area, "and");
        warnings.push(format!("One disaster can stop {SUBJECT}: {names} lie within {NEIGHBOURHOOD_KM} km. List them under `lose` in a `[[failure]]` to rule that out."));
    }
    if let Some(goal_ms) = space.goals.write_latency.map(to_ms) {
        let (idle_ms, goal_phrase) =
            (space.slowest_write_ms(candidate), format!("{SUBJECT} misses the write latency of {}", format_latency(goal_ms)));
        match recommendation.writes {
            _ if idle_ms > goal_ms => warnings.push(format!("{goal_phrase} in its slowest region, even while it is idle.")),
            Some(writes) if writes.p99_ms > goal_ms => {
                warnings.push(format!("{goal_phrase} under this workload: its p99 is {}.", format_latency(writes.p99_ms)))
            }
            _ => {}
        }
    }
    let timeout_ms = to_ms(space.request_timeout(candidate));
    if result.quantile_ms(0.99) > timeout_ms {
        warnings.push(format!("This workload overloads {SUBJECT}: its p99 exceeds the request timeout of {}.", format_latency(timeout_ms)));
    } else if let Some((fault, _)) =
        result.worst_fault().filter(|(_, trials)| !trials[0].samples.is_empty() && Metric::P99.of(trials) > timeout_ms)
    {
        warnings.push(format!(
            "When {}, the p99 of {SUBJECT} exceeds the request timeout of {}.",
            fault.describe(&space.places),
            format_latency(timeout_ms)
        ));
    }
    if space.workload.api == Some(Api::Etcd) && !recommendation.serves_etcd_api {
        warnings.push(format!("Clients of the etcd API reach {SUBJECT} only with the metadata `concur-namespace`, or at its `etcd_port`."));
    }
    warnings.extend(space.unassigned_load_warnings());
    warnings.extend(headroom_warning(space, result));
    warnings.extend(spread_sentence(space, result));
    warnings.extend(local_reads_warning(space));
    warnings.extend(provider_warning(space, result));
    warnings
}

fn cause_and_remedy(space: &SearchSpace<'_>, result: &CandidateResult) -> String {
    let regions = result.ranked.candidate.regions();
    if let Some(country) = unprotected_country(space).filter(|_| regions.len() < 3) {
        let cause = if regions.len() == 1 { "all its replicas are there" } else { "the other region is not a quorum" };
        let ending = match space.scenario.candidates.regions.is_empty() && !keeps_regions(space.scenario) {
            true => "If the data may go abroad, write `survive = \"region\"` under `[candidates]` instead.",
            false => "List all three places as `regions` under `[candidates]`.",
        };
        return format!("{cause}. {} {ending}", domestic_advice(country));
    }

    match regions[..] {
        [_] if space.may_need_either_region() => {
            format!("all its replicas are there. To survive that with only two regions, {EITHER_REGION_ADVICE}.")
        }
        [_] => "all its replicas are there. To survive the loss of a region, add two more under `[candidates]`.".into(),
        [a, b] => {
            let remedy = match best_third_region(space, result, [a, b]) {
                Some(region) => format!("With a voter in a third region, {region}, it would survive the loss of any one."),
                None if !space.jurisdiction.is_empty() || has_listed_regions(space.scenario, &space.namespace) => {
                    format!("To survive the loss of either within its rule, {EITHER_REGION_ADVICE}.")
                }
                None => format!("Add a third region under `[candidates]`. To keep the data in these two, {EITHER_REGION_ADVICE}."),
            };
            format!("the other region is not a quorum. {remedy}")
        }
        // With fewer than three regions, that goal would count zones.
        _ if space.region_groups.len() < 3 => "the other replicas are not a quorum. Add a third region under `[candidates]`.".into(),
        _ => "the other replicas are not a quorum. `regions_lost = 1` under `[goals]` rules that out.".into(),
    }
}

/// The clients' country, if it has two regions and no namespace says yet where its data must lie.
fn unprotected_country(space: &SearchSpace<'_>) -> Option<&'static str> {
    let is_decided = space.needs_third_site() || space.scenario.system.namespaces.iter().any(has_rule);
    space.country_with_two_regions().filter(|_| !is_decided)
}

/// How to survive the loss of a region within a country that has only two.
fn domestic_advice(country: &str) -> String {
    format!(
        "To keep data in {country} and survive the loss of either of its two regions, put it into a `[[namespace]]` with a `name` and \
         `jurisdiction = \"{country}\"`. Do that in a scenario file with `[clients]`, and not in the lab's output."
    )
}

/// The best third region of the same provider and jurisdiction.
fn best_third_region(space: &SearchSpace<'_>, result: &CandidateResult, used_regions: [usize; 2]) -> Option<String> {
    let (names, candidate, links) = (&space.places.names, &result.ranked.candidate, &space.scenario.system.links);
    let [first, second] = [concur_regions::find(&names[used_regions[0]])?, concur_regions::find(&names[used_regions[1]])?];
    let is_allowed = |region: &&CloudRegion| {
        let is_in_jurisdiction = space.jurisdiction.is_empty() || region.is_in(&space.jurisdiction);
        partition(region) == partition(first)
            && ![first, second].contains(region)
            && is_in_jurisdiction
            && !has_listed_regions(space.scenario, &space.namespace)
    };
    let evaluate = |third: &'static CloudRegion| {
        let regions = [first.id, second.id, third.id].map(String::from).to_vec();
        let scenario = Scenario {
            system: System { links: links.clone(), execution: space.execution, ..System::default() },
            clients: space.clients.iter().map(|&(region_index, share)| (names[region_index].clone(), share)).collect(),
            candidates: Candidates {
                regions,
                replicas: vec![3],
                strategies: vec![candidate.strategy],
                order: Some(candidate.order),
                ..Candidates::default()
            },
            workload: space.workload.clone(),
            ..Scenario::default()
        };
        let best = rank_candidates(&SearchSpace::new(&scenario).ok()?).0.into_iter().next()?;
        let is_estimate = matches!(RoundTrips::new(links).between(first.id, third.id)?.source, RoundTripSource::Estimated { .. });
        Some((is_estimate, best, third))
    };
    let options = concur_regions::all().iter().filter(is_allowed).filter_map(evaluate);
    let (_, _, third) = options.min_by(|a, b| a.0.cmp(&b.0).then(a.1.score().total_cmp(&b.1.score())))?;

    // The region is named as the rest of the verdict would name it.
    Some(match space.places.find(third.id) {
        Some(index) => names[index].clone(),
        None if names[used_regions[0]] == first.id => third.id.into(),
        None => familiar_name(third),
    })
}
