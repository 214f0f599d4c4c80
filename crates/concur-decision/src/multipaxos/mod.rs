//! Multi-Paxos: a leader prepares one ballot for all slots, then gets each value accepted in a single round trip.
//!
//! What it is. Leslie Lamport, "Paxos Made Simple", 2001, §3, with what Chandra, Griesemer and Redstone, "Paxos Made Live", 2007, and van
//! Renesse and Altinbuken, "Paxos Made Moderately Complex" (PMMC), 2015, found missing in it.
//!
//! | in the papers | here |
//! | --- | --- |
//! | proposal number (Lamport) | ballot |
//! | instance (Lamport) | slot |
//! | commander (PMMC) | an entry of a leader's `pending` |
//! | scout (PMMC) | a candidate |
//! | pvalue (PMMC) | a vote |
//!
//! How it works. Every replica is an acceptor. It *promises* a ballot for all slots in one durable record, takes no lower one from then on,
//! and *votes* slot by slot.
//!
//! 1. A candidate asks a quorum to promise its ballot and to report the votes from its first undecided slot on. Then it leads.
//! 2. In each of these slots it proposes, at its own ballot, the value of the highest vote reported, or a no-op if there is none. New
//!    values follow.
//! 3. A value is decided once a quorum has voted for it at one ballot. Every later leader finds it, because its quorum shares a voter with
//!    that one, and proposes nothing else there.
//!
//! A leader's log need not be as good as the others' when it begins: it learns in phase 1 what it lacks, and fetches what the acceptors
//! have truncated before it leads. Acceptors vote in any order; a vote does not depend on earlier slots.
//!
//! - `elect`: timeouts, pre-prepare, following a leader, check-quorum, leadership transfer.
//! - `prepare`: phase 1, at the candidate and at the acceptors.
//! - `propose`: what a leader proposes, and its own votes.
//! - `replicate`: phase 2, with a window for each acceptor; retries; heartbeats.
//! - `commit`: counting votes, learning decisions from the leader, truncation.
//! - `learn`: missed decisions and snapshots.
//! - `read`: when a leader may serve a read; the rest of read index is shared (`slots/index`).
//! - `restart`: recovery from records.
//! - `state`, `progress`: a replica's state, and what a leader knows about each voter.
//!
//! **What "decided below" means.** A leader says below which slot everything is decided, but not what the decisions are. A replica whose
//! vote in a slot is at an older ballot may have voted for something else. So the statement tells it the decision only where its own vote
//! is at that leader's ballot: there the leader proposed a single value for each slot, and it makes the statement only if that value was
//! decided. The replica asks for everything else.
//!
//! For the same reason a leader learns from nobody. If a snapshot covers a slot that this leader has not decided itself, another replica
//! may lead and may have decided another value there. So the leader steps down before it says anything more.
//!
//! **Votes for decided slots.** An acceptor that knows a slot's decision answers an `Accept` for it as if it had voted. If the leader's
//! value is the decided one, this can do no harm. If it is not, the decision was made at a higher ballot, because after the first ballot at
//! which a value is chosen every higher leader proposes that value. A quorum had promised that higher ballot before anyone could know the
//! decision. So a quorum of answers at the lower ballot includes a voter of it, and that voter's answer was a real vote, given before its
//! promise and reported with it. Hence an answer without a vote never completes a quorum for another value.
//!
//! **Departures from the papers.**
//!
//! - Lamport lets any process propose to the leader and does not describe elections. Here a pre-prepare round comes before phase 1. It
//!   promises nothing, and a candidate goes on only if a quorum hears no leader (like Raft's pre-vote; Howard and Mortier 2020 compare the
//!   two protocols). So a replica that is partly or wholly cut off raises no ballot.
//! - In PMMC commanders tell everyone what is decided. Here the next `Accept` or heartbeat says it. A message leaves at once only to where
//!   the value came from, or to everyone if nothing else is pending.
//! - In PMMC a scout gets all votes in one answer. Here they come in parts, each of which the candidate asks for. The promise freezes the
//!   votes below the ballot, so parts read at different times form one answer; what was decided or truncated between two parts is true as
//!   well.
//! - PMMC bounds the slots in use by a window over configurations; epochs replace that.
//! - There are no master leases (Paxos Made Live §5.2) and no snapshots (§5.5): the replica fetches snapshots.
//!
//! What it does not do: batching, forwarding and retry of proposals, membership, leases, at-most-once.

mod commit;
mod elect;
mod learn;
mod messages;
mod prepare;
pub(super) mod progress;
mod propose;
mod read;
mod replicate;
mod restart;
mod state;

pub use messages::{Message, Record, Report, Timer};
pub use state::MultiPaxos;

use crate::slots::{READ_FORWARDED, READ_SERVED, ReadIndex};
use concur_core::{
    Ballot, Boot, Context, Corrupt, Delay, Family, Floor, Health, Input, Inspection, Ordering, Protocol, REPLICAS_MAX, ReplicaId,
    ReplicaSet, Traits,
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
        delay: Delay::Leader,
        delays: "2 at the leader, 4 elsewhere",
        quorums: "a majority promises and a majority votes; other sizes and weights where every quorum that promises meets every one that votes",
        reads: "read index: one round of heartbeats, shared by all that wait, after what phase 1 brought up is decided",
        choose: "a leader near its clients and a total order; whoever reaches a majority can lead, whatever it has missed, so that \
                 partitions that stop a protocol whose leader must have the latest log do not stop this one",
        avoid: "clients spread over distant regions; every write crosses the leader, whose loss stops the group for an election timeout",
        transitions: &[
            ELECTED,
            STEPPED_DOWN,
            CANVASS_REFUSED,
            OVERTAKEN,
            PROPOSED_AGAIN,
            PROMISE_IN_PARTS,
            LEARNED_IN_PHASE_1,
            LEARNED,
            STATE_FETCHED,
            PROPOSAL_LOST,
            READ_SERVED,
            READ_FORWARDED,
            TRANSFERRED,
        ],
    };

    fn recover(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        Self::start(boot, cx)
    }

    fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>) {
        match input {
            Input::Submit(value) => self.submit(value, cx),
            Input::Receive { from, message } => self.receive(from, message, cx),
            Input::Expired(Timer::Election) => self.election_timer_expired(cx),
            Input::Expired(Timer::Pulse) => self.pulse(cx),
            Input::Expired(Timer::Forward) => self.forward_again(cx),
            Input::Read { id, footprint: _ } => self.read(id, cx),
            Input::Wanted(instance) => self.want(instance, cx),
            Input::Installed(mark) => self.installed(&mark, cx),
            Input::Floor(frontier) => self.forget(&frontier, cx),
            Input::Peer(id, Health::Up) => self.peer_up(id, cx),
            Input::Peer(id, Health::Down) => self.peer_down(id, cx),
            Input::Leave => self.leave(cx),
        }
    }

    fn checkpoint(&self) -> Vec<Record> {
        self.records()
    }

    fn up_to_date(&self) -> ReplicaSet {
        let Role::Leader(leader) = &self.role else { return ReplicaSet::EMPTY };
        leader.those(|peer| peer.has_answered_below(self.slots.decided()))
    }

    fn inspect(&self) -> Inspection {
        let (retained, retained_bytes) = self.slots.retained();
        let mut details = vec![
            ("ballot", format!("{}.{}", self.promised.round, self.promised.owner)),
            ("decided", self.slots.decided().to_string()),
            ("base", self.slots.base().to_string()),
        ];
        if let Role::Leader(leader) = &self.role {
            let each: Vec<String> = leader.peers.iter().map(|p| format!("{}:{}/{}", p.id, p.decided, p.next)).collect();
            details.push(("decided/next", each.join(" ")));
        }
        Inspection {
            role: self.role.name(),
            ballot: number(self.promised),
            leader: if let Role::Leader(_) = self.role { Some(self.promised.owner) } else { self.leader() },
            undecided: self.slots.known() - self.slots.decided(),
            retained,
            retained_bytes,
            details,
        }
    }
}

const ELECTED: &str = "elected";
const STEPPED_DOWN: &str = "stepped down without a quorum";
const CANVASS_REFUSED: &str = "pre-prepare refused";
const OVERTAKEN: &str = "ballot overtaken";
const PROPOSED_AGAIN: &str = "value proposed again";
const PROMISE_IN_PARTS: &str = "promise in parts";
const LEARNED_IN_PHASE_1: &str = "decision learned in phase 1";
const LEARNED: &str = "learned by asking";
const STATE_FETCHED: &str = "installed state taken over";
const PROPOSAL_LOST: &str = "own proposal lost";
const TRANSFERRED: &str = "leadership transferred";

/// A ballot as a single number, unique and in the order of the ballots.
fn number(ballot: Ballot) -> u64 {
    ballot.round * REPLICAS_MAX as u64 + u64::from(ballot.owner.0)
}

impl Role {
    fn name(&self) -> &'static str {
        match self {
            Self::Follower(_) => "follower",
            Self::PrePreparing(_) | Self::Candidate(_) => "candidate",
            Self::Leader(_) => "leader",
        }
    }
}

impl MultiPaxos {
    /// Handles a message from another voter or from this replica itself. An answer carries the ballot of its question. A sender whose
    /// ballot is outdated gets `Newer`.
    fn receive(&mut self, from: ReplicaId, message: Message, cx: &mut Context<Self>) {
        let voters = cx.config.voters();
        if !voters.contains(from) || !voters.contains(cx.config.me) || !makes_sense(from, cx.config.me, &message) {
            return;
        }
        match message {
            Message::PrePrepare { attempt } => self.asked_whether_led(from, attempt, cx),
            Message::PrePrepared { attempt, granted, round, base, decided } => {
                self.pre_prepared(from, attempt, granted, round, [base, decided], cx);
            }
            Message::Prepare { ballot, from: slot, transfer } => self.asked_to_promise(from, ballot, slot, transfer, cx),
            Message::Promise { ballot, from: slot, reports, next, base } => self.promised_by(from, ballot, slot, reports, (next, base), cx),
            Message::Newer { ballot } => self.outdated_by(ballot, cx),
            Message::HandOver { ballot } => self.take_over(from, ballot, cx),
            Message::Accept { ballot, first, values, decided } => self.asked_to_accept(from, ballot, first, values, decided, cx),
            Message::Accepted { ballot, first, count } => self.accepted(from, ballot, first, count, cx),
            Message::Heartbeat { ballot, round, decided, opened } => self.heartbeat(from, ballot, round, [decided, opened], cx),
            Message::Heard { ballot, round, decided } => self.heard(from, ballot, round, decided, cx),
            Message::Decided { ballot, decided } => self.told_decided(from, ballot, decided, cx),
            Message::Read { id } => self.asked_to_read(from, id, cx),
            Message::ReadAt { id, ballot, decided } => self.read_at(id, ballot, decided, cx),
            Message::ReadLost { id } => self.read_lost(id, cx),
            Message::Learn(said) => self.learn(from, said, cx),
        }
    }

    /// The leader, if it is another replica and known.
    fn leader(&self) -> Option<ReplicaId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::PrePreparing(_) | Role::Candidate(_) | Role::Leader(_) => None,
        }
    }

    /// Promises a ballot for all slots. The record is persisted at once, so every later message waits for it.
    fn promise(&mut self, ballot: Ballot, cx: &mut Context<Self>) {
        assert!(ballot > self.promised, "the promised ballot must rise");
        self.promised = ballot;
        self.announced = 0;
        self.promise = cx.persist(Record::Promised { ballot });
    }
}

/// Whether every ballot belongs to the right replica and every number is within bounds.
fn makes_sense(from: ReplicaId, me: ReplicaId, message: &Message) -> bool {
    let of = |ballot: &Ballot, owner: ReplicaId| ballot.owner == owner && (1..=ROUND_MAX).contains(&ballot.round);
    match message {
        Message::Prepare { ballot, .. } => of(ballot, from),
        Message::HandOver { ballot }
        | Message::Heartbeat { ballot, .. }
        | Message::Decided { ballot, .. }
        | Message::ReadAt { ballot, .. } => of(ballot, from) && from != me,
        Message::Accept { ballot, first, values, decided } => {
            let ends = first.checked_add(values.len() as u64).is_some_and(|end| end < u64::MAX && end <= decided.saturating_add(SPAN_MAX));
            of(ballot, from) && from != me && ends && !values.is_empty()
        }
        Message::Promise { ballot, from, reports, next, base } => {
            of(ballot, me) && prepare::in_order(*ballot, *from, reports, (*next, *base))
        }
        Message::Accepted { ballot, first, count } => of(ballot, me) && first.checked_add(*count).is_some(),
        Message::Heard { ballot, .. } => of(ballot, me),
        Message::Newer { ballot } => ballot.round <= ROUND_MAX,
        Message::PrePrepared { round, .. } => *round <= ROUND_MAX,
        Message::PrePrepare { .. } | Message::Read { .. } | Message::ReadLost { .. } | Message::Learn(_) => true,
    }
}
