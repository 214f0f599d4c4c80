//! ZAB, ZooKeeper's atomic broadcast: a new leader makes a quorum adopt its whole history, and only then proposes.
//!
//! Flavio Junqueira, Benjamin Reed and Marco Serafini, "Zab: High-performance broadcast for primary-backup systems", DSN 2011.
//!
//! | here | in the paper | in ZooKeeper |
//! | --- | --- | --- |
//! | [`ZabEpoch`] | epoch; unrelated to the group's [`Epoch`](concur_base::Epoch) | epoch |
//! | `accepted_epoch`, `current_epoch` | f.p, f.a | acceptedEpoch, currentEpoch |
//! | [`Zxid`] | zxid; our counter does not restart in each epoch | zxid |
//! | `FollowerInfo`, `NewEpoch`, `AckEpoch` | CEPOCH, NEWEPOCH, ACK-E | FOLLOWERINFO, LEADERINFO, ACKEPOCH |
//! | `Trunc`, `Diff`, `Snap`, `NewLeader` | NEWLEADER, which carries the history | TRUNC, DIFF, SNAP, NEWLEADER |
//! | `Ack`, `Commit` | ACK-LD and ACK, COMMIT-LD and COMMIT | ACK, UPTODATE and COMMIT |
//!
//! **How it works.** A replica stores two epochs. Its *accepted epoch* is a promise to ignore the leaders of earlier epochs. Its *current
//! epoch* is the last one whose leader's initial history it adopted. Histories rank by current epoch, then by last zxid.
//!
//! 1. `election`: a replica without a leader looks for a quorum whose histories rank no higher than its own. An election binds nobody.
//! 2. `discovery`: the winner picks an epoch above its supporters' accepted epochs, and a quorum durably promises it. The winner gives up
//!    if a promise reports a better history.
//! 3. `synchronization`: each follower makes its history equal to the leader's, then persists the current epoch, then acknowledges
//!    `NewLeader`. A quorum of acknowledgements *establishes* the epoch and commits the whole history, without a no-op.
//! 4. `broadcast`: the leader streams proposals, and counts only the acknowledgements of synchronized voters.
//!
//! The paper assumes FIFO connections, and starts again whenever one breaks. Our links lose and reorder messages, so each message names the
//! zxid that it continues, the leader retransmits, and a synchronized follower stays synchronized when it reconnects or restarts.
//!
//! - `commit`: counting acknowledgements, learning commits, compacting the history.
//! - `heartbeat`: heartbeats, check-quorum, retransmission, lost connections.
//! - `handover`: leadership transfer.
//! - `read_index`: when a leader may serve a read; the rest of read index is shared (`slots/read_index`).
//! - `leader_log`: the votes that a follower may count for its own batches.
//! - `restart`: recovery from records, and installed snapshots.
//! - `state`, `history`, `progress`: a replica's state, its history, and the leader's view of each voter.
//!
//! Out of scope: membership changes, snapshot transfer, and batching or retrying proposals. A prospective leader never fetches a better
//! history, so under a partial partition, a replica can lead only if it reaches a quorum whose histories rank no higher than its own.

mod broadcast;
mod commit;
mod discovery;
mod election;
mod handover;
mod heartbeat;
mod history;
mod leader_log;
mod messages;
pub(super) mod progress;
mod read_index;
mod restart;
pub(super) mod state;
mod synchronization;

use crate::slots::{READ_FORWARDED, READ_SERVED, ReadIndex, shortcuts};
use crate::timeouts::STEPPED_DOWN;
use concur_base::{
    Boot, CommitPath, Context, Corrupt, DetailedInspection, Family, Floor, Health, Input, Inspection, Instance, Ordering, Protocol,
    ReplicaId, ReplicaSet, Time, Traits, UncommittedEntry, Value,
};
use messages::EPOCH_MAX;
pub use messages::{Entry, HistoryRank, Message, Record, Timer, ZabEpoch, Zxid};
use state::Role;
pub use state::Zab;

impl Protocol for Zab {
    type Message = Message;
    type Record = Record;
    type Timer = Timer;
    type Order = ZabEpoch;

    const TRAITS: Traits = Traits {
        name: "zab",
        title: "ZAB",
        paper: "Junqueira, Reed and Serafini, Zab: high-performance broadcast for primary-backup systems, 2011",
        family: Family::Leadership,
        order: Ordering::Total,
        floor: Floor::Local,
        has_leader: true,
        one_ballot: true,
        delay: CommitPath::Leader,
        delays: "2 at the leader, 4 elsewhere",
        quorums: "a majority promises an epoch and a majority acknowledges; other sizes and weights if every discovery quorum intersects \
                  every other discovery quorum and every broadcast quorum",
        reads: "read index or quorum read: one round of heartbeats, shared by all waiting reads, once a quorum has adopted the leader's history; \
                a distant follower also asks a majority",
        choose: "a leader near its clients, a total order, and the protocol that ZooKeeper runs; a write waits for the same messages as in Raft",
        avoid: "clients are spread over distant regions; every write goes through the leader, whose failure stops writes until a quorum has \
                synchronized with the next one",
        transitions: &[
            ELECTED,
            ESTABLISHED,
            STEPPED_DOWN,
            CANDIDATE_REJECTED,
            CANDIDATE_YIELDED,
            DIFF_APPENDED,
            SUFFIX_TRUNCATED,
            SNAPSHOT_FETCHED,
            GAP_DETECTED,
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
            Input::Floor(frontier) => self.compact_history(&frontier, cx),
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
        leader.voters_where(|peer| peer.has_acknowledged(self.commit_length))
    }

    fn inspect(&self) -> Inspection {
        let mut details = vec![
            ("phase", self.phase_name().to_owned()),
            ("current epoch", self.current_epoch.0.to_string()),
            ("length", self.history.length().to_string()),
            ("decided", self.commit_length.to_string()),
            ("base", self.history.base().to_string()),
        ];
        if let Role::Leader(leader) = &self.role {
            let per_peer: Vec<String> = leader
                .peers
                .iter()
                .map(|peer| format!("{}:{}/{}", peer.id, peer.window.matched_length, peer.window.next_position))
                .collect();
            details.push(("matched/next", per_peer.join(" ")));
        }
        let (role, leader) = match self.role {
            Role::Follower(_) => ("follower", self.leader()),
            Role::Candidate(_) | Role::ProspectiveLeader(_) => ("candidate", None),
            Role::Leader(_) => ("leader", self.promised_to),
        };
        Inspection {
            role,
            ballot: self.accepted_epoch.0,
            leader,
            undecided: self.history.length() - self.commit_length,
            retained: self.history.length() - self.history.base(),
            retained_bytes: self.history.bytes(),
            details,
        }
    }

    fn inspect_in_detail(&self, deadline_of: impl Fn(Timer) -> Option<Time>) -> DetailedInspection {
        let mut inspection = DetailedInspection::default();
        for (entry, index) in self.history.iter_from(self.commit_length).zip(self.commit_length..) {
            inspection.uncommitted_entries.push(UncommittedEntry::new(Instance::slot(index), entry.epoch.0, Value::clone(&entry.value)));
        }
        inspection.election_deadline = match &self.role {
            // Messages from the leader postpone the election without rearming the timer.
            Role::Follower(follower) if !follower.is_leader_down => {
                deadline_of(Timer::Election).max(Some(follower.last_contact + follower.election_timeout))
            }
            _ => deadline_of(Timer::Election),
        };
        inspection
    }
}

const ELECTED: &str = "elected";
const ESTABLISHED: &str = "history adopted by a quorum";
const CANDIDATE_REJECTED: &str = "candidate rejected";
const CANDIDATE_YIELDED: &str = "yielded to a better candidate";
const DIFF_APPENDED: &str = "diff appended";
const SUFFIX_TRUNCATED: &str = "suffix truncated";
const SNAPSHOT_FETCHED: &str = "snapshot fetched";
const GAP_DETECTED: &str = "gap detected";
const LEADERSHIP_TRANSFERRED: &str = "leadership transferred";

impl Zab {
    /// Dispatches a message from another voter or from this replica itself. A response carries the epoch of its request. A leader with a
    /// stale epoch gets `StaleEpoch`.
    fn receive(&mut self, from: ReplicaId, message: Message, cx: &mut Context<Self>) {
        let voters = cx.config.voters();
        if !voters.contains(from) || !voters.contains(cx.config.me) || message.epoch() > EPOCH_MAX {
            return;
        }
        match message {
            Message::Notification { round, rank } => self.handle_notification(from, round, rank, cx),
            Message::FollowerInfo { round, accepted_epoch } => self.handle_follower_info(from, round, accepted_epoch, cx),
            Message::NewEpoch { epoch, is_handover } => self.handle_new_epoch(from, epoch, is_handover, cx),
            Message::AckEpoch { epoch, rank } => self.handle_ack_epoch(from, epoch, rank, cx),
            Message::StaleEpoch { epoch } => self.observe_epoch(epoch, cx),
            Message::Handover { epoch } => self.handle_handover(from, epoch, cx),
            Message::Trunc { epoch, last_zxid, limit } => self.handle_trunc(from, epoch, last_zxid, limit, cx),
            Message::Diff { epoch, prev, entries } => self.handle_diff(from, epoch, prev, entries, cx),
            Message::Snap { epoch, base } => self.handle_snap(from, epoch, base, cx),
            Message::SyncAck { epoch, last_zxid } => self.handle_sync_ack(from, epoch, last_zxid, cx),
            Message::NewLeader { epoch, prev } => self.handle_new_leader(from, epoch, prev, cx),
            Message::Proposal { epoch, prev, commit_length, entries } => {
                self.handle_proposal(from, epoch, prev, commit_length, entries, cx)
            }
            Message::Ack { epoch, last_zxid } => self.handle_ack(from, epoch, last_zxid, cx),
            Message::Nack { epoch, prev_length, length } => self.handle_nack(from, epoch, prev_length, length, cx),
            Message::Commit { epoch, committed } => self.handle_commit(from, epoch, committed, cx),
            Message::Heartbeat { epoch, round, committed } => self.handle_heartbeat(from, epoch, round, committed, cx),
            Message::HeartbeatResponse { epoch, round } => self.handle_heartbeat_response(from, epoch, round, cx),
            Message::ReadIndexRequest { id } => self.handle_read_index_request(from, id, cx),
            Message::ReadIndexResponse { id, committed } => self.handle_read_index_response(id, committed, cx),
            Message::ReadIndexRejected { id } => self.handle_read_index_rejected(id, cx),
            Message::Shortcut(message) => shortcuts::receive(self, from, message, cx),
        }
    }

    /// The paper's phase that this replica is in.
    fn phase_name(&self) -> &'static str {
        match &self.role {
            Role::Candidate(_) => "election",
            Role::Follower(follower) if follower.leader.is_none() => "election",
            Role::Follower(follower) if follower.is_leader_prospective => "discovery",
            Role::ProspectiveLeader(_) => "discovery",
            Role::Follower(_) if self.is_synchronized() => "broadcast",
            Role::Leader(leader) if leader.is_established => "broadcast",
            Role::Follower(_) | Role::Leader(_) => "synchronization",
        }
    }
}
