//! The inputs and results of a load simulation, as plain data.

use concur_base::{Level, Strategy};
use concur_kv::Ordering;
use std::time::Duration;

/// A system and its workload. All times are virtual, and equal loads give equal results.
#[derive(Debug, Clone)]
pub struct Load {
    /// The consensus protocol.
    pub strategy: Strategy,
    /// The round trips between places; the diagonal has those within a place. A message takes half a round trip.
    pub round_trips: Vec<Vec<Duration>>,
    /// The place of each replica, by its number: at most [`REPLICAS_MAX`].
    pub replicas: Vec<usize>,
    /// The place of each member that does not vote: at most 32. They are numbered after the `replicas`.
    pub observers: Vec<usize>,
    /// The sizes of the quorums of phase 1, phase 2 and a fast round; `None` means the strategy's own.
    pub quorums: Option<(usize, usize, usize)>,
    /// Whether a quorum is a majority of the places, with a majority of the replicas at each. It needs a strategy with a leader.
    pub quorums_by_region: bool,
    /// The voting weight of each replica; if empty, all have the weight 1. Unequal weights need a strategy with a leader.
    pub weights: Vec<u64>,
    /// The initial leader. With `None` a leader is elected; a leaderless strategy ignores it.
    pub leader: Option<usize>,
    /// Whether all commands are ordered, or only those on the same key. A totally ordered strategy always orders all.
    pub ordering: Ordering,
    /// Whether a proposal goes immediately only to the nearest quorum, instead of to all voters.
    pub thrifty: bool,
    /// The clients and their operations.
    pub clients: Vec<Clients>,
    /// Whether the reply to a write waits until the other replicas have applied it, for at most an election timeout.
    pub executes_everywhere: bool,
    /// The key distribution.
    pub keys: Keys,
    /// The size of each written value.
    pub value_bytes: usize,
    /// The processing costs.
    pub cost: Cost,
    /// If set, all replicas and a single-threaded load generator share one machine with this many cores, one disk and no network card, as
    /// on a laptop or a test machine. `None` gives each replica its own machine.
    pub one_machine: Option<usize>,
    /// The faults to inject.
    pub faults: Vec<LoadFault>,
    /// How long the clients run before the measurement begins.
    pub warm_up: Duration,
    /// The duration of the measurement.
    pub lasts: Duration,
    /// The run ends early after this many measured replies.
    pub answers_max: usize,
    /// The most undecided batches per replica; `None` means the replica's default.
    pub batches_in_flight_max: Option<usize>,
    /// The most commands per batch; `None` means the replica's default.
    pub batch_commands_max: Option<usize>,
    /// The election timeout.
    pub election: Duration,
    /// The heartbeat interval.
    pub heartbeat: Duration,
    /// The largest random delay that is added to a message. Messages between two replicas stay in order.
    pub jitter: Duration,
    /// The seed of all randomness.
    pub seed: u64,
    /// Whether the messages between replicas are recorded in [`LoadResult::messages`].
    pub record: bool,
    /// The bandwidth from each place to each other, in bytes per second. 0, or no entry, is unlimited.
    pub bandwidths: Vec<Vec<u64>>,
    /// Turns the reads of [`Level::Eventual`] into bounded reads with this staleness.
    pub staleness_bound: Option<Duration>,
    /// The share of clients, from 0 to 1, that send every operation to the hot key.
    pub conflicting_clients: f64,
    /// The shortest time from the start of an operation to the start of the client's next one, in a closed loop.
    pub cycle_min: Duration,
    /// How many operations of one [`Clients`] may await a reply in an open loop. Further ones are dropped, as a full queue rejects them.
    pub outstanding_max: usize,
    /// The run ends early after this many events.
    pub events_max: u64,
    /// Tables that replace [`round_trips`](Self::round_trips) for messages, each from a time after the clients' start. The last one whose
    /// time has come applies. Clients keep their replicas.
    pub round_trip_changes: Vec<(Duration, Vec<Vec<Duration>>)>,
}

/// The most replicas of a [`Load`].
pub const REPLICAS_MAX: usize = 13;

/// The clients at one place. Each uses the nearest live and reachable replica; clients are spread over equally near replicas.
#[derive(Debug, Clone, PartialEq)]
pub struct Clients {
    /// Their place.
    pub place: usize,
    /// The number of clients.
    pub count: usize,
    /// If set, they use only this replica.
    pub via: Option<usize>,
    /// Their combined operations per second, with random arrivals that do not wait for replies (an open loop). With `None`, each client
    /// begins its next operation when the previous one completes (a closed loop).
    pub rate: Option<f64>,
    /// The share of reads among the operations, from 0 to 1.
    pub reads: f64,
    /// The level of the reads.
    pub level: Level,
}

/// The distribution of operations over keys.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Keys {
    /// The operations per million that use a single hot key.
    pub hot_per_million: u32,
    /// The number of keys that all clients share for the other operations; with 0, each client uses private keys.
    pub shared: usize,
    /// The Zipf exponent of the shared keys: the k-th most popular is used in proportion to 1/k^skew. 0 is uniform.
    pub skew: f64,
}

/// Processing costs in nanoseconds. The default is zero, so that only network delay counts. [`Cost::machine`] describes a typical machine,
/// and a [`FittedCost`](super::FittedCost) your own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cost {
    /// The fixed cost of a replica's step.
    pub step: u64,
    /// Each message from another replica.
    pub message_in: u64,
    /// Each outgoing message, regardless of its number of recipients.
    pub message_out: u64,
    /// Each recipient of an outgoing message.
    pub send: u64,
    /// Each client request, including its reply.
    pub request: u64,
    /// Each command that is applied.
    pub apply: u64,
    /// Each KiB received or sent, in messages, requests and replies.
    pub kib: u64,
    /// Each sync of a disk.
    pub sync: u64,
    /// Each KiB that a sync makes durable.
    pub sync_kib: u64,
    /// Each KiB that leaves through a network card.
    pub card_kib: u64,
    /// Each wake-up of the load generator, if it shares the replicas' machine.
    pub client_step: u64,
    /// Each operation in the load generator.
    pub client: u64,
}

/// A temporary fault. `from` is relative to the moment when the clients start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoadFault {
    /// These replicas lose power and later restart from their disks. There is no notification: the other replicas and any waiting clients
    /// notice after an election timeout.
    Down {
        /// The replicas that go down.
        replicas: Vec<usize>,
        /// The start of the fault.
        from: Duration,
        /// Its duration.
        lasts: Duration,
    },
    /// A replica's syncs take longer.
    SlowDisk {
        /// The slow replica.
        replica: usize,
        /// The slowdown factor.
        factor: u32,
        /// The start of the fault.
        from: Duration,
        /// Its duration.
        lasts: Duration,
    },
    /// A replica's steps take longer.
    SlowProcessor {
        /// The slow replica.
        replica: usize,
        /// The slowdown factor.
        factor: u32,
        /// The start of the fault.
        from: Duration,
        /// Its duration.
        lasts: Duration,
    },
    /// All messages between two places are lost, in both directions.
    Cut {
        /// The two places.
        places: (usize, usize),
        /// The start of the fault.
        from: Duration,
        /// Its duration.
        lasts: Duration,
    },
}

/// The measurements of a load simulation.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct LoadResult {
    /// The operations that began after the warm-up and completed before the end, in order of completion.
    pub answers: Vec<Answer>,
    /// The number of operations that began after the warm-up and did not complete. A closed loop leaves about one per client; more in an
    /// open loop indicate overload.
    pub unanswered: usize,
    /// Completed operations per second after the warm-up.
    pub throughput: f64,
    /// The duration of the measurement. It is less than [`Load::lasts`] if [`Load::answers_max`] was reached first.
    pub lasted: Duration,
    /// The leader at the end, if there was one.
    pub leader: Option<usize>,
    /// The utilisation of each replica's thread during the measurement.
    pub busy: Vec<f64>,
    /// The utilisation of the load generator, if it shares the replicas' machine.
    pub clients_busy: f64,
    /// The bytes sent from each place to each other during the measurement, including client traffic.
    pub bytes: Vec<Vec<u64>>,
    /// The messages between replicas during the measurement, if [`Load::record`] is set.
    pub messages: Vec<MessageRecord>,
    /// The number of simulated events, which measures the cost of the simulation.
    pub events: u64,
}

/// A completed operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Answer {
    /// The client's place.
    pub place: usize,
    /// The client's index among all clients, in the order of [`Load::clients`].
    pub client: usize,
    /// Whether it was a read.
    pub read: bool,
    /// When it was first sent, relative to the clients' start.
    pub asked: Duration,
    /// Its latency.
    pub took: Duration,
    /// The replica that replied.
    pub by: usize,
}

/// A message between replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageRecord {
    /// The sender.
    pub from: usize,
    /// The receiver.
    pub to: usize,
    /// When it was sent, relative to the clients' start.
    pub left: Duration,
    /// When it arrived.
    pub arrived: Duration,
    /// The message's kind, in one word.
    pub what: String,
    /// Its size.
    pub bytes: usize,
}

/// The reason why a load cannot be simulated.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
pub struct LoadError {
    /// The problem and its remedy.
    pub what: String,
}

concur_base::debug_as_display!(LoadError);

impl LoadError {
    pub(super) fn new(what: impl Into<String>) -> Self {
        Self { what: what.into() }
    }
}

impl Load {
    /// The place of each voter, and then of each observer.
    pub(super) fn member_places(&self) -> Vec<usize> {
        [&self.replicas[..], &self.observers].concat()
    }

    /// A load with one replica and one closed-loop writer at each place, in which only network delay takes time.
    pub fn new(strategy: Strategy, round_trips: Vec<Vec<Duration>>) -> Self {
        let places = 0..round_trips.len();
        Self {
            strategy,
            replicas: places.clone().collect(),
            observers: Vec::new(),
            quorums: None,
            quorums_by_region: false,
            weights: Vec::new(),
            leader: None,
            ordering: Ordering::PerKey,
            thrifty: false,
            clients: places.map(|place| Clients::at(place, 1)).collect(),
            executes_everywhere: false,
            keys: Keys::default(),
            value_bytes: 100,
            cost: Cost::default(),
            one_machine: None,
            faults: Vec::new(),
            warm_up: Duration::from_secs(2),
            lasts: Duration::from_secs(10),
            answers_max: usize::MAX,
            batches_in_flight_max: None,
            batch_commands_max: None,
            election: Duration::from_secs(4),
            heartbeat: Duration::from_millis(900),
            jitter: Duration::ZERO,
            seed: 1,
            record: false,
            bandwidths: Vec::new(),
            staleness_bound: None,
            conflicting_clients: 0.0,
            cycle_min: Duration::ZERO,
            outstanding_max: usize::MAX,
            events_max: u64::MAX,
            round_trip_changes: Vec::new(),
            round_trips,
        }
    }
}

impl Clients {
    /// Closed-loop writers at a place.
    pub fn at(place: usize, count: usize) -> Self {
        Self { place, count, via: None, rate: None, reads: 0.0, level: Level::Strong }
    }
}
