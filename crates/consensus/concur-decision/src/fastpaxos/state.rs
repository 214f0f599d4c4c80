//! The state of one Fast Paxos replica.

use super::value_selection::VoteId;
use crate::slots::{PeerTracker, QuorumReads, Slots};
use concur_base::{Ballot, BatchId, ReplicaId, ReplicaSet, Ticket, Time, Value};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A Fast Paxos voter in one epoch.
///
/// Assertions in this module check that the promised ballot never decreases; that a ballot becomes fast at most once, and is never both
/// classic and fast for a slot; that a coordinator proposes one value per slot and ballot; that a fast round carries no reconfiguration
/// entry; and that rule O4 finds at most one value.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct FastPaxos {
    pub(super) me: ReplicaId,
    /// This replica's position among the voters; `None` for an observer.
    pub(super) voter_index: Option<usize>,
    /// Whether rounds may be fast, which requires that two fast quorums and a phase 1 quorum always share a voter.
    pub(super) allows_fast_rounds: bool,
    /// The ballot promised for every slot; its round is even.
    pub(super) promised_ballot: Ballot,
    /// The first fast slot of that ballot, if known.
    pub(super) first_fast_slot: Option<u64>,
    /// The highest round seen in any message.
    pub(super) highest_round: u64,
    /// The votes and decisions. A promise for a single slot is above `promised_ballot`.
    pub(super) slots: Slots,
    pub(super) peers: PeerTracker,
    /// Every slot below is durably applied locally. `peer_floors` holds the same for each peer, as last reported.
    pub(super) floor: u64,
    pub(super) peer_floors: BTreeMap<ReplicaId, u64>,
    pub(super) role: Role,
    /// The undecided values submitted to this replica.
    pub(super) proposals: BTreeMap<BatchId, LocalProposal>,
    /// The ids of those values, by slot.
    pub(super) proposal_slots: BTreeMap<u64, BatchId>,
    pub(super) reads: QuorumReads,
    /// The time of the last message from the owner of `promised_ballot`.
    pub(super) last_contact: Time,
    /// When the wait for a coordinator began, and its timeout.
    pub(super) election_wait: Option<(Time, Duration)>,
    /// Whether a value was rejected for lack of a coordinator.
    pub(super) wants_coordinator: bool,
    /// The number of recent fallbacks caused by collisions.
    pub(super) fallback_count: u32,
    /// Whether a catch-up request was sent since the last tick.
    pub(super) has_requested_catch_up: bool,
    pub(super) is_ticking: bool,
    pub(super) is_leaving: bool,
}

/// A replica's role besides voting.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Role {
    Follower,
    Candidate(Candidate),
    PrepareState(Box<PrepareState>),
    CoordinatorState(Box<CoordinatorState>),
}

impl Role {
    pub(super) fn name(&self, slot_votes: bool) -> &'static str {
        match self {
            _ if !slot_votes => "observer",
            Self::Follower => "replica",
            Self::Candidate(_) | Self::PrepareState(_) => "candidate",
            Self::CoordinatorState(_) => "coordinator",
        }
    }
}

/// A replica in the pre-vote phase.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Candidate {
    pub(super) ballot: Ballot,
    /// The voters that granted the pre-vote.
    pub(super) granted_by: ReplicaSet,
    pub(super) started_at: Time,
}

/// The state of a replica that coordinates a ballot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct CoordinatorState {
    /// The ticket of the coordinator's own promise. Messages at its ballot may be sent once that record is durable, because after a restart
    /// the replica uses a higher ballot.
    pub(super) promise_ticket: Ticket,
    /// Every slot below was decided before the election, even if the coordinator does not know the decisions.
    pub(super) first_slot: u64,
    /// The first slot not yet used at this ballot, while the ballot is classic.
    pub(super) next_slot: u64,
    /// The first fast slot of the ballot.
    pub(super) first_fast_slot: Option<u64>,
    /// The undecided slots being coordinated.
    pub(super) tallies: BTreeMap<u64, Tally>,
    /// Fast slots waiting for votes that were added since the last `Timer::FastQuorum`; the next field holds the older ones.
    pub(super) awaiting_votes_new: Vec<u64>,
    pub(super) awaiting_votes_old: Vec<u64>,
    /// The voters that have durably recorded the ballot and its first fast slot.
    pub(super) acknowledged_by: ReplicaSet,
    /// Ticks since the last disk probe completed.
    pub(super) disk_stall_ticks: u32,
    /// Ticks without progress on the missing decisions below `first_slot`.
    pub(super) catch_up_stall_ticks: u32,
    pub(super) decided_at_last_tick: u64,
    pub(super) contention: Contention,
    /// The remaining ticks for which rounds stay classic.
    pub(super) hold_down_ticks: u32,
}

impl CoordinatorState {
    /// The state at the start of a ballot.
    pub(super) fn new(promise_ticket: Ticket, first_slot: u64, next_slot: u64, hold_down_ticks: u32) -> Self {
        Self {
            promise_ticket,
            first_slot,
            next_slot,
            first_fast_slot: None,
            tallies: BTreeMap::new(),
            awaiting_votes_new: Vec::new(),
            awaiting_votes_old: Vec::new(),
            acknowledged_by: ReplicaSet::EMPTY,
            disk_stall_ticks: 0,
            catch_up_stall_ticks: 0,
            decided_at_last_tick: 0,
            contention: Contention::default(),
            hold_down_ticks,
        }
    }
}

/// The score added for a contended slot. Each decided slot subtracts 1.
pub(super) const CONTENTION_PENALTY: u32 = 4;

/// Measures how often recent fast slots were contended, meaning that several values had votes or votes were missing. One value may win all
/// such slots with a fast quorum while the other values lose repeatedly.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Contention {
    pub(super) score: u32,
    /// The number of slots decided since the last contended one.
    pub(super) uncontended_streak: u32,
}

impl Contention {
    pub(super) fn record_contended_slot(&mut self) {
        self.score = (self.score + CONTENTION_PENALTY).min(8 * CONTENTION_PENALTY);
        self.uncontended_streak = 0;
    }
}

/// The state of a replica in phase 1.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct PrepareState {
    /// The ticket of this replica's own promise.
    pub(super) promise_ticket: Ticket,
    /// How long rounds will stay classic, if the replica is closing its own fast round.
    pub(super) hold_down_ticks: Option<u32>,
    /// For each voter that responded, the next slot to request.
    pub(super) next_slot: BTreeMap<ReplicaId, u64>,
    /// The first requested slot.
    pub(super) first_slot: u64,
    /// The voters whose reports are complete.
    pub(super) complete_voters: ReplicaSet,
    /// For each voter that responded, the end of its decided prefix, for which it reports nothing.
    pub(super) decided_below: BTreeMap<ReplicaId, u64>,
    /// The last votes by slot and voter. `reported_end` is one past the last slot with a vote or a decision.
    pub(super) votes: BTreeMap<u64, BTreeMap<ReplicaId, (Ballot, Arc<Value>)>>,
    pub(super) reported_end: u64,
    /// When phase 1 began or the last new report arrived.
    pub(super) last_progress: Time,
}

impl PrepareState {
    /// The longest decided prefix omitted by a voter whose report is complete.
    pub(super) fn decided_below(&self) -> u64 {
        self.complete_voters.iter().filter_map(|id| self.decided_below.get(&id)).copied().max().unwrap_or(0)
    }

    /// The votes in a slot, with the ids of their values.
    pub(super) fn vote_ids(&self, slot: u64) -> BTreeMap<ReplicaId, VoteId> {
        let slot_votes = self.votes.get(&slot).into_iter().flatten();
        slot_votes.map(|(&voter, (ballot, value))| (voter, (*ballot, value.id()))).collect()
    }
}

/// An undecided value submitted to this replica.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct LocalProposal {
    pub(super) value: Arc<Value>,
    /// Its slot; `None` while this replica is in phase 1.
    pub(super) slot: Option<u64>,
    /// The fast ballot at which it is proposed; `None` if this replica assigned the slot as coordinator.
    pub(super) ballot: Option<Ballot>,
    /// The voters that accepted it in that slot.
    pub(super) accepted_by: ReplicaSet,
    /// How many slots it has lost to other values, up to the limit for fast rounds.
    pub(super) loss_count: u32,
    pub(super) elapsed_ticks: u32,
}

/// The coordinator's tally for one undecided slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Tally {
    /// The voters that voted in the fast round or promised the recovery round, with their last vote.
    pub(super) reports: BTreeMap<ReplicaId, Option<VoteId>>,
    /// The values proposed for the slot.
    pub(super) values: BTreeMap<BatchId, Arc<Value>>,
    pub(super) stage: Stage,
    pub(super) elapsed_ticks: u32,
    /// Whether more than one value has votes.
    pub(super) has_collision: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) enum Stage {
    /// Waiting for fast-round votes.
    #[default]
    FastVotes,
    /// Running phase 1 for the voters that have not voted.
    Prepare,
    /// Running phase 2 for a value.
    Accept { ballot: Ballot, value: Arc<Value>, votes: ReplicaSet },
}

impl Tally {
    /// The voters with this vote.
    pub(super) fn voters_for(&self, vote_id: VoteId) -> ReplicaSet {
        self.reports.iter().filter(|(_, report)| **report == Some(vote_id)).map(|(&voter, _)| voter).collect()
    }
}
