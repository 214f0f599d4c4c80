//! The [`Protocol`] trait: one voter's consensus logic for one epoch of one group, as a state machine with a single entry point.
//!
//! A protocol takes an [`Input`] and returns [`Effect`]s; it performs none of them. Durability ordering is explicit: a message sent with
//! [`Context::send`] is released once every record persisted before it is durable. This includes messages to the sender itself, so a
//! replica counts its own vote only once that vote is on disk. [`Context::send_after`] names the record that a message waits for; it is
//! allowed only if a restart that loses the later records cannot contradict the message.
//!
//! For example, a Raft leader persists an entry as record 7 and sends the Append with `send_after(6, …)`: the followers write the entry
//! while the leader's own fsync runs. Its acknowledgement to itself uses `send` and so waits for record 7.
//!
//! The trait leaves out membership, log positions, truncation, leaders, snapshots, sockets and clocks. The replica implements the
//! mechanisms that all protocols share: batching, forwarding, retries, deduplication and catch-up by snapshot.
//!
//! The instances of a lane are numbered from 0 and bounds are exclusive, so an empty log, an empty lane and an empty dependency need no
//! special case.
//!
//! Only the protocol knows that its peers have truncated entries that it lacks, so it requests the snapshot. The replica transfers the
//! state and reports `Installed` once it is durable; the protocol never sees the state.

use crate::{
    BatchId, BootCount, CommitPath, DetailedInspection, Epoch, Frontier, GroupId, Instance, LaneId, LatencyFormula, LinkDelays, Phase,
    QuorumSystem, ReadId, ReplicaId, ReplicaSet, Rng, Run, Ticket, Time, Value, Wire,
};
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

/// One voter's consensus logic for one epoch of one group.
///
/// `step` cannot fail. It drops a malformed or stale message with a trace note (a short fixed text in the trace), and panics if an internal
/// invariant is violated. Links lose, duplicate, delay and reorder messages; a protocol retransmits on timers.
///
/// A message that is sent with [`Context::send`] waits until every earlier record is durable, even if a voter sends it to itself. This
/// skeleton uses that to decide each value once it is on disk. It suits only a single voter, serves no reads and never truncates its log.
/// `examples/textbook` is a complete protocol.
///
/// ```
/// # use concur_base as concur_core;
/// use concur_core::{Boot, Context, Corrupt, Input, Inspection, Instance, Protocol, Traits, Urgent, Value, wire_struct};
///
/// #[derive(Debug, Clone, Hash)]
/// struct Solo {
///     log: Vec<Value>,
/// }
///
/// #[derive(Debug, Clone, Hash)]
/// struct Stored {
///     slot: u64,
/// }
/// wire_struct!(Stored { slot });
/// impl Urgent for Stored {}
///
/// impl Protocol for Solo {
///     type Message = Stored;
///     type Record = Value;
///     type Timer = ();
///     type Order = ();
///     const TRAITS: Traits = Traits::new("solo", "Solo");
///
///     fn recover(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
///         for (slot, value) in (0..).zip(&boot.records) {
///             cx.decide(Instance::slot(slot), value.clone(), ());
///         }
///         Ok(Self { log: boot.records })
///     }
///
///     fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>) {
///         match input {
///             Input::Submit(value) => {
///                 cx.persist(value.clone());
///                 cx.send(cx.config.voters(), Stored { slot: self.log.len() as u64 });
///                 self.log.push(value);
///             }
///             Input::Receive { message: Stored { slot }, .. } => {
///                 if let Some(value) = self.log.get(slot as usize) {
///                     cx.decide(Instance::slot(slot), value.clone(), ());
///                 }
///             }
///             _ => {}
///         }
///     }
///
///     fn checkpoint(&self) -> Vec<Value> {
///         self.log.clone()
///     }
///
///     fn inspect(&self) -> Inspection {
///         Inspection::default()
///     }
/// }
/// ```
pub trait Protocol: Sized + Clone + Hash + fmt::Debug + 'static {
    /// The messages that replicas send each other.
    type Message: Wire + Clone + Hash + fmt::Debug + Urgent;
    /// The records that must survive a crash.
    type Record: Wire + Clone + Hash + fmt::Debug;
    /// The names of its timers.
    type Timer: Copy + Ord + Hash + fmt::Debug;
    /// How decided instances are ordered relative to each other: by number alone, with a term, or by dependencies.
    type Order: Order;
    /// Its name, guarantees and costs, for the registry.
    const TRAITS: Traits;
    /// Whether any two prepare quorums must intersect. They must if a leader treats a quorum of promises as proof that no other replica
    /// leads. They need not in the Paxos family, where each proposer has its own ballots.
    const PREPARES_MEET: bool = !matches!(Self::TRAITS.family, Family::Classic);

    /// The quorum system for these voters. The user may replace the default, majorities, with other sizes, weights or regions. Any other
    /// system is the protocol's own: a running group refuses to replace it, and a file that does gets a warning.
    fn quorums(voters: ReplicaSet) -> QuorumSystem {
        QuorumSystem::majority(voters)
    }

    /// The protocol's own formula for the latency of a write in an idle group. The conformance suite verifies it to the nanosecond, and
    /// predictions and the lab use it. The default is `None`, which selects the formula of [`Traits::delay`].
    fn latency_formula() -> Option<LatencyFormula> {
        None
    }

    /// Recovers the protocol from its records; a new replica has none. Calls [`Context::decide`] again for every recorded decision beyond
    /// the mark; deciding the same value twice has no effect.
    ///
    /// # Errors
    ///
    /// [`Corrupt`] if the records or the mark are inconsistent.
    fn recover(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt>;

    /// Handles one input.
    fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>);

    /// The records that recovery still needs: recovering from these alone gives the same state as recovering from all records persisted so
    /// far, except that it may lack decisions below the floor.
    fn checkpoint(&self) -> Vec<Self::Record>;

    /// The protocol's state in a protocol-independent form, for status output and tests.
    fn inspect(&self) -> Inspection;

    /// The uncommitted entries and the election timer, which lessons draw. `deadline_of` returns the deadline of a timer that is armed.
    /// Only a recorded simulation calls this, so it may be slow. The default reports nothing.
    fn inspect_in_detail(&self, _deadline_of: impl Fn(Self::Timer) -> Option<Time>) -> DetailedInspection {
        DetailedInspection::default()
    }

    /// On a leader: the voters that have acknowledged every decided proposal. A quorum of them receives the next proposal immediately, and
    /// sends to the others may be deferred briefly. The default is the empty set, so no send is deferred.
    fn up_to_date(&self) -> ReplicaSet {
        ReplicaSet::EMPTY
    }

    /// How a thrifty group routes the non-urgent messages that the protocol sends when it handles [`Input::Submit`]. The default suits a
    /// leader that replicates a log.
    fn proposal_routing(&self) -> ProposalRouting {
        ProposalRouting::default()
    }

    /// Whether a timer expires later by the [group's allowance](LinkDelays::group_allowance) while links are saturated. This suits a timer
    /// that retransmits data, but not one that sends a leader's heartbeats. The default is false.
    fn waits_for_links(_timer: Self::Timer) -> bool {
        false
    }

    /// Decides the commands in this voter's records without a quorum. Only a forced recovery calls this, and it discards the resulting
    /// messages and records. A protocol with a total order needs no implementation, because the recovery gives this voter all the weight.
    ///
    /// Conflicting commands that their dependencies leave unordered are applied in the order of these decisions, where that is possible.
    fn force_decisions(&mut self, _cx: &mut Context<Self>) {}
}

/// The voters that need a proposal immediately in a thrifty group. The replica delays it for the others by up to a heartbeat interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProposalRouting {
    /// The phase whose nearest quorum gets the proposal. [`Context::solicit`] names its own phase.
    pub phase: Phase,
    /// The voters that get it in addition to that quorum, such as a coordinator.
    pub extra_receivers: ReplicaSet,
    /// Whether the protocol sends the value with the decision to voters that have not responded. They then get the proposal only if the
    /// quorum fails to decide it in time.
    pub decision_has_value: bool,
}

impl Default for ProposalRouting {
    fn default() -> Self {
        Self { phase: Phase::Accept, extra_receivers: ReplicaSet::EMPTY, decision_has_value: false }
    }
}

/// The send priority of a message. Elections, heartbeats and leases travel ahead of bulk data.
pub trait Urgent {
    /// Whether the message travels in the urgent lane.
    fn urgent(&self) -> bool {
        false
    }

    /// Whether this is a short message that only announces a recent decision. If no client waits at the receiver, it may be deferred
    /// briefly and sent with the next message. A thrifty group delays it by up to a heartbeat interval.
    fn is_notice(&self) -> bool {
        false
    }
}

/// How decided instances are ordered relative to each other.
pub trait Order: Wire + Clone + PartialEq + Hash + fmt::Debug {
    /// For a graph, one number per lane: this instance comes after every conflicting instance below that number. `None` where instances are
    /// ordered by slot number.
    fn dependencies(&self) -> Option<&[u64]> {
        None
    }
}

impl Order for () {}

/// The durable state from which a protocol recovers.
#[derive(Debug, Clone)]
pub struct Boot<P: Protocol> {
    /// The records from the last checkpoint on, oldest first; the checkpoint's own records are included.
    pub records: Vec<P::Record>,
    /// The applied position of this replica's durable state.
    pub mark: Mark<P::Order>,
    /// The first leader of the epoch, as named by the reconfiguration entry that started it.
    pub first: Option<ReplicaId>,
    /// Whether this run of the process entered the epoch. Only then may `first` lead without an election: a later run cannot know what the
    /// earlier one proposed under the same ballot.
    pub fresh: bool,
    /// The boot count of this process.
    pub boot: BootCount,
}

/// An applied position: a frontier, and the order of the last instance applied in each lane. A protocol needs both to resume from that
/// position.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Mark<O> {
    /// The applied instances.
    pub frontier: Frontier,
    /// By lane, the order of the last applied instance.
    pub orders: Vec<Option<O>>,
}

impl<O> Mark<O> {
    /// The start of an epoch.
    pub fn start(epoch: Epoch) -> Self {
        Self { frontier: Frontier::start(epoch), orders: Vec::new() }
    }

    /// The order of the last applied instance of `lane`.
    pub fn order(&self, lane: LaneId) -> Option<&O> {
        self.orders.get(usize::from(lane.0)).and_then(Option::as_ref)
    }
}

impl<O: Wire> Wire for Mark<O> {
    fn put(&self, out: &mut Vec<u8>) {
        self.frontier.put(out);
        self.orders.put(out);
    }
    fn get(r: &mut crate::Reader) -> Result<Self, crate::Malformed> {
        Ok(Self { frontier: Wire::get(r)?, orders: Wire::get(r)? })
    }
}

/// An input from the replica to its protocol.
#[derive(Debug, Clone)]
pub enum Input<P: Protocol> {
    /// Propose this batch or reconfiguration entry. This replica or another may have proposed it before, under the same id.
    Submit(Value),
    /// A message arrived; the sender may be this replica itself.
    Receive {
        /// The sender.
        from: ReplicaId,
        /// The message.
        message: P::Message,
    },
    /// An armed timer is due.
    Expired(P::Timer),
    /// Execution is blocked on the decision of this instance.
    Wanted(Instance),
    /// Find a frontier at which a read with this footprint is linearizable, and respond with [`Context::read_at`]. One id covers all
    /// waiting reads.
    Read {
        /// The id to use in the response.
        id: ReadId,
        /// The keys that the reads touch.
        footprint: crate::Footprint,
    },
    /// A snapshot up to this mark was installed from a peer and is durable.
    Installed(Mark<P::Order>),
    /// The truncation point: every replica that needs the decisions up to here has applied them, so the protocol may drop them.
    /// It is repeated when a node with many groups lowers [`Config::retained_bytes_max`].
    Floor(Frontier),
    /// The connection to a peer changed: a hint, never a proof.
    Peer(ReplicaId, Health),
    /// The node is about to stop: transfer any exclusive role, such as leadership.
    Leave,
}

/// A hint about the connection to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Health {
    /// The connection is established.
    Up,
    /// The connection was reset or refused: the process has probably stopped.
    Down,
}

/// The reason why a protocol rejects a proposal or a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// Another replica can handle it; the protocol names that replica if it is known. The replica forwards the proposal or the read there.
    Redirect(Option<ReplicaId>),
    /// The protocol abandoned it, and will decide it only if it is submitted again.
    Lost,
    /// Too many proposals are undecided.
    Busy,
}

/// An action that a protocol requests from its replica.
#[derive(Debug, Clone)]
pub enum Effect<P: Protocol> {
    /// Persist this record. Records become durable in the order in which they were requested.
    Persist(P::Record),
    /// Send to each of `to`, which may include this replica, once every record up to `after` is durable.
    Send {
        /// The receivers.
        to: ReplicaSet,
        /// The message.
        message: P::Message,
        /// The last record that must be durable first.
        after: Ticket,
    },
    /// Send to a quorum that includes this replica. The fan-out policy (`Fanout` in `concur-network`) selects the receivers: attempt 0 may
    /// reach the voters outside one quorum late or never, and later attempts go to every voter.
    Solicit {
        /// The phase that the quorum is for.
        phase: Phase,
        /// The number of earlier attempts.
        attempt: u32,
        /// The message.
        message: P::Message,
        /// The last record that must be durable first.
        after: Ticket,
    },
    /// Deliver `Expired(timer)` at `due`. Re-arming a timer replaces its deadline.
    Arm {
        /// The timer.
        timer: P::Timer,
        /// The time at which it expires.
        due: Time,
    },
    /// Cancel a timer.
    Disarm {
        /// The timer.
        timer: P::Timer,
    },
    /// These instances are decided. Only no-ops are decided several at a time.
    Decide {
        /// The instances.
        run: Run,
        /// The decided value.
        value: Value,
        /// Its order relative to other instances.
        order: P::Order,
    },
    /// The reads under `id` may be served once this replica has applied `frontier`.
    ReadAt {
        /// The id of the [`Input::Read`].
        id: ReadId,
        /// The frontier to apply first.
        frontier: Frontier,
    },
    /// The protocol rejects a proposal.
    Refuse {
        /// The batch or reconfiguration entry.
        id: BatchId,
        /// The reason.
        reason: Refusal,
    },
    /// The protocol rejects a round of reads.
    RefuseRead {
        /// The id of the [`Input::Read`].
        id: ReadId,
        /// The reason.
        reason: Refusal,
    },
    /// This replica lacks decisions that `from` has truncated or never held: install a snapshot from `from`, which covers at least
    /// `frontier`.
    Fetch {
        /// The peer to fetch from.
        from: ReplicaId,
        /// The frontier that the snapshot must cover.
        frontier: Frontier,
    },
    /// The protocol made one of [`Traits::transitions`].
    Note {
        /// The transition.
        name: &'static str,
        /// The instance at which it happened, if there is one.
        instance: Option<Instance>,
    },
}

/// One member's protocol-independent view of its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The group.
    pub group: GroupId,
    /// The epoch.
    pub epoch: Epoch,
    /// This replica.
    pub me: ReplicaId,
    /// The voters and which sets of them form a quorum.
    pub quorums: QuorumSystem,
    /// The heartbeat interval of an idle leader or coordinator.
    pub heartbeat: Duration,
    /// The election timeout: how long a leader may be unresponsive before another replica takes over. Each protocol randomises its timeouts
    /// between one and two times this value.
    pub election: Duration,
    /// The maximum number of undecided proposals per proposer.
    pub window_max: usize,
    /// The maximum total size of the values in one message.
    pub message_bytes_max: usize,
    /// The maximum size of decided values retained for lagging replicas, beyond the required minimum.
    pub retained_bytes_max: usize,
}

impl Config {
    /// The voters.
    pub fn voters(&self) -> ReplicaSet {
        self.quorums.voters
    }

    /// The other voters.
    pub fn others(&self) -> ReplicaSet {
        self.quorums.voters.without(self.me)
    }

    /// This replica's index among the sorted voters, if it is a voter.
    pub fn index(&self) -> Option<usize> {
        self.quorums.voters.iter().position(|id| id == self.me)
    }
}

/// The paths around the leader that an epoch allows. All its voters have the same value, and each value includes the earlier ones.
/// A protocol may ignore it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[non_exhaustive]
pub enum Shortcuts {
    /// Some voter may run a release that has none.
    #[default]
    None,
    /// A voter may ask a quorum, besides the leader, for a read's frontier.
    QuorumReads,
    /// Voters also send their votes to a batch's origin, which may therefore decide before the leader does.
    DirectVotes,
}

/// A protocol's environment during one step: the time, randomness, configuration and effect buffer.
#[derive(Debug)]
pub struct Context<P: Protocol> {
    /// The time, sampled after the input was taken from its queue.
    pub now: Time,
    /// This replica's random number generator.
    pub rng: Rng,
    /// The group's configuration.
    pub config: Arc<Config>,
    /// How long data waits on the links to the other replicas.
    pub link_delays: LinkDelays,
    /// The paths around the leader that this epoch allows. It is set after [`Protocol::recover`], before the first step.
    pub shortcuts: Shortcuts,
    effects: Vec<Effect<P>>,
    persisted: Ticket,
}

impl<P: Protocol> Context<P> {
    /// Creates a context for a replica that has persisted nothing since it started.
    pub fn new(now: Time, rng: Rng, config: Arc<Config>) -> Self {
        Self { now, rng, config, link_delays: LinkDelays::default(), shortcuts: Shortcuts::None, effects: Vec::new(), persisted: Ticket(0) }
    }

    /// Persists a record and returns its ticket.
    pub fn persist(&mut self, record: P::Record) -> Ticket {
        self.effects.push(Effect::Persist(record));
        self.persisted.0 += 1;
        self.persisted
    }

    /// The ticket of the last record persisted, `Ticket(0)` if there is none in this run.
    pub fn persisted(&self) -> Ticket {
        self.persisted
    }

    /// Sends to each of `to` once everything persisted so far is durable.
    pub fn send(&mut self, to: ReplicaSet, message: P::Message) {
        self.send_after(self.persisted, to, message);
    }

    /// Sends once `ticket` is durable, even if later records are not. This is allowed only for messages that a restart without those later
    /// records cannot contradict; each call site must explain why that holds.
    pub fn send_after(&mut self, ticket: Ticket, to: ReplicaSet, message: P::Message) {
        if !to.is_empty() {
            self.effects.push(Effect::Send { to, message, after: ticket });
        }
    }

    /// Sends to a quorum for `phase`, including this replica, once everything persisted so far is durable. The group's fan-out policy
    /// selects the receivers.
    pub fn solicit(&mut self, phase: Phase, attempt: u32, message: P::Message) {
        self.effects.push(Effect::Solicit { phase, attempt, message, after: self.persisted });
    }

    /// Delivers `timer` after a duration. Re-arming a timer replaces its deadline.
    pub fn arm(&mut self, timer: P::Timer, delay: Duration) {
        let due = self.now + delay;
        self.effects.push(Effect::Arm { timer, due });
    }

    /// Cancels a timer.
    pub fn disarm(&mut self, timer: P::Timer) {
        self.effects.push(Effect::Disarm { timer });
    }

    /// Passes a decision to execution. Deciding the same value again has no effect.
    pub fn decide(&mut self, run: impl Into<Run>, value: Value, order: P::Order) {
        let run = run.into();
        assert!(run.count == 1 || value.is_noop(), "only no-ops may be decided several at a time");
        self.effects.push(Effect::Decide { run, value, order });
    }

    /// Allows the reads under `id` once this replica has applied `frontier`.
    pub fn read_at(&mut self, id: ReadId, frontier: Frontier) {
        self.effects.push(Effect::ReadAt { id, frontier });
    }

    /// Rejects or abandons a proposal.
    pub fn refuse(&mut self, id: BatchId, reason: Refusal) {
        self.effects.push(Effect::Refuse { id, reason });
    }

    /// Rejects or abandons a round of reads.
    pub fn refuse_read(&mut self, id: ReadId, reason: Refusal) {
        self.effects.push(Effect::RefuseRead { id, reason });
    }

    /// Requests a snapshot from `from`, which no longer retains decisions that this replica lacks. The snapshot covers at least `frontier`.
    pub fn fetch(&mut self, from: ReplicaId, frontier: Frontier) {
        self.effects.push(Effect::Fetch { from, frontier });
    }

    /// Reports one of [`Traits::transitions`].
    pub fn note(&mut self, name: &'static str, instance: Option<Instance>) {
        debug_assert!(P::TRAITS.transitions.contains(&name), "{name} is missing from the transitions in the protocol's traits");
        self.effects.push(Effect::Note { name, instance });
    }

    /// Takes the effects produced since the last call.
    pub fn take_effects(&mut self) -> Vec<Effect<P>> {
        std::mem::take(&mut self.effects)
    }

    /// Like [`take_effects`](Self::take_effects), but swaps them into a buffer whose allocation is reused.
    pub fn swap_effects(&mut self, buffer: &mut Vec<Effect<P>>) {
        buffer.clear();
        std::mem::swap(&mut self.effects, buffer);
    }
}

/// The families of protocols.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// Any replica prepares and proposes for a slot.
    Classic,
    /// One leader proposes (Raft, Multi-Paxos, ZAB).
    Leadership,
    /// Rotating ownership: the voters own the slots in turn (Mencius).
    Ballots,
    /// Any replica proposes, and a collision costs another round (Fast Paxos, EPaxos).
    Optimistic,
}

/// How decided instances are ordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Ordering {
    /// One lane of slots, applied in order.
    Total,
    /// A lane for each voter and a graph of dependencies: commands that do not conflict have no order.
    Partial,
}

/// The replicas that must have applied a decision before the protocol may truncate it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Floor {
    /// This replica, durably; a replica that lags further installs a snapshot. In a partial order the decision must be applied by every
    /// voter too.
    Local,
    /// Every voter, durably. A voter that is down holds back truncation.
    AllVoters,
}

/// A protocol's description and guarantees, as shown in the registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Traits {
    /// The name that selects it, in lower case.
    pub name: &'static str,
    /// Its name in the literature.
    pub title: &'static str,
    /// The paper, with authors and year.
    pub paper: &'static str,
    /// Its family.
    pub family: Family,
    /// How it orders decisions.
    pub order: Ordering,
    /// The replicas that must have applied a decision before the protocol may truncate it.
    pub floor: Floor,
    /// Whether one leader proposes at a time.
    pub has_leader: bool,
    /// Whether the reported ballot is promised for all instances at once, and is therefore durable and monotonic. Otherwise each instance
    /// has its own ballot, and the protocol reports the highest among the undecided instances.
    pub one_ballot: bool,
    /// The messages that a write waits for. They determine its latency in an idle system, unless the protocol has its own
    /// [formula](Protocol::latency_formula).
    pub delay: CommitPath,
    /// The message delays until a client colocated with a replica receives its reply.
    pub delays: &'static str,
    /// A description of its quorums.
    pub quorums: &'static str,
    /// How it serves linearizable reads.
    pub reads: &'static str,
    /// A description of the deployments that it suits.
    pub choose: &'static str,
    /// A description of the deployments that it does not suit.
    pub avoid: &'static str,
    /// The transitions that the conformance suite must see; the protocol reports each through [`Context::note`].
    pub transitions: &'static [&'static str],
}

impl Traits {
    /// The traits of a protocol in which one leader at a time, under one ballot, orders all commands in one round trip to a quorum. It
    /// has no descriptions and no transitions. Override the fields in which a protocol differs:
    ///
    /// ```
    /// # use concur_base as concur_core;
    /// use concur_core::Traits;
    ///
    /// const TRAITS: Traits = Traits { paper: "Lamport 2001", ..Traits::new("synod", "Synod") };
    /// assert!(TRAITS.has_leader);
    /// ```
    pub const fn new(name: &'static str, title: &'static str) -> Self {
        const NOT_STATED: &str = "not stated";
        Self {
            name,
            title,
            paper: NOT_STATED,
            family: Family::Leadership,
            order: Ordering::Total,
            floor: Floor::Local,
            has_leader: true,
            one_ballot: true,
            delay: CommitPath::Leader,
            delays: NOT_STATED,
            quorums: NOT_STATED,
            reads: NOT_STATED,
            choose: NOT_STATED,
            avoid: NOT_STATED,
            transitions: &[],
        }
    }
}

/// One replica's view of its protocol's state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Inspection {
    /// The replica's role: "leader", "follower", "candidate", "coordinator" or "replica".
    pub role: &'static str,
    /// The highest ballot, term or round that the replica has seen.
    pub ballot: u64,
    /// The leader, if the protocol has one and the replica knows it.
    pub leader: Option<ReplicaId>,
    /// The number of known but undecided instances.
    pub undecided: u64,
    /// The number of instances retained in memory.
    pub retained: u64,
    /// Their approximate size.
    pub retained_bytes: u64,
    /// Further human-readable details, as names and values.
    pub details: Vec<(&'static str, String)>,
}

impl Inspection {
    /// Whether the replica acts as the leader.
    pub fn is_leader(&self) -> bool {
        self.role == "leader"
    }

    /// Whether the replica coordinates the rounds of a protocol without a leader.
    pub fn is_coordinator(&self) -> bool {
        self.role == "coordinator"
    }
}

/// The records or the snapshot are inconsistent: this replica must not vote with them.
#[derive(Clone, PartialEq, Eq)]
pub struct Corrupt {
    /// A description of the inconsistency.
    pub what: String,
}

crate::debug_as_display!(Corrupt);

impl Corrupt {
    /// Creates an error with this description.
    pub fn new(what: impl Into<String>) -> Self {
        Self { what: what.into() }
    }
}

impl fmt::Display for Corrupt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "corrupt records: {}", self.what)
    }
}

impl std::error::Error for Corrupt {}

impl From<crate::Malformed> for Corrupt {
    fn from(error: crate::Malformed) -> Self {
        Self::new(error.to_string())
    }
}
