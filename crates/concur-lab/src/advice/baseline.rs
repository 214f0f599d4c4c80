//! [`Baseline`] is the model's account of the present setup, from which the latency of each alternative is predicted.
//!
//! Closed forms model strategies with a leader. A leaderless one depends on conflicts, so it is simulated, together with the setups that it
//! is compared with. The latency that the model does not explain today, such as that of busy processors, is added to every alternative:
//! none gains by being modelled in another way.

use super::alternatives::ChangeKind;
use super::model::Model;
use super::result::Alternative;
use super::steps::Setup;
use concur_measure::ClusterMeasurements;

pub(super) struct Baseline<'a> {
    model: &'a Model<'a>,
    /// The latency of each demand.
    closed_form_ms: Vec<f64>,
    /// The same, but simulated if the strategy is leaderless.
    pub(super) modelled_ms: Vec<f64>,
    /// The mean deviation of `modelled_ms` from the measurements.
    pub(super) error_ms: f64,
}

impl<'a> Baseline<'a> {
    /// Returns `None` if the simulator cannot sustain the workload.
    pub(super) fn new(model: &'a Model<'a>, closed_form_ms: Vec<f64>) -> Option<Self> {
        let present = &model.profile.setup;
        let modelled_ms = if present.leader.is_some() { closed_form_ms.clone() } else { simulate_twice(model, present)?.0 };
        let error_ms = model.profile.means(|index, demand| (modelled_ms[index] - demand.measured_ms()).abs()).by_requests;
        Some(Self { model, closed_form_ms, modelled_ms, error_ms })
    }

    /// Returns `None` if the lab has no result for the setup.
    pub(super) fn evaluate(&self, kind: ChangeKind, setup: &Setup, measurements: &ClusterMeasurements) -> Option<Alternative> {
        let (profile, (latencies_ms, spread_ms)) = (self.model.profile, self.predict(kind, setup)?);
        let (measured_ms, predicted_ms) = (profile.measured_ms(), profile.means(|index, _| latencies_ms[index]));
        let noise_ms = 2.0 * profile.means(|_, demand| demand.error_ms).by_requests;
        let (present, rules) = (&profile.setup, measurements.rules.get(&profile.view.name));
        let lead = rules.filter(|_| measurements.has_directory).map(|rules| &rules.lead[..]);
        let steps = present.steps_to(setup, lead, profile.view.is_leader_chosen);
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
            manual_reason: manual_reason.map(String::from),
            steps,
            latencies_ms,
        })
    }

    /// Each demand's latency, and the spread between simulations.
    fn predict(&self, kind: ChangeKind, setup: &Setup) -> Option<(Vec<f64>, f64)> {
        // No closed form bounds a leaderless strategy: under contention, Fast Paxos falls back to a leader, which may be faster.
        let ((mut latencies_ms, spread_ms), baseline_ms) = match kind {
            ChangeKind::Strategy => (simulate_twice(self.model, setup)?, &self.modelled_ms),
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
fn simulate_twice(model: &Model<'_>, setup: &Setup) -> Option<(Vec<f64>, f64)> {
    let (profile, conflicts) = (model.profile, model.profile.counters.conflicting_writes);
    let first = model.simulated_ms(setup, profile.hot_key_share(conflicts), 1)?;
    let second = model.simulated_ms(setup, profile.hot_key_share(conflicts.saturating_add(1 + conflicts.isqrt())), 2)?;
    let spread_ms = profile.means(|index, _| first[index] - second[index]).by_requests.abs();
    Some((first, spread_ms))
}
