//! Multi-Paxos: a leader prepares one ballot for all slots, then commits each value in a single round trip.
//!
//! Leslie Lamport, "Paxos Made Simple", 2001, §3, with the details supplied by Chandra, Griesemer and Redstone, "Paxos Made Live", 2007,
//! and van Renesse and Altinbuken, "Paxos Made Moderately Complex" (PMMC), 2015.
//!
//! | in the papers | here |
//! | --- | --- |
//! | proposal number (Lamport) | ballot |
//! | instance (Lamport) | slot |
//! | commander (PMMC) | an entry of a leader's `pending_proposals` |
//! | scout (PMMC) | a candidate |
//! | pvalue (PMMC) | a vote |
//!
//! **How it works.** Every replica is an acceptor. It *promises* a ballot for all slots in one durable record, rejects lower ballots from
//! then on, and *votes* slot by slot.
//!
//! 1. A candidate requests promises, and the votes from its first undecided slot on. With a quorum of promises it becomes the leader.
//! 2. In each of those slots it proposes, at its own ballot, the value of the highest reported vote, or a no-op if there is none. New
//!    values follow.
//! 3. A value is decided once a quorum has accepted it at one ballot. Every later leader finds it, because the quorums intersect, and
//!    proposes no other value in that slot.
//!
//! A candidate's log need not be up to date: it learns the missing slots in phase 1, and fetches a snapshot of those that the acceptors
//! have compacted before it leads. Acceptors vote in any order; a vote does not depend on earlier slots.
//!
//! - `election`: timeouts, pre-prepare, following a leader, leadership transfer.
//! - `prepare`: phase 1, at the candidate and at the acceptors.
//! - `proposal`: the leader's proposals and its own votes.
//! - `replication`: phase 2, with a window per acceptor; retransmission; heartbeats.
//! - `commit`: counting votes, learning decisions from the leader, compaction.
//! - `catch_up`: missed decisions and snapshots.
//! - `read_index`: when a leader may serve a read; the rest of read index is shared (`slots/read_index`).
//! - `leader_log`: the votes that a follower may count for its own batches.
//! - `restart`: recovery from records.
//! - `state`, `progress`: a replica's state, and the leader's view of each voter.
//!
//! **The decided prefix.** A leader announces the length of the decided prefix, but not its values. A replica whose vote in a slot is at an
//! older ballot may have accepted a different value. So the announcement reveals a decision only where the replica's vote is at that
//! leader's ballot: the leader proposed a single value per slot, and announces the slot only if that value was decided. The replica
//! requests all other decisions.
//!
//! For the same reason a leader never learns from its peers. If a snapshot covers a slot that this leader has not decided itself, another
//! replica may be leading and may have decided a different value there. So the leader steps down before it sends anything more.
//!
//! **Votes for decided slots.** An acceptor that knows a slot's decision responds to an `Accept` for it as if it had voted. This is
//! harmless if the leader's value is the decided one. If it is not, the decision was made at a higher ballot, because once a value is
//! chosen every higher leader proposes it. A quorum had promised that higher ballot before any replica could know the decision. So a quorum
//! of responses at the lower ballot includes one of those voters, whose response was a real vote, cast before its promise and reported with
//! it. Hence a response without a vote never completes a quorum for a different value.
//!
//! **Departures from the papers.**
//!
//! - Lamport lets any process propose to the leader and does not describe elections. Here a pre-prepare round precedes phase 1. It makes no
//!   promises, and a candidate proceeds only if a quorum has no live leader (like Raft's pre-vote; Howard and Mortier 2020 compare the two
//!   protocols). So a partly or fully partitioned replica does not raise its ballot.
//! - In PMMC commanders broadcast each decision. Here decisions are piggybacked on the next `Accept` or heartbeat. An immediate
//!   notification goes only to the value's origin, or to all replicas if nothing else is pending.
//! - In PMMC a scout gets all votes in one response. Here they arrive in chunks, each requested by the candidate. The promise freezes the
//!   votes below the ballot, so chunks read at different times form one consistent response; decisions and compaction between two chunks are
//!   valid as well.
//! - PMMC bounds the slots in use by a window over configurations; epochs replace that.
//! - There are no master leases (Paxos Made Live §5.2) and no snapshots (§5.5): the replica fetches snapshots.
//!
//! Out of scope: batching, forwarding and retrying proposals, membership, leases and at-most-once semantics.

mod catch_up;
mod commit;
mod election;
mod leader_log;
mod messages;
mod prepare;
pub(super) mod progress;
mod proposal;
mod read_index;
mod replication;
mod restart;
mod state;

pub use messages::{Message, Record, SlotReport, Timer};
pub use state::MultiPaxos;

use crate::slots::{READ_FORWARDED, READ_SERVED, ReadIndex, shortcuts};
use crate::timeouts::STEPPED_DOWN;
use concur_base::{
    Ballot, Boot, CommitPath, Context, Corrupt, DetailedInspection, Family, Floor, Health, Input, Inspection, Ordering, Protocol,
    REPLICAS_MAX, ReplicaId, ReplicaSet, Time, Traits,
};
use state::Role;

/// The highest round; a message with a higher one is dropped.
const ROUND_MAX: u64 = 1 << 48;
/// How far beyond the decided slots, or beyond its previous slot, a leader may propose; a message that goes further is dropped.
const SPAN_MAX: u64 = 1 << 24;

impl Protocol for MultiPaxos {
    type Message = Message;
    type Record = Record;
    type Timer = Timer;
    type Order = ();

    // Each candidate has its own ballots, and only an accept quorum proves that it leads.
    const PREPARES_MEET: bool = false;

    const TRAITS: Traits = Traits {
        name: "multipaxos",
        title: "Multi-Paxos",
        paper: "Lamport, Paxos made simple, 2001, §3; Chandra, Griesemer and Redstone, Paxos made live, 2007; van Renesse and Altinbuken, \
                Paxos made moderately complex, 2015",
        family: Family::Leadership,
        order: Ordering::Total,
        floor: Floor::Local,
        has_leader: true,
        one_ballot: true,
        delay: CommitPath::Leader,
        delays: "2 at the leader, 4 elsewhere",
        quorums: "a majority promises and a majority accepts; other sizes and weights if every phase 1 quorum intersects every phase 2 quorum",
        reads: "read index or quorum read: one round of heartbeats, shared by all waiting reads, once the values found in phase 1 are decided; \
                a distant follower also asks a majority",
        choose: "a leader near its clients and a total order; any replica that reaches a majority can lead, however far behind it is, so \
                 it survives partitions that stop protocols whose leader must have the latest log",
        avoid: "clients are spread over distant regions; every write goes through the leader, whose failure stops writes until the next election",
        transitions: &[
            ELECTED,
            STEPPED_DOWN,
            PRE_PREPARE_REJECTED,
            BALLOT_PREEMPTED,
            VALUE_REPROPOSED,
            PROMISE_CHUNKED,
            LEARNED_IN_PHASE_1,
            LEARNED_BY_CATCH_UP,
            SNAPSHOT_INSTALLED,
            PROPOSAL_LOST,
            READ_SERVED,
            READ_FORWARDED,
            shortcuts::READ_SERVED_BY_QUORUM,
            shortcuts::DECIDED_AT_ORIGIN,
            LEADERSHIP_TRANSFERRED,
        ],
    };

    fn recover(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        Self::start(boot, cx)
    }

    fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>) {
        match input {
            Input::Submit(value) => self.submit(value, cx),
            Input::Receive { from, message } => self.receive(from, message, cx),
            Input::Expired(Timer::Election) => self.handle_election_timeout(cx),
            Input::Expired(Timer::Heartbeat) => self.tick_heartbeat(cx),
            Input::Expired(Timer::ReadRetry) => self.retry_forwarded_reads(cx),
            Input::Read { id, footprint: _ } => shortcuts::read(self, id, cx),
            Input::Wanted(instance) => self.handle_missing_decision(instance, cx),
            Input::Installed(mark) => self.handle_snapshot_installed(&mark, cx),
            Input::Floor(frontier) => self.compact_log(&frontier, cx),
            Input::Peer(id, Health::Up) => self.handle_peer_up(id, cx),
            Input::Peer(id, Health::Down) => self.handle_peer_down(id, cx),
            Input::Leave => self.handle_leave(cx),
        }
        shortcuts::advance(self, cx);
    }

    fn checkpoint(&self) -> Vec<Record> {
        self.checkpoint_records()
    }

    fn up_to_date(&self) -> ReplicaSet {
        let Role::Leader(leader) = &self.role else { return ReplicaSet::EMPTY };
        leader.voters_where(|peer| peer.has_acknowledged_below(self.slots.decided_below()))
    }

    fn inspect(&self) -> Inspection {
        let (retained, retained_bytes) = self.slots.retained_count_and_bytes();
        let mut details = vec![
            ("ballot", format!("{}.{}", self.promised_ballot.round, self.promised_ballot.owner)),
            ("decided", self.slots.decided_below().to_string()),
            ("base", self.slots.base().to_string()),
        ];
        if let Role::Leader(leader) = &self.role {
            let per_peer: Vec<String> = leader.peers.iter().map(|p| format!("{}:{}/{}", p.id, p.decided_below, p.next_slot)).collect();
            details.push(("decided/next", per_peer.join(" ")));
        }
        Inspection {
            role: self.role.name(),
            ballot: ballot_number(self.promised_ballot),
            leader: if let Role::Leader(_) = self.role { Some(self.promised_ballot.owner) } else { self.leader() },
            undecided: self.slots.known_below() - self.slots.decided_below(),
            retained,
            retained_bytes,
            details,
        }
    }

    fn inspect_in_detail(&self, deadline_of: impl Fn(Timer) -> Option<Time>) -> DetailedInspection {
        let mut inspection = DetailedInspection::default();
        inspection.uncommitted_entries = self.slots.uncommitted_entries(ballot_number);
        inspection.election_deadline = match &self.role {
            // Messages from the leader postpone the election without rearming the timer.
            Role::Follower(follower) if !follower.is_leader_down => {
                deadline_of(Timer::Election).max(Some(follower.last_contact + follower.election_timeout))
            }
            _ => deadline_of(Timer::Election),
        };
        inspection.is_in_pre_vote = matches!(self.role, Role::PrePrepareState(_));
        inspection
    }
}

const ELECTED: &str = "elected";
const PRE_PREPARE_REJECTED: &str = "pre-prepare rejected";
const BALLOT_PREEMPTED: &str = "ballot preempted";
const VALUE_REPROPOSED: &str = "value proposed again";
const PROMISE_CHUNKED: &str = "promise in parts";
const LEARNED_IN_PHASE_1: &str = "decision learned in phase 1";
const LEARNED_BY_CATCH_UP: &str = "learned by catch-up";
const SNAPSHOT_INSTALLED: &str = "slots replaced by a snapshot";
const PROPOSAL_LOST: &str = "own proposal lost";
const LEADERSHIP_TRANSFERRED: &str = "leadership transferred";

/// Encodes a ballot as a single number, preserving uniqueness and order.
fn ballot_number(ballot: Ballot) -> u64 {
    ballot.round * REPLICAS_MAX as u64 + u64::from(ballot.owner.0)
}

impl Role {
    fn name(&self) -> &'static str {
        match self {
            Self::Follower(_) => "follower",
            Self::PrePrepareState(_) | Self::Candidate(_) => "candidate",
            Self::Leader(_) => "leader",
        }
    }
}

impl MultiPaxos {
    /// Dispatches a message from another voter or from this replica itself. A response carries the ballot of its request. A sender with a
    /// stale ballot gets `StaleBallot`.
    fn receive(&mut self, from: ReplicaId, message: Message, cx: &mut Context<Self>) {
        let voters = cx.config.voters();
        if !voters.contains(from) || !voters.contains(cx.config.me) || !is_well_formed(from, cx.config.me, &message) {
            return;
        }
        match message {
            Message::PrePrepare { attempt } => self.handle_pre_prepare(from, attempt, cx),
            Message::PrePrepareResponse { attempt, is_granted, round, base, decided_below } => {
                self.handle_pre_prepare_response(from, attempt, is_granted, round, [base, decided_below], cx);
            }
            Message::Prepare { ballot, from: slot, is_transfer } => self.handle_prepare(from, ballot, slot, is_transfer, cx),
            Message::Promise { ballot, from: slot, reports, next_slot, base } => {
                self.handle_promise(from, ballot, slot, reports, (next_slot, base), cx)
            }
            Message::StaleBallot { ballot } => self.handle_stale_ballot(ballot, cx),
            Message::TimeoutNow { ballot } => self.handle_timeout_now(from, ballot, cx),
            Message::Accept { ballot, first, values, decided_below } => self.handle_accept(from, ballot, first, values, decided_below, cx),
            Message::Accepted { ballot, first, count } => self.handle_accepted(from, ballot, first, count, cx),
            Message::Heartbeat { ballot, round, decided_below, first_new_slot } => {
                self.handle_heartbeat(from, ballot, round, [decided_below, first_new_slot], cx)
            }
            Message::HeartbeatResponse { ballot, round, decided_below } => {
                self.handle_heartbeat_response(from, ballot, round, decided_below, cx)
            }
            Message::Decided { ballot, decided_below } => self.handle_decided(from, ballot, decided_below, cx),
            Message::ReadIndexRequest { id } => self.handle_read_index_request(from, id, cx),
            Message::ReadIndexResponse { id, ballot, decided_below } => self.handle_read_index_response(id, ballot, decided_below, cx),
            Message::ReadIndexRejected { id } => self.handle_read_index_rejected(id, cx),
            Message::Shortcut(message) => shortcuts::receive(self, from, message, cx),
            Message::CatchUp(catch_up) => self.handle_catch_up(from, catch_up, cx),
        }
    }

    /// The leader, if it is another replica and known.
    fn leader(&self) -> Option<ReplicaId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::PrePrepareState(_) | Role::Candidate(_) | Role::Leader(_) => None,
        }
    }

    /// Promises a ballot for all slots. The record is persisted immediately, so every later message waits for it.
    fn promise_ballot(&mut self, ballot: Ballot, cx: &mut Context<Self>) {
        assert!(ballot > self.promised_ballot, "the promised ballot must rise");
        self.promised_ballot = ballot;
        self.announced_below = 0;
        self.promise_ticket = cx.persist(Record::Promised { ballot });
    }
}

/// Whether every ballot belongs to the right replica and every number is within bounds.
fn is_well_formed(from: ReplicaId, me: ReplicaId, message: &Message) -> bool {
    let is_owned_by = |ballot: &Ballot, owner: ReplicaId| ballot.owner == owner && (1..=ROUND_MAX).contains(&ballot.round);
    match message {
        Message::Prepare { ballot, .. } => is_owned_by(ballot, from),
        Message::TimeoutNow { ballot }
        | Message::Heartbeat { ballot, .. }
        | Message::Decided { ballot, .. }
        | Message::ReadIndexResponse { ballot, .. } => is_owned_by(ballot, from) && from != me,
        Message::Accept { ballot, first, values, decided_below } => {
            let is_in_range =
                first.checked_add(values.len() as u64).is_some_and(|end| end < u64::MAX && end <= decided_below.saturating_add(SPAN_MAX));
            is_owned_by(ballot, from) && from != me && is_in_range && !values.is_empty()
        }
        Message::Promise { ballot, from, reports, next_slot, base } => {
            is_owned_by(ballot, me) && prepare::is_valid_promise(*ballot, *from, reports, (*next_slot, *base))
        }
        Message::Accepted { ballot, first, count } => is_owned_by(ballot, me) && first.checked_add(*count).is_some(),
        Message::HeartbeatResponse { ballot, .. } => is_owned_by(ballot, me),
        Message::StaleBallot { ballot } => ballot.round <= ROUND_MAX,
        Message::PrePrepareResponse { round, .. } => *round <= ROUND_MAX,
        Message::PrePrepare { .. } | Message::ReadIndexRequest { .. } | Message::ReadIndexRejected { .. } | Message::CatchUp(_) => true,
        Message::Shortcut(_) => true,
    }
}
