//! A run as plain data: the system, its environment, the clients' operations, and the faults with their times.
//!
//! A [`Schedule`] is derived from a seed alone. It can be printed, and reduced by hand or by [`shrink`](crate::shrink()), because every
//! episode, client and operation is independent of the others. Two runs of one schedule are identical. The run's own randomness, such as
//! jitter and the sectors that survive a power loss, also comes from the seed.

mod generator;
mod local_reads;
mod variations;

pub(crate) use generator::generate_quorum_sizes;
pub use local_reads::seed_has_local_reads;

use crate::fault::{Episode, Fault};
use crate::plan::PlannedChange;
use crate::store::Ordering;
use concur_base::{Level, Protocol, ReplicaId, ReplicaSet, Rng, Strategy};
use concur_network::Fanout;
use concur_peers::{FEATURE_LEVEL, OPERATOR_CHANGE_LEVEL, REGION_QUORUM_LEVEL};
use std::fmt;
use std::time::Duration;

/// The fixed parameters of a schedule; all others are generated from the seed.
#[derive(Debug, Clone)]
pub struct Options {
    /// The protocol.
    pub strategy: Strategy,
    /// The number of replicas; `None` picks 3 to 7 at random.
    pub replicas: Option<usize>,
    /// The ordering of the store's writes; `None` picks one at random.
    pub ordering: Option<Ordering>,
    /// The number of groups on the machines. These options describe the first; the others are generated and use registered protocols.
    pub groups: usize,
    /// The enabled kinds of fault.
    pub faults: Vec<Fault>,
    /// Resolves the protocol names that an epoch may use. If it resolves `strategy`, the group also switches to other protocols and back.
    pub strategies: fn(&str) -> Option<Strategy>,
}

impl Options {
    /// Options that leave every parameter to the seed and enable every fault.
    pub fn new(strategy: Strategy) -> Self {
        Self { strategy, replicas: None, ordering: None, groups: 1, faults: Fault::ALL.to_vec(), strategies: concur_decision::find }
    }

    /// Like [`new`](Self::new), for a protocol that need not be registered.
    pub fn of<P: Protocol>() -> Self {
        Self { strategies: find_including::<P>, ..Self::new(Strategy::of::<P>()) }
    }

    /// Parses an ordering: `total` or `per-key`.
    pub fn parse_ordering(word: &str) -> Option<Ordering> {
        match word {
            "total" => Some(Ordering::Total),
            "per-key" => Some(Ordering::PerKey),
            _ => None,
        }
    }
}

/// The protocol of that name: `P`, or a registered one.
fn find_including<P: Protocol>(name: &str) -> Option<Strategy> {
    Some(Strategy::of::<P>()).filter(|strategy| strategy.traits.name == name).or_else(|| concur_decision::find(name))
}

/// One run, as data.
#[derive(Debug, Clone)]
pub struct Schedule {
    /// The seed of the schedule, and of the run's own randomness.
    pub seed: u64,
    /// The protocol.
    pub strategy: Strategy,
    /// Resolves the protocol names that an epoch may use.
    pub strategies: fn(&str) -> Option<Strategy>,
    /// The number of initial replicas.
    pub replicas: usize,
    /// How many spare machines an operator can add.
    pub spares: usize,
    /// The initial quorum sizes for phase 1, phase 2 and a fast round; `None` means the protocol's own.
    pub sizes: Option<(u64, u64, u64)>,
    /// The ordering of the store's writes.
    pub ordering: Ordering,
    /// The replicas' settings.
    pub tuning: Tuning,
    /// The network's delays and loss.
    pub network: Network,
    /// How many keys clients use.
    pub keys: u8,
    /// The clients and their operations.
    pub clients: Vec<Client>,
    /// The fault episodes.
    pub episodes: Vec<Episode>,
    /// The planned changes of membership and strategy.
    pub wishes: Vec<PlannedChange>,
    /// Whether an operator maintains the members: it rebuilds those whose disks were lost, and retires removed ones.
    pub operated: bool,
    /// Whether the initial configuration names the incarnations of its members' disks.
    pub named: bool,
    /// Whether a node is likely to crash when it changes epoch, or sends or installs a snapshot.
    pub harassed: bool,
    /// Whether many messages to a node that is down arrive once it has started again.
    pub late: bool,
    /// When all faults are healed.
    pub healed: Duration,
    /// The additional groups on the same machines.
    pub others: Vec<Group>,
}

/// One group of a run: its protocol, its clients and its planned changes.
#[derive(Debug, Clone)]
pub struct Group {
    /// The initial protocol.
    pub strategy: Strategy,
    /// The initial quorum sizes for phase 1, phase 2 and a fast round; `None` means the protocol's own.
    pub sizes: Option<(u64, u64, u64)>,
    /// The ordering of its store's writes.
    pub ordering: Ordering,
    /// How many keys its clients use.
    pub keys: u8,
    /// The clients and their operations.
    pub clients: Vec<Client>,
    /// The planned changes of membership and strategy.
    pub wishes: Vec<PlannedChange>,
    /// Whether its initial configuration names the incarnations of its members' disks.
    pub named: bool,
}

/// The replica settings and machine timings of a run.
#[derive(Debug, Clone)]
pub struct Tuning {
    /// The heartbeat interval.
    pub heartbeat: Duration,
    /// The election timeout.
    pub election: Duration,
    /// [`concur_base::Config::window_max`].
    pub window_max: usize,
    /// [`concur_base::Config::message_bytes_max`].
    pub message_bytes_max: usize,
    /// [`concur_base::Config::retained_bytes_max`].
    pub retained_bytes_max: usize,
    /// [`concur_replica::Settings::batches_in_flight_max`].
    pub batches_in_flight_max: usize,
    /// [`concur_replica::Settings::batch_spacing`].
    pub batch_spacing: Duration,
    /// How many commands a client without a session may pipeline to one node before it waits for a reply. With 0 it waits for each.
    pub unawaited_max: usize,
    /// [`concur_replica::Settings::batch_commands_max`].
    pub batch_commands_max: usize,
    /// [`concur_replica::Settings::snapshot_chunk_bytes`].
    pub transfer_bytes_max: usize,
    /// The fan-out: whether a message goes to all voters, or at first only to a quorum.
    pub volume: Fanout,
    /// [`concur_replica::Settings::feed_bytes_max`].
    pub feed_bytes_max: usize,
    /// The most instances by which a member may lag and still count as caught up.
    pub close_instances_max: u64,
    /// [`concur_replica::Settings::absence_timeout`].
    pub absence_max: Option<Duration>,
    /// [`concur_replica::Settings::session_ttl`].
    pub session_ttl: Duration,
    /// The preferred leaders' machines, in order of preference.
    pub lead: Vec<usize>,
    /// The hold-down period before leadership is transferred to a preferred leader.
    pub lead_calm: Duration,
    /// The log growth between two checkpoints.
    pub checkpoint_bytes: u64,
    /// The size of a log segment.
    pub segment_bytes: u64,
    /// The longest CPU time of one step.
    pub step_max: Duration,
    /// The minimum and maximum duration of a sync.
    pub sync: (Duration, Duration),
    /// The minimum and maximum duration of an engine write.
    pub engine: (Duration, Duration),
}

/// The session time to live in runs without expiry; it exceeds the length of those runs.
pub(crate) const NON_EXPIRING_SESSION_TTL: Duration = Duration::from_secs(600);

/// The network's delays and loss.
#[derive(Debug, Clone)]
pub struct Network {
    /// The one-way delay between each pair of replicas.
    pub one_way: Vec<Vec<Duration>>,
    /// The largest random delay that is added to a message.
    pub jitter: Duration,
    /// The base rate of message loss.
    pub loss_per_million: u32,
    /// The one-way delay between a client and a node.
    pub client: Duration,
}

/// A client and its sequence of operations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Client {
    /// The node that it contacts first.
    pub home: ReplicaId,
    /// Whether it picks a random node for each operation.
    pub moves: bool,
    /// Whether it has a session, and therefore retries commands with an unknown outcome.
    pub session: bool,
    /// Its operations, in order.
    pub operations: Vec<Operation>,
}

/// One client operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    /// Its number at its client, which is part of the written value.
    pub number: u32,
    /// Its kind.
    pub act: OperationKind,
    /// Its key.
    pub key: u8,
    /// The client's think time before it.
    pub think: Duration,
    /// The bytes of padding after the operation's name in the written value.
    pub padding: u16,
}

/// The kind of a client operation, in the store's terms. Another kind's [`Workload`](crate::kind::Workload) gives it its own meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationKind {
    /// Writes a unique value.
    Put,
    /// Compare-and-swap: writes if the key is unchanged since the client last saw it, and reads it otherwise.
    Swap,
    /// Writes this key and the next one atomically.
    PutTwo,
    /// Deletes the key.
    Delete,
    /// Reads the key at level `strong` (linearizable).
    Get,
    /// Reads every key at level `strong`.
    GetAll,
    /// Reads the key at the client's weak read level.
    Peek,
}

impl OperationKind {
    /// Whether it is a read.
    pub fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::GetAll | Self::Peek)
    }
}

impl Schedule {
    /// The group's initial feature level, which is also that of its initial members' release.
    pub fn initial_feature_level(&self) -> u32 {
        let has_upgrade = self.episodes.iter().any(|episode| episode.fault == Fault::Upgrade);
        if !has_upgrade {
            return FEATURE_LEVEL;
        }

        // Stored data may have any level. The first two differ most from the present one, so half of the runs are reserved for them.
        let mut rng = Rng::new(self.seed ^ 0x5eed_1e7e_1000);
        let early_level = rng.below(u64::from(OPERATOR_CHANGE_LEVEL)) as u32;
        let any_level = rng.below(u64::from(FEATURE_LEVEL)) as u32;
        if rng.chance(500_000) { early_level } else { any_level }
    }

    /// The protocol of that name. The schedule's own need not be registered.
    pub fn strategy_named(&self, name: &str) -> Strategy {
        let other = (self.strategies)(name).or_else(|| concur_decision::find(name));
        other.filter(|_| name != self.strategy.traits.name).unwrap_or(self.strategy)
    }

    /// The number of machines, including spares.
    pub fn machine_count(&self) -> usize {
        self.replicas + self.spares
    }

    /// Whether the state machine reports its full state instead of its changes. This has its own RNG, so it does not affect the seed's
    /// other random choices.
    pub fn reports_full_state(&self) -> bool {
        Rng::new(self.seed ^ 0x5eed_a110_f170).chance(60_000)
    }

    /// The bytes of values that a store caches, if it reads the rest from its engine. This has its own RNG.
    pub(crate) fn cache_bytes_max(&self) -> Option<usize> {
        let mut rng = Rng::new(self.seed ^ 0xc01d_5eed);
        (rng.chance(250_000) && !self.reports_full_state()).then(|| rng.below(4) as usize * 100)
    }

    /// Applies the run's deviations from a node's settings, other than its [`Tuning`]. Each has its own RNG.
    pub(crate) fn vary_settings(&self, settings: &mut concur_replica::Settings) {
        // Every step writes its changes, so that a crash can fall between any two.
        settings.write_batch_bytes_min = 0;
        // Offline replay applies before it acknowledges.
        settings.ack_before_apply = Rng::new(self.seed ^ 0xac4f_1257).chance(500_000);
        // Only overload runs measure disks and links.
        settings.detects_slow_members = false;
        // Runs without faults measure and show the protocol alone.
        let digest_elections = Rng::new(self.seed ^ 0xd16e_5700).between(1, 12) as u32;
        settings.digest_interval = self.has_faults().then(|| self.tuning.election * digest_elections);
        // A run is too short for the default, and its groups must sleep.
        settings.read_lease_idle_timeout = self.tuning.election;
        // A few clients never reach a node's thresholds.
        let mut rng = Rng::new(self.seed ^ 0x0e0a_d5ee);
        settings.bundle_commands_min = rng.chance(500_000).then(|| 1 + rng.below(3) as usize);
        settings.queue_delay_target =
            (self.has_faults() && Rng::new(self.seed ^ 0x0e21_0ad5).chance(500_000)).then(|| self.tuning.heartbeat / 10);
    }

    /// Whether strong reads accompany the clients' writes. This has its own RNG.
    pub(crate) fn has_overlapping_reads(&self) -> bool {
        self.has_local_reads() || (self.has_faults() && Rng::new(self.seed ^ 0x0e21_a990).chance(300_000))
    }

    /// Whether the drivers slow their replicas down, and give them short queues. This has its own RNG. A sleeping replica takes no step
    /// in which the simulator could release it.
    pub(crate) fn has_driver_controls(&self) -> bool {
        self.has_faults() && self.sleep_after().is_none() && Rng::new(self.seed ^ 0xd21f_e200).chance(250_000)
    }

    /// Whether the drivers take large values as shared pieces, as a node does. The others get whole buffers, like an outside driver.
    pub(crate) fn accepts_pieces(&self) -> bool {
        self.seed % 8 != 7
    }

    /// The idle time after which groups sleep, in a quarter of the runs with faults.
    pub(crate) fn sleep_after(&self) -> Option<Duration> {
        (self.seed % 4 == 2 && !self.episodes.is_empty()).then_some(self.tuning.heartbeat)
    }

    /// The time from `now` until a client's next operation. If groups can sleep, all clients work in the first quarter of each cycle.
    pub(crate) fn think_time(&self, planned: Duration, now: concur_base::Time) -> Duration {
        if self.sleep_after().is_none() {
            return planned;
        }
        let (cycle_ns, think_time) = (4 * self.tuning.election.as_nanos() as u64, planned / 4);
        let phase_ns = now.0 % cycle_ns;
        think_time + Duration::from_nanos(if phase_ns < cycle_ns / 4 { 0 } else { cycle_ns - phase_ns })
    }

    /// The retention that a node's memory budget leaves a replica, if it changes at this time. This has its own RNG.
    pub(crate) fn retention_change(&self, now: concur_base::Time) -> Option<usize> {
        let mut rng = (self.seed % 16 == 13 && self.has_faults()).then(|| Rng::new(self.seed ^ now.0))?;
        rng.chance(20_000).then(|| self.tuning.retained_bytes_max >> rng.below(8))
    }

    /// Whether the replies to commands wait for all members, as with the execution `everywhere`. This has its own RNG.
    pub fn executes_everywhere(&self) -> bool {
        self.has_faults() && self.tuning.volume == Fanout::Broadcast && Rng::new(self.seed ^ 0xe7e2_7e2e).chance(200_000)
    }

    /// The number of regions, if the machines have regions. Machine `i` is in region `i` modulo that number, and the operator changes
    /// quorums instead of weights. This has its own RNG.
    pub fn region_count(&self) -> Option<usize> {
        let mut rng = Rng::new(self.seed ^ 0x2e91_0a50);
        (self.has_faults() && rng.chance(200_000)).then(|| rng.between(2, 4) as usize)
    }

    /// Whether the first group begins with quorums by region.
    pub fn has_quorums_by_region(&self) -> bool {
        self.begins_by_region(&self.strategy, self.sizes)
    }

    /// Whether a group with this strategy and these custom sizes begins with quorums by region.
    pub(crate) fn begins_by_region(&self, strategy: &Strategy, sizes: Option<(u64, u64, u64)>) -> bool {
        self.region_count().is_some()
            && strategy.traits.has_leader
            && sizes.is_none()
            && accepts_custom_quorums(strategy)
            && self.initial_feature_level() >= REGION_QUORUM_LEVEL
    }

    /// The name of a machine's region, or empty.
    pub fn region_of(&self, machine: usize) -> String {
        self.region_count().map_or_else(String::new, |count| format!("z{}", machine % count))
    }

    /// Runs without faults measure latencies or follow a script, so they keep the default execution and quorums.
    fn has_faults(&self) -> bool {
        self.operated || !self.episodes.is_empty()
    }

    /// The read level of a client's weak reads. This has its own RNG.
    pub fn freshness(&self, client: usize) -> Level {
        let mut rng = Rng::new(self.seed ^ 0x1e7e_1000 ^ (client as u64) << 32);
        let staleness_bound = self.tuning.election * [1, 40, 160][rng.below(3) as usize] / 40;
        let levels = [Level::Bounded(staleness_bound), Level::Causal, Level::Monotonic, Level::ReadYourWrites];
        levels.get(rng.below(6) as usize).copied().unwrap_or(Level::Eventual)
    }

    /// The client, if any, that passes its read token to `client` before this operation.
    pub(crate) fn token_source(&self, client: usize, operation: u32, client_count: usize) -> Option<usize> {
        let mut rng = Rng::new(self.seed ^ 0x4a2d_0000 ^ (client as u64) << 32 ^ u64::from(operation));
        rng.chance(150_000).then(|| rng.below(client_count as u64) as usize).filter(|other| *other != client % CLIENTS_MAX)
    }

    /// The RNG from which a workload generates the details of an operation.
    pub(crate) fn operation_rng(&self, client: usize, operation: u32) -> Rng {
        Rng::new(self.seed ^ 0x0be7_a710_0000 ^ (client as u64) << 48 ^ u64::from(operation) << 24)
    }

    /// The total number of client operations.
    pub fn operation_count(&self) -> usize {
        let other_clients = self.others.iter().flat_map(|group| &group.clients);
        self.clients.iter().chain(other_clients).map(|client| client.operations.len()).sum()
    }

    /// The planned changes of a group; the first group is 0.
    pub(crate) fn planned_changes_mut(&mut self, group: usize) -> &mut Vec<PlannedChange> {
        match group.checked_sub(1) {
            None => &mut self.wishes,
            Some(other) => &mut self.others[other].wishes,
        }
    }

    /// The clients of a group; the first group is 0.
    pub(crate) fn clients_mut(&mut self, group: usize) -> &mut Vec<Client> {
        match group.checked_sub(1) {
            None => &mut self.clients,
            Some(other) => &mut self.others[other].clients,
        }
    }

    /// All groups, in order.
    pub(crate) fn groups(&self) -> Vec<Group> {
        let &Self { strategy, sizes, ordering, keys, named, .. } = self;
        let (clients, planned_changes) = (self.clients.clone(), self.wishes.clone());
        let first = Group { strategy, sizes, ordering, keys, clients, wishes: planned_changes, named };
        std::iter::once(first).chain(self.others.iter().cloned()).collect()
    }
}

/// Whether a protocol accepts custom quorum sizes. A protocol with fixed sizes is proved correct only for those.
pub fn accepts_custom_quorums(strategy: &Strategy) -> bool {
    !strategy.has_own_quorums(ReplicaSet::first(3))
}

/// The size of each group's range of client numbers.
pub(crate) const CLIENTS_MAX: usize = 256;

/// A printed schedule lists its operations if it has at most this many.
const OPERATIONS_LISTED_MAX: usize = 40;

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, act: kind, key, think: think_time, padding } = self;
        write!(f, "after {:>6} ms: {kind:?} {number} of key {key}", think_time.as_millis())?;
        if *padding > 0 { write!(f, ", {padding} bytes of padding") } else { Ok(()) }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { strategy, replicas, ordering, tuning, .. } = self;
        write!(f, "{} of {replicas} replicas", strategy.traits.name)?;
        if self.spares > 0 {
            write!(f, " and {} spares", self.spares)?;
        }
        writeln!(f, ", {ordering:?} order, {} keys", self.keys)?;
        if let Some((prepare, accept, fast)) = self.sizes {
            writeln!(f, "  quorums of {prepare} in phase 1, {accept} in phase 2 and {fast} in a fast round")?;
        }
        if let Some(count) = self.region_count() {
            writeln!(f, "  {count} regions{}", if self.has_quorums_by_region() { ", which define the quorums" } else { "" })?;
        }
        if self.has_local_reads() {
            let lease = self.initial_lease_ms().map_or("no lease".to_owned(), |lease_ms| format!("a lease of {lease_ms} ms"));
            writeln!(f, "  local reads, at first with {lease}; most changes of the kind Move set another")?;
        }
        if self.executes_everywhere() {
            writeln!(f, "  replies wait for all members")?;
        }
        writeln!(f, "  election {:?}, heartbeat {:?}, healed at {:?}", tuning.election, tuning.heartbeat, self.healed)?;
        if self.reports_full_state() {
            writeln!(f, "  the state machine reports its full state instead of changes")?;
        }
        if self.has_ambushes() {
            writeln!(f, "  partitions and power losses are aimed at reconfigurations")?;
        }
        if self.late {
            writeln!(f, "  messages wait for restarts")?;
        }
        if tuning.session_ttl < NON_EXPIRING_SESSION_TTL {
            writeln!(f, "  sessions expire after {:?}", tuning.session_ttl)?;
        }
        if !tuning.lead.is_empty() {
            writeln!(f, "  preferred leaders: machines {:?}, with a hold-down period of {:?}", tuning.lead, tuning.lead_calm)?;
        }
        let lists_operations = self.operation_count() <= OPERATIONS_LISTED_MAX;
        self.clients.iter().enumerate().try_for_each(|(index, client)| write_client(f, index, client, lists_operations))?;
        self.episodes.iter().try_for_each(|episode| writeln!(f, "  {episode}"))?;
        self.wishes.iter().try_for_each(|change| writeln!(f, "  {change}"))?;
        for (group_index, Group { strategy, ordering, keys, clients, wishes: planned_changes, .. }) in (1..).zip(&self.others) {
            writeln!(f, "  group {group_index}: {}, {ordering:?} order, {keys} keys", strategy.traits.name)?;
            (group_index * CLIENTS_MAX..).zip(clients).try_for_each(|(index, client)| write_client(f, index, client, lists_operations))?;
            planned_changes.iter().try_for_each(|change| writeln!(f, "  {change}"))?;
        }
        Ok(())
    }
}

fn write_client(f: &mut fmt::Formatter<'_>, index: usize, client: &Client, lists_operations: bool) -> fmt::Result {
    let session_label = if client.session { "session" } else { "no session" };
    let group_index = if client.moves { "moving" } else { "staying" };
    writeln!(f, "  client c{index} at {}, {group_index}, {session_label}: {} operations", client.home, client.operations.len())?;
    let operations = client.operations.iter().filter(|_| lists_operations);
    operations.into_iter().try_for_each(|operation| writeln!(f, "    {operation}"))
}
