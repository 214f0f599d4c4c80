//! Coordinator election: failure detection, the pre-vote before phase 1, and following a coordinator.
//!
//! An idle group sends no heartbeats. A replica that needs a coordinator (for an undecided slot, or a value that it could not propose)
//! starts ticking and broadcasts its progress, to which the coordinator responds. If there is no response within an election timeout, or
//! the connection is down, the replica starts a pre-vote to check whether a quorum would promise a higher ballot. A voter that has recently
//! heard from the coordinator rejects the pre-vote.

use super::messages::{Message, Record};
use super::state::{Candidate, FastPaxos, Role};
use super::{COORDINATOR_PREEMPTED, PRE_VOTE_REJECTED, main_ballot, only_replica};
use crate::timeouts::random_duration;
use concur_base::{Ballot, Context, Phase, ReplicaId, Ticket};
use std::time::Duration;

impl FastPaxos {
    /// Starts a pre-vote if a coordinator has been needed and missing for too long.
    pub(super) fn check_election_timeout(&mut self, cx: &mut Context<Self>) {
        match &self.role {
            Role::Follower => {}
            Role::Candidate(candidate) if cx.now.since(candidate.started_at) < cx.config.election => return self.send_pre_vote(cx),
            // The pre-vote failed; the coordinator may be alive.
            Role::Candidate(_) => self.role = Role::Follower,
            Role::PrepareState(_) | Role::CoordinatorState(_) => return,
        }
        if !self.needs_coordinator() {
            self.election_wait = None;
            return;
        }
        let is_down = self.is_leaderless() || self.peers.is_down(self.promised_ballot.owner);
        let (wait_start, timeout) = match self.election_wait {
            Some(wait) => wait,
            None => *self.election_wait.insert((cx.now, random_election_timeout(is_down, cx))),
        };
        let wait_start = if is_down { wait_start } else { wait_start.max(self.last_contact) };
        // If the connection has since gone down, wait at most one election timeout.
        let timeout = if is_down { timeout.min(cx.config.election) } else { timeout };
        // The coordinator's heartbeats wait for saturated links, as every tick does.
        if cx.now.since(wait_start) >= timeout + cx.link_delays.group_allowance() {
            self.start_pre_vote(cx);
        }
    }

    /// Whether any pending work needs a coordinator.
    pub(super) fn needs_coordinator(&self) -> bool {
        self.is_leaderless() || self.wants_coordinator || !self.proposals.is_empty() || self.has_holes() || self.is_coordinator_down()
    }

    /// Whether the connection to the coordinator is known to be down. If so, another replica takes over before any request stalls.
    fn is_coordinator_down(&self) -> bool {
        matches!(self.role, Role::Follower | Role::Candidate(_)) && self.peers.is_down(self.promised_ballot.owner)
    }

    fn start_pre_vote(&mut self, cx: &mut Context<Self>) {
        let ballot = Ballot { round: self.next_round(), owner: self.me };
        self.role = Role::Candidate(Candidate { ballot, granted_by: only_replica(self.me), started_at: cx.now });
        self.election_wait = None;
        self.send_pre_vote(cx);
        self.check_pre_vote_quorum(cx);
    }

    /// The next even round above every known one.
    pub(super) fn next_round(&self) -> u64 {
        (self.highest_round.max(self.promised_ballot.round) | 1) + 1
    }

    /// A pre-vote makes no promise, so it waits for no record.
    fn send_pre_vote(&mut self, cx: &mut Context<Self>) {
        let Role::Candidate(candidate) = &self.role else { return };
        let (ballot, missing_voters) = (candidate.ballot, cx.config.others().minus(candidate.granted_by));
        cx.send_after(Ticket(0), missing_voters, Message::PreVote { ballot });
    }

    pub(super) fn handle_pre_vote(&mut self, from: ReplicaId, ballot: Ballot, cx: &mut Context<Self>) {
        let is_granted = ballot > self.promised_ballot && !self.has_live_coordinator(from, cx);
        if !is_granted {
            cx.note(PRE_VOTE_REJECTED, None);
        }
        let round = self.highest_round.max(self.promised_ballot.round);
        // The response makes no promise.
        cx.send_after(Ticket(0), only_replica(from), Message::PreVoteResponse { ballot, is_granted, round });
        if matches!(self.role, Role::CoordinatorState(_)) {
            self.send_lead(only_replica(from), cx);
        }
    }

    /// Whether this replica knows of a coordinator that need not be replaced: itself, as coordinator or in phase 1, or a peer heard from
    /// within an election timeout.
    fn has_live_coordinator(&self, from: ReplicaId, cx: &Context<Self>) -> bool {
        match &self.role {
            Role::CoordinatorState(_) | Role::PrepareState(_) => true,
            Role::Candidate(_) => false,
            Role::Follower => self.coordinator().is_some_and(|id| id != from) && cx.now.since(self.last_contact) < cx.config.election,
        }
    }

    pub(super) fn handle_pre_vote_response(
        &mut self,
        from: ReplicaId,
        ballot: Ballot,
        is_granted: bool,
        round: u64,
        cx: &mut Context<Self>,
    ) {
        self.highest_round = self.highest_round.max(round);
        if let Role::Candidate(candidate) = &mut self.role
            && candidate.ballot == ballot
            && is_granted
        {
            candidate.granted_by.insert(from);
            self.check_pre_vote_quorum(cx);
        }
    }

    fn check_pre_vote_quorum(&mut self, cx: &mut Context<Self>) {
        if let Role::Candidate(candidate) = &self.role
            && cx.config.quorums.is_quorum(Phase::Prepare, candidate.granted_by)
        {
            self.start_prepare(None, cx);
        }
    }

    /// Starts phase 1 immediately, because the coordinator is stopping and has picked this replica as its successor.
    pub(super) fn handle_timeout_now(&mut self, from: ReplicaId, ballot: Ballot, cx: &mut Context<Self>) {
        if ballot == self.promised_ballot && from == ballot.owner && matches!(self.role, Role::Follower | Role::Candidate(_)) {
            self.start_prepare(None, cx);
        }
    }

    /// Promises a ballot for every slot, or records that it is fast. The record is persisted immediately, so every later message waits for
    /// it.
    pub(super) fn promise_ballot(&mut self, ballot: Ballot, first_fast_slot: Option<u64>, cx: &mut Context<Self>) -> Ticket {
        assert!(ballot >= self.promised_ballot, "the promised ballot must not fall");
        let is_higher = ballot > self.promised_ballot;
        (self.promised_ballot, self.first_fast_slot) = (ballot, first_fast_slot);
        self.highest_round = self.highest_round.max(ballot.round);
        if is_higher {
            (self.election_wait, self.last_contact) = (None, cx.now);
        }
        cx.persist(Record::Promised { ballot, first_fast_slot })
    }

    /// Follows the owner of this ballot as coordinator.
    pub(super) fn follow_coordinator(&mut self, ballot: Ballot, cx: &mut Context<Self>) {
        let new_main_ballot = main_ballot(ballot);
        if new_main_ballot > self.promised_ballot {
            self.promise_ballot(new_main_ballot, None, cx);
            self.step_down_if_leading(cx);
        }
        if new_main_ballot == self.promised_ballot {
            self.last_contact = cx.now;
            self.wants_coordinator = false;
            if matches!(self.role, Role::Candidate(_)) {
                self.role = Role::Follower;
            }
        }
    }

    /// Steps down if another voter has promised a higher ballot and so will reject this replica's.
    pub(super) fn handle_nack(&mut self, ballot: Ballot, cx: &mut Context<Self>) {
        self.highest_round = self.highest_round.max(ballot.round);
        if ballot > self.promised_ballot && main_ballot(ballot) != self.promised_ballot {
            self.step_down_if_leading(cx);
        }
    }

    fn step_down_if_leading(&mut self, cx: &mut Context<Self>) {
        if matches!(self.role, Role::CoordinatorState(_) | Role::PrepareState(_)) {
            cx.note(COORDINATOR_PREEMPTED, None);
            self.step_down(cx);
        }
    }

    /// Becomes a follower, leaving all coordinated slots to the next coordinator. Values without a slot are rejected; the others wait for
    /// their slots to be decided.
    pub(super) fn step_down(&mut self, cx: &mut Context<Self>) {
        self.role = Role::Follower;
        self.reject_waiting_proposals(cx);
        self.start_ticking(cx);
    }

    /// Handles a lost connection. If the peer is the coordinator, another replica takes over soon.
    pub(super) fn handle_peer_down(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        self.peers.set_down(id, true);
        if id == self.promised_ballot.owner && self.voter_index.is_some() {
            self.election_wait = None;
            self.start_ticking(cx);
        }
        self.evaluate_all_slots(cx);
    }

    pub(super) fn handle_peer_up(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        self.peers.set_down(id, false);
        if matches!(self.role, Role::CoordinatorState(_)) {
            self.send_lead(only_replica(id).intersection(cx.config.others()), cx);
        }
        self.start_ticking(cx);
    }

    /// Prepares for shutdown: a coordinator transfers its role to the replica with the most decisions.
    pub(super) fn handle_leave(&mut self, cx: &mut Context<Self>) {
        self.is_leaving = true;
        if matches!(self.role, Role::CoordinatorState(_)) {
            let is_alive = |id: &ReplicaId| self.peers.is_alive(*id, election_ticks(cx));
            let most_advanced = self.peers.most_advanced_peer(0).filter(is_alive);
            if let Some(successor) = most_advanced.or_else(|| cx.config.others().iter().find(is_alive)) {
                // The message makes no promise.
                cx.send_after(Ticket(0), only_replica(successor), Message::TimeoutNow { ballot: self.promised_ballot });
            }
        }
    }
}

/// A random timeout for a coordinator: one to two election timeouts. If there is known to be no coordinator, the timeouts are staggered by
/// voter position instead.
fn random_election_timeout(is_down: bool, cx: &mut Context<FastPaxos>) -> Duration {
    let (heartbeat, election) = (cx.config.heartbeat, cx.config.election);
    if is_down {
        let position = u32::try_from(cx.config.index().unwrap_or(0)).unwrap_or(0);
        return heartbeat / 2 * position + random_duration(cx, heartbeat);
    }
    election + random_duration(cx, election)
}

/// An election timeout, in ticks.
pub(super) fn election_ticks(cx: &Context<FastPaxos>) -> u32 {
    let ticks = cx.config.election.as_nanos() / cx.config.heartbeat.as_nanos().max(1);
    u32::try_from(ticks).unwrap_or(u32::MAX / 8).min(u32::MAX / 8)
}
