//! The verdict's warnings: the ways in which a recommendation defeats the scenario's purpose.

use crate::comparison::Comparison;
use crate::curve::Measure;
use crate::downscale::service_s;
use crate::placements::ranked;
use crate::result::Recommendation;
use crate::setting::{DEFAULT_NAMESPACE, Setting};
use crate::standing::{Standing, mean_of};
use crate::text::{capitalized, ms, percent, time, time_difference};
use concur::regions::{self, CloudRegion};
use concur::{Api, Candidates, RoundTripSource, RoundTrips, Scenario, System};

/// Regions this near to each other may fail together.
const NEIGHBOURHOOD_KM: f64 = 100.0;
/// Above this utilisation, the load of other namespaces adds to each one's latency.
const SHARED_UTILISATION_MAX: f64 = 0.7;

impl Comparison<'_> {
    pub(crate) fn warnings(&self, recommendations: &[Recommendation]) -> Vec<String> {
        let others = self.assignments.iter().map(|assignment| (&assignment.setting, &assignment.standing));
        let groups = std::iter::once((&self.setting, self.best())).chain(others).zip(recommendations);
        groups
            .flat_map(|((setting, standing), recommendation)| warnings(setting, standing, recommendation))
            .chain(self.combined_load())
            .collect()
    }

    /// Each namespace is simulated by itself, so the sum of their loads is checked here.
    fn combined_load(&self) -> Option<String> {
        let has_workload = |name: &String| self.setting.scenario.namespaces.iter().any(|own| own.name == *name && own.workload.is_some());
        let utilisation = |setting: &Setting<'_>, standing: &Standing| {
            let (candidate, throughput) = (&standing.ranked.candidate, mean_of(&standing.now, |trial| trial.throughput));
            throughput * service_s(setting, candidate, setting.workload.reads) / candidate.replicas.len().min(setting.clients.len()) as f64
        };
        let others = self.assignments.iter().filter(|assignment| has_workload(&assignment.setting.namespace));
        let others: f64 = others.map(|assignment| utilisation(&assignment.setting, &assignment.standing)).sum();
        let total = others + utilisation(&self.setting, self.best());
        (others > 0.0 && total > SHARED_UTILISATION_MAX).then(|| {
            format!(
                "Together the namespaces need about {} of a simulated machine. The latencies below are those of each one alone.",
                percent(total)
            )
        })
    }
}

/// The warnings for one namespace.
fn warnings(setting: &Setting<'_>, standing: &Standing, recommendation: &Recommendation) -> Vec<String> {
    let candidate = &standing.ranked.candidate;
    let subject = if setting.namespace == DEFAULT_NAMESPACE { "the system".into() } else { format!("`{}`", setting.namespace) };
    let mut warnings = Vec::new();
    let critical = candidate.critical_regions();
    if !critical.is_empty() {
        warnings.push(format!("Losing {} stops {subject}: {}", setting.places.list(&critical, "or"), cause_and_remedy(setting, standing)));
    }
    for lost in setting.losses.iter().filter(|lost| !candidate.survives(lost) && !lost.iter().any(|region| critical.contains(region))) {
        warnings.push(format!("Losing {} together stops {subject}.", setting.places.list(lost, "and")));
    }
    let region = |place: usize| regions::find(&setting.places.names[place]);
    let are_neighbours = |a: usize, b: usize| region(a).zip(region(b)).is_some_and(|(a, b)| a.distance_km(b) < NEIGHBOURHOOD_KM);
    let mut areas =
        candidate.regions().into_iter().map(|a| candidate.regions().into_iter().filter(|b| are_neighbours(a, *b)).collect::<Vec<_>>());
    if let Some(area) = areas.find(|area| critical.is_empty() && !candidate.survives(area)) {
        let names = setting.places.list(&area, "and");
        warnings.push(format!("One disaster can stop {subject}: {names} lie within {NEIGHBOURHOOD_KM} km. List them under `lose` in a `[[failure]]` to rule that out."));
    }
    if let Some(goal_ms) = setting.goals.write_latency.map(ms) {
        let (idle_ms, missed) =
            (setting.slowest_write_ms(candidate), format!("{} misses the write latency of {}", capitalized(&subject), time(goal_ms)));
        match recommendation.writes {
            _ if idle_ms > goal_ms => warnings.push(format!("{missed}: with these members, its slowest region needs {}.", time(idle_ms))),
            Some(writes) if writes.p99_ms > goal_ms => {
                warnings.push(format!("{missed} under this workload: its p99 is {}.", time(writes.p99_ms)))
            }
            _ => {}
        }
    }
    let timeout_ms = ms(setting.scenario.system.timeouts.request);
    if standing.quantile_ms(0.99) > timeout_ms {
        warnings.push(format!("This workload overloads {subject}: its p99 exceeds the request timeout of {}.", time(timeout_ms)));
    } else if let Some((fault, _)) =
        standing.worst().filter(|(_, trials)| !trials[0].samples.is_empty() && Measure::P99.of(trials) > timeout_ms)
    {
        warnings.push(format!(
            "When {}, the p99 of {subject} exceeds the request timeout of {}.",
            fault.says(&setting.places),
            time(timeout_ms)
        ));
    }
    if setting.workload.api == Some(Api::Etcd) && !recommendation.serves_etcd_api {
        warnings.push(format!(
            "Clients of the etcd API cannot reach `{}`: that API serves one namespace, and it is another.",
            setting.namespace
        ));
    }
    warnings
}

fn cause_and_remedy(setting: &Setting<'_>, standing: &Standing) -> String {
    match standing.ranked.candidate.regions()[..] {
        [_] => "all its replicas are there. Surviving the loss of a region takes three regions; add them under `[candidates]`.".into(),
        [a, b] => {
            let remedy =
                third_region(setting, standing, [a, b]).map_or("Add a third region under `[candidates]`.".into(), |(region, cost_ms)| {
                    format!(
                        "With a voter in a third region, {region}, it would survive the loss of any one, at {} on the mean.",
                        time_difference(cost_ms)
                    )
                });
            format!("two regions cannot survive the loss of either. {remedy}")
        }
        _ => "the other replicas are not a quorum. `regions_lost = 1` under `[goals]` rules that out.".into(),
    }
}

/// The best third region of the same provider and jurisdiction, and by how many ms it changes the mean latency.
fn third_region(setting: &Setting<'_>, standing: &Standing, used: [usize; 2]) -> Option<(&'static str, f64)> {
    let (names, candidate, links) = (&setting.places.names, &standing.ranked.candidate, &setting.scenario.system.links);
    let [first, second] = [regions::find(&names[used[0]])?, regions::find(&names[used[1]])?];
    // Sovereign clouds need accounts of their own.
    let is_separate = |region: &CloudRegion| ["cn-", "us-gov-", "eusc-"].iter().any(|prefix| region.id.starts_with(prefix));
    let is_allowed = |region: &&CloudRegion| {
        let is_lawful = setting.jurisdiction.is_empty() || region.is_in(&setting.jurisdiction);
        region.provider == first.provider && ![first, second].contains(region) && is_lawful && !is_separate(region)
    };
    let evaluate = |third: &'static CloudRegion| {
        let regions = [first.id, second.id, third.id].map(String::from).to_vec();
        let scenario = Scenario {
            system: System { links: links.clone(), ..System::default() },
            clients: setting.clients.iter().map(|&(place, share)| (names[place].clone(), share)).collect(),
            candidates: Candidates { regions, replicas: vec![3], strategies: vec![candidate.strategy], order: Some(candidate.order) },
            workload: setting.workload.clone(),
            ..Scenario::default()
        };
        let best = ranked(&Setting::new(&scenario).ok()?).0.into_iter().next()?;
        let is_estimate = matches!(RoundTrips::new(links).between(first.id, third.id)?.source, RoundTripSource::Estimated { .. });
        Some((is_estimate, best, third.id))
    };
    let options = regions::all().iter().filter(is_allowed).filter_map(evaluate);
    let (_, best, id) = options.min_by(|a, b| a.0.cmp(&b.0).then(a.1.score().total_cmp(&b.1.score())))?;
    Some((id, best.now_ms - standing.ranked.now_ms))
}
