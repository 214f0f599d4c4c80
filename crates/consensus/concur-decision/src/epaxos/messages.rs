//! EPaxos's messages, records, dependencies and timers.

use concur_base::{Footprint, Frontier, Instance, LaneId, Order, ReadId, Urgent, Value, wire_enum, wire_newtype, wire_struct};

pub use concur_base::Ballot;

/// A command's dependencies as one bound per lane: the command depends on every conflicting instance below the bound.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Deps(pub Vec<u64>);

impl Deps {
    /// An empty dependency set for `lanes` lanes.
    pub fn none(lanes: usize) -> Self {
        Self(vec![0; lanes])
    }

    /// The exclusive bound for a lane.
    pub fn below(&self, lane: LaneId) -> u64 {
        self.0.get(usize::from(lane.0)).copied().unwrap_or(0)
    }

    /// Whether `instance` is below the bound for its lane.
    pub fn includes(&self, instance: Instance) -> bool {
        instance.number < self.below(instance.lane)
    }

    /// Takes the per-lane maximum with `other`.
    pub fn join(&mut self, other: &[u64]) {
        for (own_bound, other_bound) in self.0.iter_mut().zip(other) {
            *own_bound = (*own_bound).max(*other_bound);
        }
    }
}

impl Order for Deps {
    fn dependencies(&self) -> Option<&[u64]> {
        Some(&self.0)
    }
}

/// The value in a message or record. An instance has a single command, proposed once by its coordinator, so the command can be omitted if
/// the receiver already has it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Payload {
    /// A no-op.
    Noop,
    /// The command of this instance, which the receiver already has.
    KnownCommand,
    /// The command of this instance.
    Command(Value),
}

/// A voter's state for an instance at the time it promised a recovery ballot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RecoveryReport {
    /// The voter has neither pre-accepted nor accepted a value.
    Unknown,
    /// The voter has pre-accepted the command.
    PreAccepted {
        /// The command.
        value: Value,
        /// The coordinator's dependencies.
        initial_deps: Deps,
        /// Whether the voter added no dependencies.
        is_unchanged: bool,
    },
    /// The voter has accepted a value.
    Accepted {
        /// The ballot of the vote.
        ballot: Ballot,
        /// The command, or a no-op.
        payload: Payload,
        /// The dependencies.
        deps: Deps,
    },
}

/// The result of validation: whether the command may have been decided on the fast path.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// A fast decision is possible, unless one of the suspects is decided without a dependency on the command. A suspect is a locally
    /// undecided instance that conflicts with the command, where neither depends on the other.
    Possible {
        /// The instances, without duplicates.
        suspects: Vec<Instance>,
    },
    /// A fast decision is impossible. Either a conflicting instance is decided and neither depends on the other, or too many voters would
    /// have added a dependency.
    Impossible,
}

/// A voter's promise that the dependencies in all its future responses include every instance below `bounds`, conflicting or not.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Pledge {
    /// One bound per lane.
    pub bounds: Vec<u64>,
    /// Per lane, an exclusive upper bound on the instances that the voter pre-accepted before the pledge.
    pub pre_accepted_below: Vec<u64>,
}

/// A decided instance.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Decision {
    /// The instance.
    pub instance: Instance,
    /// The command, or a no-op.
    pub value: Value,
    /// Its dependencies.
    pub deps: Deps,
}

/// Consecutive instances of one lane.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct InstanceRange {
    /// The first instance.
    pub first: Instance,
    /// The number of instances.
    pub count: u64,
}

/// The messages between replicas.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Message {
    /// The coordinator proposes a command with its initial dependencies.
    PreAccept {
        /// The instance.
        instance: Instance,
        /// The command.
        value: Value,
        /// The conflicting instances known to the coordinator.
        deps: Deps,
    },
    /// The sender has pre-accepted the command.
    PreAcceptOk {
        /// The instance.
        instance: Instance,
        /// The extended dependencies, if the voter added any.
        deps: Option<Deps>,
    },
    /// Phase 2a, sent by the coordinator (at ballot zero) or by a recovering replica.
    Accept {
        /// The instance.
        instance: Instance,
        /// The ballot.
        ballot: Ballot,
        /// The value.
        payload: Payload,
        /// Its dependencies.
        deps: Deps,
    },
    /// Phase 2b: the sender has accepted the value.
    AcceptOk {
        /// The instance.
        instance: Instance,
        /// The ballot.
        ballot: Ballot,
    },
    /// A replica's message to itself: the record of its fast commit is durable.
    FastCommitDurable {
        /// The instance.
        instance: Instance,
    },
    /// The instance is decided.
    Commit {
        /// The instance.
        instance: Instance,
        /// The decided value.
        payload: Payload,
        /// Its dependencies.
        deps: Deps,
    },
    /// Phase 1a of a recovery: requests a promise and the receiver's state for the instance.
    Recover {
        /// The instance.
        instance: Instance,
        /// The ballot.
        ballot: Ballot,
    },
    /// Phase 1b of a recovery: the sender has promised the ballot.
    RecoverOk {
        /// The instance.
        instance: Instance,
        /// The ballot.
        ballot: Ballot,
        /// The sender's state for the instance.
        report: RecoveryReport,
    },
    /// The command may have been decided on the fast path: the receiver must record it and report any instances that invalidate it.
    Validate {
        /// The instance.
        instance: Instance,
        /// The recovery ballot, which the receiver has promised.
        ballot: Ballot,
        /// The command.
        value: Value,
        /// The coordinator's dependencies.
        initial_deps: Deps,
    },
    /// The sender has recorded and validated the command.
    ValidateOk {
        /// The instance.
        instance: Instance,
        /// The ballot.
        ballot: Ballot,
        /// Whether a fast decision is possible.
        verdict: Verdict,
    },
    /// The sender has promised a higher ballot.
    Nack {
        /// The instance.
        instance: Instance,
        /// The promised ballot.
        ballot: Ballot,
    },
    /// Requests the decisions of these instances.
    CatchUpRequest {
        /// The instances.
        ranges: Vec<InstanceRange>,
    },
    /// The response to `CatchUpRequest`.
    CatchUpResponse {
        /// The decided instances.
        decisions: Vec<Decision>,
        /// The instances that did not fit into the message.
        remaining_range: Option<InstanceRange>,
    },
    /// The instance is decided and applied, but the sender has compacted it.
    Compacted {
        /// The instance.
        instance: Instance,
        /// All instances whose decisions the sender no longer holds.
        discarded_instances: Frontier,
    },
    /// A heartbeat with the sender's progress.
    Heartbeat {
        /// Per lane, the bound below which the sender has decided every instance.
        committed_below: Vec<u64>,
        /// Per lane, the bound below which the sender has discarded every instance.
        discarded_below: Vec<u64>,
        /// Per lane, the bound below which the sender has durably applied every instance.
        floor: Vec<u64>,
    },
    /// The minimum dependencies of all the sender's future responses.
    Pledge {
        /// The pledge, which is durable.
        pledge: Pledge,
    },
    /// Requests the instances that conflict with a round of reads.
    ReadRequest {
        /// The round of reads.
        read_id: ReadId,
        /// The keys that the reads touch.
        footprint: Footprint,
    },
    /// The response to `ReadRequest`.
    ReadResponse {
        /// The round of reads.
        read_id: ReadId,
        /// The conflicting instances, as one bound per lane.
        deps: Deps,
    },
}

impl Urgent for Message {
    fn urgent(&self) -> bool {
        use Message::{CatchUpRequest, Heartbeat, Nack, ReadRequest, ReadResponse, Recover, ValidateOk};
        matches!(
            self,
            Recover { .. }
                | ValidateOk { .. }
                | Nack { .. }
                | CatchUpRequest { .. }
                | Heartbeat { .. }
                | ReadRequest { .. }
                | ReadResponse { .. }
        )
    }
}

/// The status of an instance at a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum InstanceStatus {
    /// No command is pre-accepted; a ballot may be promised.
    #[default]
    Initial,
    /// The command and its dependencies are pre-accepted.
    PreAccepted,
    /// A value is accepted.
    Accepted,
    /// The instance is decided.
    Committed,
}

/// A voter's complete state for one instance. The promised and the accepted ballot are separate; the original EPaxos used one variable for
/// both, which made it unsafe.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Vote {
    /// The highest promised ballot.
    pub promised_ballot: Ballot,
    /// The ballot of the last accepted value.
    pub accepted_ballot: Ballot,
    /// The instance's status.
    pub status: InstanceStatus,
    /// The coordinator's command, if known. It is kept when a no-op is accepted.
    pub command: Option<Value>,
    /// Whether the accepted or decided value is a no-op.
    pub is_noop: bool,
    /// The coordinator's dependencies, if this voter pre-accepted or validated the command.
    pub initial_deps: Deps,
    /// The pre-accepted, accepted or decided dependencies.
    pub deps: Deps,
}

/// The records that survive a crash.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Record {
    /// The voter pre-accepted a command.
    PreAccepted {
        /// The instance.
        instance: Instance,
        /// The command.
        value: Value,
        /// The coordinator's dependencies.
        initial_deps: Deps,
        /// The extended dependencies, if the voter added any.
        deps: Option<Deps>,
    },
    /// The voter promised a ballot.
    Promised {
        /// The instance.
        instance: Instance,
        /// The ballot.
        ballot: Ballot,
    },
    /// The voter validated a command. The payload is `KnownCommand` if an earlier record holds the command.
    Validated {
        /// The instance.
        instance: Instance,
        /// The command.
        payload: Payload,
        /// The coordinator's dependencies.
        initial_deps: Deps,
    },
    /// The voter accepted a value. The payload is `KnownCommand` if an earlier record holds the command.
    Accepted {
        /// The instance.
        instance: Instance,
        /// The ballot.
        ballot: Ballot,
        /// The value.
        payload: Payload,
        /// Its dependencies.
        deps: Deps,
    },
    /// The voter pledged to include every instance below these bounds in its future dependencies.
    Pledged {
        /// One bound per lane.
        bounds: Vec<u64>,
    },
    /// An instance is decided. The payload is `KnownCommand` if an earlier record holds the command.
    Committed {
        /// The instance.
        instance: Instance,
        /// The decided value.
        payload: Payload,
        /// Its dependencies.
        deps: Deps,
    },
    /// The first record of a checkpoint: the discarded instances, and the next number in the replica's lane.
    Base {
        /// The decided and applied instances of which the replica holds at most its vote.
        discarded_instances: Frontier,
        /// Per lane, the bound below which the votes in `discarded_instances` may have been dropped too.
        compacted_below: Vec<u64>,
        /// The next number in the replica's lane.
        next_number: u64,
    },
    /// In a checkpoint: the complete state of one instance.
    Instance {
        /// The instance.
        instance: Instance,
        /// The vote.
        vote: Vote,
    },
}

/// The timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The heartbeat interval, which drives retries, catch-up, recovery and timeouts.
    Tick,
    /// The timeout for the last responses of a fast quorum.
    FastQuorum,
}

wire_newtype!(Deps);
wire_enum!(Payload { 0 => Noop, 1 => KnownCommand, 2 => Command(value) });
wire_enum!(RecoveryReport { 0 => Unknown, 1 => PreAccepted { value, initial_deps, is_unchanged }, 2 => Accepted { ballot, payload, deps } });
wire_enum!(Verdict { 0 => Possible { suspects }, 1 => Impossible });
wire_struct!(Pledge { bounds, pre_accepted_below });
wire_struct!(Decision { instance, value, deps });
wire_struct!(InstanceRange { first, count });
wire_enum!(InstanceStatus { 0 => Initial, 1 => PreAccepted, 2 => Accepted, 3 => Committed });
wire_struct!(Vote { promised_ballot, accepted_ballot, status, command, is_noop, initial_deps, deps });
wire_enum!(Message {
    0 => PreAccept { instance, value, deps },
    1 => PreAcceptOk { instance, deps },
    2 => Accept { instance, ballot, payload, deps },
    3 => AcceptOk { instance, ballot },
    4 => FastCommitDurable { instance },
    5 => Commit { instance, payload, deps },
    6 => Recover { instance, ballot },
    7 => RecoverOk { instance, ballot, report },
    8 => Nack { instance, ballot },
    9 => CatchUpRequest { ranges },
    10 => CatchUpResponse { decisions, remaining_range },
    11 => Compacted { instance, discarded_instances },
    12 => Heartbeat { committed_below, discarded_below, floor },
    13 => ReadRequest { read_id, footprint },
    14 => ReadResponse { read_id, deps },
    15 => Validate { instance, ballot, value, initial_deps },
    16 => ValidateOk { instance, ballot, verdict },
    17 => Pledge { pledge },
});
wire_enum!(Record {
    0 => PreAccepted { instance, value, initial_deps, deps },
    1 => Promised { instance, ballot },
    2 => Accepted { instance, ballot, payload, deps },
    3 => Committed { instance, payload, deps },
    4 => Base { discarded_instances, compacted_below, next_number },
    5 => Instance { instance, vote },
    6 => Validated { instance, payload, initial_deps },
    7 => Pledged { bounds },
});
