//! Classic leaderless Paxos: a replica with a value to propose runs both phases in a slot of its choice.
//!
//! The protocol is that of Leslie Lamport, "The Part-Time Parliament" (1998) §2-3 and "Paxos Made Simple" (2001) §2.
//!
//! | here | Paxos Made Simple | The Part-Time Parliament |
//! | --- | --- | --- |
//! | slot | instance | decree number |
//! | ballot | proposal number | ballot number |
//! | voter | acceptor and learner | priest |
//! | `Prepare`, `Promise` | phase 1a, 1b | NextBallot, LastVote |
//! | `Accept`, `Accepted` | phase 2a, 2b | BeginBallot, Voted |
//! | `Decided` | | Success |
//!
//! **How it works.**
//!
//! 1. Phase 1: a proposer durably promises one of its own ballots in a slot, and requests the same promise from the other voters. Each
//!    promise reports the voter's last vote in the slot.
//! 2. Phase 2: with a quorum of promises, the proposer proposes the value of the highest vote. If there are no votes, it is free to propose
//!    its own value.
//! 3. A value is decided once a quorum accepts it at one ballot. Every later phase 1 finds it, because the quorums of the two phases
//!    intersect. The proposer then broadcasts the decision.
//!
//! Promises and votes are durable before the response is sent; the proposer also responds to itself through messages. Slots are decided
//! independently and concurrently, and applied in order.
//!
//! **No leader.** The papers elect a president, or distinguished proposer, that runs phase 1 once for all slots so that proposers do not
//! preempt each other. That is Multi-Paxos, which has its own module. Here every value pays for phase 1, and any replica may propose at any
//! time. Round-robin slot assignment keeps contention low (see `proposal`); when two proposers still collide, one backs off (see
//! `recovery`). A value that loses its slot moves to another, and is eventually decided or rejected as lost.
//!
//! **Restarts.** A ballot is persisted before it is used, and a restarted replica uses a higher one, so no ballot ever has two values. A
//! restarted replica resumes nothing: it recovers the undecided slots in its records like those of any other replica.
//!
//! - `proposal`: choosing a slot, filling the unused slots below it, starting phase 1.
//! - `prepare`: phase 1 at the voters, and counting their promises.
//! - `accept`: phase 2.
//! - `commit`: broadcasting and learning decisions.
//! - `recovery`: rejections, backoff, recovering abandoned slots.
//! - `quorum_read`: the slots that a read must wait for.
//! - `catch_up`: missed decisions and installed snapshots.
//! - `heartbeat`: the tick and retransmission.
//! - `restart`: records.
//!
//! Out of scope: leases, membership (epochs replace §3.3.4 of the first paper), batching, and retrying rejected proposals.

mod accept;
mod catch_up;
mod commit;
mod heartbeat;
mod messages;
mod prepare;
mod proposal;
mod quorum_read;
mod recovery;
mod restart;

pub use messages::{BallotRange, Decision, Message, Proposal, Record, Rejection, ReportedVote, Timer};

use crate::slots::{PeerTracker, QuorumReads, Slots};
use concur_base::{
    Ballot, BatchId, Boot, CommitPath, Context, Corrupt, DetailedInspection, Family, Floor, Health, Input, Inspection, Ordering, Protocol,
    ReplicaId, ReplicaSet, Time, Traits, Value,
};
use messages::SLOTS_MAX;
use proposal::SlotPicker;
use recovery::WatchedSlot;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A classic Paxos voter in one epoch.
///
/// Assertions in this module check that a slot's promised ballot never decreases, that this replica uses a ballot for only one value, and
/// that no slot is decided with two different values.
#[derive(Debug, Clone, Hash)]
pub struct Paxos {
    /// The promises, votes and decisions.
    slots: Slots,
    /// One past the last slot with a vote or a decision.
    voted_below: u64,
    /// Whether the applied state ends before the first retained slot, so that a snapshot from a peer is needed.
    needs_snapshot: bool,
    /// The other voters' progress.
    peers: PeerTracker,
    /// The reads that wait for a quorum.
    reads: QuorumReads,
    /// The state for choosing the next slot.
    slot_picker: SlotPicker,
    /// The slots that this replica drives to a decision.
    driven_slots: BTreeMap<u64, DrivenSlot>,
    /// The undecided slots that this replica is waiting for, or in which it was preempted.
    watched_slots: BTreeMap<u64, WatchedSlot>,
    /// The undecided values submitted to this replica, by assigned slot; at most `window_max`.
    local_values: BTreeMap<u64, LocalValue>,
    /// The slots of the same values, by id.
    proposal_slots: BTreeMap<BatchId, u64>,
    /// Local values that need a slot; empty at the end of each step.
    unassigned_values: VecDeque<Arc<Value>>,
    /// The random extra delay, in ticks, before this replica recovers the holes that it finds in this tick.
    stagger_ticks: Option<u32>,
    is_ticking: bool,
    is_leaving: bool,
}

/// A slot that this replica *drives*: it runs both phases in the slot, at one ballot, until the slot is decided.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct DrivenSlot {
    pub(super) ballot: Ballot,
    pub(super) stage: Stage,
    /// The voters that have promised a higher ballot.
    rejected_by: ReplicaSet,
    /// The highest round among those ballots.
    highest_round: u64,
    /// Ticks spent in this stage.
    pub(super) elapsed_ticks: u32,
    /// The number of previous attempts by this replica.
    pub(super) attempt_count: u32,
    /// Whether other replicas left the slot undecided.
    is_hole: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Stage {
    /// Phase 1: the voters that promised, and the highest vote that they reported.
    Prepare { responders: ReplicaSet, highest_vote: Option<(Ballot, Arc<Value>)> },
    /// Phase 2: the voters that accepted the value.
    Accept { value: Arc<Value>, votes: ReplicaSet },
}

/// A locally submitted value that is assigned to a slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct LocalValue {
    value: Arc<Value>,
    /// Whether it was proposed in phase 2 of that slot. If so, it may be decided there by any replica that drives the slot.
    is_proposed: bool,
}

impl DrivenSlot {
    fn new(ballot: Ballot, attempt_count: u32) -> Self {
        let stage = Stage::Prepare { responders: ReplicaSet::EMPTY, highest_vote: None };
        Self { ballot, stage, rejected_by: ReplicaSet::EMPTY, highest_round: 0, elapsed_ticks: 0, attempt_count, is_hole: false }
    }

    fn enter_stage(&mut self, stage: Stage) {
        (self.stage, self.rejected_by, self.elapsed_ticks) = (stage, ReplicaSet::EMPTY, 0);
    }
}

const SLOT_DECIDED: &str = "decided";
const FOUND_VALUE: &str = "found a peer's value in phase 1";
const BALLOT_REJECTED: &str = "ballot rejected";
const BACKED_OFF: &str = "backed off from a duel";
const HOLE_FILLED: &str = "hole filled with a no-op";
const HOLE_RECOVERED: &str = "hole recovered with a value";
const TURN_SKIPPED: &str = "unused own slot skipped";
const VALUE_MOVED: &str = "own value moved to another slot";
const OWN_VALUE_LOST: &str = "own value lost";
const LEARNED_BY_CATCH_UP: &str = "learned by catch-up";
const SNAPSHOT_FETCHED: &str = "snapshot fetched";
const BARRIER_READ: &str = "barrier read";

impl Protocol for Paxos {
    type Message = Message;
    type Record = Record;
    type Timer = Timer;
    type Order = ();

    const TRAITS: Traits = Traits {
        name: "paxos",
        title: "Classic Paxos",
        paper: "Lamport, The part-time parliament, 1998; Lamport, Paxos made simple, 2001",
        family: Family::Classic,
        order: Ordering::Total,
        floor: Floor::Local,
        has_leader: false,
        one_ballot: false,
        delay: CommitPath::TwoRounds,
        delays: "4: two round trips to a majority, at any replica",
        quorums: "a majority promises and a majority accepts; other sizes and weights if every phase 1 quorum intersects every phase 2 quorum",
        reads: "quorum read: one round trip to a majority, then every slot that it has voted in is decided and applied",
        choose: "clients are everywhere and load is modest: any replica writes in two round trips of its own, and a failed replica does \
                 not pause the others; the simplest protocol to reason about",
        avoid: "writes must take one round trip, or many replicas write at high rates over very different distances",
        transitions: &[
            SLOT_DECIDED,
            FOUND_VALUE,
            BALLOT_REJECTED,
            BACKED_OFF,
            HOLE_FILLED,
            HOLE_RECOVERED,
            TURN_SKIPPED,
            VALUE_MOVED,
            OWN_VALUE_LOST,
            LEARNED_BY_CATCH_UP,
            SNAPSHOT_FETCHED,
            BARRIER_READ,
        ],
    };

    fn recover(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        Self::start(boot, cx)
    }

    fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>) {
        match input {
            Input::Submit(value) => self.submit(value, cx),
            Input::Receive { from, message } => self.receive(from, message, cx),
            Input::Expired(Timer::Tick) => self.tick(cx),
            Input::Wanted(instance) => self.handle_missing_decision(instance, cx),
            Input::Read { id, footprint: _ } => self.read(id, cx),
            Input::Installed(mark) => self.handle_snapshot_installed(&mark, cx),
            Input::Floor(frontier) => self.raise_floor(&frontier, cx),
            Input::Peer(id, Health::Up) => self.handle_peer_up(id, cx),
            Input::Peer(id, Health::Down) => self.handle_peer_down(id, cx),
            Input::Leave => self.is_leaving = true,
        }
    }

    fn checkpoint(&self) -> Vec<Record> {
        self.checkpoint_records()
    }

    fn waits_for_links(_timer: Timer) -> bool {
        true
    }

    fn inspect(&self) -> Inspection {
        let (retained, retained_bytes) = self.slots.retained_count_and_bytes();
        let open_rounds = self.slots.iter_from(self.slots.decided_below()).map(|(slot, _)| self.slots.promised_ballot(slot).round);
        Inspection {
            role: "replica",
            ballot: open_rounds.max().unwrap_or(0),
            leader: None,
            undecided: self.slots.known_below() - self.slots.decided_below(),
            retained,
            retained_bytes,
            details: vec![
                ("decided below", self.slots.decided_below().to_string()),
                ("known below", self.slots.known_below().to_string()),
                ("base", self.slots.base().to_string()),
                ("slots driven", self.driven_slots.len().to_string()),
                ("own values pending", self.local_values.len().to_string()),
                ("lookahead in turns", self.slot_picker.lookahead_turns.to_string()),
            ],
        }
    }

    fn inspect_in_detail(&self, _deadline_of: impl Fn(Timer) -> Option<Time>) -> DetailedInspection {
        let mut inspection = DetailedInspection::default();
        inspection.uncommitted_entries = self.slots.uncommitted_entries(|ballot| ballot.round);
        inspection
    }
}

impl Paxos {
    /// Dispatches a message; malformed messages are dropped.
    fn receive(&mut self, from: ReplicaId, message: Message, cx: &mut Context<Self>) {
        let voters = cx.config.voters();
        if !voters.contains(from) || !voters.contains(cx.config.me) || !is_well_formed(from, &message) {
            return;
        }
        self.peers.record_contact(from);
        match message {
            Message::Prepare { ranges } => self.handle_prepare(from, &ranges, cx),
            Message::Promise { promised_ranges, votes } => self.handle_promise(from, &promised_ranges, votes, cx),
            Message::Accept { noops, proposals } => self.handle_accept(from, &noops, proposals, cx),
            Message::Accepted { accepted_ranges } => self.handle_accepted(from, &accepted_ranges, cx),
            Message::Nack { rejections } => self.handle_nack(from, &rejections, cx),
            Message::Decided { decided_ranges, values } => self.handle_decided(from, &decided_ranges, values, cx),
            Message::ValueRequest { decided_ranges } => self.handle_value_request(from, &decided_ranges, cx),
            Message::CatchUp(catch_up) => self.handle_catch_up(from, catch_up, cx),
            Message::ReadRequest { id } => self.handle_read_request(from, id, cx),
            Message::ReadResponse { id, voted_below } => self.handle_read_response(from, id, voted_below, cx),
        }
        self.assign_slots(cx);
    }

    fn handle_peer_down(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        self.peers.set_down(id, true);
        self.expedite_recovery_of(id, cx);
    }
}

/// Whether every number is within bounds, the message does not exceed the slot limit, and every ballot belongs to its sender.
fn is_well_formed(from: ReplicaId, message: &Message) -> bool {
    let is_valid_slot = |slot: u64| slot < messages::NUMBER_MAX;
    let is_valid_ballot = |ballot: Ballot| (1..messages::NUMBER_MAX).contains(&ballot.round);
    let is_within_limits = |ranges: &[BallotRange]| {
        let count = ranges.iter().try_fold(0, |sum: u64, range| sum.checked_add(range.count));
        ranges.iter().all(BallotRange::is_well_formed) && count.is_some_and(|count| count <= SLOTS_MAX)
    };
    let is_owned_by_sender = |ranges: &[BallotRange]| is_within_limits(ranges) && ranges.iter().all(|range| range.ballot.owner == from);
    match message {
        Message::Prepare { ranges } => is_owned_by_sender(ranges),
        Message::Promise { promised_ranges, votes } => {
            is_within_limits(promised_ranges)
                && votes
                    .iter()
                    .all(|voted| is_valid_slot(voted.slot) && is_valid_ballot(voted.vote.ballot) && voted.vote.ballot <= voted.ballot)
        }
        Message::Accept { noops, proposals } => {
            let vote = |vote: &crate::slots::Vote| is_valid_ballot(vote.ballot) && vote.ballot.owner == from;
            is_owned_by_sender(noops) && proposals.iter().all(|proposal| is_valid_slot(proposal.slot) && vote(&proposal.vote))
        }
        Message::Accepted { accepted_ranges } => is_within_limits(accepted_ranges),
        Message::Nack { rejections } => {
            rejections.iter().all(|rejection| is_valid_slot(rejection.slot) && is_valid_ballot(rejection.promised_ballot))
        }
        Message::Decided { decided_ranges, values } => {
            is_within_limits(decided_ranges) && values.iter().all(|decision| is_valid_slot(decision.slot))
        }
        Message::ValueRequest { decided_ranges } => is_within_limits(decided_ranges),
        Message::CatchUp(catch_up) => Paxos::is_valid_catch_up(catch_up),
        Message::ReadResponse { voted_below, .. } => is_valid_slot(*voted_below),
        Message::ReadRequest { .. } => true,
    }
}
