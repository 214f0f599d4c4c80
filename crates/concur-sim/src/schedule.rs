//! What a seed stands for, as plain data: the system, its surroundings, what clients do, and which faults strike when.
//!
//! A [`Schedule`] is drawn from a seed and from nothing else, can be printed, and can be made smaller by hand or by
//! [`shrink`](crate::shrink()): every episode, client and operation is independent of the others. Two runs of one schedule are equal to the
//! byte. The randomness of a run (jitter, which sectors a power loss keeps) comes from the seed as well.

mod draw;

use crate::fault::{Episode, Fault};
use crate::plan::Wish;
use concur_core::{Freshness, Protocol, QuorumRule, ReplicaId, ReplicaSet, Rng, Strategy};
use concur_kv::Ordering;
use concur_network::Volume;
use concur_peers::{ASKED_LEVEL, FEATURE_LEVEL};
use std::fmt;
use std::time::Duration;

/// What is drawn, and what is given.
#[derive(Debug, Clone)]
pub struct Options {
    /// The protocol.
    pub strategy: Strategy,
    /// How many replicas; 3 to 7 are drawn if it is not given.
    pub replicas: Option<usize>,
    /// How the store's writes are ordered; drawn if it is not given.
    pub ordering: Option<Ordering>,
    /// How many groups share the machines. What is given here is the first one's; the others are drawn, and decide by registered protocols.
    pub groups: usize,
    /// Which kinds of fault may strike.
    pub faults: Vec<Fault>,
    /// The protocols that an epoch may name. If the one above is among them, the group switches to others and back.
    pub strategies: fn(&str) -> Option<Strategy>,
}

impl Options {
    /// Everything is drawn, every fault may strike.
    pub fn new(strategy: Strategy) -> Self {
        Self { strategy, replicas: None, ordering: None, groups: 1, faults: Fault::ALL.to_vec(), strategies: concur_decision::find }
    }

    /// The same, for a protocol that need not be registered.
    pub fn of<P: Protocol>() -> Self {
        Self { strategies: find_with::<P>, ..Self::new(Strategy::of::<P>()) }
    }

    /// The ordering that a word names: `total` or `per-key`.
    pub fn ordering_named(word: &str) -> Option<Ordering> {
        match word {
            "total" => Some(Ordering::Total),
            "per-key" => Some(Ordering::PerKey),
            _ => None,
        }
    }
}

/// The protocol of that name: `P`, or a registered one.
fn find_with<P: Protocol>(name: &str) -> Option<Strategy> {
    Some(Strategy::of::<P>()).filter(|strategy| strategy.traits.name == name).or_else(|| concur_decision::find(name))
}

/// One run, as data.
#[derive(Debug, Clone)]
pub struct Schedule {
    /// Where it comes from, and the source of the run's own randomness.
    pub seed: u64,
    /// The protocol.
    pub strategy: Strategy,
    /// The protocols that an epoch may name.
    pub strategies: fn(&str) -> Option<Strategy>,
    /// How many replicas begin the group.
    pub replicas: usize,
    /// How many spare machines an operator can add.
    pub spares: usize,
    /// The sizes of quorums with which the group begins: phase 1, phase 2, a fast round. `None`: those of the protocol.
    pub sizes: Option<(u64, u64, u64)>,
    /// How the store's writes are ordered.
    pub ordering: Ordering,
    /// How the replicas are set up.
    pub tuning: Tuning,
    /// How messages travel.
    pub network: Network,
    /// How many keys clients use.
    pub keys: u8,
    /// The clients and their operations.
    pub clients: Vec<Client>,
    /// What goes wrong.
    pub episodes: Vec<Episode>,
    /// The planned changes of membership and strategy.
    pub wishes: Vec<Wish>,
    /// Whether an operator looks after the members: rebuilds those whose disks were lost, and stops those that were removed.
    pub operated: bool,
    /// Whether the first configuration names the incarnations of its members' disks.
    pub named: bool,
    /// Whether a node is likely to crash when it changes epoch, or sends or installs a snapshot.
    pub harassed: bool,
    /// Whether many messages to a node that is down arrive once it has started again.
    pub late: bool,
    /// When everything is healed.
    pub healed: Duration,
    /// The groups beside the one that is described above, on the same machines.
    pub others: Vec<Group>,
}

/// One group of a run: its protocol, its clients and its planned changes.
#[derive(Debug, Clone)]
pub struct Group {
    /// The protocol that it begins with.
    pub strategy: Strategy,
    /// The sizes of quorums with which it begins: phase 1, phase 2, a fast round. `None`: those of the protocol.
    pub sizes: Option<(u64, u64, u64)>,
    /// How its store's writes are ordered.
    pub ordering: Ordering,
    /// How many keys its clients use.
    pub keys: u8,
    /// The clients and their operations.
    pub clients: Vec<Client>,
    /// The planned changes of membership and strategy.
    pub wishes: Vec<Wish>,
    /// Whether its first configuration names the incarnations of its members' disks.
    pub named: bool,
}

/// How the replicas of a run are set up.
#[derive(Debug, Clone)]
pub struct Tuning {
    /// [`concur_core::Config::heartbeat`].
    pub heartbeat: Duration,
    /// [`concur_core::Config::election`].
    pub election: Duration,
    /// [`concur_core::Config::window_max`].
    pub window_max: usize,
    /// [`concur_core::Config::message_bytes_max`].
    pub message_bytes_max: usize,
    /// [`concur_core::Config::retained_bytes_max`].
    pub retained_bytes_max: usize,
    /// [`concur_replica::Settings::batches_in_flight_max`].
    pub batches_in_flight_max: usize,
    /// [`concur_replica::Settings::batch_spacing`].
    pub batch_spacing: Duration,
    /// How many commands a client without a session may send in a row, to one node, before it waits for an answer. 0: it waits for each.
    pub unawaited_max: usize,
    /// [`concur_replica::Settings::batch_commands_max`].
    pub batch_commands_max: usize,
    /// [`concur_replica::Settings::transfer_bytes_max`].
    pub transfer_bytes_max: usize,
    /// [`concur_replica::Settings::volume`].
    pub volume: Volume,
    /// [`concur_replica::Settings::feed_bytes_max`].
    pub feed_bytes_max: usize,
    /// [`concur_replica::Settings::close_instances_max`].
    pub close_instances_max: u64,
    /// [`concur_replica::Settings::absence_max`].
    pub absence_max: Option<Duration>,
    /// [`concur_replica::Settings::session_ttl`].
    pub session_ttl: Duration,
    /// The machines that are to lead, the most preferred first: [`concur_replica::Settings::lead`].
    pub lead: Vec<usize>,
    /// [`concur_replica::Settings::lead_calm`].
    pub lead_calm: Duration,
    /// How large the log grows between two checkpoints.
    pub checkpoint_bytes: u64,
    /// Bytes of a segment of the log.
    pub segment_bytes: u64,
    /// How long one step keeps the processor, at most.
    pub step_max: Duration,
    /// How long a sync takes, at least and at most.
    pub sync: (Duration, Duration),
    /// How long the engine takes to write, at least and at most.
    pub engine: (Duration, Duration),
}

/// The time to live of sessions in runs in which none expires: longer than those runs.
const SESSION_TTL: Duration = Duration::from_secs(600);

/// How messages travel.
#[derive(Debug, Clone)]
pub struct Network {
    /// Half a round trip, from replica to replica.
    pub one_way: Vec<Vec<Duration>>,
    /// How much longer a message may take.
    pub jitter: Duration,
    /// How many of a million messages are lost.
    pub loss_per_million: u32,
    /// From a client to a node.
    pub client: Duration,
}

/// A client and what it does, one operation after the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Client {
    /// The node that it asks first.
    pub home: ReplicaId,
    /// Whether it asks another node for each operation.
    pub moves: bool,
    /// Whether it has a session, and so retries what it does not know the outcome of.
    pub session: bool,
    /// What it does.
    pub operations: Vec<Operation>,
}

/// One thing that a client does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    /// Its number in its client, part of the value that it writes.
    pub number: u32,
    /// What it does.
    pub act: Act,
    /// On which key.
    pub key: u8,
    /// How long the client waits before it.
    pub think: Duration,
    /// How many bytes the value that it writes is longer than its name.
    pub padding: u16,
}

/// What an operation does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Act {
    /// Writes a value that nobody else writes.
    Put,
    /// Writes it if the key is as the client saw it last, and reads it otherwise.
    Swap,
    /// Writes it to this key and to the next, at once.
    PutTwo,
    /// Deletes the key.
    Delete,
    /// Reads the key at level `strong` (linearizable).
    Get,
    /// Reads every key at level `strong`.
    GetAll,
    /// Reads the key as it is at the node.
    Peek,
}

impl Schedule {
    /// The feature level at which the group begins, and that the programs of its first members know.
    pub fn first_level(&self) -> u32 {
        let upgraded = self.episodes.iter().any(|episode| episode.fault == Fault::Upgrade);
        // Later levels change nothing that a replica does.
        if upgraded { Rng::new(self.seed ^ 0x5eed_1e7e_1000).below(u64::from(ASKED_LEVEL)) as u32 } else { FEATURE_LEVEL }
    }

    /// How many machines there are.
    pub fn machines(&self) -> usize {
        self.replicas + self.spares
    }

    /// Whether the state machine reports everything and not what changed. Drawn separately, so it does not change what else a seed draws.
    pub fn reports_everything(&self) -> bool {
        Rng::new(self.seed ^ 0x5eed_a110_f170).chance(60_000)
    }

    /// How many bytes of values a store keeps in memory, if it reads the others from its engine. Drawn separately, too.
    pub(crate) fn cache_bytes_max(&self) -> Option<usize> {
        let mut rng = Rng::new(self.seed ^ 0xc01d_5eed);
        (rng.chance(250_000) && !self.reports_everything()).then(|| rng.below(4) as usize * 100)
    }

    /// [`concur_replica::Settings::votes_first`]. Drawn separately, too.
    pub(crate) fn votes_first(&self) -> bool {
        Rng::new(self.seed ^ 0xac4f_1257).chance(500_000)
    }

    /// [`concur_replica::Settings::bundle_commands_min`]. Drawn separately, too.
    pub(crate) fn bundle_commands_min(&self) -> Option<usize> {
        let mut rng = Rng::new(self.seed ^ 0x0e0a_d5ee);
        rng.chance(500_000).then(|| 1 + rng.below(3) as usize)
    }

    /// The level of a client's weak reads. Drawn separately, too.
    pub fn freshness(&self, client: usize) -> Freshness {
        let mut rng = Rng::new(self.seed ^ 0x1e7e_1000 ^ (client as u64) << 32);
        let age = self.tuning.election * [1, 40, 160][rng.below(3) as usize] / 40;
        let levels = [Freshness::Bounded(age), Freshness::Causal, Freshness::Monotonic, Freshness::ReadYourWrites];
        levels.get(rng.below(6) as usize).copied().unwrap_or(Freshness::Eventual)
    }

    /// The client, if any, that passes its token to `client` before this operation.
    pub(crate) fn hands_on(&self, client: usize, operation: u32, clients: usize) -> Option<usize> {
        let mut rng = Rng::new(self.seed ^ 0x4a2d_0000 ^ (client as u64) << 32 ^ u64::from(operation));
        rng.chance(150_000).then(|| rng.below(clients as u64) as usize).filter(|other| *other != client % CLIENTS_MAX)
    }

    /// How many operations clients are to do.
    pub fn operations(&self) -> usize {
        let others = self.others.iter().flat_map(|group| &group.clients);
        self.clients.iter().chain(others).map(|client| client.operations.len()).sum()
    }

    /// What is to change in a group; the first one is 0.
    pub(crate) fn wishes_of(&mut self, group: usize) -> &mut Vec<Wish> {
        match group.checked_sub(1) {
            None => &mut self.wishes,
            Some(other) => &mut self.others[other].wishes,
        }
    }

    /// The clients of a group; the first one is 0.
    pub(crate) fn clients_of(&mut self, group: usize) -> &mut Vec<Client> {
        match group.checked_sub(1) {
            None => &mut self.clients,
            Some(other) => &mut self.others[other].clients,
        }
    }

    /// Every group, the first one first.
    pub(crate) fn groups(&self) -> Vec<Group> {
        let &Self { strategy, sizes, ordering, keys, named, .. } = self;
        let (clients, wishes) = (self.clients.clone(), self.wishes.clone());
        let first = Group { strategy, sizes, ordering, keys, clients, wishes, named };
        std::iter::once(first).chain(self.others.iter().cloned()).collect()
    }
}

/// Whether a protocol accepts custom quorum sizes. One that fixes its sizes is proved only for those.
pub(crate) fn takes_sizes(strategy: &Strategy) -> bool {
    !matches!((strategy.quorums)(ReplicaSet::first(3)).rule, QuorumRule::Counts { .. })
}

/// The clients of one group have so many numbers before those of the next begin.
pub(crate) const CLIENTS_MAX: usize = 256;

/// A printed schedule lists its operations if it has at most this many.
const OPERATIONS_SHOWN: usize = 40;

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, act, key, think, padding } = self;
        write!(f, "after {:>6} ms: {act:?} {number} of key {key}", think.as_millis())?;
        if *padding > 0 { write!(f, ", {padding} bytes long") } else { Ok(()) }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { strategy, replicas, ordering, tuning, .. } = self;
        write!(f, "{} of {replicas} replicas", strategy.traits.name)?;
        if self.spares > 0 {
            write!(f, " and {} that stand by", self.spares)?;
        }
        writeln!(f, ", {ordering:?} order, {} keys", self.keys)?;
        if let Some((prepare, accept, fast)) = self.sizes {
            writeln!(f, "  quorums of {prepare} in phase 1, {accept} in phase 2 and {fast} in a fast round")?;
        }
        writeln!(f, "  election {:?}, heartbeat {:?}, healed at {:?}", tuning.election, tuning.heartbeat, self.healed)?;
        if self.reports_everything() {
            writeln!(f, "  the state machine reports everything, not what changed")?;
        }
        if self.late {
            writeln!(f, "  messages wait for restarts")?;
        }
        if tuning.session_ttl < SESSION_TTL {
            writeln!(f, "  sessions end after {:?}", tuning.session_ttl)?;
        }
        if !tuning.lead.is_empty() {
            writeln!(f, "  machines {:?} are to lead, after a calm of {:?}", tuning.lead, tuning.lead_calm)?;
        }
        let closely = self.operations() <= OPERATIONS_SHOWN;
        self.clients.iter().enumerate().try_for_each(|(index, client)| show(f, index, client, closely))?;
        self.episodes.iter().try_for_each(|episode| writeln!(f, "  {episode}"))?;
        self.wishes.iter().try_for_each(|wish| writeln!(f, "  {wish}"))?;
        for (place, Group { strategy, ordering, keys, clients, wishes, .. }) in (1..).zip(&self.others) {
            writeln!(f, "  group {place}: {}, {ordering:?} order, {keys} keys", strategy.traits.name)?;
            (place * CLIENTS_MAX..).zip(clients).try_for_each(|(index, client)| show(f, index, client, closely))?;
            wishes.iter().try_for_each(|wish| writeln!(f, "  {wish}"))?;
        }
        Ok(())
    }
}

fn show(f: &mut fmt::Formatter<'_>, index: usize, client: &Client, closely: bool) -> fmt::Result {
    let kind = if client.session { "session" } else { "single shots" };
    let place = if client.moves { "moving" } else { "staying" };
    writeln!(f, "  client c{index} at {}, {place}, {kind}: {} operations", client.home, client.operations.len())?;
    let operations = client.operations.iter().filter(|_| closely);
    operations.into_iter().try_for_each(|operation| writeln!(f, "    {operation}"))
}
