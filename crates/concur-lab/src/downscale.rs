//! Shrinks a workload to a size that simulates quickly, at the same utilisation.
//!
//! A run has about [`CONCURRENCY_MAX`] operations in flight at most, with values of at most [`VALUE_BYTES_MAX`]. Beyond that, one
//! simulated operation stands for a batch of real ones: it takes their processor time, disk time and bandwidth, and it conflicts if
//! any of them would. Time and memory then do not grow with the workload.

use crate::candidate::Candidate;
use crate::setting::Setting;
use concur_sim::load::Cost;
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
/// A lower rate is simulated at this one, so that a run has enough answers.
const RATE_MIN: f64 = 10.0;
/// The smallest share of the rate that a region gets, so that it has answers.
const RATE_SHARE_MIN: f64 = 0.01;

static MACHINE: LazyLock<Cost> = LazyLock::new(Cost::machine);

/// A workload as it is simulated.
#[derive(Debug)]
pub(crate) struct Downscale {
    /// How many real operations a simulated one stands for.
    pub(crate) factor: f64,
    /// How many real bytes a simulated byte of one operation stands for.
    pub(crate) value_factor: f64,
    pub(crate) value_bytes: usize,
    /// Each place with its number of clients and, in an open loop, its rate.
    pub(crate) clients: Vec<(usize, usize, Option<f64>)>,
    /// How many operations of one place may be unanswered in an open loop.
    pub(crate) outstanding_max: usize,
    /// The shortest time between two operations of a client in a closed loop.
    pub(crate) cycle_min_s: f64,
    /// An upper bound of the time that an operation spends in queues.
    pub(crate) queueing_s: f64,
    /// The latency of the slowest region, queues included.
    pub(crate) slowest_s: f64,
    /// The expected number of simulated operations per second.
    pub(crate) expected_rate: f64,
}

impl Downscale {
    /// Shrinks `load` times the setting's workload, without the clients of the `lost` regions.
    pub(crate) fn new(setting: &Setting<'_>, candidate: &Candidate, load: f64, reads: f64, lost: &[usize]) -> Self {
        let (workload, replicas) = (&setting.workload, candidate.replicas.len() as f64);
        let service_s = service_s(setting, candidate, reads);
        let present: Vec<(usize, f64)> = setting.clients.iter().copied().filter(|(place, _)| !lost.contains(place)).collect();
        let idle_s = |place: usize| {
            let write_ms = if reads < 1.0 { setting.write_ms(candidate, place, lost) } else { 0.0 };
            let read_ms = if reads > 0.0 { setting.read_ms(candidate, place, lost) } else { 0.0 };
            Some(write_ms.max(read_ms) / 1e3).filter(|seconds| seconds.is_finite()).unwrap_or(1.0) + MACHINE.sync as f64 / 1e9
        };
        let slowest_idle_s = present.iter().map(|(place, _)| idle_s(*place)).fold(1e-3, f64::max);

        let clients = workload.clients as f64 * if workload.rate.is_some() { 1.0 } else { load };
        let replicas_max = setting.counts.iter().copied().max().unwrap_or(3).max(3) as f64;
        let concurrency = (CONCURRENCY_MAX * 3.0 / replicas_max).max(CONCURRENCY_MIN);
        let count = |share: f64| (share * clients.min(concurrency)).round().max(1.0);
        // Far beyond capacity, a higher rate only fills the queues sooner.
        let rate = workload.rate.map(|rate| (rate * load).max(RATE_MIN.min(0.1 / service_s)).min(2.0 * replicas / service_s));
        let factor = (rate.map_or(clients, |rate| rate * slowest_idle_s) / concurrency).max(1.0);
        let outstanding_max = (setting.scenario.system.limits.pending_commands_max as f64 / factor).clamp(8.0, 4.0 * concurrency);
        let queued = match rate {
            Some(rate) if rate * service_s > 0.5 => outstanding_max * factor * replicas.min(present.len() as f64),
            Some(_) => factor,
            None => clients.max(1.0),
        };
        let queueing_s = queued * service_s;
        let is_light = queueing_s < slowest_idle_s / PACE_RATIO_MAX.1;
        let cycle_min_s = slowest_idle_s / if is_light { PACE_RATIO_MAX.0 } else { PACE_RATIO_MAX.1 };
        let closed_rate = |&(place, share): &(usize, f64)| count(share) / idle_s(place).max(cycle_min_s).max(queueing_s / replicas);
        let rate_shares: f64 = setting.clients.iter().map(|(_, share)| share.max(RATE_SHARE_MIN)).sum();
        let rate_of = |share: f64| rate.map(|rate| rate / factor * share.max(RATE_SHARE_MIN) / rate_shares);
        Self {
            factor,
            value_factor: (workload.value_bytes as f64 / VALUE_BYTES_MAX as f64).max(1.0),
            value_bytes: workload.value_bytes.min(VALUE_BYTES_MAX),
            clients: present.iter().map(|&(place, share)| (place, count(share) as usize, rate_of(share))).collect(),
            outstanding_max: outstanding_max as usize,
            cycle_min_s,
            queueing_s,
            slowest_s: slowest_idle_s + queueing_s,
            expected_rate: rate.map_or_else(|| present.iter().map(closed_rate).sum(), |rate| rate.min(1.0 / service_s) / factor),
        }
    }

    /// The cost of simulated work.
    pub(crate) fn cost(&self) -> Cost {
        let (operations, bytes) =
            (|ns: u64| (ns as f64 * self.factor) as u64, |ns: u64| (ns as f64 * self.factor * self.value_factor) as u64);
        let Cost { request, apply, kib, sync_kib, card_kib, .. } = *MACHINE;
        Cost {
            request: operations(request),
            apply: operations(apply),
            kib: bytes(kib),
            sync_kib: bytes(sync_kib),
            card_kib: bytes(card_kib),
            ..*MACHINE
        }
    }

    /// Converts a link's real bits per second to simulated bytes per second; 0 stays unlimited.
    pub(crate) fn bandwidth(&self, bits_per_second: u64) -> u64 {
        (bits_per_second as f64 / 8.0 / self.factor / self.value_factor).ceil() as u64
    }

    /// The share of simulated operations on the hot key.
    pub(crate) fn conflicts(&self, share: f64) -> f64 {
        1.0 - (1.0 - share.clamp(0.0, 1.0)).powf(self.factor)
    }
}

/// The time for which one operation occupies the scarcest resource, if one replica or one link carries them all. The capacity is between
/// its inverse and that times the number of replicas.
pub(crate) fn service_s(setting: &Setting<'_>, candidate: &Candidate, reads: f64) -> f64 {
    let bytes = setting.workload.value_bytes as f64 + OVERHEAD_BYTES;
    let transfer_s = |from: usize, to: usize| match setting.bandwidths[from][to] {
        0 => 0.0,
        bits_per_second => bytes * 8.0 / bits_per_second as f64,
    };
    let replicas = &candidate.replicas;
    let replication = replicas.iter().flat_map(|&from| replicas.iter().map(move |&to| transfer_s(from, to) * (1.0 - reads)));
    let access =
        setting.clients.iter().map(|&(place, share)| share * transfer_s(place, replicas[setting.nearest_replica(replicas, &[], place).1]));
    let copies_ns = bytes / 1024.0 * replicas.len() as f64 * (MACHINE.kib + MACHINE.sync_kib + MACHINE.card_kib) as f64;
    replication.chain(access).fold(((MACHINE.request + MACHINE.apply) as f64 + copies_ns) / 1e9, f64::max)
}
