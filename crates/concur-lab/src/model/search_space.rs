//! `SearchSpace` is the resolved scenario of one namespace: its clients by region, its workload, the allowed choices, and the constraints.

use crate::model::candidate::Candidate;
use crate::model::client_places::is_client_only;
use crate::model::fault::Fault;
use crate::model::region_table::{INTRA_REGION_ROUND_TRIP, RegionTable};
use crate::model::text::{infeasible_error, join_list, limit_error, to_ms};
use crate::model::volume_choice::VolumeChoice;
use concur::{
    Api, DecisionMaking, Execution, FailureDomain, FailureScenario, Fanout, Goals, Network, Objective, Order, Quorums, Scenario,
    ValidationError, Workload,
};
use concur_base::Ordering;
use concur_base::helpers::pluralise;
use concur_directory::FailureDomains;
use std::time::Duration;

/// The numbers of replicas that are tried if the file names none.
const DEFAULT_REPLICA_COUNTS: [usize; 2] = [3, 5];
/// The most voters of a namespace.
pub(crate) const MEMBERS_MAX: usize = 9;
const FAILURES_MAX: usize = 8;
const KEYS_MAX: usize = 1_000_000;
pub(crate) const NAMESPACES_MAX: usize = 12;
pub(crate) const DEFAULT_NAMESPACE: &str = "default";
/// The weight of the healthy latency in a [`score`].
const HEALTHY_WEIGHT: f64 = 0.75;

/// The search space of one namespace. [`SearchSpace::new`] gives that of the default one.
#[derive(Debug, Clone)]
pub struct SearchSpace<'s> {
    /// The scenario.
    pub scenario: &'s Scenario,
    /// All its regions.
    pub places: RegionTable,
    /// The regions with clients, each with its share of all clients.
    pub clients: Vec<(usize, f64)>,
    /// The regions that may hold replicas.
    pub regions: Vec<usize>,
    /// The allowed numbers of replicas.
    pub counts: Vec<usize>,
    /// The allowed strategies.
    pub strategies: Vec<DecisionMaking>,
    /// The losses to survive: regions that fail together.
    pub losses: Vec<Vec<usize>>,
    /// The faults other than losses. They change no round trip, so only the simulator shows their effect.
    pub other_faults: Vec<Fault>,
    pub(crate) namespace: String,
    /// The jurisdiction of all `regions`, or empty.
    pub(crate) jurisdiction: String,
    pub(crate) workload: Workload,
    pub(crate) goals: Goals,
    /// The regions and zones that the names of the `places` stand for.
    pub(crate) domains: FailureDomains,
    /// Whether the namespace has two voters in each of two regions, and a tie-break between them.
    pub(crate) survives_either_region: bool,
    /// The namespaces for which the search has chosen that, because their rules leave them two regions.
    pub(crate) two_region_namespaces: Vec<String>,
    pub(crate) p99_max: Option<Duration>,
    /// How many of the `places` come from the scenario. A search appends others.
    pub(crate) named_count: usize,
    /// The [`whole_regions`](Self::whole_regions) of `regions`.
    pub(crate) region_groups: Vec<Vec<usize>>,
    /// The order, unless the strategy decides it.
    pub(crate) order: Option<Order>,
    pub(crate) execution: Execution,
    pub(crate) volume: VolumeChoice,
    /// The quorums, unless the search chooses them.
    pub(crate) stated_quorums: Option<Quorums>,
    /// By region, how many nodes there are, if the namespace must use existing ones.
    pub(crate) member_counts: Option<Vec<usize>>,
    /// Over how many copies of a candidate's voters a keyspace spreads the load; 1 for a single namespace.
    pub(crate) node_sets: usize,
    /// The share of the shards that the fullest node set holds.
    pub(crate) set_share: f64,
    /// The namespace's share of the scenario's rate, if that is too much for one namespace.
    pub(crate) rate_share: Option<f64>,
    /// Whether smaller parts of a divided rate get keyspaces too, because together they would overload a machine.
    pub(crate) shards_small_parts: bool,
    /// The [`correlated_zones`](Self::correlated_zones).
    pub(crate) zone_groups: Vec<Vec<usize>>,
    /// A candidate whose observers are given, and their regions.
    pub(crate) stated_observers: Option<(Candidate, Vec<usize>)>,
    /// The longest round trip between the nodes of all namespaces, once they are placed. The cluster's timeouts follow from it.
    pub(crate) cluster_diameter: Duration,
    /// The workload's [`shared_key_conflict_rate`].
    pub(crate) shared_key_conflicts: f64,
    /// The bandwidth between regions in bits per second; 0 is unlimited.
    pub(crate) bandwidth_table: Vec<Vec<u64>>,
    /// The round trips in ms.
    pub(crate) rtt_ms: Vec<Vec<f64>>,
}

/// The number by which candidates are ranked: three quarters of the healthy latency and one quarter of that under the worst fault.
/// The healthy latency alone would put a spare voter into the farthest region.
pub fn score(healthy_ms: f64, under_fault_ms: f64) -> f64 {
    healthy_ms * HEALTHY_WEIGHT + under_fault_ms * (1.0 - HEALTHY_WEIGHT)
}

impl<'s> SearchSpace<'s> {
    /// Resolves the names of a scenario and fills in its defaults.
    ///
    /// # Errors
    ///
    /// Fails if a round trip is unknown, the scenario contradicts itself, or it exceeds a limit.
    pub fn new(scenario: &'s Scenario) -> Result<Self, ValidationError> {
        check_limits(scenario)?;
        let region_table = RegionTable::of(scenario)?;
        if region_table.names.is_empty() {
            return Err(infeasible_error("clients", "the file names no region".into(), "name the clients' regions under `[clients]`"));
        }
        let (candidates, all_regions) = (&scenario.candidates, (0..region_table.names.len()).collect::<Vec<_>>());
        let strategies = concur::all_strategies().iter().copied().map(DecisionMaking::from).collect();
        let region_index = |name: &String| region_table.find(name).unwrap_or_default();
        let fault = |failure: &FailureScenario| match failure {
            FailureScenario::Lose(_) => None,
            FailureScenario::Slow(region) => Some(Fault::Slow(region_index(region))),
            FailureScenario::SlowDisk(region) => Some(Fault::SlowDisk(region_index(region))),
            FailureScenario::Cut(a, b) => Some(Fault::Cut(region_index(a), region_index(b))),
        };
        let stated_quorums = Some(scenario.system.quorums).filter(|quorums| *quorums != Quorums::Majority);
        let mut space = Self {
            scenario,
            clients: client_shares(&region_table, &scenario.clients)
                .unwrap_or_else(|| all_regions.iter().map(|&place| (place, 1.0 / all_regions.len() as f64)).collect()),
            regions: Vec::new(),
            counts: match (&candidates.replicas[..], stated_quorums) {
                ([], None) => DEFAULT_REPLICA_COUNTS.to_vec(),
                // The quorums were written for this number of voters.
                ([], Some(_)) => vec![scenario.system.quorum_system().voters.len()],
                (counts, _) => sorted_unique(counts.to_vec()),
            },
            strategies: if candidates.strategies.is_empty() { strategies } else { candidates.strategies.clone() },
            losses: Vec::new(),
            other_faults: scenario.failures.iter().filter_map(fault).collect(),
            namespace: DEFAULT_NAMESPACE.into(),
            jurisdiction: String::new(),
            workload: scenario.workload.clone(),
            goals: scenario.system.goals,
            domains: concur_directory::FailureDomains::from(&scenario.system),
            survives_either_region: false,
            two_region_namespaces: Vec::new(),
            p99_max: candidates.p99_max,
            named_count: region_table.names.len(),
            region_groups: Vec::new(),
            order: None,
            execution: scenario.system.execution,
            volume: match scenario.system.network {
                Network::Stream { volume: Fanout::Broadcast, .. } => VolumeChoice::Default,
                Network::Stream { volume, .. } => VolumeChoice::Stated(volume),
                Network::InProcess => VolumeChoice::Stated(Fanout::Broadcast),
            },
            stated_quorums,

            member_counts: None,
            node_sets: 1,
            set_share: 1.0,
            rate_share: None,
            shards_small_parts: false,
            zone_groups: Vec::new(),
            stated_observers: None,
            cluster_diameter: Duration::ZERO,
            shared_key_conflicts: shared_key_conflict_rate(&scenario.workload),
            bandwidth_table: bandwidth_table(scenario, &region_table)?,
            rtt_ms: region_table.round_trips.iter().map(|row| row.iter().copied().map(to_ms).collect()).collect(),
            places: region_table.clone(),
        };
        space.goals.regions_lost = stated_regions_lost(scenario).max(usize::from(space.needs_third_site()));
        space.set_regions(if candidates.regions.is_empty() { all_regions } else { candidates.regions.iter().map(region_index).collect() });
        // A namespace that exists cannot change its order.
        let order = if crate::model::cluster_kind::is_deployed(&scenario.system) { Some(scenario.system.order) } else { candidates.order };
        space.set_order(order, scenario.system.etcd_namespace == DEFAULT_NAMESPACE)?;
        Ok(space)
    }

    /// Sets the regions that may hold replicas, and the losses that follow from them.
    pub(crate) fn set_regions(&mut self, regions: Vec<usize>) {
        self.regions = sorted_unique(regions);
        self.regions.retain(|&region| !is_client_only(self.scenario, &self.places.names[region]));
        self.region_groups = self.whole_regions(&self.regions);
        (self.losses, self.zone_groups) = (self.required_losses(), self.correlated_zones());
    }

    /// Appends a place with its round trips and bandwidths to the existing ones, and returns its index.
    pub(crate) fn push_place(&mut self, name: String, round_trips: &[Duration], bandwidths: &[u64]) -> usize {
        let round_trips_ms: Vec<f64> = round_trips.iter().copied().map(to_ms).collect();
        extend_matrix(&mut self.places.round_trips, round_trips, INTRA_REGION_ROUND_TRIP);
        extend_matrix(&mut self.rtt_ms, &round_trips_ms, to_ms(INTRA_REGION_ROUND_TRIP));
        extend_matrix(&mut self.bandwidth_table, bandwidths, 0);
        self.places.names.push(name);
        round_trips.len()
    }

    /// Whether the search added a region to those of the scenario.
    pub(crate) fn is_added(&self, region: usize) -> bool {
        region >= self.named_count
    }

    /// By how much the clients' mean round trip to a region exceeds that to their most outlying one. It is 0 for a region among them.
    pub(crate) fn remoteness_ms(&self, region: usize) -> f64 {
        let mean_ms = |region: usize| self.clients.iter().map(|&(client, share)| share * self.rtt_ms[client][region]).sum::<f64>();
        let outlying_ms = self.clients.iter().map(|&(client, _)| mean_ms(client)).fold(0.0, f64::max);
        (mean_ms(region) - outlying_ms).max(0.0)
    }

    /// The regions of a candidate's members that the search added, each once.
    pub(crate) fn added_regions(&self, candidate: &Candidate) -> Vec<usize> {
        sorted_unique(self.member_regions(candidate).into_iter().filter(|&region| self.is_added(region)).collect())
    }

    /// Whether a keyspace takes the namespace's load.
    pub(crate) fn is_sharded(&self) -> bool {
        self.node_sets > 1
    }

    /// The share of the operations that go to one key, which shards cannot spread. For shared keys it is an upper bound.
    pub(crate) fn hot_share(&self) -> f64 {
        let conflict_rate = self.workload.conflict_rate();
        conflict_rate + (1.0 - conflict_rate) * self.shared_key_conflicts
    }

    /// The share of the operations that the node set with the hot key serves.
    pub(crate) fn busiest_share(&self) -> f64 {
        if self.is_sharded() { self.hot_share() + (1.0 - self.hot_share()) * self.set_share } else { 1.0 }
    }

    pub(crate) fn objective(&self) -> Objective {
        self.scenario.candidates.objective
    }

    /// The objective by which one system is faster than another.
    pub(crate) fn speed_objective(&self) -> Objective {
        if self.objective() == Objective::Cost { Objective::Mean } else { self.objective() }
    }

    /// Sets the order that the file states, or else a total one if the clients need it. Clients of the etcd API are assumed to.
    pub(crate) fn set_order(&mut self, configured: Option<Order>, serves_etcd_api: bool) -> Result<(), ValidationError> {
        let (needs_total, uses_etcd_api) = (self.workload.needs_total_order(), serves_etcd_api || self.workload.api == Some(Api::Etcd));
        if needs_total && configured == Some(Order::PerKey) {
            let problem = format!("`{}` is ordered per key, and its clients need a total order", self.namespace);
            return Err(infeasible_error("workload", problem, "remove `order` or `needs`"));
        }
        self.order = configured.or((needs_total || uses_etcd_api).then_some(Order::Total));
        Ok(())
    }

    /// The order of commands that goes with a strategy.
    pub(crate) fn order_of(&self, strategy: DecisionMaking) -> Order {
        self.order.unwrap_or(if strategy.0.traits.order == Ordering::Total { Order::Total } else { Order::PerKey })
    }

    /// A candidate's regions, leader, quorums and observers: "in ohio, virginia and oregon, led from ohio".
    pub(crate) fn describe_placement(&self, candidate: &Candidate) -> String {
        let region = |group: &[usize]| match (group.len(), &self.places.names[group[0]]) {
            (1, name) => name.clone(),
            (count, name) => format!("{name} ({count} replicas)"),
        };
        let observers = match &self.observers(candidate)[..] {
            [] => String::new(),
            [region] => format!(", plus an observer in {}", self.places.names[*region]),
            regions => format!(", plus observers in {}", self.places.join_names(regions, "and")),
        };
        let voters = join_list(candidate.replicas.chunk_by(PartialEq::eq).map(region), "and");
        format!("in {voters}{}{observers}", candidate.describe_leader_and_quorums(self))
    }
}

impl Candidate {
    /// Its number of replicas, its leader and its quorums, in a few words.
    pub fn describe(&self, space: &SearchSpace<'_>) -> String {
        pluralise(self.replicas.len(), "replica") + &self.describe_leader_and_quorums(space)
    }

    fn describe_leader_and_quorums(&self, space: &SearchSpace<'_>) -> String {
        let leader =
            self.leader_region().filter(|_| self.regions().len() > 1).map(|region| format!(", led from {}", space.places.names[region]));
        let quorums = self.quorums.map(|_| format!(", with {}", describe_quorums(self.quorum_rule())));
        leader.into_iter().chain(quorums).collect()
    }
}

/// How many lost regions the scenario asks every namespace to survive.
pub(crate) fn stated_regions_lost(scenario: &Scenario) -> usize {
    scenario.system.goals.regions_lost.max(usize::from(scenario.candidates.survive == Some(FailureDomain::Region)))
}

/// A phrase such as "quorums by region".
pub(crate) fn describe_quorums(quorums: Quorums) -> String {
    match quorums {
        Quorums::Majority => "majority quorums".into(),
        Quorums::Counts { prepare, accept, .. } => format!("quorums of {accept} to write and {prepare} to elect"),
        Quorums::ByRegion => "quorums by region".into(),
    }
}

/// The regions with clients and their shares, or `None` if there are no clients.
pub(crate) fn client_shares(region_table: &RegionTable, clients: &[(String, f64)]) -> Option<Vec<(usize, f64)>> {
    let weights = region_table.weights(clients);
    let total: f64 = weights.iter().sum();
    (total > 0.0)
        .then(|| weights.iter().enumerate().filter(|(_, weight)| **weight > 0.0).map(|(region, weight)| (region, weight / total)).collect())
}

/// The share of operations on one hot key at which two operations collide as often as they do on a workload's shared keys.
pub(crate) fn shared_key_conflict_rate(workload: &Workload) -> f64 {
    let weights = (1..=workload.shared_keys()).map(|rank| (rank as f64).powf(-workload.skew));
    let (sum, square_sum) = weights.fold((0.0, 0.0), |(sum, square_sum), weight| (sum + weight, square_sum + weight * weight));
    if sum > 0.0 { f64::sqrt(square_sum) / sum } else { 0.0 }
}

/// Adds a row and a column to a symmetric matrix.
fn extend_matrix<T: Copy>(matrix: &mut Vec<Vec<T>>, entries: &[T], diagonal: T) {
    matrix.iter_mut().zip(entries).for_each(|(row, entry)| row.push(*entry));
    matrix.push([entries, &[diagonal]].concat());
}

pub(crate) fn sorted_unique(mut numbers: Vec<usize>) -> Vec<usize> {
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}

fn bandwidth_table(scenario: &Scenario, region_table: &RegionTable) -> Result<Vec<Vec<u64>>, ValidationError> {
    let count = region_table.names.len();
    let default_bandwidth = scenario.bandwidths.iter().find(|link| link.between.is_none()).map_or(0, |link| link.bits_per_second);
    let mut table: Vec<Vec<u64>> = (0..count).map(|a| (0..count).map(|b| if a == b { 0 } else { default_bandwidth }).collect()).collect();
    for (link, (a, b)) in scenario.bandwidths.iter().filter_map(|link| Some((link, link.between.as_ref()?))) {
        match (region_table.find(a), region_table.find(b)) {
            (Some(a), Some(b)) => (table[a][b], table[b][a]) = (link.bits_per_second, link.bits_per_second),
            _ => {
                let problem = format!("a bandwidth is given between {a:?} and {b:?}, and the scenario does not have both regions");
                return Err(infeasible_error("link", problem, "correct the name, or remove the link"));
            }
        }
    }
    Ok(table)
}

fn check_limits(scenario: &Scenario) -> Result<(), ValidationError> {
    let mut client_lists = std::iter::once(&scenario.clients).chain(scenario.namespaces.iter().map(|namespace| &namespace.clients));
    if let Some(clients) = client_lists.find(|clients| !clients.is_empty() && clients.iter().all(|(_, weight)| *weight == 0.0)) {
        let problem =
            format!("no place has clients, because the weight of {} is 0", join_list(clients.iter().map(|(name, _)| name), "and"));
        return Err(infeasible_error("clients", problem, "give at least one of them a weight above 0"));
    }

    let workloads =
        std::iter::once(&scenario.workload).chain(scenario.namespaces.iter().filter_map(|namespace| namespace.workload.as_ref()));
    let keys = workloads.clone().map(Workload::shared_keys).max().unwrap_or_default();
    let value_bytes = workloads.map(|workload| workload.value_bytes).max().unwrap_or_default();
    let request_bytes_max = scenario.system.limits.request_bytes_max;
    if value_bytes > request_bytes_max {
        let problem = format!("a value has {value_bytes} bytes, and the system rejects requests of more than {request_bytes_max}");
        return Err(infeasible_error("workload.value_bytes", problem, "raise `limits.request_bytes_max`"));
    }
    let limits = [
        ("workload.keys", keys, KEYS_MAX, "shared keys", "use the limit; further keys hardly change the conflicts"),
        ("failure", scenario.failures.len(), FAILURES_MAX, "failure scenarios", "keep the most likely ones"),
        ("namespace", scenario.system.namespaces.len(), NAMESPACES_MAX, "namespaces", "keep one namespace for each kind of data"),
    ];
    match limits.into_iter().find(|(_, count, limit, ..)| count > limit) {
        Some((field, count, limit, problem, fix)) => {
            Err(limit_error(field, format!("there are {count} {problem}, and the limit is {limit}"), fix))
        }
        None => Ok(()),
    }
}
