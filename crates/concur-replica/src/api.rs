//! The interface between a replica and its driver, as plain data.

use bytes::Bytes;
use concur_core::{
    BatchId, BootCount, Change, Config, EncodedEntries, EntriesEncoder, Epoch, Footprint, Frontier, Health, Inspection, Instance, Mark,
    Ordering, ReplicaId, Run, SessionId, Strategy, Ticket, Value,
};
use concur_execution::{Consistency, InSession, Stamp};
use concur_network::Volume;
use concur_peers::{Change as Reconfiguration, Configuration, FEATURE_LEVEL};
use std::iter::Peekable;
use std::sync::Arc;
use std::time::Duration;

/// The default for [`Settings::pending_commands_max`].
pub const PENDING_COMMANDS_MAX: usize = 16_384;

/// The default for [`Settings::lead_calm`], in election timeouts.
const LEAD_CALM_ELECTIONS: u32 = 10;

/// The default for [`Settings::batches_in_flight_max`].
pub const BATCHES_IN_FLIGHT_MAX: usize = 64;

/// The settings of one replica. Durations are measured by the driver's monotonic clock.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The group, its voters and their timeouts, in the replica's present epoch.
    pub config: Arc<Config>,
    /// The protocol of that epoch.
    pub strategy: Strategy,
    /// The members. The configuration in the replica's state wins over this one.
    pub configuration: Arc<Configuration>,
    /// The incarnation of this disk; a replaced disk gets another. The configuration names the incarnation with which a member votes.
    pub incarnation: u64,
    /// Whether this disk joined a group that already existed. If so, and as long as it holds nothing, the replica waits for a member's
    /// snapshot. Otherwise it is one of the founders. The value is the same in every run on this disk.
    pub joins: bool,
    /// Whether all founders start together for the first time. Then the first leader that the configuration names leads without an election.
    /// Only a driver that starts the whole group knows this, such as a simulator.
    pub begins: bool,
    /// Finds the protocols that a later epoch may use.
    pub strategies: fn(&str) -> Option<Strategy>,
    /// How the namespace orders commands. A partial order needs a protocol that supports one; any protocol provides a total order.
    pub order: Ordering,
    /// Which voters a message for a quorum goes to.
    pub volume: Volume,
    /// The number of this run of the process. No two runs of this member share one, even on different disks.
    pub boot: BootCount,
    /// How many batches of this replica's clients may be undecided. Where decisions come soon, one is.
    pub batches_in_flight_max: usize,
    /// How long after a batch the next one is proposed at the earliest, if the first is still undecided. The next one waits for the decision
    /// where that takes no more than twice this time.
    pub batch_spacing: Duration,
    /// How many commands two batches of another member must have for a busy leader to wait for the next, so that it shares a sync with its
    /// own. It waits for at most twice [`Settings::batch_spacing`]. `None`: it never waits.
    pub bundle_commands_min: Option<usize>,
    /// How many commands one batch may hold.
    pub batch_commands_max: usize,
    /// How many bytes of commands one batch may hold. A larger command gets a batch of its own.
    pub batch_bytes_max: usize,
    /// How many commands may wait for a batch. More are refused with [`Refused::Busy`].
    pub pending_commands_max: usize,
    /// How many bytes of commands may wait for a batch.
    pub pending_bytes_max: usize,
    /// How many reads may wait.
    pub pending_reads_max: usize,
    /// How many messages from peers may wait. More are dropped, as a link might do.
    pub inbox_messages_max: usize,
    /// How long a session lives without a command, measured in logged time.
    pub session_ttl: Duration,
    /// How many bytes of a snapshot one message carries.
    pub transfer_bytes_max: usize,
    /// How many bytes may be applied while a snapshot is on its way to a peer. Whatever follows the snapshot is kept for the peer; beyond
    /// this limit the transfer starts again.
    pub transfer_held_bytes_max: u64,
    /// How many bytes are applied before a step hands out their changes. Above 0, the driver must take the rest from time to time
    /// ([`Replica::take_owed`](crate::Replica::take_owed)).
    pub bulk_bytes_min: u64,
    /// Whether a replica at which no client waits hands out its records and votes before it applies what it learnt with them. That takes
    /// another step, for which [`Replica::wake_at`](crate::Replica::wake_at) asks at once.
    pub votes_first: bool,
    /// How many bytes of applied batches are kept for followers. A follower that lags further needs a snapshot.
    pub feed_bytes_max: usize,
    /// How many decisions a member may lag and still count as caught up. A member that lags by no more than what came in the last election
    /// timeout counts too.
    pub close_instances_max: u64,
    /// In a group without a leader, how long a voter may be silent. After that, or if it lags very far, it is made an observer, and
    /// promoted again when it is back and has caught up. Until then the decisions that it lacks are kept for it. `None` is for a group
    /// whose voters never change: no voter is demoted, and nothing is kept for absent ones.
    pub absence_max: Option<Duration>,
    /// The regions and members that are to lead, the most preferred first. They are looked up in each epoch's configuration. Protocols without
    /// a leader ignore them.
    pub lead: Vec<String>,
    /// How long all voters must have been reachable and caught up before a leader hands over to a preferred one.
    pub lead_calm: Duration,
    /// The highest feature level that this replica knows. It cannot be part of a group at a higher level.
    pub level: u32,
    /// Whether [`Output::executed`] and [`Output::decided`] are filled.
    pub record_executions: bool,
}

impl Settings {
    /// The default settings, for a group that uses only `strategy`.
    pub fn new(config: Arc<Config>, strategy: Strategy, boot: BootCount) -> Self {
        let configuration = Configuration::of_voters(config.epoch, strategy.traits.name, config.voters());
        Self {
            feed_bytes_max: config.retained_bytes_max,
            lead: Vec::new(),
            lead_calm: config.election * LEAD_CALM_ELECTIONS,
            config,
            strategy,
            configuration: Arc::new(configuration),
            incarnation: 1,
            joins: false,
            begins: false,
            strategies: |_| None,
            order: Ordering::Total,
            volume: Volume::Broadcast,
            boot,
            batches_in_flight_max: BATCHES_IN_FLIGHT_MAX,
            batch_spacing: Duration::from_millis(5),
            bundle_commands_min: None,
            batch_commands_max: 4096,
            batch_bytes_max: 1 << 20,
            pending_commands_max: PENDING_COMMANDS_MAX,
            pending_bytes_max: 64 << 20,
            pending_reads_max: 16_384,
            inbox_messages_max: 16_384,
            session_ttl: Duration::from_secs(600),
            transfer_bytes_max: 256 << 10,
            transfer_held_bytes_max: 256 << 20,
            bulk_bytes_min: 0,
            votes_first: false,
            close_instances_max: 1024,
            absence_max: None,
            level: FEATURE_LEVEL,
            record_executions: false,
        }
    }
}

/// The driver's id for a request; the reply carries it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// What a driver tells a replica.
#[derive(Debug, Clone)]
pub enum Event {
    /// A client of this replica sends a request.
    Request {
        /// The driver's id for it.
        token: Token,
        /// The request.
        request: Request,
    },
    /// A peer sent an envelope.
    Message {
        /// The sender.
        from: ReplicaId,
        /// An encoded [`concur_network::Envelope`].
        bytes: Bytes,
    },
    /// Every record up to this ticket is durable.
    Durable(Ticket),
    /// The engine durably holds the applied state up to this frontier.
    Stored(Frontier),
    /// The connection to a peer changed: a hint, never a proof.
    Peer(ReplicaId, Health),
    /// The highest feature level that a member's program knows. The driver tells it after each new connection to the member.
    Level(ReplicaId, u32),
    /// The driver has read a part of a view, as [`Output::views`] asked. `None` means that the view is gone.
    View(u64, Option<ViewPart>),
    /// The node is about to stop.
    Leave,
}

/// What a client asks for.
#[derive(Debug, Clone)]
pub enum Request {
    /// Apply a command exactly once.
    Command {
        /// Its place in a session, so that a retry through another member does not apply it twice.
        session: Option<InSession>,
        /// The command, in the state machine's encoding.
        body: Bytes,
        /// How long the client waits.
        timeout: Duration,
    },
    /// Apply a command after everything up to a position that some member has applied, wherever it is applied. So nobody sees the command
    /// without what its client had seen before.
    CommandAfter {
        /// The position. It must belong to the same history.
        after: Frontier,
        /// See [`Request::Command`].
        session: Option<InSession>,
        /// See [`Request::Command`].
        body: Bytes,
        /// See [`Request::Command`].
        timeout: Duration,
    },
    /// Open a session under an id that the client drew at random.
    OpenSession {
        /// The session's id.
        session: SessionId,
        /// How long the client waits.
        timeout: Duration,
    },
    /// Read.
    Read {
        /// How fresh the read must be.
        consistency: Consistency,
        /// The keys that it reads.
        footprint: Footprint,
        /// The query, in the state machine's encoding. `None` means that the driver reads the state machine itself as soon as it has the
        /// reply; in a partial order this works for a single key only.
        query: Option<Bytes>,
        /// How long the client waits.
        timeout: Duration,
    },
    /// Change the members or the strategy. The body of the reply is a [`concur_peers::Outcome`].
    Change {
        /// The change.
        change: Reconfiguration,
        /// How long the client waits.
        timeout: Duration,
    },
}

/// A reply: the state machine's answer (empty if the driver reads the state machine itself) and a stamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// The answer.
    pub body: Bytes,
    /// How fresh it is.
    pub stamp: Stamp,
}

/// Why a request has no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Refused {
    /// A queue is full; nothing was done. Try again later.
    Busy,
    /// The client's time ran out before anything was done.
    Expired,
    /// The client's time ran out after the command was proposed. It may still be applied.
    Unknown,
    /// The session expired or was never opened; nothing was done.
    NoSession,
    /// The replica is stopping; nothing was done.
    Stopping,
    /// In a partial order this request needs a query that can be decided like a command.
    NeedsQuery,
    /// The command does not fit into a batch.
    TooLarge,
}

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Busy => "too much waits; nothing was done, try again later",
            Self::Expired => "the time was up before anything was done",
            Self::Unknown => "the reply did not come in time, or was too large; the command may still be applied",
            Self::NoSession => "the session is not known: it expired or was never opened; nothing was done",
            Self::Stopping => "the node is stopping; nothing was done",
            Self::NeedsQuery => "in a namespace ordered per key this must be one query",
            Self::TooLarge => "the command is larger than a message can carry",
        })
    }
}

impl std::error::Error for Refused {}

/// A message to one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outgoing {
    /// The receiver; never this replica.
    pub to: ReplicaId,
    /// Whether it travels ahead of bulk data.
    pub urgent: bool,
    /// An encoded [`concur_network::Envelope`].
    pub bytes: Bytes,
}

/// Changes of the durable image, and the mark that they lead to.
#[derive(Debug, Clone)]
pub struct Bulk {
    /// The changes. If a key occurs twice, the later one wins.
    pub changes: Vec<Change>,
    /// The applied position after these changes.
    pub mark: Mark<Bytes>,
    /// Whether something waits until they are durable, so that the engine must not delay them.
    pub urgent: bool,
    /// Whether they are the whole image, so that every key that they do not name is removed.
    pub whole: bool,
}

/// A request to read the engine's state for a peer. A view does not change while the node goes on, and is read in parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ViewAsk {
    /// Let the engine catch up with everything applied so far, open a view under this id, and read its first part.
    Open(u64),
    /// Read the next part of this view.
    Next(u64),
}

/// A part of a view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewPart {
    /// The entries.
    pub entries: EncodedEntries,
    /// Whether it is the last part.
    pub last: bool,
}

impl ViewPart {
    /// Takes the next part: about `bytes_max`, but at least one entry.
    pub fn read<E>(entries: &mut Peekable<impl Iterator<Item = Result<(Bytes, Bytes), E>>>, bytes_max: usize) -> Result<Self, E> {
        let (mut part, mut bytes) = (EntriesEncoder::default(), 0);
        while bytes < bytes_max
            && let Some(next) = entries.next()
        {
            let (key, value) = next?;
            bytes += key.len() + value.len() + 8;
            part.push(&key, &value);
        }
        Ok(Self { entries: part.finish(), last: entries.peek().is_none() })
    }
}

/// A part of a snapshot that is being fetched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotPart {
    /// Whether it is the first: what came before it is of a snapshot that was given up.
    pub first: bool,
    /// Keys and values.
    pub entries: EncodedEntries,
}

/// A snapshot that came whole and was installed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Install {
    /// Its applied position.
    pub mark: Mark<Bytes>,
    /// How many entries it has.
    pub entries: usize,
}

/// The parts of a snapshot that is being fetched, for a driver whose engine does not collect them itself.
#[derive(Debug, Clone, Default)]
pub struct Collected(Vec<(Bytes, Bytes)>);

impl Collected {
    /// Adds a part.
    pub fn add(&mut self, part: SnapshotPart) {
        if part.first {
            self.0.clear();
        }
        self.0.extend(part.entries.to_vec());
    }

    /// What the engine is to write when the snapshot was installed.
    pub fn install(&mut self, install: Install) -> Bulk {
        debug_assert_eq!(self.0.len(), install.entries, "every part was collected");
        let changes = std::mem::take(&mut self.0).into_iter().map(|(key, value)| Change { key, value: Some(value) }).collect();
        Bulk { changes, mark: install.mark, urgent: true, whole: true }
    }
}

/// What a replica recovers: what its log and engine hold, or nothing.
#[derive(Debug, Clone, Default)]
pub struct Recovered {
    /// The records from the last checkpoint on, oldest first; the checkpoint's own records are included.
    pub records: Vec<Bytes>,
    /// The engine's durable image, in any order; empty if there is none.
    pub image: Vec<(Bytes, Bytes)>,
}

/// What a step asks the driver to do. The sends may leave at once. Then the driver writes and syncs the records in order, and offers
/// [`Event::Durable`] with `through`.
#[derive(Debug, Default)]
pub struct Output {
    /// Records to append to the log, oldest first.
    pub records: Vec<Bytes>,
    /// The ticket of the last record.
    pub through: Ticket,
    /// Messages that may leave at once.
    pub sends: Vec<Outgoing>,
    /// The places in `sends`, in order, of messages for which no client waits. They may wait a moment for the next message.
    pub unhurried: Vec<usize>,
    /// Replies to clients.
    pub replies: Vec<(Token, Result<Reply, Refused>)>,
    /// What the engine is to write. No reply waits for it.
    pub bulk: Option<Bulk>,
    /// Parts of a snapshot that is being fetched, in order. The driver collects them beside the engine's state.
    pub fetched: Vec<SnapshotPart>,
    /// What was collected atomically replaces the engine's image. The driver writes it before `bulk`, then offers [`Event::Stored`].
    pub install: Option<Install>,
    /// What to read from the engine's state, in the background. The driver answers with [`Event::View`].
    pub views: Vec<ViewAsk>,
    /// Transitions for traces and coverage.
    pub notes: Vec<(&'static str, Option<Instance>)>,
    /// The instances applied in this step, in order, each with its epoch and the batch that it decided. Filled if
    /// [`Settings::record_executions`] is on.
    pub executed: Vec<(Epoch, Instance, Option<BatchId>)>,
    /// What the protocol decided in this step. Filled under the same condition.
    pub decided: Vec<Decision>,
    /// Whether the state machine's state changed.
    pub changed: bool,
    /// The configuration, if it changed in this step: it has the members' addresses, and names the peers whose connections the replica
    /// wants to hear of.
    pub configuration: Option<Arc<Configuration>>,
}

impl Output {
    /// Empties all lists and keeps their memory.
    pub fn clear(&mut self) {
        self.records.clear();
        self.sends.clear();
        self.unhurried.clear();
        self.replies.clear();
        self.bulk = None;
        self.install = None;
        self.fetched.clear();
        self.views.clear();
        self.notes.clear();
        self.executed.clear();
        self.decided.clear();
        self.changed = false;
        self.configuration = None;
    }

    /// Whether the driver has nothing to do.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
            && self.sends.is_empty()
            && self.replies.is_empty()
            && self.bulk.is_none()
            && self.install.is_none()
            && self.fetched.is_empty()
            && self.views.is_empty()
    }
}

/// A decision of the protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The epoch.
    pub epoch: Epoch,
    /// The instances.
    pub run: Run,
    /// The decided value.
    pub value: Value,
    /// Its order relative to other instances, encoded.
    pub order: Bytes,
    /// For a graph, its dependencies: one number per lane, below which every conflicting instance comes first.
    pub dependencies: Option<Vec<u64>>,
}

/// A replica's status.
#[derive(Debug, Clone)]
pub struct Status {
    /// The protocol's own view.
    pub protocol: Inspection,
    /// What the replica has applied.
    pub executed: Frontier,
    /// What its engine holds durably.
    pub stored: Frontier,
    /// What the other members last told.
    pub peers: Vec<(ReplicaId, PeerStatus)>,
    /// How many commands wait for a batch.
    pub pending_commands: usize,
    /// How many batches of its clients are undecided.
    pub batches_in_flight: usize,
    /// How many decided instances wait for others before they can be applied.
    pub unexecuted: usize,
    /// Whether it is fetching a snapshot.
    pub fetching: bool,
    /// The members of its epoch.
    pub configuration: Arc<Configuration>,
    /// Its role: `voter`, `observer`, `joining`, `removed`, or `sealed` during an epoch change.
    pub role: &'static str,
    /// The member that it follows, if it follows one.
    pub follows: Option<ReplicaId>,
    /// The undecided change that it proposed, in words.
    pub change: Option<String>,
    /// If this replica leads and prefers another leader: what the hand-over waits for, in words.
    pub lead_waits: Option<String>,
    /// How long the last epoch change took here, from applying the reconfiguration entry to the first vote in the next epoch.
    pub passage: Option<Duration>,
}

/// What this replica knows about another member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    /// What the member has applied.
    pub executed: Frontier,
    /// What of that is durable.
    pub stored: Frontier,
    /// How long ago this replica last heard it.
    pub silent: Duration,
    /// The incarnation of its disk; 0 if it has not told.
    pub incarnation: u64,
    /// How many decisions it lags behind this replica, as far as known; `None` if it is in another epoch.
    pub lag: Option<u64>,
}
