//! The search space of one namespace: its clients by place, its workload, the allowed choices, and the constraints.

use crate::candidate::Candidate;
use crate::fault::Fault;
use crate::places::Places;
use crate::text::{counted, infeasible, list, ms, over_limit};
use concur::{DecisionMaking, FailureScenario, Goals, Order, Scenario, Timeouts, ValidationError, Workload};
use concur_core::{Ordering, Phase, nearest_quorum_rtt};
use std::time::Duration;

/// The numbers of replicas that are tried if the file names none.
const REPLICAS: [usize; 2] = [3, 5];
/// The most members of a system.
pub(crate) const MEMBERS_MAX: usize = 9;
const FAILURES_MAX: usize = 8;
const NAMESPACES_MAX: usize = 12;
pub(crate) const DEFAULT_NAMESPACE: &str = "default";
/// The weight of the healthy latency in a [`score`].
const HEALTHY_WEIGHT: f64 = 0.75;

/// The search space of one namespace. [`Setting::new`] gives that of the default one.
#[derive(Debug, Clone)]
pub struct Setting<'s> {
    /// The scenario.
    pub scenario: &'s Scenario,
    /// All its regions.
    pub places: Places,
    /// The places with clients, and their share of all.
    pub clients: Vec<(usize, f64)>,
    /// The places that may hold replicas.
    pub regions: Vec<usize>,
    /// The allowed numbers of replicas.
    pub counts: Vec<usize>,
    /// The allowed strategies.
    pub strategies: Vec<DecisionMaking>,
    /// The losses to survive: regions that fail together.
    pub losses: Vec<Vec<usize>>,
    /// The other faults. They change no distance, so only the simulator shows their effect.
    pub harms: Vec<Fault>,
    pub(crate) namespace: String,
    /// The jurisdiction of all `regions`, or empty.
    pub(crate) jurisdiction: String,
    pub(crate) workload: Workload,
    pub(crate) goals: Goals,
    /// The order, unless the strategy decides it.
    pub(crate) order: Option<Order>,
    /// By place, how many replicas other namespaces need there.
    pub(crate) required: Vec<usize>,
    /// By place, how many members there are, once the default namespace has decided that.
    pub(crate) members: Option<Vec<usize>>,
    /// The preferred regions of leaders that earlier namespaces have decided.
    pub(crate) lead: Vec<usize>,
    /// The bandwidth between places in bits per second; 0 is unlimited.
    pub(crate) bandwidths: Vec<Vec<u64>>,
    /// The round trips in ms.
    pub(crate) ms: Vec<Vec<f64>>,
}

/// The number by which candidates are ranked: three quarters of the healthy mean latency and one quarter of that under the worst fault.
/// The healthy latency alone would put a spare voter into the farthest region.
pub fn score(now_ms: f64, after_ms: f64) -> f64 {
    now_ms * HEALTHY_WEIGHT + after_ms * (1.0 - HEALTHY_WEIGHT)
}

impl<'s> Setting<'s> {
    /// Resolves the names of a scenario and fills in its defaults.
    ///
    /// # Errors
    /// If a round trip is unknown, the scenario contradicts itself, or it exceeds a limit.
    pub fn new(scenario: &'s Scenario) -> Result<Self, ValidationError> {
        check_limits(scenario)?;
        let places = Places::of(scenario)?;
        if places.names.is_empty() {
            return Err(infeasible("clients", "the file names no region".into(), "name the clients' regions under `[clients]`"));
        }
        let (candidates, everywhere) = (&scenario.candidates, (0..places.names.len()).collect::<Vec<_>>());
        let strategies = concur::registry().iter().copied().map(DecisionMaking::from).collect();
        let at = |name: &String| places.find(name).unwrap_or_default();
        let fault = |failure: &FailureScenario| match failure {
            FailureScenario::Lose(_) => None,
            FailureScenario::Slow(region) => Some(Fault::Slow(at(region))),
            FailureScenario::SlowDisk(region) => Some(Fault::SlowDisk(at(region))),
            FailureScenario::Cut(a, b) => Some(Fault::Cut(at(a), at(b))),
        };
        let mut setting = Self {
            scenario,
            clients: shares(&places, &scenario.clients)
                .unwrap_or_else(|| everywhere.iter().map(|&place| (place, 1.0 / everywhere.len() as f64)).collect()),
            regions: Vec::new(),
            counts: sorted(if candidates.replicas.is_empty() { REPLICAS.to_vec() } else { candidates.replicas.clone() }),
            strategies: if candidates.strategies.is_empty() { strategies } else { candidates.strategies.clone() },
            losses: Vec::new(),
            harms: scenario.fears.iter().filter_map(fault).collect(),
            namespace: DEFAULT_NAMESPACE.into(),
            jurisdiction: String::new(),
            workload: scenario.workload.clone(),
            goals: scenario.system.goals,
            order: None,
            required: vec![0; everywhere.len()],
            members: None,
            lead: Vec::new(),
            bandwidths: bandwidths(scenario, &places)?,
            ms: places.round_trips.iter().map(|row| row.iter().copied().map(ms).collect()).collect(),
            places: places.clone(),
        };
        setting.set_regions(if candidates.regions.is_empty() { everywhere } else { candidates.regions.iter().map(at).collect() });
        setting.set_order(candidates.order, scenario.system.etcd_namespace == DEFAULT_NAMESPACE)?;
        Ok(setting)
    }

    /// Sets the places that may hold replicas, and the losses that follow from them.
    pub(crate) fn set_regions(&mut self, regions: Vec<usize>) {
        self.regions = sorted(regions);
        let lost = |failure: &FailureScenario| match failure {
            FailureScenario::Lose(names) => Some(sorted(names.iter().filter_map(|name| self.places.find(name)).collect())),
            _ => None,
        };
        let losses: Vec<Vec<usize>> = self.scenario.fears.iter().filter_map(lost).collect();
        // Fewer than three regions cannot survive the loss of each.
        let is_any_loss = losses.is_empty() && self.regions.len() >= 3;
        self.losses = if is_any_loss { self.regions.iter().map(|&region| vec![region]).collect() } else { losses };
    }

    /// Sets the order that the file states, or a total one if the clients need it.
    pub(crate) fn set_order(&mut self, stated: Option<Order>, serves_etcd_api: bool) -> Result<(), ValidationError> {
        let needs_total = serves_etcd_api || self.workload.needs_total_order();
        if needs_total && stated == Some(Order::PerKey) {
            let what = format!("`{}` is ordered per key, and its clients need a total order", self.namespace);
            return Err(infeasible("workload", what, "remove `order`, or `api` and `needs`"));
        }
        self.order = stated.or(needs_total.then_some(Order::Total));
        Ok(())
    }

    /// The order of commands that goes with a strategy.
    pub(crate) fn order_of(&self, strategy: DecisionMaking) -> Order {
        self.order.unwrap_or(if strategy.0.traits.order == Ordering::Total { Order::Total } else { Order::PerKey })
    }

    /// The longest round trip between a candidate's replicas.
    pub(crate) fn diameter(&self, candidate: &Candidate) -> Duration {
        let row = |&a: &usize| candidate.replicas.iter().map(move |&b| self.places.round_trips[a][b]);
        candidate.replicas.iter().flat_map(row).max().unwrap_or_default()
    }

    /// The election timeout of a candidate: the file's own if the distances allow it, or else ten round trips.
    pub(crate) fn election_timeout(&self, candidate: &Candidate) -> Duration {
        let (stated, diameter) = (self.scenario.system.timeouts.election, self.diameter(candidate));
        let is_kept = stated != Timeouts::default().election && stated >= diameter * 5;
        if is_kept { stated } else { stated.max(Duration::from_millis((diameter * 10).as_micros().div_ceil(100_000) as u64 * 100)) }
    }

    /// The heartbeat interval that goes with an election timeout: the file's own, or else a tenth of the timeout. A protocol with a fast
    /// path waits half an interval for its fast quorum after the slow one has answered, so the interval is at least twice that wait.
    pub(crate) fn heartbeat(&self, candidate: &Candidate, election: Duration) -> Duration {
        let (stated, quorums) = (self.scenario.system.timeouts.heartbeat, candidate.quorum_system());
        let wait = |&from: &usize| {
            let row: Vec<Duration> = candidate.replicas.iter().map(|&to| self.places.round_trips[from][to]).collect();
            nearest_quorum_rtt(&quorums, Phase::Fast, &row).saturating_sub(nearest_quorum_rtt(&quorums, Phase::Accept, &row))
        };
        let has_fast_path = candidate.strategy.0.traits.delay == concur_core::Delay::Fast;
        let wait = candidate.replicas.iter().map(wait).max().filter(|_| has_fast_path).unwrap_or_default();
        let chosen = (election / 10).max(Duration::from_millis((wait.as_millis() as u64).saturating_mul(2).saturating_add(10)));
        if stated == Timeouts::default().heartbeat { chosen } else { stated }.min(election / 3)
    }

    /// A candidate's regions, leader and quorums: "in ohio, virginia and oregon, led from ohio".
    pub(crate) fn placement(&self, candidate: &Candidate) -> String {
        let region = |group: &[usize]| match (group.len(), &self.places.names[group[0]]) {
            (1, name) => name.clone(),
            (count, name) => format!("{name} ({count} replicas)"),
        };
        format!("in {}{}", list(candidate.replicas.chunk_by(PartialEq::eq).map(region), "and"), candidate.leader_and_quorums(self))
    }
}

impl Candidate {
    /// Its number of replicas, its leader and its quorums, in a few words.
    pub fn detail(&self, setting: &Setting<'_>) -> String {
        counted(self.replicas.len(), "replicas") + &self.leader_and_quorums(setting)
    }

    fn leader_and_quorums(&self, setting: &Setting<'_>) -> String {
        let leader =
            self.leader_region().filter(|_| self.regions().len() > 1).map(|region| format!(", led from {}", setting.places.names[region]));
        let quorums = self.quorums.map(|(prepare, accept, _)| format!(", with quorums of {accept} to write and {prepare} to elect"));
        leader.into_iter().chain(quorums).collect()
    }
}

/// The places with clients and their shares, or `None` if there are no clients.
pub(crate) fn shares(places: &Places, clients: &[(String, f64)]) -> Option<Vec<(usize, f64)>> {
    let weights = places.weights(clients);
    let total: f64 = weights.iter().sum();
    (total > 0.0)
        .then(|| weights.iter().enumerate().filter(|(_, weight)| **weight > 0.0).map(|(place, weight)| (place, weight / total)).collect())
}

fn sorted(mut numbers: Vec<usize>) -> Vec<usize> {
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}

fn bandwidths(scenario: &Scenario, places: &Places) -> Result<Vec<Vec<u64>>, ValidationError> {
    let count = places.names.len();
    let every_link = scenario.bandwidths.iter().find(|link| link.between.is_none()).map_or(0, |link| link.bits_per_second);
    let mut table: Vec<Vec<u64>> = (0..count).map(|a| (0..count).map(|b| if a == b { 0 } else { every_link }).collect()).collect();
    for (link, (a, b)) in scenario.bandwidths.iter().filter_map(|link| Some((link, link.between.as_ref()?))) {
        match (places.find(a), places.find(b)) {
            (Some(a), Some(b)) => (table[a][b], table[b][a]) = (link.bits_per_second, link.bits_per_second),
            _ => {
                let what = format!("a bandwidth is given between {a:?} and {b:?}, and the scenario does not have both regions");
                return Err(infeasible("link", what, "correct the name, or remove the link"));
            }
        }
    }
    Ok(table)
}

fn check_limits(scenario: &Scenario) -> Result<(), ValidationError> {
    let workloads =
        std::iter::once(&scenario.workload).chain(scenario.namespaces.iter().filter_map(|namespace| namespace.workload.as_ref()));
    let value_bytes = workloads.map(|workload| workload.value_bytes).max().unwrap_or_default();
    let request_bytes_max = scenario.system.limits.request_bytes_max;
    if value_bytes > request_bytes_max {
        let what = format!("a value has {value_bytes} bytes, and the system rejects requests of more than {request_bytes_max}");
        return Err(infeasible("workload.value_bytes", what, "raise `limits.request_bytes_max`"));
    }
    let limits = [
        ("failure", scenario.fears.len(), FAILURES_MAX, "failure scenarios", "keep the most likely ones"),
        ("namespace", scenario.system.namespaces.len(), NAMESPACES_MAX, "namespaces", "keep one namespace for each kind of data"),
    ];
    match limits.into_iter().find(|(_, count, limit, ..)| count > limit) {
        Some((field, count, limit, what, fix)) => {
            Err(over_limit(field, format!("there are {count} {what}, and the limit is {limit}"), fix))
        }
        None => Ok(()),
    }
}
