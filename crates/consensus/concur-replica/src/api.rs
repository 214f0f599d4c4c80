//! The interface between a replica and its driver, as plain data.

use bytes::Bytes;
use concur_base::{
    BatchId, BootCount, Change, Config, EncodedEntries, EntriesEncoder, Epoch, Footprint, Frontier, Health, Inspection, Instance, Mark,
    Ordering, ReplicaId, ReplicaSet, Run, SessionId, Strategy, Tail, Ticket, Value,
};
use concur_execution::{Consistency, SessionPosition, Stamp};
use concur_network::{Fanout, LinkLoad};
use concur_peers::{Change as Reconfiguration, Configuration, FEATURE_LEVEL, TimeoutRule};
use std::iter::Peekable;
use std::sync::Arc;
use std::time::Duration;

pub use concur_base::MemberState;

/// The trace note for a snapshot that this replica cannot load.
pub const MALFORMED_SNAPSHOT_NOTE: &str = "malformed snapshot dropped";

/// The default for [`Settings::pending_commands_max`].
pub const PENDING_COMMANDS_MAX: usize = 16_384;

/// The default for [`Settings::hold_down`], in election timeouts.
pub(crate) const HOLD_DOWN_ELECTIONS: u32 = 10;

/// The default for [`Settings::digest_interval`] in election timeouts, and its upper limit.
const DIGEST_INTERVAL_ELECTIONS: u32 = 20;
const DIGEST_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// The default for [`Settings::batches_in_flight_max`].
pub const BATCHES_IN_FLIGHT_MAX: usize = 64;

/// The settings of one replica. Durations are measured by the driver's monotonic clock.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The group, its voters and their timeouts, in the replica's current epoch.
    pub config: Arc<Config>,
    /// The protocol of that epoch.
    pub strategy: Strategy,
    /// The members. A configuration in the replica's stored state takes precedence.
    pub configuration: Arc<Configuration>,
    /// The incarnation of this disk; a replacement disk gets a new one. The configuration names the incarnation with which a member votes.
    pub incarnation: u64,
    /// Whether this disk joined an existing group. If so, a replica without state waits for a member's snapshot. Otherwise it is an initial
    /// member. The value is the same in every run on this disk.
    pub has_joined_existing: bool,
    /// The region in this node's identity, or empty.
    pub region: String,
    /// The regions that this node's configuration file allows for the group. They apply until the group has recorded or lifted a rule.
    pub configured_regions: Option<Vec<String>>,
    /// Whether all initial members are starting together for the first time. The configuration's first leader then leads without an
    /// election. Only a driver that starts the whole group, such as a simulator, can know this.
    pub is_bootstrap: bool,
    /// Looks up the protocols that a later epoch may use.
    pub strategy_lookup: fn(&str) -> Option<Strategy>,
    /// How the namespace orders commands. A partial order needs a protocol that supports one; any protocol provides a total order.
    pub order: Ordering,
    /// The fan-out policy for messages that need a quorum.
    pub fanout: Fanout,
    /// The boot count of this process. It is unique among this member's runs, even across disks.
    pub boot_count: BootCount,
    /// The maximum number of uncommitted batches from this replica's clients. Without network delay only one is in flight.
    /// The commands of [`Priority::High`] may use as many again.
    pub batches_in_flight_max: usize,
    /// The minimum interval between two pipelined batches. If the commit latency is at most twice this interval, the next batch waits for
    /// the commit instead. Batches follow sooner while the [round trips](crate::Replica::offer_round_trips) explain the latency.
    pub batch_spacing: Duration,
    /// The number of commands that another member's last two batches must contain for a busy leader to wait for its next batch. The leader
    /// then proposes that batch and its own as one *bundle*, which shares one sync. The wait is at most twice [`Settings::batch_spacing`].
    /// `None` disables bundling.
    pub bundle_commands_min: Option<usize>,
    /// The maximum number of commands in a batch.
    pub batch_commands_max: usize,
    /// The maximum size of the commands in a batch. A larger command gets a batch of its own.
    pub batch_bytes_max: usize,
    /// The maximum number of commands waiting for a batch. Further commands are rejected with [`Refused::Busy`].
    pub pending_commands_max: usize,
    /// The maximum size of the commands waiting for a batch.
    pub pending_bytes_max: usize,
    /// The queueing delay that the replica aims for under overload. Once commands have waited longer for a whole second, it rejects those
    /// that would, with [`Refused::Busy`]. It also rejects a command that would wait beyond its deadline. `None` disables both.
    pub queue_delay_target: Option<Duration>,
    /// The group's weight among the groups that saturate a link or a disk together.
    pub share: u32,
    /// Whether voters compare their disks and links when writes are slow, and a leader that is much slower than the others transfers its
    /// leadership.
    pub detects_slow_members: bool,
    /// The maximum number of waiting reads.
    pub pending_reads_max: usize,
    /// In a group with local reads, how long the replica keeps renewing its lease after the last read that used it.
    pub read_lease_idle_timeout: Duration,
    /// Whether the replica applies its log without peers or clients. It then does not delay decisions for the sake of local reads.
    pub is_replaying_log: bool,
    /// The maximum number of queued peer messages. Further messages are dropped, as on a lossy link.
    pub inbox_messages_max: usize,
    /// The idle timeout of a session. It is measured in group time or, below feature level 1, in logged time: the wall-clock timestamps of
    /// the batches.
    pub session_ttl: Duration,
    /// The number of sessions at which no more are opened. From feature level 5, some are evicted before that.
    pub sessions_max: usize,
    /// The size of a snapshot chunk.
    pub snapshot_chunk_bytes: usize,
    /// The maximum number of bytes applied during a snapshot transfer to a peer. Entries after the snapshot are retained for the peer;
    /// beyond this limit the transfer restarts.
    pub transfer_retained_bytes_max: u64,
    /// The number of applied bytes after which a step emits a write batch. If above 0, the driver must periodically collect the remainder
    /// ([`Replica::take_unflushed`](crate::Replica::take_unflushed)).
    pub write_batch_bytes_min: u64,
    /// Whether a replica without waiting clients emits its records and acknowledgements before it applies the decisions that arrived with
    /// them. Applying then takes another step, which [`Replica::wake_at`](crate::Replica::wake_at) requests immediately.
    pub ack_before_apply: bool,
    /// The maximum size of the applied batches retained for followers. A follower that lags further needs a snapshot.
    pub feed_bytes_max: usize,
    /// The number of decisions by which a member may lag and still count as caught up. A lag of at most the decisions of the last election
    /// timeout also counts.
    pub caught_up_lag_max: u64,
    /// In a leaderless group, how long a voter may be unresponsive. After that, or if it lags very far, it is demoted to an observer, and
    /// promoted again once it has returned and caught up. Until the demotion, the decisions that it lacks are retained. Use `None` for
    /// static membership: no voter is demoted, and nothing is retained for absent voters.
    pub absence_timeout: Option<Duration>,
    /// The preferred leaders, as region or member names, most preferred first. They are resolved in each epoch's configuration. Leaderless
    /// protocols ignore them.
    pub preferred_leaders: Vec<String>,
    /// The hold-down period before it doubles: how long members must have kept up before leadership is transferred to a preferred voter,
    /// or before a region that has failed repeatedly gets its vote back.
    pub hold_down: Duration,
    /// If present, it replaces the timeouts of [`Settings::config`] and the hold-down period in each epoch.
    pub timeout_rule: Option<TimeoutRule>,
    /// The time from a change of the state until this replica proposes that the members compare their digests. With `None` it never does.
    pub digest_interval: Option<Duration>,
    /// The idle time after which the group sleeps. If it is set, the driver must offer [`Event::ResponsiveMembers`] and [`Event::Wake`].
    pub sleep_after: Option<Duration>,
    /// The highest feature level that this replica supports. It cannot be part of a group at a higher level.
    pub feature_level_max: u32,
    /// The feature level that every node of the cluster supports, if known. A restored or recovered group does not rise above it.
    pub cluster_level: Option<u32>,
    /// Whether [`Output::applied_instances`] and [`Output::decisions`] are filled.
    pub is_recording_decisions: bool,
}

impl Settings {
    /// The settings that a node uses, for a group with static membership that uses only `strategy`.
    pub fn new(config: Arc<Config>, strategy: Strategy, boot_count: BootCount) -> Self {
        let configuration = Configuration::of_voters(config.epoch, strategy.traits.name, config.voters());
        Self {
            feed_bytes_max: config.retained_bytes_max,
            preferred_leaders: Vec::new(),
            hold_down: config.election * HOLD_DOWN_ELECTIONS,
            digest_interval: Some((config.election * DIGEST_INTERVAL_ELECTIONS).min(DIGEST_INTERVAL_MAX)),
            config,
            strategy,
            configuration: Arc::new(configuration),
            incarnation: 1,
            has_joined_existing: false,
            region: String::new(),
            configured_regions: None,
            is_bootstrap: false,
            strategy_lookup: |_| None,
            order: Ordering::Total,
            fanout: Fanout::Broadcast,
            boot_count,
            batches_in_flight_max: BATCHES_IN_FLIGHT_MAX,
            batch_spacing: Duration::from_millis(5),
            // After fewer commands, another batch is unlikely to follow soon.
            bundle_commands_min: Some(16),
            batch_commands_max: 4096,
            batch_bytes_max: 1 << 20,
            pending_commands_max: PENDING_COMMANDS_MAX,
            pending_bytes_max: 64 << 20,
            queue_delay_target: Some(Duration::from_millis(100)),
            share: 1,
            detects_slow_members: true,
            pending_reads_max: 16_384,
            read_lease_idle_timeout: Duration::from_secs(5),
            is_replaying_log: false,
            inbox_messages_max: 16_384,
            session_ttl: Duration::from_secs(600),
            sessions_max: 100_000,
            // A busy member sends about one chunk per log sync.
            snapshot_chunk_bytes: 1 << 20,
            transfer_retained_bytes_max: 256 << 20,
            // Collecting the changes of every step would delay acknowledgements and replies.
            write_batch_bytes_min: 48 << 10,
            ack_before_apply: true,
            caught_up_lag_max: 1024,
            absence_timeout: None,
            timeout_rule: None,
            sleep_after: None,
            feature_level_max: FEATURE_LEVEL,
            cluster_level: None,
            is_recording_decisions: false,
        }
    }
}

/// The driver's id for a request; the reply carries it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// An input from the driver to a replica.
#[derive(Debug, Clone)]
pub enum Event {
    /// A client of this replica sends a request.
    Request {
        /// The driver's id for it.
        request_id: RequestId,
        /// The request.
        request: Request,
    },
    /// Like [`Event::Request`], for a command with options.
    Command {
        /// The driver's id for it.
        request_id: RequestId,
        /// The request.
        request: Request,
        /// Its priority, its client, and when to reply.
        options: CommandOptions,
    },
    /// A peer sent an envelope.
    Message {
        /// The sender.
        from: ReplicaId,
        /// An encoded [`concur_network::Envelope`].
        bytes: Bytes,
    },
    /// Every record up to this ticket is durable.
    RecordsDurable(Ticket),
    /// The engine durably holds the applied state up to this frontier.
    StateStored(Frontier),
    /// The connection to a peer changed: a hint, never a proof.
    PeerHealth(ReplicaId, Health),
    /// The highest feature level that a member's release supports. The driver reports it after each new connection to the member.
    PeerFeatureLevel(ReplicaId, u32),
    /// What the node with this name has declared in its handshake. The driver reports it after each new connection, whether or not the node
    /// is a member. A group with allowed regions sends no data to a member before that.
    PeerIdentity(String, PeerIdentity),
    /// The driver has read a chunk of a view, as requested in [`Output::view_requests`]. `None` means that the view is no longer available.
    ViewChunkRead(u64, Option<ViewChunk>),
    /// The driver has measured its disk and its links. It reports about once per heartbeat interval while one of them is slow, and once
    /// more afterwards.
    Resources(ResourceLoad),
    /// The other members whose nodes have shown within an election timeout that they run. The driver reports each change.
    ResponsiveMembers(ReplicaSet),
    /// It is the turn of a replica that [awaits a wake](crate::Replica::awaits_wake).
    Wake,
    /// An arbiter has made this pair of voters a quorum of this epoch. It must never grant the epoch to another pair. The replica stores
    /// no grant, so the driver repeats it until the epoch has ended.
    TieBreak {
        /// The epoch.
        epoch: concur_base::Epoch,
        /// The [arbiter](Configuration::arbiter).
        arbiter: concur_base::Epoch,
        /// The two voters.
        pair: ReplicaSet,
    },
    /// The node is about to stop.
    Shutdown,
}

/// The region and the disk of another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The region in its identity, or empty. `None` if its release declares none, in which case the configuration's entry counts.
    pub region: Option<String>,
    /// The incarnation of its disk.
    pub incarnation: u64,
}

/// A member outside the group's allowed regions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionFault {
    /// The member.
    pub member: ReplicaId,
    /// The region that it has declared, or else the one in the configuration.
    pub region: String,
    /// Whether it is known to get no data. Otherwise it had the data before the rule excluded it, and continues until it is replaced.
    pub is_refused: bool,
}

/// The load on the disk and the links that a replica uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResourceLoad {
    /// The load of the link to each peer. Idle links may be left out.
    pub links: Vec<(ReplicaId, LinkLoad)>,
    /// The median time of the log's last few syncs.
    pub sync_latency: Duration,
    /// Whether syncs are slow because of the amount of data.
    pub is_disk_saturated: bool,
}

/// Identifies a client, such as a connection, for fair admission under overload. Callers without an id share id 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct ClientId(pub u64);

/// The options of an [`Event::Command`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CommandOptions {
    /// How it is treated under overload.
    pub priority: Priority,
    /// Who sent it.
    pub client: ClientId,
    /// Whether a successful reply waits until the other members have applied it. The members that have not are listed in
    /// [`Output::unconfirmed_members`].
    pub executes_everywhere: bool,
}

/// How a command is treated under overload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Priority {
    /// It is rejected if it would wait too long; see [`Settings::queue_delay_target`].
    #[default]
    Normal,
    /// It keeps its place among the normal commands, however long it must wait.
    Maintenance,
    /// It overtakes all others, in batches of its own, and is ordered only among the commands of this priority. For lease renewals.
    High,
}

/// A client request.
#[derive(Debug, Clone)]
pub enum Request {
    /// Apply a command exactly once.
    Command {
        /// Its position in a session, so that a retry through another member does not apply it twice.
        session: Option<SessionPosition>,
        /// The command, in the state machine's encoding.
        body: Bytes,
        /// The client's timeout.
        timeout: Duration,
    },
    /// Apply a command, on every replica, after a position that some member has applied. No reader then sees the command without the writes
    /// that its client had seen.
    CommandAfter {
        /// The position. It must belong to the same history.
        required_frontier: Frontier,
        /// See [`Request::Command`].
        session: Option<SessionPosition>,
        /// See [`Request::Command`].
        body: Bytes,
        /// See [`Request::Command`].
        timeout: Duration,
    },
    /// Open a session under a random id chosen by the client.
    OpenSession {
        /// The session's id.
        session: SessionId,
        /// The client's timeout.
        timeout: Duration,
    },
    /// Read from the state machine.
    Read {
        /// The consistency requirement.
        consistency: Consistency,
        /// The keys that it reads.
        footprint: Footprint,
        /// The *query*: the read-only request, in the state machine's encoding. `None` means that the driver reads the state machine itself
        /// as soon as it has the reply; in a partial order this works for a single key only.
        query: Option<Bytes>,
        /// The client's timeout.
        timeout: Duration,
    },
    /// Change the members or the strategy. The body of the reply is a [`concur_peers::Outcome`].
    Change {
        /// The change.
        change: Reconfiguration,
        /// The client's timeout.
        timeout: Duration,
    },
    /// Like [`Request::Change`], for a change that is valid in one epoch only.
    ChangeInEpoch {
        /// The epoch for which the change was computed.
        epoch: Epoch,
        /// See [`Request::Change`].
        change: Reconfiguration,
        /// See [`Request::Change`].
        timeout: Duration,
    },
}

impl Request {
    /// The client's timeout.
    pub(crate) fn timeout(&self) -> Duration {
        let (Self::Command { timeout, .. }
        | Self::CommandAfter { timeout, .. }
        | Self::OpenSession { timeout, .. }
        | Self::Read { timeout, .. }
        | Self::Change { timeout, .. }
        | Self::ChangeInEpoch { timeout, .. }) = self;
        *timeout
    }
}

/// A reply: the state machine's response (empty if the driver reads the state machine itself) and a *stamp*, which describes how it was
/// served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// The state machine's response.
    pub body: Bytes,
    /// The level and position at which it was served.
    pub stamp: Stamp,
}

/// The reason why a request failed.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Refused {
    /// A queue is full; the request had no effect. Retry with backoff.
    Busy,
    /// The request timed out before it had any effect.
    Expired,
    /// The request timed out after the command was proposed, or its session no longer has the reply. The command may be applied.
    Unknown,
    /// The session expired or was never opened; the request had no effect.
    NoSession,
    /// The replica is stopping, was removed, or has diverged from the other members; the request had no effect.
    Stopping,
    /// In a partial order this request needs a query that can be committed like a command.
    NeedsQuery,
    /// The command does not fit into a batch, or would take too much memory or time to apply.
    TooLarge,
}

concur_base::debug_as_display!(Refused);

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Busy => "request rejected: the queue is full; retry with backoff",
            Self::Expired => "the request timed out and had no effect",
            Self::Unknown => "no reply was received; the command may still be applied",
            Self::NoSession => "request rejected: the session expired or was never opened",
            Self::Stopping => "request rejected: the node is stopping, or has stopped serving this namespace",
            Self::NeedsQuery => "in a namespace ordered per key, this request must be a single query",
            Self::TooLarge => "the command exceeds the maximum message size, or a limit on the memory or time that it may take",
        })
    }
}

impl std::error::Error for Refused {}

/// A message to one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingMessage {
    /// The receiver; never this replica.
    pub to: ReplicaId,
    /// Whether it travels ahead of bulk data.
    pub is_urgent: bool,
    /// An encoded [`concur_network::Envelope`].
    pub bytes: Bytes,
}

/// Changes to the stored state, and the applied position after them.
#[derive(Debug, Clone)]
pub struct WriteBatch {
    /// The changes. If a key occurs twice, the later one wins.
    pub changes: Vec<Change>,
    /// The applied position after these changes.
    pub mark: Mark<Bytes>,
    /// Whether progress depends on their durability, so that the engine must not delay them.
    pub is_urgent: bool,
    /// Whether the changes are the full state, so that all other keys are removed.
    pub is_full_state: bool,
}

/// A request to read the engine's state for a snapshot transfer. A *view* is a point-in-time read of the engine, which is consumed in
/// chunks while the node keeps running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ViewRequest {
    /// Flush everything applied so far to the engine, open a view under this id, and read its first chunk.
    Open(u64),
    /// Read the next chunk of this view.
    Next(u64),
}

/// A chunk of a view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewChunk {
    /// The entries.
    pub entries: EncodedEntries,
    /// Whether it is the last chunk.
    pub is_last: bool,
}

impl ViewChunk {
    /// Reads the next chunk: about `bytes_max`, but at least one entry.
    pub fn read<E>(entries: &mut Peekable<impl Iterator<Item = Result<(Bytes, Bytes), E>>>, bytes_max: usize) -> Result<Self, E> {
        let (mut encoder, mut bytes) = (EntriesEncoder::default(), 0);
        while bytes < bytes_max
            && let Some(next) = entries.next()
        {
            let (key, value) = next?;
            bytes += key.len() + value.len() + 8;
            encoder.push(&key, &value);
        }
        Ok(Self { entries: encoder.finish(), is_last: entries.peek().is_none() })
    }
}

/// A chunk of a snapshot that is being fetched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedChunk {
    /// Whether this is the first chunk. Any earlier chunks belong to an abandoned snapshot.
    pub is_first: bool,
    /// Keys and values.
    pub entries: EncodedEntries,
}

/// A snapshot that was fully received and installed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstalledSnapshot {
    /// Its applied position.
    pub mark: Mark<Bytes>,
    /// The number of entries.
    pub entry_count: usize,
}

/// Collects the chunks of an incoming snapshot, for a driver whose engine does not collect them itself.
#[derive(Debug, Clone, Default)]
pub struct SnapshotCollector(Vec<(Bytes, Bytes)>);

impl SnapshotCollector {
    /// Adds a chunk.
    pub fn add(&mut self, chunk: FetchedChunk) {
        if chunk.is_first {
            self.0.clear();
        }
        self.0.extend(chunk.entries.to_vec());
    }

    /// Returns the write batch that stores the installed snapshot.
    pub fn into_write_batch(&mut self, snapshot: InstalledSnapshot) -> WriteBatch {
        concur_base::check_invariant!(self.0.len() == snapshot.entry_count, "every chunk of the snapshot was collected");
        let changes = std::mem::take(&mut self.0).into_iter().map(|(key, value)| Change { key, value: Some(value) }).collect();
        WriteBatch { changes, mark: snapshot.mark, is_urgent: true, is_full_state: true }
    }
}

/// The contents of a replica's log and engine at startup; empty for a new replica.
#[derive(Debug, Clone, Default)]
pub struct RecoveredState {
    /// The records from the last checkpoint on, oldest first; the checkpoint's own records are included.
    pub records: Vec<Bytes>,
    /// The engine's durable state entries, in any order; empty if there are none.
    pub state_entries: Vec<(Bytes, Bytes)>,
}

/// The actions that a step requests from the driver. The messages may be sent immediately. The driver then writes and syncs the records in
/// order, and offers [`Event::RecordsDurable`] with `last_ticket`.
#[derive(Debug, Default)]
pub struct Output {
    /// Records to append to the log, oldest first.
    pub records: Vec<Bytes>,
    /// The ticket of the last record.
    pub last_ticket: Ticket,
    /// Messages that may be sent immediately.
    pub sends: Vec<OutgoingMessage>,
    /// The ascending indices in `sends` of messages that no client waits for. They may be deferred briefly and sent with the next message.
    pub deferrable_sends: Vec<usize>,
    /// Replies to clients.
    pub replies: Vec<(RequestId, Result<Reply, Refused>)>,
    /// For each successful reply to a command that [executes everywhere](CommandOptions::executes_everywhere), in the order of `replies`:
    /// the members that have not confirmed it.
    pub unconfirmed_members: Vec<(RequestId, ReplicaSet)>,
    /// The changes for the engine to write. No reply waits for them.
    pub write_batch: Option<WriteBatch>,
    /// Parts of a snapshot that is being fetched, in order. The driver stages them separately from the engine's state.
    pub snapshot_chunks: Vec<FetchedChunk>,
    /// The staged snapshot atomically replaces the engine's state. The driver writes it before `write_batch`, then offers
    /// [`Event::StateStored`].
    pub installed_snapshot: Option<InstalledSnapshot>,
    /// Background reads of the engine's state. The driver responds with [`Event::ViewChunkRead`].
    pub view_requests: Vec<ViewRequest>,
    /// Trace notes: short fixed texts that name transitions, for traces and coverage.
    pub trace_notes: Vec<(&'static str, Option<Instance>)>,
    /// The instances applied in this step, in order, each with its epoch and the batch that it decided. Filled if
    /// [`Settings::is_recording_decisions`] is on.
    pub applied_instances: Vec<(Epoch, Instance, Option<BatchId>)>,
    /// The protocol's decisions in this step. Filled if [`Settings::is_recording_decisions`] is on.
    pub decisions: Vec<Decision>,
    /// Whether the state machine's state changed.
    pub has_state_changed: bool,
    /// The configuration, if it changed in this step. It gives the members' addresses, and the peers whose connection changes the driver
    /// must report.
    pub configuration: Option<Arc<Configuration>>,
    /// Set by a driver that uses [`drain_records`](Self::drain_records) and [`drain_sends`](Self::drain_sends). Large payloads are then
    /// shared instead of copied, and `records` and `sends` have only the first of their [`Pieces`](concur_base::Pieces).
    pub accepts_pieces: bool,
    /// The other pieces of records, by their ascending indices in `records`.
    pub record_tails: Vec<(usize, Tail)>,
    /// The other pieces of envelopes, by their ascending indices in `sends`.
    pub send_tails: Vec<(usize, Tail)>,
}

impl Output {
    /// Empties all lists and keeps their memory.
    pub fn clear(&mut self) {
        self.discard_records_and_sends();
        self.replies.clear();
        self.unconfirmed_members.clear();
        self.write_batch = None;
        self.installed_snapshot = None;
        self.snapshot_chunks.clear();
        self.view_requests.clear();
        self.trace_notes.clear();
        self.applied_instances.clear();
        self.decisions.clear();
        self.has_state_changed = false;
        self.configuration = None;
    }

    /// Whether the driver has nothing to do.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
            && self.sends.is_empty()
            && self.replies.is_empty()
            && self.write_batch.is_none()
            && self.installed_snapshot.is_none()
            && self.snapshot_chunks.is_empty()
            && self.view_requests.is_empty()
    }
}

/// A decision of the protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The epoch.
    pub epoch: Epoch,
    /// The instances.
    pub instances: Run,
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
    /// The applied frontier.
    pub applied_frontier: Frontier,
    /// The frontier that the engine holds durably.
    pub durable_frontier: Frontier,
    /// The last reported status of the other members.
    pub peers: Vec<(ReplicaId, PeerStatus)>,
    /// The number of commands waiting for a batch.
    pub pending_command_count: usize,
    /// The number of uncommitted batches from its clients.
    pub batches_in_flight: usize,
    /// The state of its queue of commands.
    pub load: LoadStatus,
    /// The number of committed instances that must wait before they can be applied: for others, or for the delay of local reads.
    pub unapplied_count: usize,
    /// Whether it is fetching a snapshot.
    pub is_fetching_snapshot: bool,
    /// The members of its epoch.
    pub configuration: Arc<Configuration>,
    /// Its state as a member of the group.
    pub role: MemberState,
    /// The member whose feed it follows, if any.
    pub feed_source: Option<ReplicaId>,
    /// The member through which it reaches the leader, if it has no link of its own.
    pub relay: Option<RelayRoute>,
    /// The voters whose disk or links are much slower than the others'.
    pub slow_members: Vec<(ReplicaId, SlowResource)>,
    /// The members outside the allowed regions.
    pub region_faults: Vec<RegionFault>,
    /// The members whose states differ.
    pub divergence: Divergence,
    /// The number of comparisons of digests since the start in which a majority agreed.
    pub digest_comparison_count: u64,
    /// A description of the uncommitted change that it proposed.
    pub pending_change: Option<String>,
    /// If this replica leads and another voter is preferred: a description of what delays the leadership transfer.
    pub pending_leader_transfer: Option<String>,
    /// Whether this replica leads by an operator's choice, which overrides the preferred leaders and outlasts later epochs.
    pub is_chosen_leader: bool,
    /// How long the last epoch change took here, from applying the reconfiguration entry to the first vote in the next epoch.
    pub epoch_change_duration: Option<Duration>,
}

/// The result of comparing the members' digests. The default means that no difference is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Divergence {
    /// The members that differ from a majority of the voters, and serve no clients.
    pub diverged_members: ReplicaSet,
    /// The members that differ from each other while no majority agrees. They keep serving.
    pub disputed_members: ReplicaSet,
}

/// A voter has had no leader for longer than an election takes, or repeatedly, in an epoch that an [`Event::TieBreak`] could continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tie {
    /// The epoch.
    pub epoch: concur_base::Epoch,
    /// The number of election timeouts since its last contact with a leader, up to twelve.
    pub election_count: u32,
    /// The number of election timeouts for which it had no leader shortly before, up to twelve.
    pub earlier_election_count: u32,
    /// The voters that it hears, including itself.
    pub heard_voters: ReplicaSet,
    /// Those of them that hold this epoch on the disks with which they may vote.
    pub able_voters: ReplicaSet,
}

/// An indirect route to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RelayRoute {
    /// The voter that passes writes and reads on.
    pub via: ReplicaId,
    /// The leader, as that voter reports it.
    pub leader: ReplicaId,
}

/// The resource that makes a member slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SlowResource {
    /// Its log syncs slowly.
    Disk,
    /// Its links have a low rate or a high latency.
    Link,
    /// Its process is often paused, for example by a CPU quota.
    Processor,
}

impl SlowResource {
    /// The name in logs and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Link => "link",
            Self::Processor => "processor",
        }
    }
}

/// How well a replica keeps up with its clients' commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LoadStatus {
    /// How long the oldest queued command has waited for a batch.
    pub queue_delay: Duration,
    /// How long batches have been in flight without any of them being applied.
    pub stalled_for: Duration,
    /// The bytes that may be in flight, while a saturated link or disk limits them.
    pub congestion_window_bytes: Option<usize>,
    /// The total number of commands rejected because the queueing delay exceeded its target.
    pub rejected_by_delay: u64,
    /// The total number of commands rejected because they would have waited beyond their deadline.
    pub rejected_by_deadline: u64,
    /// The total number of commands rejected because the queue was full.
    pub rejected_by_capacity: u64,
}

/// The number of strong reads since the replica started, while its group had local reads. Probes for a quorum do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct LocalReadCounts {
    /// The reads that the lease served at once.
    pub immediate: u64,
    /// The reads that had a lease, and waited until a recent write was applied.
    pub waited: u64,
    /// The reads that found no valid lease, and needed a round trip.
    pub without_lease: u64,
}

/// This replica's knowledge of another member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member's applied frontier.
    pub applied_frontier: Frontier,
    /// The member's durable frontier.
    pub durable_frontier: Frontier,
    /// The time since its last message.
    pub time_since_contact: Duration,
    /// The incarnation of its disk; 0 if not reported yet.
    pub incarnation: u64,
    /// The number of decisions by which it is known to lag; `None` if it is in another epoch.
    pub lag: Option<u64>,
}
