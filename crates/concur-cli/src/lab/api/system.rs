//! The methods for one system: `validate`, `predict`, `compare`, `simulate` and `localize`.

use super::reply::{ApiError, ApiResult, diagnostic, table};
use super::scenario::{ScenarioParams, SystemParams, lists_members, parse_names};
use concur::{Comparison, Latency, Link, Member, Report, RoundTrips, Scenario, Security, Strategy, System};
use concur_lab::{Evaluation, REGIONS_MAX, Sample};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeSet;
use std::net::TcpListener;
use std::time::Duration;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Params {
    system: SystemParams,
    scenario: ScenarioParams,
    seed: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LocalizeParams {
    system_toml: String,
    #[serde(default)]
    distances: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CompareParams {
    system_toml: String,
    strategies: Vec<String>,
    /// The voters' regions, if they alone place the system.
    #[serde(default)]
    regions: Vec<String>,
    /// The preferred leaders that the user has stated. The file also has the lab's default.
    #[serde(default)]
    lead: Vec<String>,
}

pub(super) fn validate(params: Params) -> ApiResult {
    let has_members = lists_members(&params.system);
    let has_timeouts = params.system.get("timeouts").is_some_and(|timeouts| !timeouts.is_null());
    let lead = params.system.get("lead").filter(|lead| !lead.is_null()).map(parse_names).transpose()?;
    let mut scenario = params.scenario.read(Some(params.system))?.scenario;
    // The lab needs every round trip, but a system is valid without them.
    let placeholders = placeholder_links(&scenario);
    scenario.system.links.extend(placeholders.clone());
    let evaluation = Evaluation::new(&scenario)?;

    let mut system = if has_members { scenario.system.clone() } else { evaluation.system()? };
    // The lab derives these from the distances, unless the system states them.
    system.lead = lead.unwrap_or(system.lead);
    if has_timeouts {
        system.timeouts = scenario.system.timeouts;
    }
    system.links.retain(|link| !placeholders.contains(link));
    let Report { warnings, prediction, .. } = system.validate()?;
    evaluation.check_losses()?;
    Ok(json!({
        "voters": prediction.voters,
        "quorum": prediction.quorum,
        "failures_survived": prediction.failures_survived,
        "critical_regions": prediction.regions_needed,
        "warnings": Vec::from_iter(warnings.iter().map(diagnostic)),
        "system_toml": system.to_toml(),
    }))
}

pub(super) fn predict(params: Params) -> ApiResult {
    let scenario = params.scenario.read(Some(params.system))?.scenario;
    Ok(table("region write_ms read_ms", Evaluation::new(&scenario)?.predict().iter().map(|row| json!(row))))
}

pub(super) fn compare(params: CompareParams) -> ApiResult {
    let mut strategies = Vec::new();
    for name in &params.strategies {
        let Some(strategy) = concur::find(name) else {
            let names = Vec::from_iter(concur::all_strategies().iter().map(|strategy| strategy.traits.name));
            return Err(ApiError::invalid("strategies", format!("there is no strategy {name:?}"), format!("use {}", names.join(", "))));
        };
        strategies.push(strategy);
    }

    let comparison = compare_systems(&params, &strategies)?;
    let milliseconds = |duration: Duration| duration.as_secs_f64() * 1e3;
    let mut rows = Vec::new();
    for (strategy, prediction) in &comparison.predictions {
        let name = strategy.0.traits.name;
        for Latency { member, region, usual, collided, .. } in &prediction.latencies {
            rows.push(json!([name, prediction.leader, member, region, milliseconds(*usual), milliseconds(*collided)]));
        }
    }
    Ok(json!({ "text": comparison.to_string(), "data": table("strategy leader member region write_ms conflict_write_ms", rows) }))
}

/// A system that is given by its regions gets the table that Rust prints for them, and the same error for an unknown one.
fn compare_systems(params: &CompareParams, strategies: &[Strategy]) -> ApiResult<Comparison> {
    let system = System::from_toml(&params.system_toml)?;
    let comparison = system.compare(strategies.iter().copied())?;
    if params.regions.is_empty() {
        return Ok(comparison);
    }

    let in_regions =
        System { lead: params.lead.clone(), quorums: system.quorums, order: system.order, ..System::in_regions(&params.regions) };
    match in_regions.compare(strategies.iter().copied()) {
        // The lab also knows the round trips between cities.
        Err(_) if comparison.predictions.iter().any(|(_, prediction)| prediction.source.is_some()) => Ok(comparison),
        result => Ok(result?),
    }
}

pub(super) fn simulate(params: Params) -> ApiResult {
    let scenario = params.scenario.read(Some(params.system))?.scenario;
    let evaluation = Evaluation::new(&scenario)?;
    let trial = evaluation.simulate(params.seed.unwrap_or(1))?;
    let row = |sample: &Sample| {
        json!([evaluation.regions()[sample.place], if sample.is_read { "read" } else { "write" }, sample.latency_ms, sample.weight])
    };
    Ok(json!({
        "mean_ms": trial.mean_ms,
        "median_ms": trial.quantile_ms(0.5),
        "p99_ms": trial.quantile_ms(0.99),
        "throughput": trial.throughput,
        "monthly_cost": trial.monthly_cost,
        "samples": table("region operation latency_ms weight", trial.samples.iter().map(row)),
    }))
}

/// Moves a system to free loopback ports and a relative data directory, and lists each member's arguments for `concur serve`.
pub(super) fn localize(params: LocalizeParams) -> ApiResult {
    let mut system = System { data_dir: "data".into(), security: Security::default(), ..System::from_toml(&params.system_toml)? };
    if system.members.is_empty() {
        system.members = (1..=system.quorum_size).map(|number| Member::new(format!("n{number}"), "", "")).collect();
    }
    // All members would listen on the same ports.
    for namespace in &mut system.namespaces {
        (namespace.etcd_port, namespace.zookeeper_port) = (None, None);
    }
    assign_free_ports(&mut system.members).map_err(|error| ApiError::Failed(format!("cannot find a free port: {error}")))?;
    let (round_trips, mut members) = (RoundTrips::new(&system.links).with_places(), Vec::new());
    for Member { name, region, client, .. } in &system.members {
        let mut arguments = vec![format!("--name={name}")];
        for other in system.members.iter().filter(|other| params.distances && other.region != *region) {
            let round_trip = round_trips.between(region, &other.region).ok_or_else(|| {
                let problem = format!("the round trip between {region:?} and {:?} is not known", other.region);
                ApiError::invalid("distances", problem, "pass a scenario that has it")
            })?;
            arguments.push(format!("--distance={}={}us", other.name, round_trip.time.as_micros()));
        }
        members.push(json!({ "name": name, "region": region, "endpoint": client, "arguments": arguments }));
    }
    Ok(json!({ "system_toml": system.to_toml(), "members": members }))
}

/// The listeners stay open until all ports are chosen, so that none is chosen twice.
fn assign_free_ports(members: &mut [Member]) -> std::io::Result<()> {
    let mut listeners = Vec::new();
    for address in members.iter_mut().flat_map(|member| [&mut member.peer, &mut member.client]) {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        *address = listener.local_addr()?.to_string();
        listeners.push(listener);
    }
    Ok(())
}

/// A short link for each pair of regions whose round trip is unknown.
fn placeholder_links(scenario: &Scenario) -> Vec<Link> {
    let names = Vec::from_iter(BTreeSet::from_iter(scenario.region_names()).into_iter().take(REGIONS_MAX));
    let known = RoundTrips::new(&scenario.system.links).with_places();
    let pairs = names.iter().flat_map(|&a| names.iter().map(move |&b| (a, b))).filter(|(a, b)| a < b && known.between(a, b).is_none());
    pairs.map(|(a, b)| Link { between: (a.clone(), b.clone()), round_trip: Duration::from_millis(1) }).collect()
}
