//! Raft: the leader of a term appends to its log, and an entry of its own term that a quorum holds is decided.
//!
//! What it is. Diego Ongaro and John Ousterhout, "In search of an understandable consensus algorithm", USENIX ATC 2014, with the parts of
//! Ongaro's dissertation (2014) that a production system needs: pre-vote (§9.6), check-quorum (§6.2), read index (§6.4), leadership
//! transfer (§3.10).
//!
//! Terms that differ from the paper's:
//!
//! | here | in the paper |
//! | --- | --- |
//! | position, instance number | index; ours starts at 0 |
//! | length | last index; a count |
//! | `decided` | commit index; a count |
//! | installed state | snapshot |
//! | base | the position after the last entry that a snapshot replaced |
//!
//! How it works. A [`Point`] (a length, and the term of the last entry in it) names a prefix of a log: logs that share a point share the
//! prefix (the Log Matching Property, §5.3).
//!
//! 1. A follower that hears no leader for an election timeout asks every voter whether it would vote for it (`PreVote`). If a quorum would,
//!    it starts the next term and asks for votes (`Vote`). A voter grants its vote if the candidate's last point is at least as late as its
//!    own.
//! 2. The new leader appends a no-op, then what clients submit. It streams `Append`s, each of which names the point that it continues. A
//!    follower without that point rejects the `Append` with a hint, and the leader probes from there.
//! 3. A follower acknowledges entries once they are durable. So does the leader, by a message to itself, while its `Append`s leave in
//!    parallel with its own fsync.
//! 4. The leader tells followers what is decided as a point too, so one message suits all of them, whatever their logs hold.
//!
//! - `elect`: timeouts, pre-votes, votes, check-quorum, leadership transfer.
//! - `propose`: what a leader appends.
//! - `replicate`: `Append` and its answers, probing, retransmission, followers that need a snapshot.
//! - `commit`: counting acknowledgements, learning what is decided, truncating the log.
//! - `read`: when a leader may serve a read; the rest of read index is shared (`slots/index`).
//! - `restart`: recovery from records, and installed snapshots.
//! - `state`, `progress`: a replica's state, and what a leader knows about each log.
//!
//! What it does not do. No membership changes (epochs replace §6 of the paper), no leases, no snapshot transfer (a follower that needs
//! truncated entries is told to fetch state), no batching or retry of proposals. If the only replicas that can reach a quorum lack decided
//! entries, and those that have them reach no quorum, nobody can be elected until the partition changes (the constrained election of Ng,
//! Haridi and Carbone 2023).

mod commit;
mod elect;
mod log;
mod messages;
pub(super) mod progress;
mod propose;
mod read;
mod replicate;
mod restart;
pub(super) mod state;

use crate::slots::{READ_FORWARDED, READ_SERVED, ReadIndex};
use concur_core::{
    Boot, Context, Corrupt, Delay, Family, Floor, Health, Input, Inspection, Ordering, Protocol, ReplicaId, ReplicaSet, Traits,
};
use messages::TERM_MAX;
pub use messages::{Entry, Message, Point, Record, Term, Timer};
pub use state::Raft;
use state::Role;

impl Protocol for Raft {
    type Message = Message;
    type Record = Record;
    type Timer = Timer;
    type Order = Term;

    const TRAITS: Traits = Traits {
        name: "raft",
        title: "Raft",
        paper: "Ongaro and Ousterhout, In search of an understandable consensus algorithm, 2014; Ongaro, Consensus: bridging theory and \
                practice, 2014",
        family: Family::Leadership,
        order: Ordering::Total,
        floor: Floor::Local,
        has_leader: true,
        one_ballot: true,
        delay: Delay::Leader,
        delays: "2 at the leader, 4 elsewhere",
        quorums: "a majority elects and a majority appends; other sizes and weights where two elections always share a voter, and an \
                  election and an append too",
        reads: "read index: one round of heartbeats, shared by all that wait, after an entry of the leader's own term is decided",
        choose: "a leader near its clients, a total order, the best understood protocol and the lowest cost a command on a LAN",
        avoid: "clients spread over distant regions; every write crosses the leader, whose loss stops the group for an election timeout",
        transitions: &[
            ELECTED,
            STEPPED_DOWN,
            PRE_VOTE_REFUSED,
            VOTE_REFUSED,
            APPEND_REJECTED,
            SUFFIX_TRUNCATED,
            STATE_FETCHED,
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
            Input::Wanted(instance) => self.fetch_if_lost(instance, cx),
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
        leader.those(|peer| peer.matched >= self.decided)
    }

    fn inspect(&self) -> Inspection {
        let mut details = vec![("length", self.log.length().to_string()), ("decided", self.decided.to_string())];
        details.push(("base", self.log.base().to_string()));
        if let Role::Leader(leader) = &self.role {
            let each: Vec<String> = leader.peers.iter().map(|p| format!("{}:{}/{}", p.id, p.matched, p.next)).collect();
            details.push(("matched/next", each.join(" ")));
        }
        Inspection {
            role: self.role.name(),
            ballot: self.term.0,
            leader: if matches!(self.role, Role::Leader(_)) { self.vote } else { self.leader() },
            undecided: self.log.length() - self.decided,
            retained: self.log.length() - self.log.base(),
            retained_bytes: self.log.bytes(),
            details,
        }
    }
}

const ELECTED: &str = "elected";
const STEPPED_DOWN: &str = "stepped down without a quorum";
const PRE_VOTE_REFUSED: &str = "pre-vote refused";
const VOTE_REFUSED: &str = "vote refused: log behind";
const APPEND_REJECTED: &str = "append rejected";
const SUFFIX_TRUNCATED: &str = "suffix truncated";
const STATE_FETCHED: &str = "state fetched";
const TRANSFERRED: &str = "leadership transferred";

impl Role {
    fn name(&self) -> &'static str {
        match self {
            Self::Follower(_) => "follower",
            Self::Candidate(_) => "candidate",
            Self::Leader(_) => "leader",
        }
    }
}

impl Raft {
    /// Handles a message from another voter or from this replica itself. An answer carries the term of its question. A sender whose term is
    /// over gets `Newer`.
    fn receive(&mut self, from: ReplicaId, message: Message, cx: &mut Context<Self>) {
        let voters = cx.config.voters();
        if !voters.contains(from) || !voters.contains(cx.config.me) || message.terms().into_iter().any(|term| term > TERM_MAX) {
            return;
        }
        match message {
            Message::PreVote { term, log } => self.asked_for_pre_vote(from, term, log, cx),
            Message::PreVoted { asked, granted, term } => self.pre_voted(from, asked, granted, term, cx),
            Message::Vote { term, log, transfer } => self.asked_for_vote(from, term, log, transfer, cx),
            Message::Voted { term, granted } => self.voted(from, term, granted, cx),
            Message::Newer { term } => self.outdated_by(term, cx),
            Message::HandOver { term } => self.take_over(from, term, cx),
            Message::Append { term, prior, decided, entries } => self.asked_to_append(from, term, prior, decided, entries, cx),
            Message::Appended { term, length } => self.appended(from, term, length, cx),
            Message::Rejected { term, at, hint } => self.rejected(from, term, at, hint, cx),
            Message::Behind { term, base } => self.behind(from, term, base, cx),
            Message::Heartbeat { term, round, decided } => self.heartbeat(from, term, round, decided, cx),
            Message::Heard { term, round } => self.heard(from, term, round, cx),
            Message::Decided { term, decided } => self.told_decided(from, term, decided, cx),
            Message::Read { id } => self.asked_to_read(from, id, cx),
            Message::ReadAt { id, decided } => self.read_at(id, decided, cx),
            Message::ReadLost { id } => self.read_lost(id, cx),
        }
    }

    /// The leader, if it is another replica and known.
    fn leader(&self) -> Option<ReplicaId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::Candidate(_) | Role::Leader(_) => None,
        }
    }

    /// Enters a term, or votes in it. The record is persisted at once, so every later message waits for it.
    fn promise(&mut self, term: Term, vote: Option<ReplicaId>, cx: &mut Context<Self>) {
        assert!(term >= self.term, "the term must not fall");
        assert!(term > self.term || self.vote.is_none() || self.vote == vote, "a replica votes once in a term");
        self.term = term;
        self.vote = vote;
        self.ballot = cx.persist(Record::Ballot { term, vote });
    }
}
