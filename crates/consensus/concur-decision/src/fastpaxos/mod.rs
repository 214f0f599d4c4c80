//! Fast Paxos: a proposer sends its value directly to the voters, and a quorum somewhat larger than a majority chooses it in two message
//! delays.
//!
//! Leslie Lamport, "Fast Paxos", Distributed Computing 19(2), 2006. The paper's *acceptor* is our voter, its *round* our ballot, and its
//! *instance* our slot. There is one lane of slots, applied in order.
//!
//! **How it works.**
//!
//! 1. A *coordinator* is elected like a Multi-Paxos leader, by running phase 1 for every slot from its first undecided one on. It decides
//!    the reported values in classic rounds.
//! 2. It then sends "any" once, for all later slots: from slot `k` on its ballot is *fast* (§3.1).
//! 3. In a fast round a proposer sends its value to all voters, for the slot that it believes is the next free one. Each voter durably
//!    accepts the first value that it receives for that slot and round, and notifies the proposer and the coordinator.
//! 4. Matching votes from a fast quorum choose the value. The proposer learns this first and broadcasts it. If its value lost the slot, it
//!    re-proposes the value in a later slot.
//!
//! **Ballots come in pairs.** An even round is a coordinator's *main* ballot, for all slots: classic below `k` and fast from there on, so
//! no slot gets both "any" and a value at one ballot. The odd round above it, with the same owner, is its *recovery* ballot. It decides
//! individual slots of the even round in which values collided or votes are missing.
//!
//! In the paper a vote in round i counts as a promise for round i+1 if both have the same coordinator (§3.2, coordinated recovery). Here
//! ballots are ordered by round and then by owner, so other owners' ballots lie between the two. A fast vote therefore also explicitly
//! promises the recovery ballot for its slot, in the same record. Voters that have not voted are sent `PrepareSlot`, and promise in their
//! response.
//!
//! **Value selection** (rule O4, `value_selection`) picks the value of the highest ballot with votes. If that ballot was fast and has
//! several values, it picks the one that a fast quorum may have chosen, judging by the responses ([`may_be_chosen`](concur_base::QuorumSystem::may_be_chosen)). There
//! is at most one, because two fast quorums and a phase 1 quorum always share a voter. If there is none, any value is safe, and the one
//! with the most votes is picked. If the quorums do not intersect in this way (weights, or user-defined sizes), no round is ever fast and
//! [`FastPaxos`] uses classic rounds only.
//!
//! **Falling back.** The coordinator tracks the share of *contended* slots, in which values collided or votes were missing. If it is too
//! high, links are saturated, or too few voters are alive for a fast quorum, the coordinator runs phase 1 at its next even ballot
//! and stays classic for a hold-down period; other replicas forward their values to it. It returns to fast rounds by sending "any" for the
//! slots that it has not used. A reconfiguration entry is never proposed in a fast round: the coordinator closes the round, proposes the
//! entry, and opens no fast round while it is pending.
//!
//! **The first ballot needs no phase 1,** because no older ballot exists. Every voter enters an epoch having promised round 2 of the first
//! voter, fast from slot 0, so any replica can propose immediately. The first voter coordinates that ballot only until its process
//! restarts; after a restart it cannot know what it sent before, and must be elected.
//!
//! **Restarts.** A promise, a vote, and the fact that a ballot is fast are durable before the response is sent, so a voter never votes
//! twice in a round. A coordinator never resumes its main or recovery ballot: its own promise is durable before its first phase 1a is sent,
//! so it is re-elected at a higher ballot. A proposer persists nothing. It may reuse a slot for another value in the same round; that is
//! just one more proposal to voters that vote only once, and each vote identifies its value, so it never counts for another. A proposal
//! therefore waits only for the voters' disks.
//!
//! **Additions to the paper:** a pre-vote before phase 1 (as in Raft), so that a false suspicion does not disrupt the coordinator;
//! check-quorum and a disk probe, which make a coordinator step down if it cannot work; catch-up and reads as in the other slot protocols.
//! Uncoordinated recovery (§3.2) is omitted: the coordinator receives every vote anyway, whereas voters that recover on their own would
//! have to see each other's votes.
//!
//! - `election`: failure detection, pre-vote, following a coordinator.
//! - `prepare`: phase 1 and its reports.
//! - `proposal`: submitted values, in classic and fast rounds.
//! - `accept`: the acceptor role.
//! - `collision`: the coordinator's tally: collisions, missing votes, holes.
//! - `coordinator`: switching between classic and fast rounds.
//! - `commit`: broadcasting and learning decisions.
//! - `heartbeat`: the tick. `quorum_read`: reads. `restart`: records, installed snapshots, compaction.
//! - `state`: a replica's state.
//!
//! Out of scope: batching, execution, at-most-once semantics and membership. The values that one proposer has in several fast slots are not
//! ordered relative to each other.

mod accept;
mod collision;
mod commit;
mod coordinator;
mod election;
mod heartbeat;
mod messages;
mod prepare;
mod proposal;
mod quorum_read;
mod restart;
mod state;
mod value_selection;

pub use messages::{Message, Progress, Record, SlotReport, Timer};
pub use state::FastPaxos;

use concur_base::{
    Ballot, Boot, CommitPath, Context, Corrupt, DetailedInspection, Family, Floor, Health, Input, Inspection, Ordering, Phase,
    ProposalRouting, Protocol, ReplicaId, ReplicaSet, Time, Traits,
};
use state::Role;

impl Protocol for FastPaxos {
    type Message = Message;
    type Record = Record;
    type Timer = Timer;
    type Order = ();

    // Each coordinator has its own ballots.
    const PREPARES_MEET: bool = false;

    const TRAITS: Traits = Traits {
        name: "fastpaxos",
        title: "Fast Paxos",
        paper: "Lamport, Fast Paxos, 2006",
        family: Family::Optimistic,
        order: Ordering::Total,
        floor: Floor::Local,
        has_leader: false,
        one_ballot: true,
        delay: CommitPath::Fast,
        delays: "2, or 4 in a collision: at any replica, more after repeated collisions; 2 at the coordinator and 4 elsewhere after \
                falling back to classic rounds",
        quorums: "fast: three quarters of the voters, rounded up; classic and recovery: a majority. Classic rounds only with weights, or \
                 with sizes where two fast quorums and a recovery quorum need not intersect",
        reads: "quorum read: one round trip to a majority, then every slot known to it is applied",
        choose: "writes arrive one at a time, from anywhere, and the trip to a leader would cost more than the larger quorum",
        avoid: "several replicas write concurrently: they collide in every slot, and it performs like Multi-Paxos or worse",
        transitions: &[
            FAST_DECISION,
            CLASSIC_DECISION,
            COLLISION,
            COORDINATED_RECOVERY,
            HOLE_FILLED,
            VALUE_REPROPOSED,
            COORDINATOR_ELECTED,
            FELL_BACK_TO_CLASSIC,
            RETURNED_TO_FAST,
            CLOSED_FOR_RECONFIG,
            PRE_VOTE_REJECTED,
            COORDINATOR_PREEMPTED,
            COORDINATOR_RESIGNED,
            COORDINATOR_RESTARTED,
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
            Input::Expired(Timer::FastQuorum) => self.handle_fast_quorum_timeout(cx),
            Input::Wanted(instance) => self.handle_missing_decision(instance, cx),
            Input::Read { id, footprint: _ } => self.read(id, cx),
            Input::Installed(mark) => self.handle_snapshot_installed(&mark, cx),
            Input::Floor(frontier) => self.raise_floor(&frontier, cx),
            Input::Peer(id, Health::Up) => self.handle_peer_up(id, cx),
            Input::Peer(id, Health::Down) => self.handle_peer_down(id, cx),
            Input::Leave => self.handle_leave(cx),
        }
        self.start_ticking_if_busy(cx);
    }

    fn checkpoint(&self) -> Vec<Record> {
        self.checkpoint_records()
    }

    /// The coordinator tallies the votes of a fast round, so it needs the value even if it is outside the nearest fast quorum.
    fn proposal_routing(&self) -> ProposalRouting {
        let phase = if self.first_fast_slot.is_some() { Phase::Fast } else { Phase::Accept };
        ProposalRouting { phase, extra_receivers: only_replica(self.promised_ballot.owner), decision_has_value: true }
    }

    fn waits_for_links(_timer: Timer) -> bool {
        true
    }

    fn inspect(&self) -> Inspection {
        let (retained, retained_bytes) = self.slots.retained_count_and_bytes();
        let is_classic = matches!(&self.role, Role::CoordinatorState(coordinator) if coordinator.first_fast_slot.is_none());
        Inspection {
            role: self.role.name(self.voter_index.is_some()),
            ballot: self.promised_ballot.round,
            leader: if is_classic {
                Some(self.promised_ballot.owner)
            } else {
                self.coordinator().filter(|_| self.first_fast_slot.is_none())
            },
            undecided: self.slots.known_below() - self.slots.decided_below(),
            retained,
            retained_bytes,
            details: vec![
                ("coordinator", format!("{} at {}", self.promised_ballot.owner, self.promised_ballot.round)),
                ("fast from", self.first_fast_slot.map_or("-".into(), |slot| slot.to_string())),
                ("decided", self.slots.decided_below().to_string()),
                ("base", self.slots.base().to_string()),
                ("own proposals", self.proposals.len().to_string()),
            ],
        }
    }

    fn inspect_in_detail(&self, _deadline_of: impl Fn(Timer) -> Option<Time>) -> DetailedInspection {
        let mut inspection = DetailedInspection::default();
        inspection.uncommitted_entries = self.slots.uncommitted_entries(|ballot| ballot.round);
        inspection.is_in_pre_vote = matches!(self.role, Role::Candidate(_));
        inspection
    }
}

const FAST_DECISION: &str = "fast decision";
const CLASSIC_DECISION: &str = "classic decision";
const COLLISION: &str = "collision";
const COORDINATED_RECOVERY: &str = "coordinated recovery";
const HOLE_FILLED: &str = "hole filled";
const VALUE_REPROPOSED: &str = "value proposed again after losing its slot";
const COORDINATOR_ELECTED: &str = "coordinator elected";
const FELL_BACK_TO_CLASSIC: &str = "fell back to classic";
const RETURNED_TO_FAST: &str = "returned to fast";
const CLOSED_FOR_RECONFIG: &str = "fast round closed for reconfiguration";
const PRE_VOTE_REJECTED: &str = "coordinator pre-vote rejected";
const COORDINATOR_PREEMPTED: &str = "coordinator preempted";
const COORDINATOR_RESIGNED: &str = "coordinator resigned";
const COORDINATOR_RESTARTED: &str = "restarted coordinator";
const LEARNED_BY_CATCH_UP: &str = "learned by catch-up";
const SNAPSHOT_FETCHED: &str = "snapshot fetched for compacted slots";
const BARRIER_READ: &str = "barrier read";

/// The upper bound on slots and rounds. A message with a higher number is dropped, so that increments never overflow.
const NUMBER_MAX: u64 = 1 << 62;
/// How far beyond the decided slots a replica votes and proposes.
const BACKLOG_MAX: u64 = 1 << 16;

impl FastPaxos {
    /// Dispatches a message, dropping it if it is malformed or its sender is not a voter.
    fn receive(&mut self, from: ReplicaId, message: Message, cx: &mut Context<Self>) {
        if self.voter_index.is_none() || !cx.config.voters().contains(from) || !self.is_well_formed(from, &message, cx) {
            return;
        }
        self.peers.record_contact(from);
        match message {
            Message::PreVote { ballot } => self.handle_pre_vote(from, ballot, cx),
            Message::PreVoteResponse { ballot, is_granted, round } => self.handle_pre_vote_response(from, ballot, is_granted, round, cx),
            Message::Prepare { ballot, from: slot } => self.handle_prepare(from, ballot, slot, cx),
            Message::Promise { ballot, from: slot, decided_below, to, slots } => {
                self.handle_promise(from, ballot, [slot, decided_below, to], slots, cx)
            }
            Message::Nack { ballot } => self.handle_nack(ballot, cx),
            Message::Lead { ballot, first_fast_slot, progress } => self.handle_lead(from, ballot, first_fast_slot, progress, cx),
            Message::LeadResponse { ballot, first_fast_slot, progress } => {
                self.handle_lead_response(from, ballot, first_fast_slot, progress, cx)
            }
            Message::Propose { ballot, first_fast_slot, slot, value } => {
                self.handle_propose(from, ballot, first_fast_slot, slot, value, cx)
            }
            Message::Accept { ballot, slot, value } => self.handle_accept(from, ballot, slot, value, cx),
            Message::Accepted { ballot, slot, id } => self.handle_accepted(from, ballot, slot, id, cx),
            Message::PrepareSlot { ballot, slot } => self.handle_prepare_slot(from, ballot, slot, cx),
            Message::PromiseSlot { ballot, slot, vote } => self.handle_promise_slot(from, ballot, slot, vote, cx),
            Message::Decided { slot, id } => self.handle_decided(from, slot, id, cx),
            Message::Heartbeat { progress } => self.handle_heartbeat(from, progress, cx),
            Message::CatchUp(catch_up) => self.handle_catch_up(from, catch_up, cx),
            Message::ReadRequest { id } => self.handle_read_request(from, id, cx),
            Message::ReadResponse { id, known_below } => self.handle_read_response(from, id, known_below, cx),
            Message::TimeoutNow { ballot } => self.handle_timeout_now(from, ballot, cx),
            Message::DiskProbe { ballot } => self.handle_disk_probe(from, ballot),
        }
    }

    /// Whether the message's ballot has the right owner and kind, its slot is within range, and its value is allowed in that kind of round.
    fn is_well_formed(&self, from: ReplicaId, message: &Message, cx: &Context<Self>) -> bool {
        let is_valid_slot = |slot: u64| slot < self.slots.decided_below().saturating_add(BACKLOG_MAX).min(NUMBER_MAX);
        let is_senders_main_ballot = |ballot: &Ballot| is_main_ballot(*ballot) && ballot.owner == from;
        let is_valid_ballot = |ballot: &Ballot| ballot.round < NUMBER_MAX && cx.config.voters().contains(ballot.owner);
        let is_own_ballot = |ballot: &Ballot| ballot.owner == cx.config.me;
        match message {
            Message::PreVote { ballot } | Message::Lead { ballot, .. } | Message::TimeoutNow { ballot } => is_senders_main_ballot(ballot),
            Message::Prepare { ballot, from } => is_senders_main_ballot(ballot) && *from < NUMBER_MAX,
            Message::PreVoteResponse { ballot, round, .. } => is_own_ballot(ballot) && *round < NUMBER_MAX,
            Message::Promise { ballot, from, decided_below, to, slots } => {
                let is_in_range = |report: &SlotReport| (*from..*to).contains(&report.slot) && report.slot < NUMBER_MAX;
                is_own_ballot(ballot)
                    && *decided_below < NUMBER_MAX
                    && from < to
                    && slots.is_sorted_by(|a, b| a.slot < b.slot)
                    && slots.iter().all(is_in_range)
            }
            Message::LeadResponse { ballot, .. } | Message::DiskProbe { ballot } => is_own_ballot(ballot),
            Message::Nack { ballot } | Message::Accepted { ballot, .. } => is_valid_ballot(ballot),
            Message::Propose { ballot, first_fast_slot, slot, value } => {
                is_main_ballot(*ballot)
                    && is_valid_ballot(ballot)
                    && self.allows_fast_rounds
                    && first_fast_slot <= slot
                    && is_valid_slot(*slot)
                    && value.id().is_some()
                    && !value.is_reconfig()
            }
            Message::Accept { ballot, slot, .. } => {
                is_valid_ballot(ballot) && ballot.round > 1 && ballot.owner == from && is_valid_slot(*slot)
            }
            Message::PrepareSlot { ballot, slot } => {
                is_valid_ballot(ballot) && is_recovery_ballot(*ballot) && ballot.owner == from && is_valid_slot(*slot)
            }
            Message::PromiseSlot { ballot, vote, .. } => is_own_ballot(ballot) && vote.as_ref().is_none_or(|vote| vote.ballot <= *ballot),
            Message::Decided { slot, .. } => is_valid_slot(*slot),
            Message::Heartbeat { .. } | Message::CatchUp(_) | Message::ReadRequest { .. } | Message::ReadResponse { .. } => true,
        }
    }

    /// The coordinator, if this replica has promised a peer that may be alive.
    fn coordinator(&self) -> Option<ReplicaId> {
        let owner = Some(self.promised_ballot.owner).filter(|&owner| owner != self.me && !self.peers.is_down(owner));
        owner.filter(|_| matches!(self.role, Role::Follower))
    }

    /// Whether there is no known coordinator, because this replica owns the promised ballot but has stepped down.
    fn is_leaderless(&self) -> bool {
        matches!(self.role, Role::Follower) && self.promised_ballot.owner == self.me
    }
}

/// Whether a ballot is a coordinator's main (even) ballot, which covers all slots.
fn is_main_ballot(ballot: Ballot) -> bool {
    ballot.round > 0 && ballot.round.is_multiple_of(2) && ballot.round < NUMBER_MAX
}

/// Whether a ballot is a recovery (odd) ballot, which decides individual slots of the main ballot below it.
fn is_recovery_ballot(ballot: Ballot) -> bool {
    ballot.round > 1 && !ballot.round.is_multiple_of(2) && ballot.round < NUMBER_MAX
}

/// The recovery ballot of `main`.
fn recovery_ballot(main: Ballot) -> Ballot {
    concur_base::check_invariant!(is_main_ballot(main), "only a main ballot has a recovery ballot");
    Ballot { round: main.round + 1, ..main }
}

/// The main ballot of the pair that `ballot` belongs to.
fn main_ballot(ballot: Ballot) -> Ballot {
    Ballot { round: ballot.round & !1, ..ballot }
}

fn only_replica(id: ReplicaId) -> ReplicaSet {
    ReplicaSet::one(id)
}
