//! Scales a workload down to a size that simulates quickly, at the same utilisation.
//!
//! A run has about [`CONCURRENCY_MAX`] operations in flight at most, with values of at most [`VALUE_BYTES_MAX`]. Beyond that, one simulated
//! operation stands for a batch of real ones: it takes their CPU time, disk time and bandwidth, and it conflicts if any of them would. Time
//! and memory then do not grow with the workload.
//!
//! Of a keyspace, the busiest node set is simulated. Its machines do their share of each batch, and its links carry the whole batch.

use crate::model::candidate::Candidate;
use crate::model::search_space::SearchSpace;
use concur_simulator::load::{Cost, Keys};
use std::sync::LazyLock;

/// The most operations in flight, with three replicas. With more, each operation takes more messages, so fewer are in flight, down to
/// [`CONCURRENCY_MIN`].
const CONCURRENCY_MAX: f64 = 64.0;
const CONCURRENCY_MIN: f64 = 20.0;
const VALUE_BYTES_MAX: usize = 2 << 10;
/// The bytes of a write besides its value.
const OVERHEAD_BYTES: f64 = 32.0;
/// In a closed loop, the most operations that any client sends while the slowest completes one: under a light load, and under a load that
/// queues. Pacing understates a latency by less than a sixteenth of the slowest region's.
const PACE_RATIO_MAX: (f64, f64) = (4.0, 16.0);
/// A lower rate is simulated at this one, so that a run has enough samples.
const RATE_MIN: f64 = 10.0;
/// The smallest share of the rate that a region gets, so that it has samples.
const RATE_SHARE_MIN: f64 = 0.01;

static MACHINE_COST: LazyLock<Cost> = LazyLock::new(Cost::machine);

/// A workload as it is simulated.
#[derive(Debug)]
pub(crate) struct ScaledWorkload {
    /// How many real operations a simulated one stands for.
    pub(crate) operation_factor: f64,
    /// How many of those the simulated machines serve.
    machine_factor: f64,
    /// How many real bytes a simulated byte of one operation stands for.
    pub(crate) value_factor: f64,
    pub(crate) value_bytes: usize,
    /// Each region with its number of clients and, in an open loop, its rate.
    pub(crate) clients: Vec<(usize, usize, Option<f64>)>,
    /// How many operations of one region may await a reply in an open loop.
    pub(crate) outstanding_max: usize,
    /// The shortest time between two operations of a client in a closed loop.
    pub(crate) cycle_min_s: f64,
    /// An upper bound of the time that an operation spends in queues.
    pub(crate) queueing_s: f64,
    /// Whether that time is negligible beside the network delay.
    pub(crate) is_light: bool,
    /// The latency of the slowest region, queues included.
    pub(crate) slowest_s: f64,
    /// The expected number of simulated operations per second.
    pub(crate) expected_rate: f64,
}

impl ScaledWorkload {
    /// Scales down `load_factor` times the namespace's workload, for a candidate that has lost its members in `lost_regions`.
    pub(crate) fn new(space: &SearchSpace<'_>, candidate: &Candidate, load_factor: f64, read_share: f64, lost_regions: &[usize]) -> Self {
        let (workload, replicas) = (&space.workload, candidate.replicas.len() as f64);
        let service_s = service_time_s(space, candidate, read_share);
        let idle_s = |region: usize| {
            let write_ms = if read_share < 1.0 { space.write_ms(candidate, region, lost_regions) } else { 0.0 };
            let read_ms = if read_share > 0.0 { space.read_ms(candidate, region, lost_regions) } else { 0.0 };
            Some(write_ms.max(read_ms) / 1e3).filter(|seconds| seconds.is_finite()).unwrap_or(1.0) + MACHINE_COST.sync as f64 / 1e9
        };
        let slowest_idle_s = space.clients.iter().map(|(region, _)| idle_s(*region)).fold(1e-3, f64::max);

        let clients = workload.clients as f64 * if workload.rate.is_some() { 1.0 } else { load_factor };
        let replicas_max = space.counts.iter().copied().max().unwrap_or(3).max(3) as f64;
        let concurrency = (CONCURRENCY_MAX * 3.0 / replicas_max).max(CONCURRENCY_MIN);
        let client_count = |share: f64| (share * clients.min(concurrency)).round().max(1.0);
        // Far beyond capacity, a higher rate only fills the queues sooner.
        let rate = workload.rate.map(|rate| (rate * load_factor).max(RATE_MIN.min(0.1 / service_s)).min(2.0 * replicas / service_s));
        let operation_factor = (rate.map_or(clients, |rate| rate * slowest_idle_s) / concurrency).max(1.0 / space.busiest_share());
        let machine_factor = operation_factor * space.busiest_share();
        let outstanding_max = (space.scenario.system.limits.pending_commands_max as f64 / machine_factor).clamp(8.0, 4.0 * concurrency);
        let queued_operations = match rate {
            Some(rate) if rate * service_s > 0.5 => outstanding_max * operation_factor * replicas.min(space.clients.len() as f64),
            Some(_) => operation_factor,
            None => clients.max(1.0),
        };
        let queueing_s = queued_operations * service_s;
        let is_light = queueing_s < slowest_idle_s / PACE_RATIO_MAX.1;
        let cycle_min_s = slowest_idle_s / if is_light { PACE_RATIO_MAX.0 } else { PACE_RATIO_MAX.1 };
        let closed_loop_rate =
            |&(region, share): &(usize, f64)| client_count(share) / idle_s(region).max(cycle_min_s).max(queueing_s / replicas);
        let rate_shares: f64 = space.clients.iter().map(|(_, share)| share.max(RATE_SHARE_MIN)).sum();
        let rate_of = |share: f64| rate.map(|rate| rate / operation_factor * share.max(RATE_SHARE_MIN) / rate_shares);
        Self {
            operation_factor,
            machine_factor,
            value_factor: (workload.value_bytes as f64 / VALUE_BYTES_MAX as f64).max(1.0),
            value_bytes: workload.value_bytes.min(VALUE_BYTES_MAX),
            clients: space.clients.iter().map(|&(region, share)| (region, client_count(share) as usize, rate_of(share))).collect(),
            outstanding_max: outstanding_max as usize,
            cycle_min_s,
            queueing_s,
            is_light,
            slowest_s: slowest_idle_s + queueing_s,
            expected_rate: rate
                .map_or_else(|| space.clients.iter().map(closed_loop_rate).sum(), |rate| rate.min(1.0 / service_s) / operation_factor),
        }
    }

    /// The cost of simulated work.
    pub(crate) fn cost(&self) -> Cost {
        let (operations, bytes) =
            (|ns: u64| (ns as f64 * self.machine_factor) as u64, |ns: u64| (ns as f64 * self.machine_factor * self.value_factor) as u64);
        let Cost { request, apply, kib, sync_kib, card_kib, .. } = *MACHINE_COST;
        Cost {
            request: operations(request),
            apply: operations(apply),
            kib: bytes(kib),
            sync_kib: bytes(sync_kib),
            card_kib: bytes(card_kib),
            ..*MACHINE_COST
        }
    }

    /// Converts a link's real bits per second to simulated bytes per second; 0 stays unlimited.
    pub(crate) fn bandwidth(&self, bits_per_second: u64) -> u64 {
        (bits_per_second as f64 / 8.0 / self.operation_factor / self.value_factor).ceil() as u64
    }

    /// The keys of simulated operations, with this conflict rate. A batch has many shared keys, so the hot key stands for them.
    pub(crate) fn keys(&self, space: &SearchSpace<'_>, conflict_rate: f64) -> Keys {
        let hot_per_million = |share: f64| ((1.0 - (1.0 - share.clamp(0.0, 1.0)).powf(self.operation_factor)) * 1e6).round() as u32;
        if self.operation_factor > 1.0 {
            let combined_rate = (conflict_rate.powi(2) + space.shared_key_conflicts.powi(2)).sqrt();
            return Keys { hot_per_million: hot_per_million(combined_rate), ..Keys::default() };
        }
        Keys { hot_per_million: hot_per_million(conflict_rate), shared: space.workload.shared_keys(), skew: space.workload.skew }
    }
}

/// The time for which one operation occupies the scarcest resource, if one replica or one link serves all operations. The capacity is
/// between its inverse and that times the number of replicas.
pub(crate) fn service_time_s(space: &SearchSpace<'_>, candidate: &Candidate, read_share: f64) -> f64 {
    let machine_s = machine_time_s(space, space.member_regions(candidate).len(), read_share) * space.busiest_share();
    machine_s.max(link_time_s(space, candidate, read_share))
}

/// The time for which one operation occupies the busiest link.
pub(crate) fn link_time_s(space: &SearchSpace<'_>, candidate: &Candidate, read_share: f64) -> f64 {
    let bytes = space.workload.value_bytes as f64 + OVERHEAD_BYTES;
    let transfer_s = |from: usize, to: usize| match space.bandwidth_table[from][to] {
        0 => 0.0,
        bits_per_second => bytes * 8.0 / bits_per_second as f64,
    };
    let replicas = &space.member_regions(candidate);
    let replication = replicas.iter().flat_map(|&from| replicas.iter().map(move |&to| transfer_s(from, to) * (1.0 - read_share)));
    let access =
        space.clients.iter().map(|&(region, share)| share * transfer_s(region, replicas[space.nearest_replica(replicas, &[], region).1]));
    replication.chain(access).fold(0.0, f64::max)
}

/// The time for which one operation occupies the machine that serves it.
pub(crate) fn machine_time_s(space: &SearchSpace<'_>, member_count: usize, read_share: f64) -> f64 {
    let bytes = space.workload.value_bytes as f64 + OVERHEAD_BYTES;
    let Cost { request, apply, kib, sync_kib, card_kib, .. } = *MACHINE_COST;
    let copies_ns = bytes / 1024.0 * member_count as f64 * (kib + card_kib) as f64;
    let storage_ns = (apply as f64 + bytes / 1024.0 * sync_kib as f64) * (1.0 - read_share);
    (request as f64 + copies_ns + storage_ns) / 1e9
}

/// That time if the clients use several replicas. These share the requests, but each stores every write.
pub(crate) fn shared_service_time_s(space: &SearchSpace<'_>, candidate: &Candidate) -> f64 {
    let used_replicas = candidate.replicas.len().min(space.clients.len()) as f64;
    service_time_s(space, candidate, space.workload.reads)
        - MACHINE_COST.request as f64 / 1e9 * space.busiest_share() * (1.0 - 1.0 / used_replicas)
}
