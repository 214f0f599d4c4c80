//! Raft: the leader of a term appends to its log, and an entry of its own term is committed once a quorum holds it.
//!
//! Diego Ongaro and John Ousterhout, "In search of an understandable consensus algorithm", USENIX ATC 2014, with the parts of Ongaro's
//! dissertation (2014) that a production system needs: pre-vote (§9.6), check-quorum (§6.2), read index (§6.4) and leadership transfer
//! (§3.10).
//!
//! Terms that differ from the paper's:
//!
//! | here | in the paper |
//! | --- | --- |
//! | position, instance number | index; ours starts at 0 |
//! | length | last index; a count |
//! | `commit_length` | commit index; a count |
//! | base | the position after the last entry that a snapshot replaced |
//!
//! **How it works.** A [`LogPosition`] (a length and the term of the last entry) identifies a log prefix: logs that share a position share
//! the prefix (the Log Matching Property, §5.3).
//!
//! 1. A follower that has not heard from a leader for an election timeout sends `PreVote` to every voter. If a quorum would vote for it, it
//!    starts the next term and sends `RequestVote`. A voter grants its vote if the candidate's log is at least as up to date as its own.
//! 2. The new leader appends a no-op, then the clients' proposals. It streams `Append`s, each carrying the position that precedes its
//!    entries. A follower that lacks that position rejects the `Append` with a hint, and the leader probes from there.
//! 3. A follower acknowledges entries once they are durable. So does the leader, through a message to itself; its `Append`s are sent in
//!    parallel with its own fsync.
//! 4. The leader also announces the committed prefix as a position, so one message suits all followers, whatever their logs contain.
//!
//! - `election`: timeouts, pre-votes, votes, leadership transfer.
//! - `proposal`: appending proposals at the leader.
//! - `replication`: `Append` and its responses, probing, retransmission, followers that need a snapshot.
//! - `commit`: counting acknowledgements, learning the commit index, compacting the log.
//! - `read_index`: when a leader may serve a read; the rest of read index is shared (`slots/read_index`).
//! - `leader_log`: the votes that a follower may count for its own batches.
//! - `restart`: recovery from records, and installed snapshots.
//! - `state`, `progress`: a replica's state, and the leader's view of each follower's log.
//!
//! Out of scope: membership changes (epochs replace §6 of the paper), leases, snapshot transfer (a follower that needs compacted entries is
//! instructed to fetch a snapshot), and batching or retrying proposals. If the only replicas that can reach a quorum lack committed
//! entries, and those that have them reach no quorum, no leader can be elected until the partition changes (the constrained election of Ng,
//! Haridi and Carbone 2023).

mod commit;
mod election;
mod leader_log;
mod log;
mod messages;
pub(super) mod progress;
mod proposal;
mod read_index;
mod replication;
mod restart;
pub(super) mod state;

use crate::slots::{READ_FORWARDED, READ_SERVED, ReadIndex, shortcuts};
use crate::timeouts::STEPPED_DOWN;
use concur_base::{
    Boot, CommitPath, Context, Corrupt, DetailedInspection, Family, Floor, Health, Input, Inspection, Instance, Ordering, Protocol,
    ReplicaId, ReplicaSet, Time, Traits, UncommittedEntry, Value,
};
use messages::TERM_MAX;
pub use messages::{Entry, LogPosition, Message, Record, Term, Timer};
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
        delay: CommitPath::Leader,
        delays: "2 at the leader, 4 elsewhere",
        quorums: "a majority elects and a majority appends; other sizes and weights if every election quorum intersects every other \
                  election quorum and every append quorum",
        reads: "read index or quorum read: one round of heartbeats, shared by all waiting reads, once an entry of the leader's own term is committed; \
                a distant follower also asks a majority",
        choose: "a leader near its clients, a total order, the best-understood protocol and a low cost per command on a LAN",
        avoid: "clients are spread over distant regions; every write goes through the leader, whose failure stops writes until the next election",
        transitions: &[
            ELECTED,
            STEPPED_DOWN,
            PRE_VOTE_REJECTED,
            VOTE_REJECTED,
            APPEND_REJECTED,
            SUFFIX_TRUNCATED,
            SNAPSHOT_FETCHED,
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
        leader.voters_where(|peer| peer.window.matched_length >= self.commit_length)
    }

    fn inspect(&self) -> Inspection {
        let mut details = vec![("length", self.log.length().to_string()), ("decided", self.commit_length.to_string())];
        details.push(("base", self.log.base().to_string()));
        if let Role::Leader(leader) = &self.role {
            let per_peer: Vec<String> = leader
                .peers
                .iter()
                .map(|peer| format!("{}:{}/{}", peer.id, peer.window.matched_length, peer.window.next_position))
                .collect();
            details.push(("matched/next", per_peer.join(" ")));
        }
        Inspection {
            role: self.role.name(),
            ballot: self.term.0,
            leader: if matches!(self.role, Role::Leader(_)) { self.voted_for } else { self.leader() },
            undecided: self.log.length() - self.commit_length,
            retained: self.log.length() - self.log.base(),
            retained_bytes: self.log.bytes(),
            details,
        }
    }

    fn inspect_in_detail(&self, deadline_of: impl Fn(Timer) -> Option<Time>) -> DetailedInspection {
        let mut inspection = DetailedInspection::default();
        for (entry, index) in self.log.iter_from(self.commit_length).zip(self.commit_length..) {
            inspection.uncommitted_entries.push(UncommittedEntry::new(Instance::slot(index), entry.term.0, Value::clone(&entry.value)));
        }
        inspection.election_deadline = match &self.role {
            // Messages from the leader postpone the election without rearming the timer.
            Role::Follower(follower) if !follower.is_leader_down => {
                deadline_of(Timer::Election).max(Some(follower.last_contact + follower.election_timeout))
            }
            _ => deadline_of(Timer::Election),
        };
        inspection.is_in_pre_vote = matches!(&self.role, Role::Candidate(candidate) if candidate.is_pre_vote);
        inspection
    }
}

const ELECTED: &str = "elected";
const PRE_VOTE_REJECTED: &str = "pre-vote rejected";
const VOTE_REJECTED: &str = "vote rejected: log behind";
const APPEND_REJECTED: &str = "append rejected";
const SUFFIX_TRUNCATED: &str = "suffix truncated";
const SNAPSHOT_FETCHED: &str = "snapshot fetched";
const LEADERSHIP_TRANSFERRED: &str = "leadership transferred";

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
    /// Dispatches a message from another voter or from this replica itself. A response carries the term of its request. A sender with a
    /// stale term gets `StaleTerm`.
    fn receive(&mut self, from: ReplicaId, message: Message, cx: &mut Context<Self>) {
        let voters = cx.config.voters();
        if !voters.contains(from) || !voters.contains(cx.config.me) || message.terms().into_iter().any(|term| term > TERM_MAX) {
            return;
        }
        match message {
            Message::PreVote { term, last_log } => self.handle_pre_vote(from, term, last_log, cx),
            Message::PreVoteResponse { requested_term, is_granted, term } => {
                self.handle_pre_vote_response(from, requested_term, is_granted, term, cx)
            }
            Message::RequestVote { term, last_log, is_transfer } => self.handle_request_vote(from, term, last_log, is_transfer, cx),
            Message::VoteResponse { term, is_granted } => self.handle_vote_response(from, term, is_granted, cx),
            Message::StaleTerm { term } => self.observe_term(term, cx),
            Message::TimeoutNow { term } => self.handle_timeout_now(from, term, cx),
            Message::Append { term, prev, commit_length, entries } => self.handle_append(from, term, prev, commit_length, entries, cx),
            Message::AppendResponse { term, length } => self.handle_append_response(from, term, length, cx),
            Message::AppendRejected { term, prev_length, hint } => self.handle_append_rejected(from, term, prev_length, hint, cx),
            Message::SnapshotRequired { term, base } => self.handle_snapshot_required(from, term, base, cx),
            Message::Heartbeat { term, round, commit_position } => self.handle_heartbeat(from, term, round, commit_position, cx),
            Message::HeartbeatResponse { term, round } => self.handle_heartbeat_response(from, term, round, cx),
            Message::Commit { term, commit_position } => self.handle_commit(from, term, commit_position, cx),
            Message::ReadIndexRequest { id } => self.handle_read_index_request(from, id, cx),
            Message::ReadIndexResponse { id, commit_position } => self.handle_read_index_response(id, commit_position, cx),
            Message::ReadIndexRejected { id } => self.handle_read_index_rejected(id, cx),
            Message::Shortcut(message) => shortcuts::receive(self, from, message, cx),
        }
    }

    /// The leader, if it is another replica and known.
    fn leader(&self) -> Option<ReplicaId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::Candidate(_) | Role::Leader(_) => None,
        }
    }

    /// Updates the term and vote. The record is persisted immediately, so every later message waits for it.
    fn persist_hard_state(&mut self, term: Term, voted_for: Option<ReplicaId>, cx: &mut Context<Self>) {
        assert!(term >= self.term, "the term must not fall");
        assert!(term > self.term || self.voted_for.is_none() || self.voted_for == voted_for, "a replica votes once in a term");
        self.term = term;
        self.voted_for = voted_for;
        self.hard_state_ticket = cx.persist(Record::HardState { term, voted_for });
    }
}
