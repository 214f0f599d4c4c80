//! [`Advice`] and its parts. They are serialised as the JSON of `concur advise`.

use super::alternatives::ChangeKind;
use super::findings::Finding;
use super::steps::{Setup, Step};
use serde::Serialize;

/// The advice for a cluster.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct Advice {
    /// The saturated nodes and the hot shards.
    pub capacity: Vec<Finding>,
    /// The namespaces, those with the most waiting first.
    pub namespaces: Vec<NamespaceAdvice>,
}

/// The advice for one namespace.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct NamespaceAdvice {
    /// Its name.
    pub namespace: String,
    /// The conclusion.
    pub verdict: Verdict,
    /// The conclusion and its reason, in one line.
    pub summary: String,
    /// Why the advisor has [declined](Verdict::Declined), if it has.
    #[serde(skip)]
    pub obstacle: Option<String>,
    /// The only epoch in which the advice is valid.
    pub epoch: u64,
    /// `None` unless the namespace is healthy and at rest.
    pub present: Option<Setup>,
    /// Whether an operator chose its leader.
    pub is_leader_chosen: bool,
    /// The present latency; `None` with too few requests.
    pub measured_ms: Option<f64>,
    /// The model's figure for the present latency.
    pub modelled_ms: Option<f64>,
    /// The latencies by the region of the clients.
    pub regions: Vec<ClientLatency>,
    /// The recommended one first, if there is one, then the others by their gain.
    pub alternatives: Vec<Alternative>,
    /// Uses that do not suit a consensus store.
    pub findings: Vec<Finding>,
    /// The limits of this advice.
    pub notes: Vec<String>,
}

/// The conclusion for a namespace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Verdict {
    /// The first alternative is recommended.
    Change,
    /// No change reliably saves a tenth of the latency and 2 ms.
    NothingToGain,
    /// The window has too few writes and strong reads.
    TooFewRequests,
    /// A member lacks capacity, which comes before latency.
    Saturated,
    /// The namespace is unhealthy or changing, or the model does not fit it.
    #[default]
    Declined,
}

/// Another setup, with its predicted latency.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct Alternative {
    /// The most disruptive part of the change.
    pub kind: ChangeKind,
    /// The change, as an instruction.
    pub description: String,
    /// The setup after the change.
    pub setup: Setup,
    /// The latency, with regions weighted by their requests.
    pub predicted_ms: f64,
    /// The measured latency minus the predicted one.
    pub gain_ms: f64,
    /// The gain with regions weighted by their waiting clients.
    pub gain_by_clients_ms: f64,
    /// The error of the model, the spread of the simulations and the noise of the measurements, added up.
    pub uncertainty_ms: f64,
    /// The `concur` command for each step.
    pub commands: Vec<String>,
    /// Why it needs an operator, and must not be applied automatically.
    pub manual_reason: Option<String>,
    /// The steps from the present setup, in order.
    #[serde(skip)]
    pub steps: Vec<Step>,
    #[serde(skip)]
    pub(super) latencies_ms: Vec<f64>,
}

/// The latency of one region's clients.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ClientLatency {
    /// The region.
    pub region: String,
    /// Their writes and strong reads.
    pub requests_per_second: f64,
    /// The mean number of their requests in flight.
    pub waiting_clients: f64,
    /// As measured.
    pub measured_ms: f64,
    /// As modelled for the present setup.
    pub modelled_ms: Option<f64>,
    /// With the recommended alternative.
    pub predicted_ms: Option<f64>,
}

impl NamespaceAdvice {
    /// The advised change, if there is one.
    pub fn recommendation(&self) -> Option<&Alternative> {
        self.alternatives.first().filter(|_| self.verdict == Verdict::Change)
    }

    /// The measured latency in this advice and in a later one, for the same mix of regions. `None` if no region has clients in both.
    pub fn before_and_after_ms(&self, after: &Self) -> Option<(f64, f64)> {
        before_and_after_ms(&self.regions, &after.regions)
    }

    pub(super) fn conclude(&mut self, verdict: Verdict, summary: String) {
        (self.verdict, self.summary) = (verdict, summary);
    }
}

/// The mean latency before and after a change, over the regions that had clients both times, each weighted by its requests before.
pub(super) fn before_and_after_ms(before: &[ClientLatency], after: &[ClientLatency]) -> Option<(f64, f64)> {
    let pairs = || before.iter().filter_map(|before| Some((before, after.iter().find(|after| after.region == before.region)?)));
    let rate: f64 = pairs().map(|(before, _)| before.requests_per_second).sum();
    let add = |(sum_before, sum_after): (f64, f64), (before, after): (&ClientLatency, &ClientLatency)| {
        let share = before.requests_per_second / rate;
        (sum_before + share * before.measured_ms, sum_after + share * after.measured_ms)
    };
    (rate > 0.0).then(|| pairs().fold((0.0, 0.0), add))
}
