//! Leader election: timeouts, pre-prepare, following a leader and leadership transfer.
//!
//! A replica whose election timer expires first checks whether the voters have a live leader (pre-prepare), and prepares a ballot only if a
//! quorum has none. This round makes no promises. So an isolated replica repeats it indefinitely without raising its ballot; a partially
//! connected one is rejected by the voters that have a leader, and learns its missed decisions from them. A leader that loses contact with
//! a quorum, or whose disk stalls, steps down, so a one-way link failure cannot keep it in power. A candidate is never rejected for lacking
//! decisions.
//!
//! Phase 1 may take longer than an election timeout, because large promises arrive in many chunks. A candidate that is making progress is
//! therefore protected like a leader, both by itself and by the voters that it is collecting promises from. Otherwise two candidates could
//! preempt each other indefinitely.

use super::messages::{Message, Timer};
use super::state::{Candidate, Follower, MultiPaxos, PrePrepareState, Role, Transfer};
use super::{BALLOT_PREEMPTED, PRE_PREPARE_REJECTED, ROUND_MAX};
use crate::slots::{CatchUp, ReadIndex};
use crate::timeouts::{random_duration, random_election_timeout};
use concur_base::{Ballot, Context, Phase, ReplicaId, ReplicaSet, Ticket, Time};
use std::time::Duration;

impl MultiPaxos {
    /// Handles the election timer. Messages from the leader do not rearm it, so this first checks the time of the last contact.
    pub(super) fn handle_election_timeout(&mut self, cx: &mut Context<Self>) {
        match &self.role {
            Role::Leader(_) => {}
            Role::Follower(follower) if !follower.is_leader_down && cx.now < follower.last_contact + follower.election_timeout => {
                let remaining = (follower.last_contact + follower.election_timeout).since(cx.now);
                cx.arm(Timer::Election, remaining);
            }
            Role::Follower(_) | Role::PrePrepareState(_) | Role::Candidate(_) => self.start_pre_prepare(cx),
        }
    }

    /// Starts a pre-prepare round.
    fn start_pre_prepare(&mut self, cx: &mut Context<Self>) {
        self.fail_forwarded_reads(cx);
        self.attempt_count += 1;
        self.role = Role::PrePrepareState(PrePrepareState { granted_by: ReplicaSet::one(cx.config.me), base: 0 });
        let timeout = random_election_timeout(cx);
        cx.arm(Timer::Election, timeout);
        cx.arm(Timer::Heartbeat, cx.config.heartbeat);
        self.send_pre_prepare(cx);
        self.advance_election(cx);
    }

    /// Sends or resends `PrePrepare` to all voters: a voter that had no leader before may have one now.
    pub(super) fn send_pre_prepare(&self, cx: &mut Context<Self>) {
        // The request makes no promise, so it waits for no record.
        cx.send_after(Ticket(0), cx.config.others(), Message::PrePrepare { attempt: self.attempt_count });
    }

    pub(super) fn handle_pre_prepare(&mut self, from: ReplicaId, attempt: u64, cx: &mut Context<Self>) {
        let is_granted = !self.has_live_leader(cx) && !self.is_election_in_progress(from, cx);
        if !is_granted {
            cx.note(PRE_PREPARE_REJECTED, None);
        }
        let (base, decided_below) = (self.slots.base(), self.slots.decided_below());
        let round = self.highest_round.max(self.promised_ballot.round);
        // The response makes no promise, so it waits for no record.
        cx.send_after(Ticket(0), ReplicaSet::one(from), Message::PrePrepareResponse { attempt, is_granted, round, base, decided_below });
    }

    pub(super) fn handle_pre_prepare_response(
        &mut self,
        from: ReplicaId,
        attempt: u64,
        is_granted: bool,
        round: u64,
        [base, decided_below]: [u64; 2],
        cx: &mut Context<Self>,
    ) {
        self.highest_round = self.highest_round.max(round);
        let own_decided_below = self.slots.decided_below();
        let Role::PrePrepareState(pre_prepare) = &mut self.role else { return };
        if attempt != self.attempt_count {
            return;
        }
        if !is_granted {
            pre_prepare.granted_by.remove(from);
            // A voter that has a leader also learns its decisions; this replica may be the only one that does not.
            return self.handle_catch_up(from, CatchUp::Summary { decided_below, known_below: decided_below }, cx);
        }
        pre_prepare.granted_by.insert(from);
        pre_prepare.base = pre_prepare.base.max(base);
        if base > own_decided_below {
            self.fetch_snapshot_from(from, base, cx);
        }
        self.advance_election(cx);
    }

    /// Moves to the next step of an election if its preconditions are met.
    pub(super) fn advance_election(&mut self, cx: &mut Context<Self>) {
        match &self.role {
            Role::PrePrepareState(pre_prepare) => {
                let has_quorum = cx.config.quorums.is_quorum(Phase::Prepare, pre_prepare.granted_by);
                if has_quorum && self.slots.decided_below() >= pre_prepare.base {
                    self.campaign(false, cx);
                }
            }
            Role::Candidate(_) => self.check_promise_quorum(cx),
            Role::Follower(_) | Role::Leader(_) => {}
        }
    }

    /// Prepares a ballot above every known one. This replica durably promises it before sending it, so after a restart it starts above it
    /// and no ballot is used twice.
    fn campaign(&mut self, is_transfer: bool, cx: &mut Context<Self>) {
        let round = self.highest_round.max(self.promised_ballot.round) + 1;
        if round > ROUND_MAX {
            return;
        }
        self.fail_forwarded_reads(cx);
        self.promise_ballot(Ballot { round, owner: cx.config.me }, cx);
        self.role = Role::Candidate(Box::new(Candidate::new(self.slots.decided_below(), is_transfer, cx.now)));
        cx.arm(Timer::Heartbeat, cx.config.heartbeat);
        self.reset_election_timer(cx);
        self.send_prepare(cx.config.voters(), cx);
    }

    /// Gives a candidate that is making progress more time.
    pub(super) fn reset_election_timer(&self, cx: &mut Context<Self>) {
        let timeout = random_election_timeout(cx);
        cx.arm(Timer::Election, timeout);
    }

    /// Steps down if another voter has promised a higher ballot, because this replica's ballot cannot win.
    pub(super) fn handle_stale_ballot(&mut self, ballot: Ballot, cx: &mut Context<Self>) {
        self.highest_round = self.highest_round.max(ballot.round);
        if ballot > self.promised_ballot && matches!(self.role, Role::Candidate(_) | Role::Leader(_)) {
            cx.note(BALLOT_PREEMPTED, None);
            self.become_follower(cx);
        }
    }

    /// Accepts `from` as the leader of `ballot`. If the ballot is stale, sends `StaleBallot` instead and returns false.
    pub(super) fn follow_leader(&mut self, from: ReplicaId, ballot: Ballot, cx: &mut Context<Self>) -> bool {
        assert_eq!(ballot.owner, from, "a leader must own its ballot");
        if ballot < self.promised_ballot {
            cx.send(ReplicaSet::one(from), Message::StaleBallot { ballot: self.promised_ballot });
            return false;
        }
        if ballot > self.promised_ballot {
            self.promise_ballot(ballot, cx);
            self.become_follower(cx);
        }
        if !matches!(self.role, Role::Follower(_)) {
            self.become_follower(cx);
        }
        if let Role::Follower(follower) = &mut self.role {
            follower.leader = Some(from);
            follower.last_contact = cx.now;
            follower.is_leader_down = false;
        }
        true
    }

    /// Becomes a follower without a known leader, and fails the reads that were queued here or forwarded to the old leader.
    pub(super) fn become_follower(&mut self, cx: &mut Context<Self>) {
        self.fail_forwarded_reads(cx);
        self.fail_pending_reads(cx);
        let timeout = random_election_timeout(cx);
        self.reset_follower(None, timeout, cx);
    }

    /// Enters the follower role, with `leader` if known, and arms the election timer.
    pub(super) fn reset_follower(&mut self, leader: Option<ReplicaId>, election_timeout: Duration, cx: &mut Context<Self>) {
        // The first heartbeat cannot reveal a missed decision, because the values may still be in flight.
        self.role = Role::Follower(Follower {
            leader,
            last_contact: cx.now,
            election_timeout,
            is_leader_down: false,
            last_announced_below: u64::MAX,
            last_prepare: None,
        });
        cx.disarm(Timer::Heartbeat);
        cx.arm(Timer::Election, election_timeout);
    }

    /// Whether this replica is the leader, or has heard from the leader within an election timeout over a connection that is still up.
    pub(super) fn has_live_leader(&self, cx: &Context<Self>) -> bool {
        match &self.role {
            Role::Leader(_) => true,
            Role::PrePrepareState(_) | Role::Candidate(_) => false,
            Role::Follower(follower) => {
                follower.leader.is_some() && !follower.is_leader_down && cx.now.since(follower.last_contact) < cx.config.election
            }
        }
    }

    /// Whether another phase 1 is making progress: this replica's own, or that of a candidate other than `excluded_candidate` that
    /// requested a chunk of its promise within an election timeout.
    fn is_election_in_progress(&self, excluded_candidate: ReplicaId, cx: &Context<Self>) -> bool {
        let is_recent = |at: Time| cx.now.since(at) < cx.config.election;
        match &self.role {
            Role::Candidate(candidate) => is_recent(candidate.last_progress),
            Role::Follower(follower) => {
                self.promised_ballot.owner != excluded_candidate
                    && follower.leader.is_none()
                    && follower.last_prepare.is_some_and(is_recent)
            }
            Role::PrePrepareState(_) | Role::Leader(_) => false,
        }
    }

    /// Handles a lost connection. If the peer is the leader, this replica starts an election after a short random delay that staggers the
    /// followers.
    pub(super) fn handle_peer_down(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        match &mut self.role {
            Role::Follower(follower) if follower.leader == Some(id) => {
                follower.is_leader_down = true;
                let heartbeat = cx.config.heartbeat;
                let delay = random_duration(cx, heartbeat);
                cx.arm(Timer::Election, delay);
            }
            Role::Leader(leader) => {
                if let Some(peer) = leader.peer(id) {
                    peer.become_probe(); // In-flight messages are lost.
                }
            }
            _ => {}
        }
    }

    pub(super) fn handle_peer_up(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        match &mut self.role {
            Role::Leader(leader) => {
                if let Some(peer) = leader.peer(id) {
                    peer.become_probe();
                }
                self.replicate(cx);
            }
            Role::Follower(follower) if follower.leader == Some(id) => follower.is_leader_down = false,
            _ => {}
        }
    }

    /// Prepares for shutdown: a leader transfers leadership to the follower with the most decisions. Any follower could take over, but this
    /// one has the least to learn.
    pub(super) fn handle_leave(&mut self, cx: &mut Context<Self>) {
        let (me, now, election_timeout) = (cx.config.me, cx.now, cx.config.election);
        let Role::Leader(leader) = &mut self.role else { return };
        let live_peers = leader.peers.iter().filter(|peer| peer.id != me && now.since(peer.last_contact) < election_timeout);
        // Ties go to the lowest replica id.
        let best_successor = live_peers.rev().max_by_key(|peer| peer.decided_below).map(|peer| peer.id);
        leader.transfer = best_successor.map(|successor| Transfer { successor, started_at: now });
        self.transfer_leadership(cx);
    }

    /// Sends `TimeoutNow` to the successor, which finds undecided values in phase 1. The transfer is cancelled after an election timeout.
    pub(super) fn transfer_leadership(&mut self, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(Transfer { successor, started_at }) = leader.transfer else { return };
        if cx.now.since(started_at) >= cx.config.election {
            leader.transfer = None;
        } else {
            // The successor needs promises like any candidate, so nothing is contradicted if the leader restarts with no record of this
            // message.
            cx.send_after(self.promise_ticket, ReplicaSet::one(successor), Message::TimeoutNow { ballot: self.promised_ballot });
        }
    }

    /// Campaigns immediately at the leader's request, skipping pre-prepare. The voters do not protect the old leader.
    pub(super) fn handle_timeout_now(&mut self, from: ReplicaId, ballot: Ballot, cx: &mut Context<Self>) {
        if ballot == self.promised_ballot && self.leader() == Some(from) {
            self.campaign(true, cx);
        }
    }
}
