//! One simulated run of a candidate under the scenario's workload, and its latencies.

use crate::model::candidate::Candidate;
use crate::model::distribution::{Distribution, Sample};
use crate::model::downscale::ScaledWorkload;
use crate::model::fault::Fault;
use crate::model::probes::sample_rare_operations;
use crate::model::search_space::SearchSpace;
use crate::model::text::to_ms;
use concur::{Execution, Fanout, Level, Limits, Order, Quorums};
use concur_kv::Ordering;
use concur_simulator::load::{Answer, Clients, Load, LoadError, LoadFault, LoadResult};
use std::time::Duration;

/// The parameters in which a run may differ from the scenario.
#[derive(Debug, Clone, PartialEq)]
pub struct Conditions {
    /// The conflict rate: the share of operations on one hot key.
    pub conflicts: f64,
    /// The share of reads.
    pub reads: f64,
    /// A multiplier for the number of clients, or for the rate.
    pub load: f64,
    /// Regions whose members are lost from the beginning. Their clients use the nearest member that survives.
    pub lost: Vec<usize>,
    /// The faults to inject during the run.
    pub faults: Vec<LoadFault>,
    /// How long the clients run before the measurement begins.
    pub warm_up: Duration,
    /// The duration of the measurement.
    pub lasts: Duration,
    /// The run ends early after this many replies, provided that the slowest region has had several.
    pub answers_max: usize,
    /// Whether messages are recorded.
    pub record: bool,
}

impl Conditions {
    /// The scenario's own conditions.
    pub fn of(space: &SearchSpace<'_>) -> Self {
        let workload = &space.workload;
        Self {
            conflicts: workload.conflict_rate(),
            reads: workload.reads,
            load: 1.0,
            lost: Vec::new(),
            faults: Vec::new(),
            warm_up: Duration::from_secs(2),
            lasts: Duration::from_secs(20),
            // Weak reads are cheap to simulate, and rare writes need samples too.
            answers_max: if workload.read_level() == Level::Strong {
                600
            } else {
                (60.0 / (1.0 - workload.reads)).clamp(600.0, 3_000.0) as usize
            },
            record: false,
        }
    }

    /// These conditions with a fault that lasts for the whole run.
    pub fn under(&self, fault: &Fault, candidate: &Candidate) -> Self {
        match fault {
            Fault::Lost(regions) => Self { lost: regions.clone(), ..self.clone() },
            _ => Self { faults: fault.load_faults(&candidate.replicas, Duration::ZERO, FOREVER), ..self.clone() },
        }
    }
}

/// The measurements of one run.
#[derive(Debug, Clone, PartialEq, Default, serde::Serialize)]
pub struct Trial {
    /// The mean latency in ms, with each region counted by its share of clients.
    pub mean_ms: f64,
    /// The mean latency of each region's clients, in the order of [`SearchSpace::clients`]; NaN where no operation completed.
    pub by_region_ms: Vec<f64>,
    /// Every latency in ms, ascending and unweighted.
    pub latencies_ms: Vec<f64>,
    /// Completed operations per second.
    pub throughput: f64,
    /// Bytes between regions per completed operation.
    pub far_bytes: f64,
    /// The number of operations still pending at the end.
    pub unanswered: usize,
    /// Every completed operation with its weight. A client without any has one sample, as long as the run. Rare reads or writes
    /// get more samples from additional runs.
    pub samples: Vec<Sample>,
    /// The number of simulated events, which measures the cost of the run.
    pub events: u64,
    /// The operations per second at saturation, if a search measured them for its objective.
    pub capacity: Option<f64>,
    /// The time in ms by which a search scored the run, according to its objective. If `None`, the mean counts.
    pub objective_ms: Option<f64>,
    /// The same after the worst loss of an unnamed zone, if the search's goal is to survive zones.
    pub zone_loss_ms: Option<f64>,
    /// The cost of the namespace's nodes and traffic, in US dollars a month.
    pub monthly_cost: f64,
}

impl Trial {
    pub(crate) fn scored_ms(&self) -> f64 {
        self.objective_ms.unwrap_or(self.mean_ms)
    }

    /// A quantile of the latency in ms, with each region counted by its share of clients.
    pub fn quantile_ms(&self, share: f64) -> f64 {
        if !self.samples.is_empty() {
            return Distribution::new(&self.samples).quantile_ms(share);
        }
        let last = self.latencies_ms.len().checked_sub(1);
        last.map_or(f64::INFINITY, |last| self.latencies_ms[(last as f64 * share).round() as usize])
    }
}

/// Longer than any run.
const FOREVER: Duration = Duration::from_secs(86_400);
/// The shortest warm-up.
const WARM_UP_MIN: Duration = Duration::from_millis(100);

/// The most operations of a warm-up, unless the slowest region needs longer.
const WARM_UP_OPERATIONS_MAX: f64 = 150.0;
/// A longer election timeout of the file is simulated as this one.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// A run ends after this many events, whatever the protocol does.
const EVENTS_MAX: u64 = 250_000;

/// Simulates a candidate and summarises the measurements.
///
/// # Errors
///
/// Fails if the simulator rejects the candidate or the conditions.
pub fn run_trial(space: &SearchSpace<'_>, candidate: &Candidate, conditions: &Conditions, seed: u64) -> Result<Trial, LoadError> {
    let (load, scale) = (build_load(space, candidate, conditions, seed), scale_workload(space, candidate, conditions));
    let load_result = concur_simulator::load::run(&load)?;
    let (probe_answers, probe_events) = sample_rare_operations(&load, &load_result, &scale)?;
    let samples = weighted_samples(space, &load, &load_result, &probe_answers);
    let region_mean_ms = |&(client_region, _): &(usize, f64)| {
        let region = Distribution::new(samples.iter().filter(|sample| sample.place == client_region));
        if region.is_empty() { f64::NAN } else { region.mean_ms() }
    };
    let mut latencies_ms: Vec<f64> = load_result.answers.iter().map(|answer| to_ms(answer.took)).collect();
    latencies_ms.sort_by(f64::total_cmp);
    let inter_region_bytes =
        load_result.bytes.iter().enumerate().flat_map(|(from, row)| row.iter().enumerate().filter(move |(to, _)| *to != from));
    let completed_count = (load_result.throughput * load_result.lasted.as_secs_f64()).max(1.0);
    let trial = Trial {
        mean_ms: Distribution::new(&samples).mean_ms(),
        by_region_ms: space.clients.iter().map(region_mean_ms).collect(),
        far_bytes: inter_region_bytes.map(|(_, bytes)| *bytes as f64).sum::<f64>() * scale.value_factor / completed_count,
        latencies_ms,
        throughput: load_result.throughput * scale.operation_factor,
        unanswered: (load_result.unanswered as f64 * scale.operation_factor) as usize,
        samples,
        events: load_result.events + probe_events,
        ..Trial::default()
    };
    let bytes_per_second = trial.far_bytes * space.billed_rate(conditions.load, trial.throughput);
    Ok(Trial { monthly_cost: space.monthly_cost(load.replicas.len() + load.observers.len(), bytes_per_second).total, ..trial })
}

/// The simulator's input for a candidate under these conditions. A large workload is scaled down at the same utilisation.
pub fn build_load(space: &SearchSpace<'_>, candidate: &Candidate, conditions: &Conditions, seed: u64) -> Load {
    let (workload, system, scale) = (&space.workload, &space.scenario.system, scale_workload(space, candidate, conditions));
    let seconds = |seconds: f64| Duration::try_from_secs_f64(seconds).unwrap_or(FOREVER).min(FOREVER * 100);
    let diameter = space.diameter(candidate);
    let members = space.member_regions(candidate);
    let lost_replicas: Vec<usize> = (0..members.len()).filter(|&member| conditions.lost.contains(&members[member])).collect();
    let is_cut = conditions.faults.iter().any(|fault| matches!(fault, LoadFault::Cut { from: Duration::ZERO, .. }));
    let has_observers = members.len() > candidate.replicas.len();
    let is_healthy = lost_replicas.is_empty() && !is_cut;
    // A fault from the beginning only has to be detected, which a short timeout does with fewer events.
    let timeouts = space.own_timeouts(candidate);
    let election_timeout = if is_healthy { timeouts.election.min(ELECTION_TIMEOUT_MAX) } else { WARM_UP_MIN };
    let election_timeout =
        election_timeout.max(diameter * if is_healthy || has_observers { 5 } else { 10 }).max(seconds(5.0 * scale.queueing_s));
    let is_as_deployed = election_timeout == timeouts.election;
    let heartbeat = if is_as_deployed { timeouts.heartbeat } else { space.heartbeat_interval(candidate, election_timeout) };
    let heartbeat = heartbeat.max(election_timeout / 50);
    // An observer tries a silent voter until the replica's liveness timeout, and the last attempt takes another election timeout.
    let detection_time = if has_observers { election_timeout * 5 + heartbeat * 32 } else { election_timeout * 2 };
    let warm_up = conditions.warm_up.min((diameter * 10).max(WARM_UP_MIN)).min(seconds(WARM_UP_OPERATIONS_MAX / scale.expected_rate));
    let warm_up = if conditions.warm_up.is_zero() { warm_up } else { warm_up.max(seconds(2.0 * scale.slowest_s)) };
    let duration_min_s =
        if conditions.answers_max == usize::MAX { 0.0 } else { (10.0 * scale.slowest_s).max(300.0 / scale.expected_rate.max(1e-3)) };
    let leader = match candidate.leader {
        Some(leader) if lost_replicas.contains(&leader) => Some(space.leader_after_loss(candidate, &conditions.lost)),
        leader => leader,
    };
    let outage = (!lost_replicas.is_empty()).then_some(LoadFault::Down { replicas: lost_replicas, from: Duration::ZERO, lasts: FOREVER });
    // A client stays with its replica, so a token never makes it wait.
    let (level, staleness_bound) = match workload.read_level() {
        Level::Strong => (Level::Strong, None),
        Level::Bounded(bound) => (Level::Eventual, Some(bound)),
        _ => (Level::Eventual, None),
    };
    let (conflicts, conflicting_clients) = if conditions.conflicts == workload.conflict_rate() {
        (workload.conflicts, workload.conflicting_clients)
    } else {
        (conditions.conflicts, 0.0)
    };
    let clients = |&(region, count, rate): &(usize, usize, Option<f64>)| Clients {
        rate,
        reads: conditions.reads,
        level,
        ..Clients::at(region, count)
    };
    Load {
        replicas: candidate.replicas.clone(),
        observers: members[candidate.replicas.len()..].to_vec(),
        quorums: candidate.custom_sizes(),
        quorums_by_region: candidate.quorum_rule() == Quorums::ByRegion,
        leader,
        ordering: if candidate.order == Order::Total { Ordering::Total } else { Ordering::PerKey },
        thrifty: space.volume.fanout() == Fanout::Thrifty,
        executes_everywhere: space.execution == Execution::Everywhere,
        clients: scale.clients.iter().map(clients).collect(),
        keys: scale.keys(space, conflicts),
        conflicting_clients,
        staleness_bound,
        value_bytes: scale.value_bytes,
        cost: scale.cost(),
        bandwidths: space.bandwidth_table.iter().map(|row| row.iter().map(|bits| scale.bandwidth(*bits)).collect()).collect(),
        faults: conditions.faults.iter().cloned().chain(outage).collect(),
        warm_up: if is_healthy { warm_up } else { warm_up + detection_time },
        lasts: conditions.lasts.max(seconds(duration_min_s)),
        answers_max: conditions.answers_max.max((4.0 * scale.slowest_s * scale.expected_rate) as usize),
        cycle_min: seconds(scale.cycle_min_s),
        outstanding_max: scale.outstanding_max,
        events_max: if has_observers && !is_healthy { 3 * EVENTS_MAX } else { EVENTS_MAX },
        batches_in_flight_max: Some(system.limits.batches_in_flight_max)
            .filter(|configured| *configured != Limits::default().batches_in_flight_max),
        election: election_timeout,
        heartbeat,
        jitter: (diameter / 20).min(Duration::from_millis(1)),
        seed,
        record: conditions.record,
        ..Load::new(candidate.strategy.0, space.places.round_trips.clone())
    }
}

/// Whether a candidate is simulated with a shorter election timeout than its own, and so with shorter pauses.
pub(crate) fn has_shortened_election(space: &SearchSpace<'_>, candidate: &Candidate) -> bool {
    space.own_timeouts(candidate).election > ELECTION_TIMEOUT_MAX
}

fn scale_workload(space: &SearchSpace<'_>, candidate: &Candidate, conditions: &Conditions) -> ScaledWorkload {
    ScaledWorkload::new(space, candidate, conditions.load, conditions.reads, &conditions.lost)
}

/// Weights the samples so that each region counts by its share and, in a closed loop, each of its clients equally.
fn weighted_samples(space: &SearchSpace<'_>, load: &Load, load_result: &LoadResult, probe_answers: &[Answer]) -> Vec<Sample> {
    // A unit is a client in a closed loop and a region in an open one: its region, its weight, and its number of replies.
    let (mut units, mut unit_of): (Vec<(usize, f64, usize)>, Vec<usize>) = Default::default();
    for clients in &load.clients {
        let share = space.clients.iter().find(|(region, _)| *region == clients.place).map_or(0.0, |(_, share)| *share);
        let count = if clients.rate.is_some() { 1 } else { clients.count };
        unit_of.extend((0..clients.count).map(|client| units.len() + client % count));
        units.extend(std::iter::repeat_n((clients.place, share / count as f64, 0), count));
    }
    load_result.answers.iter().for_each(|answer| units[unit_of[answer.client]].2 += 1);
    let Some(slowest_latency) = load_result.answers.iter().map(|answer| answer.took).max() else { return Vec::new() };
    let completed_samples = load_result.answers.iter().map(|answer| {
        let (region, weight, reply_count) = units[unit_of[answer.client]];
        Sample { latency_ms: to_ms(answer.took), weight: weight / reply_count as f64, place: region, is_read: answer.read }
    });
    let (latency_ms, is_read) = (to_ms(load_result.lasted.max(slowest_latency)), load.clients.iter().all(|clients| clients.reads >= 1.0));
    let starved_samples = units.iter().filter(|(.., reply_count)| *reply_count == 0).map(|&(region, weight, _)| Sample {
        latency_ms,
        weight,
        place: region,
        is_read,
    });
    let mut samples: Vec<Sample> = completed_samples.chain(starved_samples).collect();
    load.clients.iter().for_each(|clients| restore_read_share(&mut samples, clients, probe_answers));
    samples
}

/// Gives a region's reads and writes their configured shares of its weight. A write may take a hundred times as long as a read, so the
/// random mix of a short run would decide the mean. The operations of the region's probe count like average samples.
fn restore_read_share(samples: &mut Vec<Sample>, clients: &Clients, probe_answers: &[Answer]) {
    let place = clients.place;
    let weights: Vec<f64> = samples.iter().filter(|sample| sample.place == place).map(|sample| sample.weight).collect();
    let region_weight: f64 = weights.iter().sum();
    for answer in probe_answers.iter().filter(|answer| answer.place == place) {
        samples.push(Sample { latency_ms: to_ms(answer.took), weight: region_weight / weights.len() as f64, place, is_read: answer.read });
    }

    let weight_of = |is_read: bool| -> f64 {
        samples.iter().filter(|sample| (sample.place, sample.is_read) == (clients.place, is_read)).map(|sample| sample.weight).sum()
    };
    let (read_weight, write_weight) = (weight_of(true), weight_of(false));
    if read_weight > 0.0 && write_weight > 0.0 {
        for sample in samples.iter_mut().filter(|sample| sample.place == clients.place) {
            let factor = if sample.is_read { clients.reads / read_weight } else { (1.0 - clients.reads) / write_weight };
            sample.weight *= factor * region_weight;
        }
    }
}
