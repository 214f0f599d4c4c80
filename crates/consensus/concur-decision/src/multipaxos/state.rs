//! The state of one Multi-Paxos replica.

use super::messages::LocalProposal;
use super::progress::Progress;
use crate::slots::shortcuts::ShortcutState;
use crate::slots::{ForwardedReads, LeaderReads, PeerTracker, Slots};
use concur_base::{Ballot, BatchId, ReplicaId, ReplicaSet, Ticket, Time, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A Multi-Paxos voter in one epoch.
///
/// Assertions in this module check that the promised ballot only increases, that a replica votes only at its promised ballot, that a leader
/// owns its ballot and has accepted all its own proposals, and that no slot is decided with two different values.
#[derive(Debug, Clone, Hash)]
pub struct MultiPaxos {
    /// The highest ballot that this replica has promised, for all slots. A leader's or candidate's own ballot.
    pub(super) promised_ballot: Ballot,
    /// The ticket of the record that holds the promise.
    pub(super) promise_ticket: Ticket,
    /// The votes and decisions.
    pub(super) slots: Slots,
    /// The decided prefix announced by the leader of the promised ballot.
    pub(super) announced_below: u64,
    /// The highest round seen, whether promised or not.
    pub(super) highest_round: u64,
    /// The number of pre-prepare rounds since the last restart.
    pub(super) attempt_count: u64,
    /// Whether the applied state ends before the first retained slot, so that a snapshot from a peer is needed.
    pub(super) needs_snapshot: bool,
    pub(super) role: Role,
    /// The known progress of the other voters.
    pub(super) peers: PeerTracker,
    /// The undecided batches that were submitted to this replica while it led, by slot.
    pub(super) local_proposals: BTreeMap<u64, LocalProposal>,
    /// The reads forwarded to the leader, oldest first.
    pub(super) forwarded_reads: ForwardedReads,
    pub(super) shortcuts: ShortcutState,
}

/// A replica's role at its ballot.
#[derive(Debug, Clone, Hash)]
pub(super) enum Role {
    Follower(Follower),
    /// Checking whether it may prepare a ballot.
    PrePrepareState(PrePrepareState),
    /// Running phase 1.
    Candidate(Box<Candidate>),
    Leader(Box<Leader>),
}

/// A replica that follows a leader, or waits for one.
#[derive(Debug, Clone, Hash)]
pub(super) struct Follower {
    /// The leader of the promised ballot, if known.
    pub(super) leader: Option<ReplicaId>,
    /// The time of the last message from the leader, the last promise, or the start of the wait.
    pub(super) last_contact: Time,
    /// The election timeout, counted from `last_contact`.
    pub(super) election_timeout: Duration,
    /// Whether the connection to the leader went down after `last_contact`.
    pub(super) is_leader_down: bool,
    /// The decided prefix in the leader's last heartbeat. If the follower lacks any of these decisions at the next heartbeat, it has missed
    /// a message.
    pub(super) last_announced_below: u64,
    /// When the candidate of the promised ballot last requested a chunk of the promise.
    pub(super) last_prepare: Option<Time>,
}

/// A replica that leads its ballot.
#[derive(Debug, Clone, Hash)]
pub(super) struct Leader {
    /// One past the last slot found in phase 1. Every slot decided before this ballot is below it.
    pub(super) first_new_slot: u64,
    /// The first slot without a proposal.
    pub(super) next_slot: u64,
    /// The undecided proposals at this ballot, by slot. Their values are this replica's own votes.
    pub(super) pending_proposals: BTreeMap<u64, Proposal>,
    /// The ids of these values.
    pub(super) proposed_ids: BTreeSet<concur_base::BatchId>,
    /// The progress of each voter, including this replica, ordered by replica id.
    pub(super) peers: Vec<Progress>,
    /// The pending reads.
    pub(super) reads: LeaderReads<u64>,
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

/// A replica in the pre-prepare phase.
#[derive(Debug, Clone, Hash)]
pub(super) struct PrePrepareState {
    /// The voters that have no live leader.
    pub(super) granted_by: ReplicaSet,
    /// The highest compaction base among them. This replica first learns or fetches every slot below it, so that phase 1 does not have to
    /// wait for that.
    pub(super) base: u64,
}

/// A replica in phase 1, at the ballot that it has promised to itself.
#[derive(Debug, Clone, Hash)]
pub(super) struct Candidate {
    /// Its first undecided slot when phase 1 began.
    first_slot: u64,
    /// Whether this election is a leadership transfer.
    pub(super) is_transfer: bool,
    /// The progress of each acceptor's promise.
    pub(super) promises: BTreeMap<ReplicaId, PromiseProgress>,
    /// By slot, the reported vote with the highest ballot.
    pub(super) votes: BTreeMap<u64, (Ballot, Arc<Value>)>,
    /// One past the last reported slot.
    pub(super) reported_end: u64,
    /// When phase 1 began or the last new report arrived.
    pub(super) last_progress: Time,
}

/// The progress of an acceptor's chunked promise.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct PromiseProgress {
    /// The first slot of its next chunk; `None` if its report is complete.
    pub(super) next_slot: Option<u64>,
    /// Its first retained slot.
    pub(super) base: u64,
}

impl Candidate {
    pub(super) fn new(first_slot: u64, is_transfer: bool, now: Time) -> Self {
        Self { first_slot, is_transfer, promises: BTreeMap::new(), votes: BTreeMap::new(), reported_end: first_slot, last_progress: now }
    }

    /// The first slot of an acceptor's next chunk; `None` if its report is complete.
    pub(super) fn next_slot_for(&self, id: ReplicaId) -> Option<u64> {
        self.promises.get(&id).map_or(Some(self.first_slot), |promise| promise.next_slot)
    }

    /// The acceptors whose reports are complete.
    pub(super) fn complete_voters(&self) -> ReplicaSet {
        self.promises.iter().filter(|(_, promise)| promise.next_slot.is_none()).map(|(&id, _)| id).collect()
    }

    /// The acceptor with the highest compaction base among those whose reports are complete, and that base.
    pub(super) fn highest_base(&self) -> Option<(ReplicaId, u64)> {
        let complete_promises = self.promises.iter().filter(|(_, promise)| promise.next_slot.is_none());
        complete_promises.map(|(&id, promise)| (id, promise.base)).max_by_key(|&(_, base)| base)
    }

    /// Records a reported vote, keeping the one with the highest ballot for each slot.
    pub(super) fn record_vote(&mut self, slot: u64, ballot: Ballot, value: Value) {
        let has_higher_vote = self.votes.get(&slot).is_some_and(|(highest, _)| *highest >= ballot);
        if !has_higher_vote {
            self.votes.insert(slot, (ballot, Arc::new(value)));
        }
    }
}

/// An undecided proposal.
#[derive(Debug, Clone, Hash)]
pub(super) struct Proposal {
    /// The voters that have durably accepted it.
    pub(super) accepted_by: ReplicaSet,
    /// The id of its value; a no-op has none.
    pub(super) id: Option<BatchId>,
}
