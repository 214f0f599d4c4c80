//! [`Baseline`] is the model's account of the present setup, from which the latency of each alternative is predicted.
//!
//! Closed forms model strategies with a leader. A leaderless one depends on conflicts, so it is simulated, together with the setups that it
//! is compared with. The latency that the model does not explain today, such as that of busy processors, is added to every alternative:
//! none gains by being modelled in another way.

use super::alternatives::ChangeKind;
use super::endpoints::describe_nearest_endpoints;
use super::model::{KeyDistribution, Model};
use super::result::Alternative;
use super::steps::Setup;
use super::transition::Transition;
use concur_measure::ClusterMeasurements;

/// A skew is fitted if one hot key misses the measured latency by more than this share.
const HOT_KEY_ERROR_MAX: f64 = 0.1;
/// The share of the sampled writes that must conflict before conflicts may explain the latency.
const CONFLICT_SHARE_MIN: f64 = 0.02;
/// The range of Zipf exponents, and the number of bisections within it.
const SKEW_RANGE: (f64, f64) = (0.4, 2.8);
const SKEW_STEPS: usize = 5;

pub(super) struct Baseline<'a> {
    model: &'a Model<'a>,
    /// The latency of each demand.
    closed_form_ms: Vec<f64>,
    /// The same, but simulated if the strategy is leaderless.
    pub(super) modelled_ms: Vec<f64>,
    /// The mean deviation of `modelled_ms` from the measurements.
    pub(super) error_ms: f64,
    /// The Zipf exponent of the keys, if that explains the measurements better than one hot key.
    pub(super) skew: Option<f64>,
}

impl<'a> Baseline<'a> {
    /// Returns `None` if the simulator cannot sustain the workload.
    pub(super) fn new(model: &'a Model<'a>, closed_form_ms: Vec<f64>) -> Option<Self> {
        let present = &model.profile.setup;
        let modelled_ms = if present.leader.is_some() {
            closed_form_ms.clone()
        } else {
            model.simulated_ms(
                present,
                KeyDistribution::HotKey(model.profile.hot_key_share(model.profile.counters.conflicting_writes)),
                1,
            )?
        };
        let mut baseline = Self { model, closed_form_ms, error_ms: error_ms(model, &modelled_ms), modelled_ms, skew: None };
        let (profile, counters) = (model.profile, &model.profile.counters);
        let has_conflicts = counters.conflicting_writes as f64 > CONFLICT_SHARE_MIN * counters.sampled_writes as f64;
        if present.leader.is_none()
            && profile.view.is_per_key
            && has_conflicts
            && baseline.error_ms > HOT_KEY_ERROR_MAX * profile.measured_ms().by_requests
        {
            baseline.fit_skew();
        }
        Some(baseline)
    }

    /// Samples tell how often writes conflict, but not on how many keys. Skewed keys form longer chains of dependencies than one hot key.
    fn fit_skew(&mut self) {
        let (profile, (mut low, mut high)) = (self.model.profile, SKEW_RANGE);
        for _ in 0..SKEW_STEPS {
            let skew = f64::midpoint(low, high);
            let Some(modelled_ms) = self.model.simulated_ms(&profile.setup, KeyDistribution::Zipf(skew), 1) else { return };
            let is_too_fast = profile.means(|index, demand| demand.measured_ms() - modelled_ms[index]).by_requests > 0.0;
            (low, high) = if is_too_fast { (skew, high) } else { (low, skew) };
            let error_ms = error_ms(self.model, &modelled_ms);
            if error_ms < self.error_ms {
                (self.modelled_ms, self.error_ms, self.skew) = (modelled_ms, error_ms, Some(skew));
            }
        }
    }

    /// The present setup with all clients at their nearest members, unless they already are.
    pub(super) fn evaluate_endpoints(&self, measurements: &ClusterMeasurements) -> Option<Alternative> {
        Some(Alternative {
            description: describe_nearest_endpoints(self.model.topology, self.model.profile)?,
            manual_reason: Some("only the clients can change their endpoints".into()),
            commands: Vec::new(),
            steps: Vec::new(),
            ..self.evaluate(ChangeKind::Endpoints, &self.model.profile.setup, measurements)?
        })
    }

    /// Returns `None` if the lab has no result for the setup, or the planner finds no way to it.
    pub(super) fn evaluate(&self, kind: ChangeKind, setup: &Setup, measurements: &ClusterMeasurements) -> Option<Alternative> {
        let (profile, (latencies_ms, spread_ms)) = (self.model.profile, self.predict(kind, setup)?);
        let (measured_ms, predicted_ms) = (profile.measured_ms(), profile.means(|index, _| latencies_ms[index]));
        let noise_ms = 2.0 * profile.means(|_, demand| demand.error_ms).by_requests;
        let (present, rules) = (&profile.setup, measurements.rules.get(&profile.view.name));
        let Transition { steps, risk } = Transition::plan(profile, setup, measurements).ok()?;
        let moves_clients = profile.demands.iter().any(|demand| {
            self.model.entry_site(demand, setup) != demand.site
                || (present.voters.contains(&demand.member) && !setup.voters.contains(&demand.member))
        });
        let manual_reason = match kind {
            ChangeKind::Placement if rules.is_some_and(|rules| rules.is_planned) => Some("it pins a namespace that the planner places"),
            ChangeKind::Placement if moves_clients => Some("clients must connect to other members"),
            ChangeKind::Placement if !measurements.has_directory => Some("it founds the cluster's directory"),
            _ => None,
        };
        Some(Alternative {
            kind,
            description: setup.describe_change(present),
            setup: setup.clone(),
            predicted_ms: predicted_ms.by_requests,
            gain_ms: measured_ms.by_requests - predicted_ms.by_requests,
            gain_by_clients_ms: measured_ms.by_clients - predicted_ms.by_clients,
            uncertainty_ms: self.error_ms + spread_ms + noise_ms,
            commands: steps.iter().map(|step| step.command(&profile.view.name)).collect(),
            manual_reason: manual_reason.map(String::from).or(risk),
            steps,
            latencies_ms,
        })
    }

    /// Each demand's latency, and the spread between simulations.
    fn predict(&self, kind: ChangeKind, setup: &Setup) -> Option<(Vec<f64>, f64)> {
        // No closed form bounds a leaderless strategy: under contention, Fast Paxos falls back to a leader, which may be faster.
        let ((mut latencies_ms, spread_ms), baseline_ms) = match kind {
            ChangeKind::Strategy => (simulate_twice(self.model, setup, self.skew)?, &self.modelled_ms),
            ChangeKind::Endpoints => {
                let Model { profile, topology, .. } = self.model;
                let latencies_ms = self
                    .model
                    .closed_form_via_ms(setup, |demand| profile.nearer_member(topology, demand).map_or(demand.site, |(_, site)| site))?;
                ((latencies_ms, 0.0), &self.closed_form_ms)
            }
            _ => ((self.model.closed_form_ms(setup)?, 0.0), &self.closed_form_ms),
        };
        for ((ms, demand), baseline_ms) in latencies_ms.iter_mut().zip(&self.model.profile.demands).zip(baseline_ms) {
            let mut unexplained_ms = demand.measured_ms() - baseline_ms;
            if kind == ChangeKind::Strategy && self.model.profile.setup.leader.is_none() {
                // Conflicts lengthen the chain of messages, and each message adds its delays, so a shorter chain keeps only its share.
                // A simulation that overrates the conflicts does not make another strategy faster than its round trips.
                unexplained_ms = unexplained_ms.max(0.0) * (*ms / baseline_ms).min(1.0);
            }
            *ms = (*ms + unexplained_ms).max(0.0);
        }
        Some((latencies_ms, spread_ms))
    }
}

/// Each demand's latency, and the spread to a second run with another seed and as many more conflicts as the samples leave plausible.
fn simulate_twice(model: &Model<'_>, setup: &Setup, skew: Option<f64>) -> Option<(Vec<f64>, f64)> {
    let (profile, conflicts) = (model.profile, model.profile.counters.conflicting_writes);
    let keys = |conflicts| skew.map_or_else(|| KeyDistribution::HotKey(profile.hot_key_share(conflicts)), KeyDistribution::Zipf);
    let first = model.simulated_ms(setup, keys(conflicts), 1)?;
    let second = model.simulated_ms(setup, keys(conflicts.saturating_add(1 + conflicts.isqrt())), 2)?;
    let spread_ms = profile.means(|index, _| first[index] - second[index]).by_requests.abs();
    Some((first, spread_ms))
}

fn error_ms(model: &Model<'_>, modelled_ms: &[f64]) -> f64 {
    model.profile.means(|index, demand| (modelled_ms[index] - demand.measured_ms()).abs()).by_requests
}
