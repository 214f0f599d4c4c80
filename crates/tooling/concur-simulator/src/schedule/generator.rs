//! Generates a schedule from its seed. Optional features have RNGs of their own, so that adding one does not change the other random
//! choices.

use crate::fault::{Episode, Fault, is_targeted};
use crate::kind::{GeneratedOperation, Kind, OperationMix, Ordering, StoreKind};
use crate::plan::Plan;
use crate::schedule::{
    Client, Group, NON_EXPIRING_SESSION_TTL, Network, Operation, OperationKind, Options, Schedule, Tuning, accepts_custom_quorums,
};
use crate::simulator::Simulator;
use concur_base::{Family, Phase, Pieces, ReplicaId, ReplicaSet, Rng, Strategy};
use concur_decision::DecisionMaking;
use concur_network::Fanout;
use std::time::Duration;

impl Simulator<'_> {
    /// Like [`Schedule::generate`], with the operations of this simulator's kind of state machine.
    pub fn generate(&self, options: &Options, seed: u64) -> Schedule {
        Schedule::generate_for_kind(self.kind, options, seed)
    }
}

impl Schedule {
    /// Generates the schedule for `seed`.
    pub fn generate(options: &Options, seed: u64) -> Self {
        Simulator::STORE.generate(options, seed)
    }

    fn generate_for_kind(kind: &dyn Kind, options: &Options, seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x5eed_0000_c0de);
        let replica_count = options.replicas.unwrap_or_else(|| [3, 3, 3, 4, 5, 5, 5, 6, 7][rng.below(9) as usize]);
        let random_ordering = if rng.chance(500_000) { Ordering::Total } else { Ordering::PerKey };
        let random_ordering = if options.strategy.traits.has_leader && rng.chance(700_000) { Ordering::Total } else { random_ordering };
        let ordering = options.ordering.unwrap_or(random_ordering);
        let is_wan = rng.chance(250_000);
        let mut network = Network::generate(&mut rng, replica_count, is_wan);
        let mut tuning = Tuning::generate(&mut rng, is_wan);
        let key_count = rng.between(1, 8) as u8;
        let faults_end_at = tuning.election * rng.between(5, 9) as u32 + Duration::from_millis(500);
        // Reconfiguration faults have their own RNG, so disabling them does not change the seed's other random choices.
        let (epoch_faults, other_faults): (Vec<Fault>, Vec<Fault>) = options.faults.iter().partition(|fault| fault.is_of_epochs());
        let (separate_faults, other_faults): (Vec<Fault>, Vec<Fault>) =
            other_faults.into_iter().partition(|fault| fault.has_separate_rng());
        let mut epoch_rng = Rng::new(seed ^ 0x5eed_e70c_0000);
        let mut plan = Plan::generate(&mut epoch_rng, &epoch_faults, replica_count, faults_end_at);
        let faults_end_at = plan.extend_run(faults_end_at);
        let mut episodes = generate_episodes(&mut rng, &other_faults, replica_count, faults_end_at);
        generate_disk_losses(&mut epoch_rng, &mut episodes, &epoch_faults, replica_count, faults_end_at);
        let (individual_faults, separate_faults): (Vec<Fault>, Vec<Fault>) =
            separate_faults.into_iter().partition(|fault| fault.has_dedicated_rng());
        let (file_faults, separate_faults): (Vec<Fault>, Vec<Fault>) = separate_faults.into_iter().partition(|fault| fault.is_file_loss());
        let (silent_faults, separate_faults): (Vec<Fault>, Vec<Fault>) =
            separate_faults.into_iter().partition(|fault| fault.is_silent_write_fault());
        generate_rare_faults(
            &mut Rng::new(seed ^ 0x5eed_11e5_0000),
            &mut episodes,
            (&silent_faults, 120_000),
            replica_count,
            faults_end_at,
        );
        generate_rare_faults(
            &mut Rng::new(seed ^ 0x5eed_5a7e_4000),
            &mut episodes,
            (&separate_faults, 30_000),
            replica_count,
            faults_end_at,
        );
        generate_rare_faults(&mut Rng::new(seed ^ 0x5eed_f11e_5000), &mut episodes, (&file_faults, 90_000), replica_count, faults_end_at);
        for (index, fault) in (1..).zip(individual_faults) {
            generate_rare_faults(
                &mut Rng::new(seed ^ 0x5eed_a10e_0000 ^ index),
                &mut episodes,
                (&[fault], 60_000),
                replica_count,
                faults_end_at,
            );
        }
        let faults_end_at = prolong_chase(&mut episodes, faults_end_at);
        let mut clients = generate_clients(kind, &mut rng, &tuning, replica_count, key_count, faults_end_at, (3, 9, 200));
        // Other kinds are promised shorter values.
        if kind.name() == StoreKind.name() && !options.faults.is_empty() {
            generate_large_values(&mut Rng::new(seed ^ 0x5eed_1a26_e000), &mut clients, &tuning);
        }
        network.add_spare_links(&mut epoch_rng, replica_count + plan.spare_count, is_wan);
        tuning.generate_membership_settings(&mut epoch_rng, &episodes);
        tuning.generate_session_ttl(&mut Rng::new(seed ^ 0x5eed_5e55_1000));
        if !options.faults.is_empty() {
            tuning.generate_preferred_leaders(&mut Rng::new(seed ^ 0x5eed_1ead_2000), replica_count);
        }
        tuning.generate_pipelining(&mut Rng::new(seed ^ 0x5eed_5bac_1000));
        let (strategy, strategies) = (generate_variant(options, seed), options.strategies);
        let (spares, planned_changes, has_operator) = (plan.spare_count, plan.changes, !epoch_faults.is_empty());
        tuning.absence_max = tuning.absence_max.filter(|_| has_operator);
        let crashes_during_reconfig = has_operator && epoch_rng.chance(400_000);
        let names_incarnations = epoch_rng.chance(300_000);
        let sizes = generate_quorum_sizes(&mut Rng::new(seed ^ 0x5eed_512e_5000), &strategy, replica_count);
        let delays_until_restart = options.faults.contains(&Fault::Stale) && Rng::new(seed ^ 0x5eed_1a7e_3000).chance(400_000);
        let mut schedule = Self {
            seed,
            strategy,
            strategies,
            replicas: replica_count,
            spares,
            sizes,
            ordering,
            tuning,
            network,
            keys: key_count,
            clients,
            episodes,
            wishes: planned_changes,
            operated: has_operator,
            named: names_incarnations,
            harassed: crashes_during_reconfig,
            late: delays_until_restart,
            healed: faults_end_at,
            others: Vec::new(),
        };
        schedule.harassed |= has_operator && schedule.draws_ambushes();
        if schedule.has_local_reads() {
            schedule.aim_at_local_reads(&options.faults);
        }
        (1..options.groups).for_each(|index| schedule.add_group(kind, index, &epoch_faults, is_wan));
        schedule
    }

    /// Adds an independently generated group on the same machines. Most groups are busy; some are nearly idle while the shared log grows.
    fn add_group(&mut self, kind: &dyn Kind, index: usize, epoch_faults: &[Fault], is_wan: bool) {
        let mut rng = Rng::new(self.seed ^ 0x5eed_9e09_0000 ^ index as u64);
        let registry = concur_decision::registry();
        let strategy = registry[rng.below(registry.len() as u64) as usize];
        let ordering = if rng.chance(500_000) { Ordering::Total } else { Ordering::PerKey };
        let key_count = rng.between(1, 8) as u8;
        let client_bounds = if rng.chance(400_000) { (1, 1, 8) } else { (2, 4, 80) };
        let clients = generate_clients(kind, &mut rng, &self.tuning, self.replicas, key_count, self.healed, client_bounds);
        // Disks are lost only while no group is about to reconfigure, so in most runs only one group reconfigures.
        let epoch_faults = if rng.chance(250_000) { epoch_faults } else { &[] };
        let Plan { changes, spare_count } = Plan::generate(&mut rng, epoch_faults, self.replicas, self.healed);
        self.spares = self.spares.max(spare_count);
        self.network.add_spare_links(&mut rng, self.machine_count(), is_wan);
        let sizes = generate_quorum_sizes(&mut rng, &strategy, self.replicas);
        self.others.push(Group { strategy, sizes, ordering, keys: key_count, clients, wishes: changes, named: rng.chance(300_000) });
    }
}

impl Network {
    fn generate(rng: &mut Rng, replica_count: usize, is_wan: bool) -> Self {
        let micros = |rng: &mut Rng| if is_wan { rng.between(4_000, 40_000) } else { rng.between(50, 2_000) };
        let mut one_way = vec![vec![Duration::ZERO; replica_count]; replica_count];
        for (a, b) in (0..replica_count).flat_map(|a| (0..a).map(move |b| (a, b))) {
            let delay = Duration::from_micros(micros(rng));
            one_way[a][b] = delay;
            one_way[b][a] = delay;
        }
        Self {
            one_way,
            jitter: Duration::from_micros(rng.between(0, 1_000)),
            loss_per_million: if rng.chance(500_000) { 0 } else { rng.between(0, 5_000) as u32 },
            client: Duration::from_micros(rng.between(10, 1_000)),
        }
    }
}

impl Network {
    /// Generates the links to and from spare machines.
    fn add_spare_links(&mut self, rng: &mut Rng, machines: usize, is_wan: bool) {
        let previous_count = self.one_way.len();
        self.one_way.iter_mut().for_each(|row| row.resize(machines, Duration::ZERO));
        self.one_way.resize(machines, vec![Duration::ZERO; machines]);
        for (a, b) in (previous_count..machines).flat_map(|a| (0..a).map(move |b| (a, b))) {
            let delay = Duration::from_micros(if is_wan { rng.between(4_000, 40_000) } else { rng.between(50, 2_000) });
            self.one_way[a][b] = delay;
            self.one_way[b][a] = delay;
        }
    }
}

impl Tuning {
    /// Generates the settings that matter only with membership changes. Unreachable voters are demoted only in runs without disk loss, so that
    /// enough members keep the decided entries.
    fn generate_membership_settings(&mut self, rng: &mut Rng, episodes: &[Episode]) {
        self.feed_bytes_max = [512, 4_096, 65_536, 1 << 20][rng.below(4) as usize];
        self.close_instances_max = [16, 256, 1_024][rng.below(3) as usize];
        let absence_timeout = self.election * rng.between(4, 10) as u32;
        let demotes_absent = rng.chance(300_000) && !episodes.iter().any(|episode| episode.fault.loses_disk());
        self.absence_max = Some(if demotes_absent { absence_timeout } else { Duration::MAX });
    }

    /// Enables session expiry in some runs. An active client usually keeps its session, as long as it reaches a node and the wall clocks
    /// agree.
    fn generate_session_ttl(&mut self, rng: &mut Rng) {
        if rng.chance(400_000) {
            self.session_ttl = self.election * rng.between(3, 12) as u32;
        }
    }

    /// Makes one or two initial members preferred leaders in some runs.
    fn generate_preferred_leaders(&mut self, rng: &mut Rng, replica_count: usize) {
        if rng.chance(300_000) {
            let first = rng.below(replica_count as u64) as usize;
            let preferred_machines = [first, (first + 1) % replica_count];
            self.lead = preferred_machines.iter().take(rng.between(1, 2) as usize).copied().collect();
            self.lead_calm = self.election * rng.between(1, 6) as u32 / 2;
        }
    }

    /// Generates the batch spacing and the clients' pipelining depth.
    fn generate_pipelining(&mut self, rng: &mut Rng) {
        self.batch_spacing = Duration::from_millis([0, 0, 1, 5][rng.below(4) as usize]);
        self.unawaited_max = [0, 2, 5][rng.below(3) as usize];
    }

    fn generate(rng: &mut Rng, is_wan: bool) -> Self {
        let election = Duration::from_millis(if is_wan { rng.between(600, 1_200) } else { rng.between(150, 600) });
        let micros = Duration::from_micros;
        let sync_min = rng.between(20, 500);
        let engine_min = rng.between(100, 20_000);
        Self {
            heartbeat: election / [3, 3, 4, 6][rng.below(4) as usize],
            election,
            window_max: [4, 16, 64, 256][rng.below(4) as usize],
            // The smallest size fits one short command and nothing else.
            message_bytes_max: [192, 4_096, 8_192, 65_536][rng.below(4) as usize],
            retained_bytes_max: [0, 512, 4_096, 65_536][rng.below(4) as usize],
            batches_in_flight_max: [1, 1, 2, 8][rng.below(4) as usize],
            batch_spacing: Duration::ZERO,
            unawaited_max: 0,
            batch_commands_max: [1, 4, 4_096][rng.below(3) as usize],
            transfer_bytes_max: [256, 4_096, 262_144][rng.below(3) as usize],
            volume: if rng.chance(750_000) { Fanout::Broadcast } else { Fanout::Thrifty },
            feed_bytes_max: 4_096,
            close_instances_max: 1_024,
            absence_max: None,
            session_ttl: NON_EXPIRING_SESSION_TTL,
            lead: Vec::new(),
            lead_calm: election,
            checkpoint_bytes: [32_768, 131_072, 524_288][rng.below(3) as usize],
            segment_bytes: [16_384, 32_768, 65_536][rng.below(3) as usize],
            step_max: micros([0, 20, 200][rng.below(3) as usize]),
            sync: (micros(sync_min), micros(sync_min * 3)),
            engine: (micros(engine_min), micros(engine_min * 4)),
        }
    }
}

/// Generates custom quorum sizes for some runs; the quorums intersect where they must.
pub(crate) fn generate_quorum_sizes(rng: &mut Rng, strategy: &Strategy, replica_count: usize) -> Option<(u64, u64, u64)> {
    if !accepts_custom_quorums(strategy) || !rng.chance(200_000) {
        return None;
    }
    let default_quorums = (strategy.quorums)(ReplicaSet::first(replica_count));
    let voter_count = replica_count as u64;
    let prepare_min = if strategy.prepares_meet { voter_count / 2 + 1 } else { 1 };
    let prepare = rng.between(prepare_min, voter_count);
    // A recovering replica must reach enough voters of a fast round to tell which value it may have chosen.
    let is_optimistic = strategy.traits.family == Family::Optimistic;
    let accept_min = if is_optimistic { default_quorums.size(Phase::Accept) as u64 } else { 1 };
    let accept = rng.between(accept_min.max(voter_count + 1 - prepare), voter_count);
    let fast = rng.between(default_quorums.size(Phase::Fast) as u64, voter_count);
    Some((prepare, accept, fast))
}

/// The initial strategy. If the run may switch strategies, it often begins with the protocol's variant with direct votes.
fn generate_variant(options: &Options, seed: u64) -> Strategy {
    let is_drawn = options.faults.contains(&Fault::Switch) && Rng::new(seed ^ 0x5eed_d12e_c700).chance(400_000);
    let variant = DecisionMaking(options.strategy).with_direct_votes().filter(|_| is_drawn);
    // The options may have their own implementation under a registered name.
    variant.map_or(options.strategy, |variant| Strategy { traits: variant.0.traits, ..options.strategy })
}

/// Generates `clients_min` to `clients_max` clients, with at least `operations_min` operations in total.
fn generate_clients(
    kind: &dyn Kind,
    rng: &mut Rng,
    tuning: &Tuning,
    replica_count: usize,
    key_count: u8,
    faults_end_at: Duration,
    (clients_min, clients_max, operations_min): (u64, u64, u64),
) -> Vec<Client> {
    let count = rng.between(clients_min, clients_max);
    let operations_per_client = operations_min.div_ceil(count) + rng.below(8);
    let write_percent = rng.between(30, 80);
    // With mostly long values, a replica's backlog does not fit into one message. A snapshot should still fit into a few dozen.
    let long_values_per_million = match tuning {
        Tuning { message_bytes_max: ..4_096, .. } => 0,
        Tuning { transfer_bytes_max: 4_096.., .. } if rng.chance(250_000) => 700_000,
        _ => 100_000,
    };
    let mix = OperationMix { key_count, write_percent, long_values_per_million };
    let think_max = 2 * faults_end_at.as_micros() as u64 * 8 / 10 / operations_per_client;
    let client = |rng: &mut Rng, index: u64| {
        let operation = |rng: &mut Rng, number: u64| {
            let GeneratedOperation { kind: operation_kind, key, padding } = kind.generate_operation(rng, &mix);
            Operation { number: number as u32, act: operation_kind, key, think: Duration::from_micros(rng.below(think_max)), padding }
        };
        let home = ReplicaId((index % replica_count as u64) as u8);
        let (switches_node, has_session) = (rng.chance(400_000), rng.chance(600_000));
        Client {
            home,
            moves: switches_node,
            session: has_session,
            operations: (0..operations_per_client).map(|number| operation(rng, number)).collect(),
        }
    };
    (0..count).map(|index| client(rng, index)).collect()
}

/// Makes some values large enough to travel as shared pieces, in most runs whose messages and snapshot chunks have room for them.
fn generate_large_values(rng: &mut Rng, clients: &mut [Client], tuning: &Tuning) {
    let has_room = tuning.message_bytes_max >= 4 * Pieces::SHARED_BYTES_MIN && tuning.transfer_bytes_max >= 4_096;
    if !has_room || !rng.chance(750_000) {
        return;
    }
    let puts = clients.iter_mut().flat_map(|client| &mut client.operations).filter(|operation| operation.act == OperationKind::Put);
    for put in puts {
        if rng.chance(200_000) {
            put.padding = Pieces::SHARED_BYTES_MIN as u16 + rng.below(1_000) as u16;
        }
    }
}

/// Generates overlapping episodes of at least three kinds, if that many are enabled. At most one node's log is corrupted, so that permanent
/// damage is limited to a minority.
fn generate_episodes(rng: &mut Rng, faults: &[Fault], replica_count: usize, faults_end_at: Duration) -> Vec<Episode> {
    let mut remaining = faults.to_vec();
    let kinds = rng.between(3, 6).min(remaining.len() as u64);
    let mut kinds: Vec<Fault> = (0..kinds).map(|_| remaining.swap_remove(rng.below(remaining.len() as u64) as usize)).collect();
    // The chase causes the rarest situations, so many runs get it in addition.
    let adds_chase = remaining.contains(&Fault::Chase) && rng.chance(300_000);
    kinds.extend(adds_chase.then_some(Fault::Chase));
    let mut episodes = Vec::new();
    for fault in kinds {
        let episode_count = if matches!(fault, Fault::FlippedByte | Fault::Chase) { 1 } else { rng.between(1, 3) };
        for _ in 0..episode_count {
            episodes.push(generate_episode(rng, fault, replica_count, faults_end_at));
        }
    }
    episodes.sort_by_key(|episode| episode.start);
    episodes
}

/// Generates episodes in which a disk is lost or replaced by an old copy.
fn generate_disk_losses(rng: &mut Rng, episodes: &mut Vec<Episode>, faults: &[Fault], replica_count: usize, faults_end_at: Duration) {
    for (fault, per_million) in [(Fault::LostDisk, 200_000), (Fault::OldCopy, 120_000)] {
        if faults.contains(&fault) && rng.chance(per_million) {
            for _ in 0..rng.between(1, 2) {
                let mut episode = generate_episode(rng, fault, replica_count, faults_end_at);
                // A targeted loss needs time before and after it.
                if fault == Fault::LostDisk && is_targeted(&episode) {
                    episode.lasts = (faults_end_at / 2).min(faults_end_at - episode.start);
                }
                episodes.push(episode);
            }
        }
    }
    episodes.sort_by_key(|episode| episode.start);
}

/// Generates rare faults, at most one of each kind in a run, each with the probability `per_million`.
fn generate_rare_faults(
    rng: &mut Rng,
    episodes: &mut Vec<Episode>,
    (faults, per_million): (&[Fault], u32),
    replica_count: usize,
    faults_end_at: Duration,
) {
    for &fault in faults {
        if rng.chance(per_million) {
            episodes.push(generate_episode(rng, fault, replica_count, faults_end_at));
        }
    }
    episodes.sort_by_key(|episode| episode.start);
}

/// Striking one leader after another takes time, so a chase outlasts all other episodes.
fn prolong_chase(episodes: &mut [Episode], faults_end_at: Duration) -> Duration {
    let Some(adds_chase) = episodes.iter_mut().find(|episode| episode.fault == Fault::Chase) else { return faults_end_at };
    adds_chase.lasts = faults_end_at * 3 - adds_chase.start;
    faults_end_at * 3
}

pub(super) fn generate_episode(rng: &mut Rng, fault: Fault, replica_count: usize, faults_end_at: Duration) -> Episode {
    let total_us = faults_end_at.as_micros() as u64;
    let start_us = rng.between(total_us / 20, total_us * 8 / 10);
    let duration_us = rng.between(total_us / 50, total_us / 3).min(total_us - start_us);
    let single_node = ReplicaSet::one(ReplicaId(rng.below(replica_count as u64) as u8));
    let subset: ReplicaSet = (0..replica_count as u8).map(ReplicaId).filter(|_| rng.chance(500_000)).collect();
    let subset = if subset.is_empty() || subset.len() == replica_count { single_node } else { subset };
    let nodes = match fault {
        Fault::PowerLossAll => ReplicaSet::first(replica_count),
        Fault::Split | Fault::OneWay | Fault::Flap | Fault::ClientSplit | Fault::PowerLossSome => subset,
        Fault::Suspicion | Fault::MixedVersions => subset,
        Fault::Loss | Fault::Duplicate | Fault::Reorder | Fault::Delay | Fault::Stale | Fault::ClockJump | Fault::Drift => {
            if rng.chance(500_000) { ReplicaSet::first(replica_count) } else { subset }
        }
        _ => single_node,
    };
    let strength = rng.between(1, 100) as u32;
    Episode { fault, start: Duration::from_micros(start_us), lasts: Duration::from_micros(duration_us), nodes, strength }
}
