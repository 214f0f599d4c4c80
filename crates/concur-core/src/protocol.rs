//! The contract of a protocol: one replica's vote in one epoch of one group, as a state machine with a single entry point.
//!
//! A protocol takes an [`Input`] and asks for [`Effect`]s; it performs none. Durability order is data: a message sent with
//! [`Context::send`] leaves once every record persisted before it is durable. This holds for messages to oneself too, so a replica counts
//! its own vote only once that vote is on disk. [`Context::send_after`] names the one record that a message waits for; it is allowed only
//! where a restart that loses the later records cannot contradict the message.
//!
//! For example, a Raft leader persists an entry as record 7 and sends the Append with `send_after(6, …)`: the followers write the entry
//! while the leader's own fsync runs. Its acknowledgement to itself uses `send` and so waits for record 7.
//!
//! The contract leaves out membership, log positions, truncation, leaders, snapshots, sockets and clocks. What every protocol needs in the
//! same form (batching, forwarding, retries, at-most-once, catch-up by snapshot) belongs to the replica.

use crate::{
    BatchId, BootCount, Delay, Epoch, Frontier, GroupId, Instance, LaneId, Phase, QuorumSystem, ReadId, ReplicaId, ReplicaSet, Rng, Run,
    Ticket, Time, Value, Wire,
};
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

/// One replica's vote in one epoch of one group.
///
/// `step` cannot fail. It drops a malformed or stale message with a note, and panics if an invariant of its own state is broken. Links
/// lose, duplicate, delay and reorder messages; a protocol retransmits by timers.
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
    /// Whether any two prepare quorums must share a voter. They must wherever a leader takes a quorum's promises as proof that nobody else
    /// leads. They need not in Classic Paxos, where each proposer has ballots of its own.
    const PREPARES_MEET: bool = !matches!(Self::TRAITS.family, Family::Classic);

    /// The quorums it needs among these voters, unless the user chose others.
    fn quorums(voters: ReplicaSet) -> QuorumSystem {
        QuorumSystem::majority(voters)
    }

    /// Starts this replica's vote from its records, of which a new replica has none. Calls [`Context::decide`] again for every decision
    /// beyond the mark that the records hold; deciding the same value twice has no effect.
    fn recover(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt>;

    /// Takes one input.
    fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>);

    /// The records that still matter: recovering from these alone gives the same state as recovering from everything persisted so far.
    fn checkpoint(&self) -> Vec<Self::Record>;

    /// Its state for people and tests, in one shape for every protocol.
    fn inspect(&self) -> Inspection;

    /// If this replica leads: the voters that have answered every proposal that is decided. A quorum of them gets the next proposal at
    /// once, and the others may get it a moment later. By default none is known, and everybody gets everything at once.
    fn up_to_date(&self) -> ReplicaSet {
        ReplicaSet::EMPTY
    }
}

/// Whether a message travels ahead of bulk data: elections, heartbeats, leases.
pub trait Urgent {
    /// True if it travels in the urgent lane.
    fn urgent(&self) -> bool {
        false
    }

    /// True for a short message that only tells what was just decided. If no client waits at its receiver, it may wait a moment for the
    /// next message.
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

/// What a replica recovers from.
#[derive(Debug, Clone)]
pub struct Boot<P: Protocol> {
    /// The records from the last checkpoint on, oldest first; the checkpoint's own records are included.
    pub records: Vec<P::Record>,
    /// How far this replica's durable state has been applied.
    pub mark: Mark<P::Order>,
    /// The first leader of the epoch, as the reconfiguration entry before it names it.
    pub first: Option<ReplicaId>,
    /// Whether this run of the process entered the epoch. Only then may `first` lead without an election: a later run cannot know what the
    /// earlier one proposed under the same ballot.
    pub fresh: bool,
    /// Which run of the process this is.
    pub boot: BootCount,
}

/// An applied position: a frontier, and the order of the last instance applied in each lane. A protocol needs both to go on from there.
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

/// What a replica hands to its protocol.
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
    /// Execution waits for the decision of this instance.
    Wanted(Instance),
    /// Find a frontier at which a read with this footprint is linearizable, and answer with [`Context::read_at`]. One id stands for all
    /// reads that wait.
    Read {
        /// The id to answer with.
        id: ReadId,
        /// The keys that the reads touch.
        footprint: crate::Footprint,
    },
    /// A snapshot up to this mark was installed from a peer and is durable.
    Installed(Mark<P::Order>),
    /// The truncation point: every replica that needs the decisions up to here has applied them, so the protocol may drop them.
    Floor(Frontier),
    /// The connection to a peer changed: a hint, never a proof.
    Peer(ReplicaId, Health),
    /// The node is about to stop: hand over what only this replica can do, such as leading.
    Leave,
}

/// A hint about the connection to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Health {
    /// The connection works.
    Up,
    /// The connection was reset or refused: the process is probably gone.
    Down,
}

/// Why a protocol does not take up a proposal or a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// Another replica can take it; the protocol names it if it knows which.
    Redirect(Option<ReplicaId>),
    /// The protocol gave it up and decides it only if it is submitted again.
    Lost,
    /// Too many proposals are undecided.
    Busy,
}

/// What a protocol asks its replica to do.
#[derive(Debug, Clone)]
pub enum Effect<P: Protocol> {
    /// Persist this record. Records become durable in the order in which the protocol asked.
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
    /// Send to a quorum that the volume (`concur-network`) chooses, this replica included. Attempt 0 may go to one quorum only; later
    /// attempts go to every voter.
    Solicit {
        /// The phase that the quorum is for.
        phase: Phase,
        /// How many attempts came before.
        attempt: u32,
        /// The message.
        message: P::Message,
        /// The last record that must be durable first.
        after: Ticket,
    },
    /// Deliver `Expired(timer)` at `due`. Arming a timer again replaces its time.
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
    /// The protocol does not take up a proposal.
    Refuse {
        /// The batch or reconfiguration entry.
        id: BatchId,
        /// The reason.
        reason: Refusal,
    },
    /// The protocol does not take up a round of reads.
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
        /// The least that its snapshot covers.
        frontier: Frontier,
    },
    /// The protocol passed one of [`Traits::transitions`].
    Note {
        /// The transition.
        name: &'static str,
        /// The instance at which it happened, if there is one.
        instance: Option<Instance>,
    },
}

/// One member's view of its group, the same for every protocol.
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
    /// How often an idle leader or coordinator sends a heartbeat.
    pub heartbeat: Duration,
    /// The election timeout: how long a leader may be silent before another replica takes over. Each protocol draws its timeouts from one
    /// to two times this value.
    pub election: Duration,
    /// How many undecided proposals one proposer may have.
    pub window_max: usize,
    /// How many bytes of values one message may carry.
    pub message_bytes_max: usize,
    /// How many bytes of decided values to keep for lagging replicas, beyond what must be kept.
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

    /// This replica's place among the voters, in order, if it votes.
    pub fn index(&self) -> Option<usize> {
        self.quorums.voters.iter().position(|id| id == self.me)
    }
}

/// What a protocol sees and asks with during one step.
#[derive(Debug)]
pub struct Context<P: Protocol> {
    /// The time, sampled after the input was taken from its queue.
    pub now: Time,
    /// This replica's own random numbers.
    pub rng: Rng,
    /// The group's configuration.
    pub config: Arc<Config>,
    effects: Vec<Effect<P>>,
    persisted: Ticket,
}

impl<P: Protocol> Context<P> {
    /// A context for one replica's run, which has persisted nothing yet.
    pub fn new(now: Time, rng: Rng, config: Arc<Config>) -> Self {
        Self { now, rng, config, effects: Vec::new(), persisted: Ticket(0) }
    }

    /// Persists a record and returns the ticket that names it.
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

    /// Sends once `ticket` is durable, while later records may not be. It is allowed only for messages that a restart without those later
    /// records cannot contradict; each call site says why that holds.
    pub fn send_after(&mut self, ticket: Ticket, to: ReplicaSet, message: P::Message) {
        if !to.is_empty() {
            self.effects.push(Effect::Send { to, message, after: ticket });
        }
    }

    /// Sends to a quorum for `phase` that the volume chooses, this replica included, once everything persisted so far is durable.
    pub fn solicit(&mut self, phase: Phase, attempt: u32, message: P::Message) {
        self.effects.push(Effect::Solicit { phase, attempt, message, after: self.persisted });
    }

    /// Delivers `timer` after a duration. Arming a timer again replaces its time.
    pub fn arm(&mut self, timer: P::Timer, after: Duration) {
        let due = self.now + after;
        self.effects.push(Effect::Arm { timer, due });
    }

    /// Cancels a timer.
    pub fn disarm(&mut self, timer: P::Timer) {
        self.effects.push(Effect::Disarm { timer });
    }

    /// Hands a decision to execution. Deciding the same value again has no effect.
    pub fn decide(&mut self, run: impl Into<Run>, value: Value, order: P::Order) {
        let run = run.into();
        assert!(run.count == 1 || value.is_noop(), "only no-ops may be decided several at a time");
        self.effects.push(Effect::Decide { run, value, order });
    }

    /// Allows the reads under `id` once this replica has applied `frontier`.
    pub fn read_at(&mut self, id: ReadId, frontier: Frontier) {
        self.effects.push(Effect::ReadAt { id, frontier });
    }

    /// Gives up a proposal, or does not take it up at all.
    pub fn refuse(&mut self, id: BatchId, reason: Refusal) {
        self.effects.push(Effect::Refuse { id, reason });
    }

    /// Gives up a round of reads, or does not take it up at all.
    pub fn refuse_read(&mut self, id: ReadId, reason: Refusal) {
        self.effects.push(Effect::RefuseRead { id, reason });
    }

    /// Asks for a snapshot from `from`, because `from` no longer keeps decisions that this replica lacks. The snapshot covers at least
    /// `frontier`.
    pub fn fetch(&mut self, from: ReplicaId, frontier: Frontier) {
        self.effects.push(Effect::Fetch { from, frontier });
    }

    /// Reports one of [`Traits::transitions`].
    pub fn note(&mut self, name: &'static str, instance: Option<Instance>) {
        debug_assert!(P::TRAITS.transitions.contains(&name), "{name} is missing from the transitions in the protocol's traits");
        self.effects.push(Effect::Note { name, instance });
    }

    /// The effects since the last call.
    pub fn take_effects(&mut self) -> Vec<Effect<P>> {
        std::mem::take(&mut self.effects)
    }

    /// The effects since the last call, swapped with a buffer whose memory is used again.
    pub fn swap_effects(&mut self, into: &mut Vec<Effect<P>>) {
        into.clear();
        std::mem::swap(&mut self.effects, into);
    }
}

/// The families of protocols.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// Any replica prepares and proposes for a slot.
    Classic,
    /// One leader proposes (Raft, Multi-Paxos).
    Leadership,
    /// Ownership of slots rotates (Mencius).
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

/// Who must have applied a decision before the protocol may drop it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Floor {
    /// This replica, durably; a replica that lags further installs a snapshot. In a partial order the decision must be applied by every
    /// voter too.
    Local,
    /// Every voter, durably. A voter that is down holds back truncation.
    AllVoters,
}

/// What a protocol is and guarantees, as the registry prints it.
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
    /// Who must have applied a decision before the protocol may drop it.
    pub floor: Floor,
    /// Whether one leader proposes at a time.
    pub has_leader: bool,
    /// Whether the ballot that it shows is promised for all instances at once: durable, and never falling. Otherwise each instance has a
    /// ballot of its own, and the protocol shows the highest of the open ones.
    pub one_ballot: bool,
    /// What a write waits for in an idle system, as a closed form of the round trips.
    pub delay: Delay,
    /// Message delays until a client beside a replica has its answer.
    pub delays: &'static str,
    /// Its quorums, in words.
    pub quorums: &'static str,
    /// How it serves linearizable reads.
    pub reads: &'static str,
    /// When to choose it.
    pub choose: &'static str,
    /// When to choose another.
    pub avoid: &'static str,
    /// The transitions that the conformance suite must see; the protocol reports each through [`Context::note`].
    pub transitions: &'static [&'static str],
}

/// One replica's view of its protocol's state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Inspection {
    /// "leader", "follower", "candidate", "replica".
    pub role: &'static str,
    /// The highest ballot, term or round that it has seen.
    pub ballot: u64,
    /// The leader, if the protocol has one and the replica knows it.
    pub leader: Option<ReplicaId>,
    /// How many instances are known but undecided.
    pub undecided: u64,
    /// How many instances are kept in memory.
    pub retained: u64,
    /// About how many bytes they take.
    pub retained_bytes: u64,
    /// Further details for people, as names and values.
    pub details: Vec<(&'static str, String)>,
}

/// The records or the snapshot contradict themselves: this replica must not vote with them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Corrupt {
    /// What is wrong.
    pub what: String,
}

impl Corrupt {
    /// An error with this description.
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
