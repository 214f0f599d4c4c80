//! [`advise`] turns measurements into [`Advice`]. It is a pure function.
//!
//! Latencies are the means of writes and strong reads, as clients see them. Closed forms model strategies with a leader. A leaderless one
//! depends on conflicts, so it is simulated, together with the setups that it is compared with. The latency that the model does not explain
//! today, such as that of busy processors, is added to every alternative: none gains by being modelled in another way.

use super::alternatives::ChangeKind;
use super::findings::{Finding, saturation, unsuitable_uses};
use super::model::Model;
use super::profile::{Profile, Views};
use super::steps::{Setup, Step, command_with_operand};
use super::topology::Topology;
use crate::measurements::ClusterMeasurements;
use concur::Execution;
use concur_lab::SearchSpace;
use serde::Serialize;

const REQUESTS_MIN: u64 = 30;
/// The fewest sampled writes with which a leaderless strategy is proposed.
const SAMPLES_MIN: u64 = 20;
/// The largest error of the model, as a share of the measured latency.
const MODEL_ERROR_MAX: f64 = 0.2;
/// The smallest gain that is worth a change: a share of the latency, and a time.
const GAIN_MIN: (f64, f64) = (0.1, 2.0);

/// How far the advisor searches.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scope {
    /// How many of the busiest namespaces get other strategies, quorums and placements. The others get only other leaders.
    pub(crate) searched_namespaces_max: usize,
}

impl Default for Scope {
    fn default() -> Self {
        Self { searched_namespaces_max: 8 }
    }
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Advice {
    /// The saturated nodes.
    pub(crate) capacity: Vec<Finding>,
    /// The namespaces, those with the most waiting first.
    pub(crate) namespaces: Vec<NamespaceAdvice>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verdict {
    /// The first alternative is recommended.
    Change,
    NothingToGain,
    TooFewRequests,
    Saturated,
    #[default]
    Declined,
}

#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct NamespaceAdvice {
    pub(crate) namespace: String,
    pub(crate) verdict: Verdict,
    pub(crate) summary: String,
    /// The only epoch in which the advice is valid.
    pub(crate) epoch: u64,
    /// `None` unless the namespace is healthy and at rest.
    pub(crate) present: Option<Setup>,
    pub(crate) is_leader_chosen: bool,
    pub(crate) measured_ms: Option<f64>,
    pub(crate) modelled_ms: Option<f64>,
    pub(crate) regions: Vec<RegionLatency>,
    /// The recommended one first, if there is one, then the others by their gain.
    pub(crate) alternatives: Vec<Alternative>,
    pub(crate) findings: Vec<Finding>,
    pub(crate) notes: Vec<String>,
}

/// The latency of one region's clients.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(crate) struct RegionLatency {
    pub(crate) region: String,
    pub(crate) requests_per_second: f64,
    pub(crate) waiting_clients: f64,
    pub(crate) measured_ms: f64,
    pub(crate) modelled_ms: Option<f64>,
    /// With the recommended alternative.
    pub(crate) predicted_ms: Option<f64>,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Alternative {
    pub(crate) kind: ChangeKind,
    pub(crate) description: String,
    pub(crate) setup: Setup,
    /// The latency and the gain, with regions weighted by their requests.
    pub(crate) predicted_ms: f64,
    pub(crate) gain_ms: f64,
    /// The gain with regions weighted by their waiting clients.
    pub(crate) gain_by_clients_ms: f64,
    pub(crate) uncertainty_ms: f64,
    pub(crate) commands: Vec<String>,
    /// Why `--apply` leaves it to the operator.
    pub(crate) manual_reason: Option<String>,
    #[serde(skip)]
    pub(super) steps: Vec<Step>,
    #[serde(skip)]
    latencies_ms: Vec<f64>,
}

impl NamespaceAdvice {
    pub(crate) fn recommendation(&self) -> Option<&Alternative> {
        self.alternatives.first().filter(|_| self.verdict == Verdict::Change)
    }

    fn conclude(&mut self, verdict: Verdict, summary: String) {
        (self.verdict, self.summary) = (verdict, summary);
    }
}

/// Computes the advice for every measured namespace. It blocks while it simulates, which [`Scope`] bounds.
pub(crate) fn advise(measurements: &ClusterMeasurements, scope: Scope) -> Advice {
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
        let result = Profile::of(&topology, &views, measurements.rules.get(name)).and_then(|profile| {
            if !describe_present(&mut advice, &profile, &views) {
                return Ok(());
            }
            let is_searched = rank < scope.searched_namespaces_max;
            let scenario = is_searched.then(|| profile.scenario(&topology));
            let own_space = scenario.as_ref().map(SearchSpace::new).transpose().map_err(|_| "the lab cannot model its workload")?;
            let space = own_space.as_ref().map_or(spaces[usize::from(profile.view.executes_everywhere)].as_ref().map_err(|e| *e), Ok)?;
            compare(&mut advice, &Model::new(&topology, &profile, space), measurements, scope, is_searched)
        });
        if let Err(reason) = result {
            advice.conclude(Verdict::Declined, format!("no advice: {reason}"));
        }
        advice
    };
    let capacity = measurements.nodes.iter().filter_map(saturation).collect();
    Advice { capacity, namespaces: namespaces.into_iter().enumerate().map(advise_namespace).collect() }
}

/// Records what was measured. Returns whether that is a basis for advice.
fn describe_present(advice: &mut NamespaceAdvice, profile: &Profile, views: &Views<'_>) -> bool {
    (advice.epoch, advice.present, advice.is_leader_chosen) =
        (profile.view.epoch, Some(profile.setup.clone()), profile.view.is_leader_chosen);
    let request_count = profile.request_count();
    if request_count >= REQUESTS_MIN {
        advice.measured_ms = Some(profile.means(|_, demand| demand.measured_ms())[0]);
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
    let [read_share, read_ms] =
        [profile.means(|_, demand| demand.read_share)[0], profile.means(|_, demand| demand.read_share * demand.strong_read_ms)[0]];
    if read_ms >= (0.2 * advice.measured_ms.unwrap_or_default()).max(GAIN_MIN.1) {
        let text = format!(
            "strong reads wait {:.0} ms for a quorum, which a weaker level saves if they may be stale; native clients that name no level follow",
            read_ms / read_share
        );
        let command = Some(command_with_operand("namespace set", &advice.namespace, "--reads bounded=5s"));
        advice.findings.push(Finding { kind: "read-level", text, command });
    }
    true
}

fn compare(
    advice: &mut NamespaceAdvice,
    model: &Model<'_>,
    measurements: &ClusterMeasurements,
    scope: Scope,
    is_searched: bool,
) -> Result<(), String> {
    let (profile, present, rules) = (model.profile, &model.profile.setup, measurements.rules.get(&advice.namespace));
    let measured_ms = profile.means(|_, demand| demand.measured_ms());
    let closed_form_ms = model.closed_form_ms(present).ok_or("the lab cannot model its members")?;
    if profile.means(|index, _| closed_form_ms[index] - profile.sync_ms).iter().all(|distance_ms| *distance_ms < GAIN_MIN.1) {
        advice.conclude(Verdict::NothingToGain, format!("nothing to gain: distance is less than 2 ms of its {:.1} ms", measured_ms[0]));
        return Ok(());
    }
    if scope.searched_namespaces_max == 0 {
        present.leader.as_ref().ok_or("only leaders are compared, and its strategy has none")?;
    } else if !is_searched {
        present.leader.as_ref().ok_or("only the busiest namespaces are simulated; select it with --namespace")?;
        advice.notes.push("only other leaders were compared; select it with --namespace for more".into());
    }
    // The second run has another seed, and as many more conflicts as the samples leave plausible.
    let conflicts = profile.counters.conflicting_writes;
    let shares = [conflicts, conflicts + 1 + conflicts.isqrt()].map(|conflicts| profile.hot_key_share(conflicts));
    let simulate = |setup: &Setup| {
        let (first, second) = (model.simulated_ms(setup, shares[0], 1)?, model.simulated_ms(setup, shares[1], 2)?);
        let spread_ms = profile.means(|index, _| first[index] - second[index])[0].abs();
        Some((first, spread_ms))
    };
    let present_result = if present.leader.is_some() { Some((closed_form_ms.clone(), 0.0)) } else { simulate(present) };
    let (modelled_ms, _) = present_result.ok_or("the simulator cannot sustain its workload")?;
    let model_error_ms = profile.means(|index, demand| (modelled_ms[index] - demand.measured_ms()).abs())[0];
    (advice.modelled_ms, advice.regions) =
        (Some(profile.means(|index, _| modelled_ms[index])[0]), by_region(profile, Some(&modelled_ms), None));
    if model_error_ms > MODEL_ERROR_MAX * measured_ms[0] {
        return Err(format!(
            "the model misses the measured {:.0} ms by {model_error_ms:.0} ms; look for slow disks, links or processors",
            measured_ms[0]
        ));
    }

    let mut setups: Vec<_> = model.other_leaders().into_iter().map(|setup| (ChangeKind::Leader, setup)).collect();
    if is_searched {
        let has_samples = profile.counters.sampled_writes >= SAMPLES_MIN;
        advice.notes.extend((!has_samples).then(|| "too few writes were sampled for conflicts to propose a leaderless strategy".into()));
        setups.extend(model.other_quorums().map(|setup| (ChangeKind::Quorums, setup)));
        let strategies = model.other_strategies().into_iter().filter(|setup| setup.leader.is_some() || has_samples);
        setups.extend(strategies.map(|setup| (ChangeKind::Strategy, setup)));
        setups.extend(rules.and_then(|rules| model.other_placement(measurements, rules)).map(|setup| (ChangeKind::Placement, setup)));
    }
    let margin_ms = |measured_ms: f64| (GAIN_MIN.0 * measured_ms).max(GAIN_MIN.1);
    let noise_ms = 2.0 * profile.means(|_, demand| demand.error_ms)[0];
    for (kind, setup) in setups {
        // No closed form bounds a leaderless strategy: under contention, Fast Paxos falls back to a leader, which may be faster.
        let (result, baseline_ms) = match kind {
            ChangeKind::Strategy => (simulate(&setup), &modelled_ms),
            _ => (model.closed_form_ms(&setup).map(|latencies_ms| (latencies_ms, 0.0)), &closed_form_ms),
        };
        let Some((mut latencies_ms, spread_ms)) = result else {
            advice.notes.push(format!("not compared, because the lab has no result for it: {}", setup.describe_change(present)));
            continue;
        };
        for ((ms, demand), baseline_ms) in latencies_ms.iter_mut().zip(&profile.demands).zip(baseline_ms) {
            let mut unexplained_ms = demand.measured_ms() - baseline_ms;
            if kind == ChangeKind::Strategy && present.leader.is_none() {
                // Conflicts lengthen the chain of messages, and each message adds its delays, so a shorter chain keeps only its share.
                // A simulation that overrates the conflicts does not make another strategy faster than its round trips.
                unexplained_ms = unexplained_ms.max(0.0) * (*ms / baseline_ms).min(1.0);
            }
            *ms = (*ms + unexplained_ms).max(0.0);
        }
        let predicted_ms = profile.means(|index, _| latencies_ms[index]);
        let lead = rules.filter(|_| measurements.has_directory).map(|rules| &rules.lead[..]);
        let steps = present.steps_to(&setup, lead, profile.view.is_leader_chosen);
        let moves_clients = profile.demands.iter().any(|demand| {
            model.entry_site(demand, &setup) != demand.site
                || (present.voters.contains(&demand.member) && !setup.voters.contains(&demand.member))
        });
        let manual_reason = match kind {
            ChangeKind::Placement if rules.is_some_and(|rules| rules.is_planned) => Some("it pins a namespace that the planner places"),
            ChangeKind::Placement if moves_clients => Some("clients must connect to other members"),
            ChangeKind::Placement if !measurements.has_directory => Some("it founds the cluster's directory"),
            _ => None,
        };
        advice.alternatives.push(Alternative {
            kind,
            description: setup.describe_change(present),
            setup,
            predicted_ms: predicted_ms[0],
            gain_ms: measured_ms[0] - predicted_ms[0],
            gain_by_clients_ms: measured_ms[1] - predicted_ms[1],
            uncertainty_ms: model_error_ms + spread_ms + noise_ms,
            commands: steps.iter().map(|step| step.command(&advice.namespace)).collect(),
            manual_reason: manual_reason.map(String::from),
            steps,
            latencies_ms,
        });
    }
    advice.alternatives.sort_by(|a, b| b.gain_ms.total_cmp(&a.gain_ms));
    let is_worthwhile = |alternative: &Alternative| {
        alternative.gain_ms >= margin_ms(measured_ms[0]).max(alternative.uncertainty_ms)
            && alternative.gain_by_clients_ms >= margin_ms(measured_ms[1])
    };
    // Each further degree of disruption must save another twentieth of the latency.
    let merit = |alternative: &Alternative| alternative.gain_ms - f64::from(alternative.kind as u8) * 0.05 * measured_ms[0];
    let worthwhile = advice.alternatives.iter().enumerate().filter(|(_, alternative)| is_worthwhile(alternative));
    let Some((index, _)) = worthwhile.max_by(|a, b| merit(a.1).total_cmp(&merit(b.1))) else {
        advice
            .conclude(Verdict::NothingToGain, format!("nothing to gain: no change reliably saves a tenth of its {:.0} ms", measured_ms[0]));
        return Ok(());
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
    let Alternative { description, predicted_ms, gain_ms, uncertainty_ms, latencies_ms, .. } = &advice.alternatives[0];
    let summary =
        format!("{description}: {:.0} ms becomes {predicted_ms:.0} ms, a gain of {gain_ms:.0} ± {uncertainty_ms:.0} ms", measured_ms[0]);
    advice.regions = by_region(profile, Some(&modelled_ms), Some(latencies_ms));
    advice.conclude(Verdict::Change, summary);
    Ok(())
}

fn by_region(profile: &Profile, modelled_ms: Option<&[f64]>, predicted_ms: Option<&[f64]>) -> Vec<RegionLatency> {
    let regions: std::collections::BTreeSet<_> =
        profile.demands.iter().filter(|demand| demand.count > 0).map(|demand| &demand.region).collect();
    let latency_of = |region: &String| {
        let demands = || profile.demands.iter().enumerate().filter(|(_, demand)| demand.region == *region);
        let rate: f64 = demands().map(|(_, demand)| demand.rate).sum();
        let mean = |latencies_ms: &[f64]| demands().map(|(index, demand)| demand.rate * latencies_ms[index]).sum::<f64>() / rate;
        let waiting_clients: f64 = demands().map(|(_, demand)| demand.waiting_clients()).sum();
        RegionLatency {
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

/// The mean latency before and after a change, over the regions that had clients both times, each weighted by its requests before.
pub(super) fn before_and_after_ms(before: &[RegionLatency], after: &[RegionLatency]) -> Option<(f64, f64)> {
    let pairs = || before.iter().filter_map(|before| Some((before, after.iter().find(|after| after.region == before.region)?)));
    let rate: f64 = pairs().map(|(before, _)| before.requests_per_second).sum();
    let add = |(sum_before, sum_after): (f64, f64), (before, after): (&RegionLatency, &RegionLatency)| {
        let share = before.requests_per_second / rate;
        (sum_before + share * before.measured_ms, sum_after + share * after.measured_ms)
    };
    (rate > 0.0).then(|| pairs().fold((0.0, 0.0), add))
}
