//! Leader election: timeouts, pre-votes, votes and leadership transfer.
//!
//! Followers that lose their leader together start within a heartbeat interval, which may be shorter than their distance. They would all
//! pass the pre-vote and split the vote. So a pre-candidate yields to a rival with a better log, or with an equal log and a lower id. A
//! vote that splits nevertheless is retried after a few round trips. Both rules only choose when to campaign, which cannot affect safety.

use super::messages::{LogPosition, Message, TERM_MAX, Term, Timer};
use super::progress::Progress;
use super::state::{Candidate, Deference, Follower, Leader, Raft, Role, Transfer};
use super::{ELECTED, LEADERSHIP_TRANSFERRED, PRE_VOTE_REJECTED, VOTE_REJECTED};
use crate::slots::{LeaderReads, ReadIndex};
use crate::timeouts::{random_duration, random_election_timeout};
use concur_base::{Context, Phase, ReplicaId, ReplicaSet, Ticket, Value};
use std::cmp::Reverse;
use std::time::Duration;

impl Raft {
    /// Handles the election timer. Messages from the leader do not rearm it, so this first checks the time of the last contact.
    pub(super) fn handle_election_timeout(&mut self, cx: &mut Context<Self>) {
        match &self.role {
            Role::Leader(_) => {}
            Role::Follower(follower) if !follower.is_leader_down && cx.now < follower.last_contact + follower.election_timeout => {
                let remaining = (follower.last_contact + follower.election_timeout).since(cx.now);
                cx.arm(Timer::Election, remaining);
            }
            Role::Follower(_) | Role::Candidate(_) => self.start_pre_vote(cx),
        }
    }

    /// Checks whether a quorum would vote for this replica in the next term (dissertation §9.6). An isolated replica repeats this
    /// indefinitely without raising its term.
    fn start_pre_vote(&mut self, cx: &mut Context<Self>) {
        if self.term >= TERM_MAX {
            return;
        }
        self.fail_forwarded_reads(cx);
        let (deference, first_attempt_at) = match &self.role {
            Role::Candidate(Candidate { deference: Deference::Yielded, .. }) => (Deference::Insists, None),
            Role::Candidate(_) => (Deference::MayYield, None),
            Role::Follower(_) | Role::Leader(_) => (Deference::MayYield, Some(cx.now)),
        };
        let votes = ReplicaSet::one(cx.config.me);
        self.role = Role::Candidate(Candidate { is_pre_vote: true, votes, is_transfer: false, deference, first_attempt_at });

        let timeout = random_election_timeout(cx);
        cx.arm(Timer::Election, timeout);
        cx.arm(Timer::Heartbeat, cx.config.heartbeat);
        self.request_votes(cx);
        self.count_votes(cx);
    }

    /// Starts a new term and votes for itself. Like every vote, its own counts only once it is durable.
    fn campaign(&mut self, is_transfer: bool, cx: &mut Context<Self>) {
        if self.term >= TERM_MAX {
            return;
        }
        let me = cx.config.me;
        self.fail_forwarded_reads(cx);
        self.persist_hard_state(self.term.next(), Some(me), cx);
        let first_attempt_at = if let Role::Candidate(candidate) = &self.role { candidate.first_attempt_at } else { None };
        let (votes, deference) = (ReplicaSet::EMPTY, Deference::Insists);
        self.role = Role::Candidate(Candidate { is_pre_vote: false, votes, is_transfer, deference, first_attempt_at });

        let timeout = random_election_timeout(cx);
        cx.arm(Timer::Election, timeout);
        cx.arm(Timer::Heartbeat, cx.config.heartbeat);
        self.request_votes(cx);
        cx.send(ReplicaSet::one(me), Message::VoteResponse { term: self.term, is_granted: true });
    }

    /// Sends or resends the request to every voter that has not granted its vote.
    pub(super) fn request_votes(&mut self, cx: &mut Context<Self>) {
        let Role::Candidate(candidate) = &self.role else { return };
        if candidate.deference == Deference::Yielded {
            return;
        }
        let (to, last_log) = (cx.config.others().minus(candidate.votes), self.log.end());
        if candidate.is_pre_vote {
            // A pre-vote makes no promise, so it waits for no record.
            cx.send_after(Ticket(0), to, Message::PreVote { term: self.term.next(), last_log });
        } else {
            cx.send(to, Message::RequestVote { term: self.term, last_log, is_transfer: candidate.is_transfer });
        }
    }

    pub(super) fn handle_pre_vote(&mut self, from: ReplicaId, term: Term, last_log: LogPosition, cx: &mut Context<Self>) {
        let is_granted = term > self.term && !self.has_live_leader(cx) && last_log >= self.log.end();
        if !is_granted {
            cx.note(PRE_VOTE_REJECTED, None);
        }

        let is_better_rival = is_granted && (last_log, Reverse(from)) > (self.log.end(), Reverse(cx.config.me));
        if is_better_rival && let Role::Candidate(Candidate { deference: deference @ Deference::MayYield, .. }) = &mut self.role {
            *deference = Deference::Yielded;
        }

        // A pre-vote makes no promise, so it waits for no record.
        cx.send_after(Ticket(0), ReplicaSet::one(from), Message::PreVoteResponse { requested_term: term, is_granted, term: self.term });
    }

    pub(super) fn handle_pre_vote_response(
        &mut self,
        from: ReplicaId,
        requested_term: Term,
        is_granted: bool,
        term: Term,
        cx: &mut Context<Self>,
    ) {
        match &mut self.role {
            Role::Candidate(candidate) if is_granted && candidate.is_pre_vote && requested_term == self.term.next() => {
                candidate.votes.insert(from);
                self.count_votes(cx);
            }
            // With a stale term this replica would never get a vote.
            Role::Candidate(_) if !is_granted => self.observe_term(term, cx),
            _ => {}
        }
    }

    pub(super) fn handle_request_vote(
        &mut self,
        from: ReplicaId,
        term: Term,
        last_log: LogPosition,
        is_transfer: bool,
        cx: &mut Context<Self>,
    ) {
        if term < self.term {
            return cx.send(ReplicaSet::one(from), Message::StaleTerm { term: self.term });
        }
        // Dissertation §4.2.3: a replica with a live leader ignores other candidates.
        if self.has_live_leader(cx) && !is_transfer {
            return;
        }
        let can_vote = term > self.term || self.voted_for.is_none() || self.voted_for == Some(from);
        let is_granted = can_vote && last_log >= self.log.end();
        if can_vote && !is_granted {
            cx.note(VOTE_REJECTED, None);
        }
        let vote = if is_granted { Some(from) } else { self.voted_for.filter(|_| term == self.term) };
        if (term, vote) != (self.term, self.voted_for) {
            self.persist_hard_state(term, vote, cx);
            self.become_follower(cx);
        }
        cx.send(ReplicaSet::one(from), Message::VoteResponse { term, is_granted });
    }

    pub(super) fn handle_vote_response(&mut self, from: ReplicaId, term: Term, is_granted: bool, cx: &mut Context<Self>) {
        if let Role::Candidate(candidate) = &mut self.role
            && !candidate.is_pre_vote
            && term == self.term
        {
            if is_granted {
                candidate.votes.insert(from);
                self.count_votes(cx);
            } else if let Some(started_at) = candidate.first_attempt_at.take() {
                // The pre-vote took a round trip to a quorum, so after twice that time a winner would be known.
                let delay = cx.now.since(started_at) * 2 + cx.config.heartbeat;
                cx.arm(Timer::Election, delay.min(cx.config.election));
            }
        }
    }

    fn count_votes(&mut self, cx: &mut Context<Self>) {
        let Role::Candidate(candidate) = &self.role else { return };
        if candidate.deference == Deference::Yielded || !cx.config.quorums.is_quorum(Phase::Prepare, candidate.votes) {
            return;
        }
        if candidate.is_pre_vote {
            return self.campaign(false, cx);
        }
        if candidate.is_transfer {
            cx.note(LEADERSHIP_TRANSFERRED, None);
        }
        self.become_leader(cx);
    }

    /// Becomes the leader of the term that it won, or that the reconfiguration entry assigned to it. It always appends a no-op, even after
    /// a reconfiguration entry: without an entry of its own term it could not commit entries of older terms (§5.4.2).
    pub(super) fn become_leader(&mut self, cx: &mut Context<Self>) {
        assert_eq!(self.voted_for, Some(cx.config.me), "a leader must have voted for itself");
        cx.note(ELECTED, None);
        cx.disarm(Timer::Election);
        cx.arm(Timer::Heartbeat, cx.config.heartbeat);
        let length = self.log.length();
        self.role = Role::Leader(Box::new(Leader {
            term_start: length,
            peers: cx.config.voters().iter().map(|id| Progress::new_probing(id, length, cx.now)).collect(),
            proposed_ids: self.log.iter_from(self.commit_length).filter_map(|entry| entry.value.id()).collect(),
            reads: LeaderReads::default(),
            transfer: None,
        }));
        self.append(Value::Noop, cx);
        self.replicate(cx);
    }

    /// Steps down into a later term reported by another voter.
    pub(super) fn observe_term(&mut self, term: Term, cx: &mut Context<Self>) {
        if term > self.term {
            self.persist_hard_state(term, None, cx);
            self.become_follower(cx);
        }
    }

    /// Accepts `from` as the leader of `term`. If the term is stale, sends `StaleTerm` instead and returns false.
    pub(super) fn follow_leader(&mut self, from: ReplicaId, term: Term, cx: &mut Context<Self>) -> bool {
        if term < self.term {
            cx.send(ReplicaSet::one(from), Message::StaleTerm { term: self.term });
            return false;
        }
        if term > self.term {
            self.persist_hard_state(term, None, cx);
            self.become_follower(cx);
        }
        assert!(!matches!(self.role, Role::Leader(_)), "a term must have at most one leader");
        if matches!(self.role, Role::Candidate(_)) {
            self.become_follower(cx);
        }
        if let Role::Follower(follower) = &mut self.role {
            assert!(follower.leader.is_none_or(|leader| leader == from), "a term must have at most one leader");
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
        self.role = Role::Follower(Follower { leader, last_contact: cx.now, election_timeout, is_leader_down: false });
        cx.disarm(Timer::Heartbeat);
        cx.arm(Timer::Election, election_timeout);
    }

    /// Whether this replica is the leader, or has heard from the leader within an election timeout over a connection that is still up.
    fn has_live_leader(&self, cx: &Context<Self>) -> bool {
        match &self.role {
            Role::Leader(_) => true,
            Role::Candidate(_) => false,
            Role::Follower(follower) => {
                follower.leader.is_some() && !follower.is_leader_down && cx.now.since(follower.last_contact) < cx.config.election
            }
        }
    }

    /// Handles a lost connection. If the peer is the leader, this replica starts an election after a short random delay that staggers the
    /// followers.
    pub(super) fn handle_peer_down(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        match &mut self.role {
            Role::Follower(follower) if follower.leader == Some(id) => {
                follower.is_leader_down = true;
                let delay = random_duration(cx, cx.config.heartbeat);
                cx.arm(Timer::Election, delay);
            }
            Role::Leader(leader) => {
                if let Some(peer) = leader.peer(id) {
                    peer.window.pause(cx.now);
                }
            }
            _ => {}
        }
    }

    pub(super) fn handle_peer_up(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        match &mut self.role {
            Role::Leader(leader) => {
                if let Some(peer) = leader.peer(id) {
                    peer.window.become_probe(cx.now);
                }
                self.replicate(cx);
            }
            Role::Follower(follower) if follower.leader == Some(id) => follower.is_leader_down = false,
            _ => {}
        }
    }

    /// Prepares for shutdown: a leader transfers leadership to the live follower with the longest log (dissertation §3.10).
    pub(super) fn handle_leave(&mut self, cx: &mut Context<Self>) {
        let (me, now, election_timeout) = (cx.config.me, cx.now, cx.config.election);
        let Role::Leader(leader) = &mut self.role else { return };
        let live_peers = leader.peers.iter().filter(|peer| peer.id != me && now.since(peer.last_contact) < election_timeout);
        // Ties go to the lowest replica id.
        let best_successor = live_peers.rev().max_by_key(|peer| peer.window.matched_length).map(|peer| peer.id);
        leader.transfer = best_successor.map(|successor| Transfer { successor, started_at: now });
        self.transfer_leadership(cx);
    }

    /// Sends `TimeoutNow` to the successor once it has the whole log. The transfer is cancelled after an election timeout.
    pub(super) fn transfer_leadership(&mut self, cx: &mut Context<Self>) {
        let length = self.log.length();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(Transfer { successor, started_at }) = leader.transfer else { return };
        if cx.now.since(started_at) >= cx.config.election {
            leader.transfer = None;
        } else if leader.peer(successor).is_some_and(|peer| peer.window.matched_length == length) {
            // The successor needs votes like any candidate, so nothing is contradicted if the leader restarts with no record of this
            // message.
            cx.send_after(self.hard_state_ticket, ReplicaSet::one(successor), Message::TimeoutNow { term: self.term });
        }
    }

    /// Campaigns immediately at the leader's request, skipping the pre-vote. The voters do not protect the old leader.
    pub(super) fn handle_timeout_now(&mut self, from: ReplicaId, term: Term, cx: &mut Context<Self>) {
        if term == self.term && self.leader() == Some(from) {
            self.campaign(true, cx);
        }
    }
}
