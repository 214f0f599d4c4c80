//! The state of one EPaxos replica.

use super::conflict_index::ConflictIndex;
use super::messages::{Deps, Pledge, RecoveryReport, Vote};
use crate::saturation::CatchUpGate;
use concur_base::{Ballot, BatchId, Footprint, Frontier, Instance, LaneId, ReadId, ReplicaId, ReplicaSet, Value};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// An EPaxos voter in one epoch.
///
/// Assertions in this module check that:
///
/// - an instance holds a single command, its coordinator's, and never depends on itself;
/// - a replica drives an instance only at its last promised ballot, and accepts a value itself before it sends `Accept`;
/// - a decided instance is never recovered, and never decided again with a different value or different dependencies.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct EPaxos {
    pub(super) me: ReplicaId,
    /// This replica's lane, its position among the voters. An observer has none.
    pub(super) lane: Option<LaneId>,
    /// The voters, by lane.
    pub(super) voters: Vec<ReplicaId>,
    pub(super) quorum_sizes: QuorumSizes,
    /// The next free number in this replica's lane.
    pub(super) next_number: u64,
    pub(super) lanes: Vec<Lane>,
    pub(super) conflict_index: ConflictIndex,
    /// Per lane, the compaction floor: everything below it is durably applied here and on every other required replica.
    pub(super) floor: Vec<u64>,
    /// The decided and applied instances whose decisions this replica does not hold: it compacted them, installed a snapshot over them, or
    /// lost their records in a crash.
    pub(super) discarded_instances: Frontier,
    /// Per lane, the bound below which the votes in `discarded_instances` may have been dropped too. Above it they are intact and count in
    /// recoveries.
    pub(super) compacted_below: Vec<u64>,
    /// This replica's own pledge, as persisted.
    pub(super) pledge: Pledge,
    /// The pledges of the voters, by lane.
    pub(super) pledges: Vec<VoterPledges>,
    /// The decided instances below `floor` that are kept for lagging replicas, oldest first, and their size in bytes.
    pub(super) retained_instances: VecDeque<Instance>,
    pub(super) retained_bytes: usize,
    /// The instances that this replica drives to a decision.
    pub(super) driven_instances: BTreeMap<Instance, DrivenInstance>,
    /// The undecided instances that this replica does not drive.
    pub(super) watched_instances: BTreeMap<Instance, WatchedInstance>,
    /// The instance numbers of the undecided values submitted since the last restart.
    pub(super) proposal_numbers: BTreeMap<BatchId, u64>,
    /// Own instances that have a slow quorum and are waiting for a fast quorum: those added since the last `Timer::FastQuorum`, and the
    /// older ones.
    pub(super) awaiting_fast_quorum: [VecDeque<Instance>; 2],
    /// The known reconfiguration entries, excluding those decided as no-ops.
    pub(super) pending_reconfigs: BTreeSet<Instance>,
    pub(super) read_rounds: BTreeMap<ReadId, ReadRound>,
    pub(super) peers: BTreeMap<ReplicaId, Peer>,
    /// The replica to fetch a snapshot from if this instance is still undecided at the next tick.
    pub(super) pending_fetch: Option<(Instance, ReplicaId, Frontier)>,
    pub(super) is_ticking: bool,
    pub(super) is_leaving: bool,
}

/// The quorum sizes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct QuorumSizes {
    /// The size of a slow quorum.
    pub(super) slow_size: usize,
    /// The size of a fast quorum.
    pub(super) fast_size: usize,
    /// The maximum number of voters outside a fast quorum: e in the papers.
    pub(super) fast_failures_max: usize,
}

/// The instances of one lane.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Lane {
    pub(super) votes: BTreeMap<u64, Vote>,
    /// Every instance below this number is decided locally.
    pub(super) committed_below: u64,
    pub(super) committed_at_last_tick: u64,
    /// One past the highest instance number known to this replica.
    pub(super) known_below: u64,
}

/// An instance that this replica *drives*: it runs the protocol's phases for the instance, at one ballot, until the instance is decided.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct DrivenInstance {
    pub(super) ballot: Ballot,
    pub(super) stage: Stage,
    /// The voters known to have the command.
    pub(super) holders: ReplicaSet,
    /// Ticks since the last response.
    pub(super) elapsed_ticks: u32,
    /// The number of recovery attempts by this replica.
    pub(super) attempt_count: u32,
    /// Whether another replica has promised a higher ballot.
    pub(super) is_preempted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    /// At ballot zero: the voters that pre-accepted the command, the subset that added no dependencies, and the union of all dependencies.
    PreAccept { responders: ReplicaSet, unchanged_voters: ReplicaSet, merged_deps: Deps },
    /// A fast commit that is not durable yet.
    AwaitingDurability,
    /// At a higher ballot: collecting reports and validating.
    Recover(RecoveryState),
    /// The Accept phase, with the voters that have accepted.
    Accept { accepted_by: ReplicaSet },
}

impl QuorumSizes {
    pub(super) fn for_voters(voter_count: usize) -> Self {
        let f = voter_count.saturating_sub(1) / 2;
        // N ≥ 2e+f−1 so that recoveries make progress, and e ≤ f so that any two fast quorums intersect.
        let e = f.min((voter_count + 1 - f) / 2);
        Self { slow_size: voter_count - f, fast_size: voter_count - e, fast_failures_max: e }
    }
}

/// The accepted or decided value of a vote.
pub(super) fn voted_value(vote: &Vote) -> Value {
    if vote.is_noop {
        return Value::Noop;
    }
    vote.command.clone().expect("a replica must have the command that it accepts")
}

/// The pledges received from one voter.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct VoterPledges {
    /// Per lane, a bound that the voter has honoured in every pre-accept that is still undecided locally.
    pub(super) confirmed_bounds: Vec<u64>,
    /// A later pledge, unconfirmed because some of the voter's earlier pre-accepts are still undecided locally.
    pub(super) pending_pledge: Option<Pledge>,
}

/// The known progress and health of another voter.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Peer {
    pub(super) committed_below: Vec<u64>,
    pub(super) discarded_below: Vec<u64>,
    pub(super) floor: Vec<u64>,
    /// Ticks since the last message from the peer.
    pub(super) ticks_since_contact: u32,
    /// Whether the connection to the peer is down.
    pub(super) is_down: bool,
    pub(super) catch_up_gate: CatchUpGate,
}

/// A round of reads.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ReadRound {
    pub(super) footprint: Footprint,
    pub(super) responders: ReplicaSet,
    pub(super) merged_deps: Deps,
    pub(super) elapsed_ticks: u32,
}

/// The progress of a recovery at one ballot.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct RecoveryState {
    /// The reports of the voters that promised the ballot.
    pub(super) reports: BTreeMap<ReplicaId, RecoveryReport>,
    /// The voters that were sent `Validate`.
    pub(super) validation_recipients: ReplicaSet,
    /// The voters that responded with `ValidateOk`.
    pub(super) validation_responders: ReplicaSet,
    /// Undecided instances that may prove that the command was not decided on the fast path.
    pub(super) suspects: BTreeSet<Instance>,
    /// Whether the command is known not to have been decided on the fast path.
    pub(super) is_fast_decision_impossible: bool,
}

/// An undecided instance that this replica *watches*: it does not drive the instance, but requests its decision and eventually recovers it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct WatchedInstance {
    /// Ticks without progress.
    pub(super) elapsed_ticks: u32,
    /// Additional ticks to wait before recovering the instance, chosen at random at the first tick.
    pub(super) extra_delay_ticks: Option<u32>,
    /// The number of recovery attempts by this replica.
    pub(super) attempt_count: u32,
    /// The highest ballot round that another replica has promised.
    pub(super) highest_round: u64,
}

impl RecoveryState {
    /// The command and its initial dependencies, from a voter that pre-accepted them unchanged.
    pub(super) fn unchanged_pre_accept(&self) -> Option<(Value, Deps)> {
        self.reports.values().find_map(|report| match report {
            RecoveryReport::PreAccepted { value, initial_deps, is_unchanged: true } => Some((value.clone(), initial_deps.clone())),
            _ => None,
        })
    }
}
