//! [`advise`] turns measurements into [`Advice`]. It is a pure function.

use super::alternatives::ChangeKind;
use super::baseline::Baseline;
use super::endpoints::access_findings;
use super::findings::{Finding, hot_shards, saturation, unsuitable_uses};
use super::model::Model;
use super::profile::{Means, Profile, REQUESTS_MIN, Views};
use super::result::{Advice, Alternative, ClientLatency, NamespaceAdvice, Verdict};
use super::steps::Setup;
use super::topology::Topology;
use crate::SearchSpace;
use crate::model::survival::EITHER_REGION_VOTERS;
use crate::output::commands::command;
use concur::Execution;
use concur_base::CommitPath;
use concur_measure::ClusterMeasurements;

/// The fewest sampled writes with which a leaderless strategy is proposed.
const SAMPLES_MIN: u64 = 20;
/// The largest error of the model, as a share of the measured latency.
const MODEL_ERROR_MAX: f64 = 0.2;
/// The smallest gain that is worth a change: a share of the latency, and a time.
const GAIN_MIN_SHARE: f64 = 0.1;
const GAIN_MIN_MS: f64 = 2.0;

/// How far the advisor searches. The default is a full search of the eight busiest namespaces.
#[derive(Debug, Clone, Copy)]
pub struct Scope {
    /// How many of the busiest namespaces get other strategies, quorums and placements. The others get only other leaders.
    pub searched_namespaces_max: usize,
}

impl Scope {
    /// Compares only leaders, which needs no simulation.
    pub const LEADERS: Self = Self { searched_namespaces_max: 0 };
}

impl Default for Scope {
    fn default() -> Self {
        Self { searched_namespaces_max: 8 }
    }
}

/// Computes the advice for every measured namespace. It blocks while it simulates, which [`Scope`] bounds.
pub fn advise(measurements: &ClusterMeasurements, scope: Scope) -> Advice {
    let topology = Topology::of(measurements);
    let scenarios = [Execution::OnCommit, Execution::Everywhere].map(|execution| {
        let mut scenario = topology.scenario();
        scenario.system.execution = execution;
        scenario
    });
    let spaces = scenarios.each_ref().map(|scenario| SearchSpace::new(scenario).map_err(|_| "the lab cannot model the cluster's regions"));
    let mut namespaces: Vec<_> = measurements.namespaces().into_iter().collect();
    namespaces.sort_by_cached_key(|(_, views)| {
        let rows = views.iter().flat_map(|(_, view)| &view.traffic.regions);
        std::cmp::Reverse(rows.fold(0u64, |total, row| total.saturating_add(row.writes.total_us).saturating_add(row.strong_read_total_us)))
    });
    let advise_namespace = |(rank, (name, views)): (usize, (&str, Vec<_>))| {
        let mut advice = NamespaceAdvice { namespace: name.into(), findings: unsuitable_uses(&views), ..NamespaceAdvice::default() };
        let mut has_distant_clients = false;
        let result = Profile::of(&topology, &views, measurements.rules.get(name)).and_then(|profile| {
            if measurements.rules.get(name).is_some_and(|rules| rules.has_local_reads) {
                return Err("it has local reads, which the model lacks; `concur status` warns if they do not pay".into());
            }
            let distant_clients = access_findings(&topology, &profile, measurements);
            has_distant_clients = !distant_clients.is_empty();
            advice.findings.extend(distant_clients);
            if !describe_present(&mut advice, &profile, &views) {
                return Ok(());
            }
            let is_searched = rank < scope.searched_namespaces_max;
            let scenario = is_searched.then(|| profile.scenario(&topology));
            let own_space = scenario.as_ref().map(SearchSpace::new).transpose().map_err(|_| "the lab cannot model its workload")?;
            let mut space = own_space.map_or_else(|| spaces[usize::from(profile.view.executes_everywhere)].clone(), Ok)?;
            if !is_searched {
                // The latency of a strong read depends on the rate of writes.
                space.workload.rate = Some(profile.demands.iter().map(|demand| demand.rate).sum());
                space.workload.reads = profile.means(|_, demand| demand.read_share).by_requests;
            }
            compare(&mut advice, &Model::new(&topology, &profile, &space), measurements, scope, is_searched)
        });
        if let Err(reason) = result {
            advice.conclude(Verdict::Declined, format!("no advice: {reason}"));
            advice.obstacle = Some(reason);
        }
        if has_distant_clients && matches!(advice.verdict, Verdict::NothingToGain | Verdict::TooFewRequests) {
            advice.summary += "; but some clients could use a nearer member";
        }
        advice
    };
    let capacity = measurements.nodes.iter().filter_map(saturation).chain(hot_shards(measurements)).collect();
    Advice { capacity, namespaces: namespaces.into_iter().enumerate().map(advise_namespace).collect() }
}

/// Records what was measured. Returns whether that is a basis for advice.
fn describe_present(advice: &mut NamespaceAdvice, profile: &Profile, views: &Views<'_>) -> bool {
    (advice.epoch, advice.present, advice.is_leader_chosen) =
        (profile.view.epoch, Some(profile.setup.clone()), profile.view.is_leader_chosen);
    let request_count = profile.request_count();
    if request_count >= REQUESTS_MIN {
        advice.measured_ms = Some(profile.measured_ms().by_requests);
        advice.regions = by_region(profile, None, None);
    }
    if let Some((node, _)) = views.iter().find(|(node, _)| saturation(node).is_some()) {
        advice.conclude(Verdict::Saturated, format!("{} is saturated, so capacity comes first", node.name));
        return false;
    }
    if request_count < REQUESTS_MIN {
        let seconds = profile.view.window_ms / 1_000;
        let summary = format!("too few requests: {request_count} writes and strong reads in {seconds} s, and advice needs {REQUESTS_MIN}");
        advice.conclude(Verdict::TooFewRequests, summary);
        return false;
    }
    if profile.demands.iter().any(|demand| !demand.is_located) {
        advice.notes.push("clients that name no known region count at their member's; see --client-region".into());
    }
    let read_share = profile.means(|_, demand| demand.read_share).by_requests;
    let read_ms = profile.means(|_, demand| demand.read_share * demand.strong_read_ms).by_requests;
    if read_ms >= (0.2 * advice.measured_ms.unwrap_or_default()).max(GAIN_MIN_MS) {
        let text = format!(
            "strong reads wait {:.0} ms for a quorum, which a weaker level saves if they may be stale; native clients that name no level follow",
            read_ms / read_share
        );
        let command = Some(command("namespace set", &advice.namespace, " --reads bounded=5s"));
        advice.findings.push(Finding { kind: "read-level", text, command });
    }
    true
}

/// Checks the model against the measurements, and evaluates the alternatives. Fails with the reason for declining.
fn compare(
    advice: &mut NamespaceAdvice,
    model: &Model<'_>,
    measurements: &ClusterMeasurements,
    scope: Scope,
    is_searched: bool,
) -> Result<(), String> {
    let (profile, present, measured_ms) = (model.profile, &model.profile.setup, model.profile.measured_ms().by_requests);
    let closed_form_ms = model.closed_form_ms(present).ok_or("the lab cannot model its members")?;
    let distance_ms = profile.means(|index, _| closed_form_ms[index] - profile.sync_ms);
    if distance_ms.by_requests < GAIN_MIN_MS && distance_ms.by_clients < GAIN_MIN_MS {
        advice.conclude(Verdict::NothingToGain, format!("nothing to gain: distance is less than 2 ms of its {measured_ms:.1} ms"));
        return Ok(());
    }
    if scope.searched_namespaces_max == 0 {
        present.leader.as_ref().ok_or("only leaders are compared, and its strategy has none")?;
    } else if !is_searched {
        present.leader.as_ref().ok_or("only the busiest namespaces are simulated; select it with --namespace")?;
        advice.notes.push("only other leaders were compared; select it with --namespace for more".into());
    }
    let baseline = Baseline::new(model, closed_form_ms).ok_or("the simulator cannot sustain its workload")?;
    advice.modelled_ms = Some(profile.means(|index, _| baseline.modelled_ms[index]).by_requests);
    advice.regions = by_region(profile, Some(&baseline.modelled_ms), None);
    if baseline.error_ms > MODEL_ERROR_MAX * measured_ms {
        let remedy = "look for slow disks, links or processors";
        return Err(format!("the model misses the measured {measured_ms:.0} ms by {:.0} ms; {remedy}", baseline.error_ms));
    }
    let further_setups = if is_searched { search_setups(model, measurements, &mut advice.notes) } else { Vec::new() };
    for (kind, setup) in model.other_leaders().into_iter().map(|setup| (ChangeKind::Leader, setup)).chain(further_setups) {
        match baseline.evaluate(kind, &setup, measurements) {
            Some(alternative) => advice.alternatives.push(alternative),
            None => advice.notes.push(format!("not compared, because the lab has no result for it: {}", setup.describe_change(present))),
        }
    }
    // The autopilot can only move leaders.
    if scope.searched_namespaces_max > 0 {
        advice.alternatives.extend(baseline.evaluate_endpoints(measurements));
    }
    advice
        .notes
        .extend(baseline.skew.map(|skew| format!("the model attributes the latency to skewed keys, with a Zipf exponent of {skew:.1}")));
    recommend(advice, profile.measured_ms());
    if let Some(alternative) = advice.recommendation() {
        advice.regions = by_region(profile, Some(&baseline.modelled_ms), Some(&alternative.latencies_ms));
    }
    Ok(())
}

/// The setups with other quorums, another strategy or another placement.
fn search_setups(model: &Model<'_>, measurements: &ClusterMeasurements, notes: &mut Vec<String>) -> Vec<(ChangeKind, Setup)> {
    let has_samples = model.profile.counters.sampled_writes >= SAMPLES_MIN;
    notes.extend((!has_samples).then(|| "too few writes were sampled for conflicts to propose a leaderless strategy".into()));
    let strategies = model.other_strategies(measurements).into_iter().filter(|setup| setup.leader.is_some() || has_samples);
    let placement = measurements.rules.get(&model.profile.view.name).and_then(|rules| model.other_placement(measurements, rules));
    let mut setups = Vec::from_iter(model.other_quorums().map(|setup| (ChangeKind::Quorums, setup)));
    setups.extend(strategies.map(|setup| (ChangeKind::Strategy, setup)));
    setups.extend(placement.map(|setup| (ChangeKind::Placement, setup)));

    // The measurements do not say whether four voters survive a region by a tie-break, which needs them, their majorities and a leader.
    let survives_region = measurements.rules.get(&model.profile.view.name).is_some_and(|rules| rules.survives_region);
    if survives_region && model.profile.setup.voters.len() == EITHER_REGION_VOTERS {
        setups.retain(|(kind, setup)| *kind == ChangeKind::Strategy && setup.leader.is_some());
        notes.push("its four voters must survive the loss of a region, so they keep their nodes, their quorums and a leader".into());
    }
    setups
}

/// Sorts the alternatives, and concludes with the best one that gains enough under both weightings.
fn recommend(advice: &mut NamespaceAdvice, measured_ms: Means) {
    let Means { by_requests, by_clients } = measured_ms;
    let margin_ms = |measured_ms: f64| (GAIN_MIN_SHARE * measured_ms).max(GAIN_MIN_MS);
    advice.alternatives.sort_by(|a, b| b.gain_ms.total_cmp(&a.gain_ms));
    let is_worthwhile = |alternative: &Alternative| {
        alternative.gain_ms >= margin_ms(by_requests).max(alternative.uncertainty_ms)
            && alternative.gain_by_clients_ms >= margin_ms(by_clients)
    };
    // Each further degree of disruption must save another twentieth of the latency, and competing proposers count as two more.
    let merit = |alternative: &Alternative| {
        let new_strategy = concur::find(&alternative.setup.strategy).filter(|_| alternative.kind == ChangeKind::Strategy);
        let competes = new_strategy.is_some_and(|strategy| strategy.traits.delay == CommitPath::TwoRounds);
        alternative.gain_ms - f64::from(alternative.kind.disruption() + 2 * u8::from(competes)) * 0.05 * by_requests
    };
    let worthwhile = advice.alternatives.iter().enumerate().filter(|(_, alternative)| is_worthwhile(alternative));
    let Some((index, _)) = worthwhile.max_by(|a, b| merit(a.1).total_cmp(&merit(b.1))) else {
        advice.conclude(Verdict::NothingToGain, format!("nothing to gain: no change reliably saves a tenth of its {by_requests:.0} ms"));
        return;
    };
    let (fastest, chosen) = (&advice.alternatives[0], &advice.alternatives[index]);
    if fastest.gain_ms - chosen.gain_ms >= 1.0 {
        let drawback = if is_worthwhile(fastest) { "is more disruptive" } else { "its gain is less certain" };
        advice.notes.push(format!(
            "\"{}\" would save {:.0} ms more, but {drawback}",
            fastest.description,
            fastest.gain_ms - chosen.gain_ms
        ));
    }
    advice.alternatives[..=index].rotate_right(1);
    let Alternative { description, predicted_ms, gain_ms, uncertainty_ms, .. } = &advice.alternatives[0];
    let summary =
        format!("{description}: {by_requests:.0} ms becomes {predicted_ms:.0} ms, a gain of {gain_ms:.0} ± {uncertainty_ms:.0} ms");
    advice.conclude(Verdict::Change, summary);
}

fn by_region(profile: &Profile, modelled_ms: Option<&[f64]>, predicted_ms: Option<&[f64]>) -> Vec<ClientLatency> {
    let regions: std::collections::BTreeSet<_> =
        profile.demands.iter().filter(|demand| demand.count > 0).map(|demand| &demand.region).collect();
    let latency_of = |region: &String| {
        let demands = || profile.demands.iter().enumerate().filter(|(_, demand)| demand.region == *region);
        let rate: f64 = demands().map(|(_, demand)| demand.rate).sum();
        let mean = |latencies_ms: &[f64]| demands().map(|(index, demand)| demand.rate * latencies_ms[index]).sum::<f64>() / rate;
        let waiting_clients: f64 = demands().map(|(_, demand)| demand.waiting_clients()).sum();
        ClientLatency {
            region: region.clone(),
            requests_per_second: rate,
            waiting_clients,
            measured_ms: waiting_clients * 1e3 / rate,
            modelled_ms: modelled_ms.map(mean),
            predicted_ms: predicted_ms.map(mean),
        }
    };
    regions.into_iter().map(latency_of).collect()
}
