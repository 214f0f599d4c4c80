//! What a load is and what is measured, as plain data.

use concur_core::{Level, Strategy};
use concur_kv::Ordering;
use std::time::Duration;

/// A system and what its clients do, as data. All times are virtual. The same value gives the same result.
#[derive(Debug, Clone)]
pub struct Load {
    /// How the replicas decide.
    pub strategy: Strategy,
    /// The round trips between places, and on the diagonal those within a place. Half of one is the way of a message.
    pub round_trips: Vec<Vec<Duration>>,
    /// The place of each replica, by its number: at most [`REPLICAS_MAX`].
    pub replicas: Vec<usize>,
    /// The sizes of the quorums of phase 1, phase 2 and a fast round; `None` means the strategy's own.
    pub quorums: Option<(usize, usize, usize)>,
    /// The replica that leads from the beginning. `None` means whoever is elected; a strategy without a leader ignores it.
    pub leader: Option<usize>,
    /// Whether all commands are ordered, or only those that touch the same key. A strategy that orders everything does so anyway.
    pub ordering: Ordering,
    /// Whether a message for a quorum goes only to one at first.
    pub thrifty: bool,
    /// The clients and their operations.
    pub clients: Vec<Clients>,
    /// Which keys they touch.
    pub keys: Keys,
    /// The size of what is written.
    pub value_bytes: usize,
    /// What work takes.
    pub cost: Cost,
    /// All replicas share one processor with so many cores, one disk, and no network card, and so do the clients, which are one program with one
    /// thread: a laptop, or a test machine. `None` gives each replica a machine of its own.
    pub one_machine: Option<usize>,
    /// What goes wrong.
    pub troubles: Vec<Trouble>,
    /// How long the clients work before it is measured.
    pub warm_up: Duration,
    /// How long it is measured after that.
    pub lasts: Duration,
    /// After so many measured answers the run ends early.
    pub answers_max: usize,
    /// How many undecided batches a replica may have; `None` means the default of a replica.
    pub batches_in_flight_max: Option<usize>,
    /// How many commands a batch may hold; `None` means the default of a replica.
    pub batch_commands_max: Option<usize>,
    /// The election timeout.
    pub election: Duration,
    /// The interval of heartbeats.
    pub heartbeat: Duration,
    /// The way of a message takes up to so much longer. Messages between two replicas stay in order.
    pub jitter: Duration,
    /// Everything random follows from it.
    pub seed: u64,
    /// Whether the messages between replicas are recorded in [`Measured::messages`].
    pub record: bool,
    /// The bytes a second that the link from one place to another carries. 0, or no entry, is unlimited.
    pub bandwidths: Vec<Vec<u64>>,
    /// Turns the reads of [`Level::Eventual`] into bounded reads with this staleness.
    pub staleness_bound: Option<Duration>,
    /// The share of clients, 0 to 1, whose every operation is on the hot key.
    pub conflicting_clients: f64,
    /// The shortest time from the start of an operation to the start of the client's next one, in a closed loop.
    pub cycle_min: Duration,
    /// How many operations of one [`Clients`] may be unanswered in an open loop. Further ones are dropped, as a full queue rejects them.
    pub outstanding_max: usize,
    /// After so many events the run ends early.
    pub events_max: u64,
}

/// The most replicas of a [`Load`].
pub const REPLICAS_MAX: usize = 13;

/// Clients at one place. Each asks the nearest replica that lives and can be reached, those at one distance by turns.
#[derive(Debug, Clone, PartialEq)]
pub struct Clients {
    /// Where they are.
    pub place: usize,
    /// How many.
    pub count: usize,
    /// They ask this replica only.
    pub via: Option<usize>,
    /// How many operations all of them together begin in a second, at random moments and whether or not earlier ones were answered (an open
    /// loop). `None`: each begins its next operation when the last is answered (a closed loop).
    pub rate: Option<f64>,
    /// The share of reads among the operations, from 0 to 1.
    pub reads: f64,
    /// The level of the reads.
    pub level: Level,
}

/// Which keys operations touch.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Keys {
    /// Of a million operations, so many touch one key that everybody uses.
    pub hot_per_million: u32,
    /// The others touch so many keys that all clients share; 0: keys that only the client itself uses.
    pub shared: usize,
    /// How unevenly shared keys are used: the k-th most popular in proportion to 1/k^skew (Zipf's law). 0: all alike.
    pub skew: f64,
}

/// What work takes, in nanoseconds. The default is nothing, so that only distance counts; [`Cost::machine`] is a common machine, and a
/// [`FittedCost`](super::FittedCost) one of your own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cost {
    /// A step of a replica, whatever it does.
    pub step: u64,
    /// Each message from another replica.
    pub message_in: u64,
    /// Each message to other replicas, to however many.
    pub message_out: u64,
    /// Each replica that such a message goes to.
    pub send: u64,
    /// Each request of a client, with its answer.
    pub request: u64,
    /// Each command that is applied.
    pub apply: u64,
    /// Each KiB that comes or goes, in messages, requests and answers.
    pub kib: u64,
    /// Each sync of a disk.
    pub sync: u64,
    /// Each KiB that it makes durable.
    pub sync_kib: u64,
    /// Each KiB that leaves through a network card.
    pub card_kib: u64,
    /// Each time that the clients' program wakes up, if it shares the replicas' machine.
    pub client_step: u64,
    /// Each operation there.
    pub client: u64,
}

/// Something that goes wrong for a while. `from` counts from the moment when the clients begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trouble {
    /// These replicas lose power, and start again from their disks. Nobody is told: the other replicas, and the clients that wait for an
    /// answer, notice after an election timeout.
    Down {
        /// The replicas that go down.
        replicas: Vec<usize>,
        /// From when on.
        from: Duration,
        /// For how long.
        lasts: Duration,
    },
    /// A replica's syncs take longer.
    SlowDisk {
        /// The slow replica.
        replica: usize,
        /// So many times as long.
        factor: u32,
        /// From when on.
        from: Duration,
        /// For how long.
        lasts: Duration,
    },
    /// A replica's steps take longer.
    SlowProcessor {
        /// The slow replica.
        replica: usize,
        /// So many times as long.
        factor: u32,
        /// From when on.
        from: Duration,
        /// For how long.
        lasts: Duration,
    },
    /// No message arrives that leaves one of two places for the other.
    Cut {
        /// The two places.
        places: (usize, usize),
        /// From when on.
        from: Duration,
        /// For how long.
        lasts: Duration,
    },
}

/// What a run measured.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Measured {
    /// The operations that began after the warm-up and were answered before the end, in the order of their answers.
    pub answers: Vec<Answer>,
    /// How many operations began after the warm-up and were not answered before the end. In a closed loop that is about one for each client;
    /// more in an open loop say that it was offered more than it serves.
    pub unanswered: usize,
    /// How many answers came in a second after the warm-up.
    pub throughput: f64,
    /// How long was measured: less than [`Load::lasts`] if there were [`Load::answers_max`] answers before.
    pub lasted: Duration,
    /// Who led at the end, if somebody did.
    pub leader: Option<usize>,
    /// For each replica, which share of the measured time its thread worked.
    pub busy: Vec<f64>,
    /// The same for the clients' program, if it shares the replicas' machine.
    pub clients_busy: f64,
    /// How many bytes went from each place to each other in the measured time, those of clients included.
    pub bytes: Vec<Vec<u64>>,
    /// The messages between replicas in the measured time, if [`Load::record`] asks for them.
    pub messages: Vec<Sent>,
    /// How many events the run took: what it cost to simulate.
    pub events: u64,
}

/// An operation that was answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Answer {
    /// The client's place.
    pub place: usize,
    /// The client's number among all, in the order of [`Load::clients`].
    pub client: usize,
    /// Whether it read.
    pub read: bool,
    /// When it was asked first, since the clients began.
    pub asked: Duration,
    /// How long the client waited.
    pub took: Duration,
    /// The replica that answered.
    pub by: usize,
}

/// A message between replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sent {
    /// The sender.
    pub from: usize,
    /// The receiver.
    pub to: usize,
    /// When it left, since the clients began.
    pub left: Duration,
    /// When it arrived.
    pub arrived: Duration,
    /// What kind of message it is, in one word.
    pub what: String,
    /// Its size.
    pub bytes: usize,
}

/// A load that cannot be run, and why.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
pub struct LoadError {
    /// What is wrong, and what to do.
    pub what: String,
}

impl LoadError {
    pub(super) fn new(what: impl Into<String>) -> Self {
        Self { what: what.into() }
    }
}

impl Load {
    /// A replica and a client that writes all the time at each place, and nothing but distance that takes time.
    pub fn new(strategy: Strategy, round_trips: Vec<Vec<Duration>>) -> Self {
        let places = 0..round_trips.len();
        Self {
            strategy,
            replicas: places.clone().collect(),
            quorums: None,
            leader: None,
            ordering: Ordering::PerKey,
            thrifty: false,
            clients: places.map(|place| Clients::at(place, 1)).collect(),
            keys: Keys::default(),
            value_bytes: 100,
            cost: Cost::default(),
            one_machine: None,
            troubles: Vec::new(),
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
            round_trips,
        }
    }
}

impl Clients {
    /// Clients at a place that write all the time, each one operation after the other.
    pub fn at(place: usize, count: usize) -> Self {
        Self { place, count, via: None, rate: None, reads: 0.0, level: Level::Strong }
    }
}
