//! The state of one ZAB replica.

use super::history::History;
use super::messages::{HistoryRank, ZabEpoch, Zxid};
use super::progress::Progress;
use crate::slots::shortcuts::ShortcutState;
use crate::slots::{ForwardedReads, LeaderReads};
use concur_base::{BatchId, ReplicaId, ReplicaSet, Ticket, Time, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A ZAB voter in one epoch of its group.
///
/// Assertions in this module check that:
///
/// - the accepted epoch only rises, so a replica promises each epoch to at most one prospective leader;
/// - epochs never decrease along the history;
/// - applied entries are never truncated.
#[derive(Debug, Clone, Hash)]
pub struct Zab {
    /// The latest epoch that this replica knows. It ignores the leaders of earlier epochs.
    pub(super) accepted_epoch: ZabEpoch,
    /// The prospective leader to which it promised that epoch.
    pub(super) promised_to: Option<ReplicaId>,
    /// The ticket of the record that holds the accepted epoch.
    pub(super) accepted_epoch_ticket: Ticket,
    /// The last epoch whose initial history this replica adopted. Never above the accepted epoch.
    pub(super) current_epoch: ZabEpoch,
    /// The entries from the base on.
    pub(super) history: History,
    /// The number of entries known to be committed. Never below the history's base.
    pub(super) commit_length: u64,
    /// Whether the applied state ends before the history's base, so that a snapshot from a peer is needed.
    pub(super) needs_snapshot: bool,
    pub(super) role: Role,
    /// The reads forwarded to the leader, oldest first.
    pub(super) forwarded_reads: ForwardedReads,
    pub(super) shortcuts: ShortcutState,
}

impl Zab {
    pub(super) fn rank(&self) -> HistoryRank {
        HistoryRank { current_epoch: self.current_epoch, last_zxid: self.history.end() }
    }

    /// Whether this replica has adopted the initial history of its accepted epoch.
    pub(super) fn is_synchronized(&self) -> bool {
        self.current_epoch == self.accepted_epoch
    }

    /// The end of the committed prefix.
    pub(super) fn committed(&self) -> Zxid {
        self.history.position_at(self.commit_length).expect("the history holds the committed entries from its base on")
    }

    /// The leader, if it is another replica and known to have completed discovery.
    pub(super) fn leader(&self) -> Option<ReplicaId> {
        match &self.role {
            Role::Follower(follower) if !follower.is_leader_prospective => follower.leader,
            _ => None,
        }
    }
}

/// A replica's role in its accepted epoch.
#[derive(Debug, Clone, Hash)]
pub(super) enum Role {
    Follower(Follower),
    Candidate(Candidate),
    ProspectiveLeader(ProspectiveLeader),
    Leader(Box<Leader>),
}

/// A replica that follows a leader, or waits for one.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Follower {
    /// The leader or prospective leader of the accepted epoch, if known.
    pub(super) leader: Option<ReplicaId>,
    /// Whether that replica may still be in discovery, where another can win the same epoch.
    pub(super) is_leader_prospective: bool,
    /// The time of the last message from the leader, the promise, or the start of the wait.
    pub(super) last_contact: Time,
    /// The election timeout, counted from `last_contact`.
    pub(super) election_timeout: Duration,
    /// Whether the connection to the leader went down after `last_contact`.
    pub(super) is_leader_down: bool,
    /// When it last reported its history in response to a heartbeat.
    pub(super) reported_at: Option<Time>,
}

/// A replica that stands for election.
#[derive(Debug, Clone, Hash)]
pub(super) struct Candidate {
    /// The voters that support it, including itself.
    pub(super) supporters: ReplicaSet,
    /// The highest accepted epoch among them.
    pub(super) accepted_epoch_max: ZabEpoch,
    pub(super) attempt: Attempt,
}

/// How a candidate treats other candidates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Attempt {
    /// In its first election timeout, it supports only a candidate with a higher rank and id, and yields to it.
    First,
    /// It has yielded, and waits for the better candidate until its timeout.
    Yielded,
    /// An attempt has failed. The better candidate may reach no quorum, so this one no longer yields or breaks ties.
    Repeated,
}

/// A replica in discovery: it has promised a new epoch to itself, and collects the promises of others.
#[derive(Debug, Clone, Hash)]
pub(super) struct ProspectiveLeader {
    /// The voters from which it requests a promise.
    pub(super) supporters: ReplicaSet,
    /// The last zxid of each voter that has promised.
    pub(super) promises: BTreeMap<ReplicaId, Zxid>,
    /// Whether the previous leader handed over to it.
    pub(super) is_handover: bool,
}

/// A replica that has completed discovery: the only leader of its epoch.
#[derive(Debug, Clone, Hash)]
pub(super) struct Leader {
    /// The length of the initial history: the entries of earlier epochs.
    pub(super) initial_length: u64,
    /// Whether the initial history is committed, so that broadcast has begun.
    pub(super) is_established: bool,
    /// The values submitted before broadcast began.
    pub(super) queued_values: Vec<Value>,
    /// The progress of each voter, including this replica, ordered by replica id.
    pub(super) peers: Vec<Progress>,
    /// The ids of the queued values, and of the uncommitted values in the history.
    pub(super) proposed_ids: BTreeSet<BatchId>,
    /// The pending reads.
    pub(super) reads: LeaderReads<Zxid>,
    /// The leadership transfer in progress.
    pub(super) transfer: Option<Transfer>,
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

/// A leadership transfer, with its target and start time.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Transfer {
    pub(super) successor: ReplicaId,
    pub(super) started_at: Time,
}
