//! Generates an overload schedule from its seed.

use crate::kind::Ordering;
use crate::overload::schedule::{ClosedLoop, DISTURBANCE_START, Degradation, Flood, OverloadSchedule, Scope};
use crate::schedule::{NON_EXPIRING_SESSION_TTL, Options, Schedule};
use concur_base::{Rng, Strategy};
use concur_network::Fanout;
use std::time::Duration;

/// The rate of a link or a disk that is not the bottleneck.
const AMPLE_BYTES_PER_S: u64 = 125_000_000;
const MBIT_BYTES: u64 = 125_000;
const FLOOD_DURATION: Duration = Duration::from_secs(8);
/// The time within which a slow leader must have been replaced.
const SLOWNESS_DURATION: Duration = Duration::from_secs(30);
const CUT_DURATION: Duration = Duration::from_secs(12);
/// A follower looks for a relay only after two election timeouts, and a shorter lease expires meanwhile.
const CUT_LEASE_TTL: Duration = Duration::from_secs(5);
/// Other faults may prevent renewals for any length of time, so the lease then outlives the run and any clock jump.
const NON_EXPIRING_LEASE_TTL: Duration = Duration::from_secs(1_000_000);

impl OverloadSchedule {
    /// A group on a fast local network, with a node's default settings and without ordinary clients. The caller adds a flood or a
    /// degradation, which lasts for `duration`.
    pub fn new(strategy: Strategy, replicas: usize, duration: Duration, seed: u64) -> Self {
        let options = Options { replicas: Some(replicas), ordering: Some(Ordering::Total), faults: Vec::new(), ..Options::new(strategy) };
        Self::from_base(Schedule { clients: Vec::new(), ..Schedule::generate(&options, seed) }, duration)
    }

    /// Generates the schedule for `seed`. Two runs in five also have the faults of `options`. There is always one group.
    pub fn generate(options: &Options, seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x5eed_f100_d000);
        let faults = if rng.chance(400_000) { options.faults.clone() } else { Vec::new() };
        let replicas = options.replicas.unwrap_or([3, 3, 5][rng.below(3) as usize]);
        let base = Schedule::generate(&Options { replicas: Some(replicas), groups: 1, faults, ..options.clone() }, seed);
        let scope = if rng.chance(600_000) { Scope::Leader } else { Scope::All };
        let peer_count = replicas.max(2) as u64 - 1;
        let mut schedule;
        match rng.below(10) {
            _ if seed % 10 == 1 => {
                schedule = Self::from_base(base, FLOOD_DURATION);
                let period = Duration::from_millis(rng.between(20, 100));
                schedule.degradation = Some(Degradation::CpuQuota { scope: Scope::All, quota: period / 50 * peer_count as u32, period });
                let (client_count, value_bytes) = [(256, 256), (64, 2_000), (16, 20_000)][rng.below(3) as usize];
                schedule.closed_loop = Some(ClosedLoop::new(client_count, value_bytes));
            }
            0..=3 => {
                schedule = Self::from_base(base, FLOOD_DURATION);
                schedule.link_bytes_per_s = rng.between(10, 20) * MBIT_BYTES;
                schedule.add_flood(&mut rng, schedule.link_bytes_per_s / peer_count);
            }
            4 => {
                schedule = Self::from_base(base, FLOOD_DURATION);
                schedule.disk_bytes_per_s = rng.between(1_000_000, 2_000_000);
                schedule.add_flood(&mut rng, schedule.disk_bytes_per_s);
            }
            5 => {
                schedule = Self::from_base(base, SLOWNESS_DURATION);
                schedule.degradation = Some(Degradation::SlowSyncs { scope, latency: Duration::from_millis(rng.between(100, 250)) });
            }
            6 => {
                schedule = Self::from_base(base, SLOWNESS_DURATION);
                let bytes_per_s = rng.between(2, 3) * MBIT_BYTES * peer_count;
                schedule.degradation = Some(Degradation::SlowLinks { scope, bytes_per_s });
                // Small writes fit a slow link, so only a flood reveals it.
                let write_count = (bytes_per_s / peer_count * 3 / 2 * SLOWNESS_DURATION.as_secs() / 4_000) as u32;
                schedule.flood = Some(Flood { write_count, value_bytes: 4_000, ..generate_flood(&mut rng) });
            }
            _ => {
                schedule = Self::from_base(base, CUT_DURATION);
                schedule.degradation = Some(Degradation::CutFromLeader);
                schedule.lease_ttl = schedule.lease_ttl.max(CUT_LEASE_TTL);
                // With little retention, the follower needs a snapshot before it can use a feed.
                let retained_bytes = [512, 4_096, 8 << 20][rng.below(3) as usize];
                (schedule.base.tuning.retained_bytes_max, schedule.base.tuning.feed_bytes_max) = (retained_bytes, retained_bytes);
            }
        }
        if !schedule.has_other_faults() && rng.chance(300_000) {
            schedule.set_one_way_delay(Duration::from_millis(rng.between(2, 10)));
        }
        schedule
    }

    /// Sets the delay of every link.
    pub fn set_one_way_delay(&mut self, delay: Duration) {
        self.base.network.one_way.iter_mut().flatten().for_each(|one_way| *one_way = delay);
    }

    /// Gives an ordinary schedule a node's settings, for which the replica's thresholds are chosen.
    fn from_base(mut base: Schedule, duration: Duration) -> Self {
        stretch(&mut base, DISTURBANCE_START + duration);
        let tuning = &mut base.tuning;
        let (election, generated_election) = (Duration::from_secs(1), tuning.election);
        let in_new_elections = |duration: Duration| scale(duration, election, generated_election);
        tuning.absence_max = tuning.absence_max.map(|timeout| if timeout == Duration::MAX { timeout } else { in_new_elections(timeout) });
        (tuning.lead_calm, tuning.session_ttl) = (in_new_elections(tuning.lead_calm), NON_EXPIRING_SESSION_TTL);
        (tuning.heartbeat, tuning.election, tuning.batch_spacing) = (election / 10, election, Duration::from_millis(5));
        (tuning.window_max, tuning.batches_in_flight_max, tuning.batch_commands_max) = (1_024, 64, 4_096);
        (tuning.message_bytes_max, tuning.transfer_bytes_max) = (4 << 20, 1 << 20);
        (tuning.retained_bytes_max, tuning.feed_bytes_max, tuning.close_instances_max) = (8 << 20, 8 << 20, 1_024);
        (tuning.checkpoint_bytes, tuning.segment_bytes) = (64 << 20, 2 << 20);
        base.keys = base.keys.max(2);
        let mut schedule = Self {
            base,
            link_bytes_per_s: AMPLE_BYTES_PER_S,
            disk_bytes_per_s: AMPLE_BYTES_PER_S,
            batch_bytes_max: 1 << 20,
            lease_ttl: NON_EXPIRING_LEASE_TTL,
            flood: None,
            closed_loop: None,
            degradation: None,
        };
        if !schedule.has_other_faults() {
            // Like TCP, the links neither lose nor reorder messages.
            let base = &mut schedule.base;
            (base.network.jitter, base.network.loss_per_million) = (Duration::ZERO, 0);
            (base.sizes, base.tuning.volume, base.operated) = (None, Fanout::Broadcast, false);
            base.tuning.lead.clear();
            schedule.lease_ttl = Duration::from_secs(2);
            schedule.set_one_way_delay(Duration::from_micros(250));
        }
        schedule
    }

    /// Adds a flood of three to five times this rate, before retries.
    fn add_flood(&mut self, rng: &mut Rng, capacity_bytes_per_s: u64) {
        let flood = generate_flood(rng);
        let offered_bytes = capacity_bytes_per_s * rng.between(3, 5) * self.disturbance_duration().as_secs();
        self.flood = Some(Flood { write_count: (offered_bytes / flood.value_bytes as u64) as u32, ..flood });
    }
}

/// Generates a flood without writes.
fn generate_flood(rng: &mut Rng) -> Flood {
    Flood {
        write_count: 0,
        value_bytes: rng.between(4_000, 16_000) as usize,
        timeout: Duration::from_millis(rng.between(1_000, 3_000)),
        attempts_max: rng.between(1, 3) as u32,
        client_count: rng.between(4, 64) as u32,
        reaches_all_members: rng.chance(500_000),
    }
}

/// Stretches the faults, the planned changes and the clients' think times, so that they end at `end`.
fn stretch(base: &mut Schedule, end: Duration) {
    let generated_end = std::mem::replace(&mut base.healed, end);
    let episode_times = base.episodes.iter_mut().flat_map(|episode| [&mut episode.start, &mut episode.lasts]);
    let change_times = base.wishes.iter_mut().map(|change| &mut change.at);
    let think_times = base.clients.iter_mut().flat_map(|client| &mut client.operations).map(|operation| &mut operation.think);
    episode_times.chain(change_times).chain(think_times).for_each(|time| *time = scale(*time, end, generated_end));
}

fn scale(duration: Duration, numerator: Duration, denominator: Duration) -> Duration {
    Duration::from_nanos((duration.as_nanos() * numerator.as_nanos() / denominator.as_nanos()) as u64)
}
