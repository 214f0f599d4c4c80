//! Election: replicas without a leader choose a prospective leader.
//!
//! The paper leaves the election to an oracle, because discovery is safe whichever replica it names. This one prefers what ZooKeeper's
//! prefers: the highest current epoch, then the highest last zxid, then the highest id among the candidates. It persists nothing and binds
//! nobody. A replica with a live leader supports no candidate, so an isolated replica can stand indefinitely without raising its epoch,
//! and disturbs nobody when it rejoins.

use super::messages::{HistoryRank, Message, Timer, ZabEpoch};
use super::state::{Attempt, Candidate, Follower, Role, Zab};
use super::{CANDIDATE_REJECTED, CANDIDATE_YIELDED};
use crate::slots::ReadIndex;
use crate::timeouts::random_election_timeout;
use concur_base::{Context, Phase, Refusal, ReplicaId, ReplicaSet, Ticket, Value};
use std::time::Duration;

impl Zab {
    /// Handles the election timer. Messages from the leader do not rearm it, so this first checks the time of the last contact.
    pub(super) fn handle_election_timeout(&mut self, cx: &mut Context<Self>) {
        match &self.role {
            Role::Leader(_) => {}
            Role::Follower(follower) if !follower.is_leader_down && cx.now < follower.last_contact + follower.election_timeout => {
                let remaining = (follower.last_contact + follower.election_timeout).since(cx.now);
                cx.arm(Timer::Election, remaining);
            }
            Role::Follower(_) => self.start_election(Attempt::First, cx),
            Role::Candidate(_) | Role::ProspectiveLeader(_) => self.start_election(Attempt::Repeated, cx),
        }
    }

    pub(super) fn start_election(&mut self, attempt: Attempt, cx: &mut Context<Self>) {
        self.fail_forwarded_reads(cx);
        let supporters = ReplicaSet::one(cx.config.me);
        self.role = Role::Candidate(Candidate { supporters, accepted_epoch_max: self.accepted_epoch, attempt });
        arm_campaign_timers(cx);
        self.send_notifications(cx);
        self.count_supporters(cx);
    }

    /// Sends or resends the candidacy to every voter that does not support it yet. A prospective leader sends it to those that have not
    /// promised, in case a supporter fails or has become a rival.
    pub(super) fn send_notifications(&self, cx: &mut Context<Self>) {
        let supporters = match &self.role {
            Role::Candidate(candidate) if candidate.attempt != Attempt::Yielded => candidate.supporters,
            Role::ProspectiveLeader(prospective) => prospective.promises.keys().copied().collect(),
            _ => return,
        };
        let notification = Message::Notification { round: self.accepted_epoch, rank: self.rank() };
        // An election makes no promise, so it waits for no record.
        cx.send_after(Ticket(0), cx.config.others().minus(supporters), notification);
    }

    pub(super) fn handle_notification(&mut self, from: ReplicaId, round: ZabEpoch, rank: HistoryRank, cx: &mut Context<Self>) {
        self.concede_discovery(from, round, rank, cx);

        // A candidate of the promised epoch shows that its discovery is contested or abandoned.
        let is_in_discovery = matches!(&self.role, Role::Follower(follower) if follower.is_leader_prospective);
        let may_replace_discovery = is_in_discovery && round == self.accepted_epoch && rank >= self.rank();
        if self.has_live_leader(cx) && !may_replace_discovery {
            return cx.note(CANDIDATE_REJECTED, None);
        }
        let own_rank = self.rank();
        let is_supported = match &mut self.role {
            Role::Candidate(candidate) if candidate.attempt != Attempt::Repeated => {
                let is_better = (rank, from) > (own_rank, cx.config.me);
                if is_better && candidate.attempt == Attempt::First {
                    candidate.attempt = Attempt::Yielded;
                    cx.note(CANDIDATE_YIELDED, None);
                }
                is_better
            }
            _ => rank >= own_rank,
        };
        if is_supported {
            // An election makes no promise, so it waits for no record.
            return cx.send_after(Ticket(0), ReplicaSet::one(from), Message::FollowerInfo { round, accepted_epoch: self.accepted_epoch });
        }
        cx.note(CANDIDATE_REJECTED, None);
        if matches!(self.role, Role::Follower(_)) {
            self.start_election(Attempt::First, cx);
        }
    }

    /// Ends this replica's discovery if a better rival stands in the same epoch. The two may have split the promises, so the rival is told
    /// to stand again without waiting for a timeout.
    fn concede_discovery(&mut self, rival: ReplicaId, round: ZabEpoch, rank: HistoryRank, cx: &mut Context<Self>) {
        let is_contested = matches!(self.role, Role::ProspectiveLeader(_)) && round == self.accepted_epoch;
        if is_contested && (rank, rival) > (self.rank(), cx.config.me) {
            cx.note(CANDIDATE_YIELDED, None);
            self.become_follower(cx);
            self.send_handover(rival, cx);
        }
    }

    pub(super) fn handle_follower_info(&mut self, from: ReplicaId, round: ZabEpoch, accepted_epoch: ZabEpoch, cx: &mut Context<Self>) {
        match &mut self.role {
            Role::Candidate(candidate) if round == self.accepted_epoch && candidate.attempt != Attempt::Yielded => {
                candidate.supporters.insert(from);
                candidate.accepted_epoch_max = candidate.accepted_epoch_max.max(accepted_epoch);
                self.count_supporters(cx);
            }
            Role::ProspectiveLeader(prospective) if !prospective.supporters.contains(from) => {
                prospective.supporters.insert(from);
                self.request_promises(ReplicaSet::one(from), cx);
            }
            _ => {}
        }
    }

    fn count_supporters(&mut self, cx: &mut Context<Self>) {
        if let Role::Candidate(Candidate { supporters, accepted_epoch_max, .. }) = self.role
            && cx.config.quorums.is_quorum(Phase::Prepare, supporters)
        {
            self.start_discovery(accepted_epoch_max, supporters, false, cx);
        }
    }

    /// Whether this replica leads or is in discovery, or has heard from such a replica within an election timeout over a connection that is
    /// still up.
    pub(super) fn has_live_leader(&self, cx: &Context<Self>) -> bool {
        match &self.role {
            Role::Leader(_) | Role::ProspectiveLeader(_) => true,
            Role::Candidate(_) => false,
            Role::Follower(follower) => {
                follower.leader.is_some() && !follower.is_leader_down && cx.now.since(follower.last_contact) < cx.config.election
            }
        }
    }

    /// Becomes a follower without a known leader, and fails the reads and values that waited here or at the old leader.
    pub(super) fn become_follower(&mut self, cx: &mut Context<Self>) {
        self.fail_forwarded_reads(cx);
        self.fail_pending_reads(cx);
        if let Role::Leader(leader) = &self.role {
            leader.queued_values.iter().filter_map(Value::id).for_each(|id| cx.refuse(id, Refusal::Lost));
        }
        let timeout = random_election_timeout(cx);
        self.wait_for_leader(timeout, cx);
    }

    /// Enters the follower role and arms the election timer.
    pub(super) fn wait_for_leader(&mut self, election_timeout: Duration, cx: &mut Context<Self>) {
        self.role = Role::Follower(Follower { last_contact: cx.now, election_timeout, ..Follower::default() });
        cx.disarm(Timer::Heartbeat);
        cx.arm(Timer::Election, election_timeout);
    }
}

/// Arms the timers that end an election or a discovery, and that repeat its requests.
pub(super) fn arm_campaign_timers(cx: &mut Context<Zab>) {
    let timeout = random_election_timeout(cx);
    cx.arm(Timer::Election, timeout);
    cx.arm(Timer::Heartbeat, cx.config.heartbeat);
}
