//! The state of one Raft replica.

use super::LogPosition;
use super::log::Log;
use super::messages::Term;
use super::progress::Progress;
use crate::slots::shortcuts::ShortcutState;
use crate::slots::{ForwardedReads, LeaderReads};
use concur_base::{BatchId, ReplicaId, ReplicaSet, Ticket, Time};
use std::collections::BTreeSet;
use std::time::Duration;

/// A Raft voter in one epoch.
///
/// Assertions in this module check that:
///
/// - the term never decreases, and the replica votes for at most one candidate per term;
/// - terms never decrease along the log;
/// - committed entries are never truncated or overwritten;
/// - a term has at most one leader, which has voted for itself and holds every entry committed in earlier terms.
#[derive(Debug, Clone, Hash)]
pub struct Raft {
    /// The latest term that this replica knows.
    pub(super) term: Term,
    /// Its vote in that term.
    pub(super) voted_for: Option<ReplicaId>,
    /// The ticket of the record that holds the term and the vote.
    pub(super) hard_state_ticket: Ticket,
    /// The entries from the base on.
    pub(super) log: Log,
    /// The number of entries known to be committed: the paper's commit index. Never below the log's base.
    pub(super) commit_length: u64,
    /// Whether the applied state ends before the log's base, so that a snapshot from a peer is needed.
    pub(super) needs_snapshot: bool,
    pub(super) role: Role,
    /// The reads forwarded to the leader, oldest first.
    pub(super) forwarded_reads: ForwardedReads,
    pub(super) shortcuts: ShortcutState,
}

/// A replica's role in its term.
#[derive(Debug, Clone, Hash)]
pub(super) enum Role {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Box<Leader>),
}

/// A replica that follows a leader, or waits for one.
#[derive(Debug, Clone, Hash)]
pub(super) struct Follower {
    /// The leader of this term, if known.
    pub(super) leader: Option<ReplicaId>,
    /// The time of the last message from the leader, the last granted vote, or the start of the wait.
    pub(super) last_contact: Time,
    /// The election timeout, counted from `last_contact`.
    pub(super) election_timeout: Duration,
    /// Whether the connection to the leader went down after `last_contact`.
    pub(super) is_leader_down: bool,
}

/// A replica that leads its term.
#[derive(Debug, Clone, Hash)]
pub(super) struct Leader {
    /// The position of the no-op that began the term.
    pub(super) term_start: u64,
    /// The progress of each voter, including this replica, ordered by replica id.
    pub(super) peers: Vec<Progress>,
    /// The ids of the uncommitted values in the log.
    pub(super) proposed_ids: BTreeSet<BatchId>,
    /// The pending reads.
    pub(super) reads: LeaderReads<LogPosition>,
    /// The leadership transfer in progress.
    pub(super) transfer: Option<Transfer>,
}

/// A leadership transfer, with its target and start time.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Transfer {
    pub(super) successor: ReplicaId,
    pub(super) started_at: Time,
}

impl Leader {
    pub(super) fn peer(&mut self, id: ReplicaId) -> Option<&mut Progress> {
        self.peers.iter_mut().find(|peer| peer.id == id)
    }

    /// The voters whose progress satisfies `predicate`.
    pub(super) fn voters_where(&self, predicate: impl Fn(&Progress) -> bool) -> ReplicaSet {
        self.peers.iter().filter(|peer| predicate(peer)).map(|peer| peer.id).collect()
    }
}

/// A replica that is requesting votes.
#[derive(Debug, Clone, Hash)]
pub(super) struct Candidate {
    /// Whether this is the pre-vote phase, before the new term has begun.
    pub(super) is_pre_vote: bool,
    /// The voters that granted their vote.
    pub(super) votes: ReplicaSet,
    /// Whether this election is a leadership transfer.
    pub(super) is_transfer: bool,
    pub(super) deference: Deference,
    /// When a follower's first attempt began, until a vote is refused. Only that attempt is retried early.
    pub(super) first_attempt_at: Option<Time>,
}

/// How a pre-candidate treats a better rival.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Deference {
    MayYield,
    /// It does not campaign in this attempt.
    Yielded,
    /// It campaigns already, or it yielded in vain in the previous attempt: the rival may be unable to reach a quorum.
    Insists,
}
