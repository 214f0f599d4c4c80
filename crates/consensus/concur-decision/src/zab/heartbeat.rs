//! Heartbeats: failure detection in both directions, check-quorum, and retransmission.

use super::messages::{Message, Timer, ZabEpoch, Zxid};
use super::state::{Role, Zab};
use crate::slots::ReadIndex;
use crate::timeouts::{check_quorum, random_duration};
use concur_base::{Context, ReplicaId, ReplicaSet, Ticket};
use std::time::Duration;

impl Zab {
    /// Sends a leader's heartbeats, and retransmits the unanswered messages of every phase.
    pub(super) fn tick_heartbeat(&mut self, cx: &mut Context<Self>) {
        match &self.role {
            Role::Follower(_) => {}
            Role::Candidate(_) | Role::ProspectiveLeader(_) => {
                self.send_notifications(cx);
                self.request_promises(cx.config.others(), cx);
                cx.arm(Timer::Heartbeat, cx.config.heartbeat);
            }
            Role::Leader(leader) if check_quorum(leader.peers.iter().map(|peer| (peer.id, peer.last_contact)), cx) => {
                cx.arm(Timer::Heartbeat, cx.config.heartbeat);
                self.acknowledge(cx.config.me, cx);
                self.send_heartbeat(cx);
                self.retransmit(cx);
                self.transfer_leadership(cx);
                self.fetch_snapshot(cx);
            }
            Role::Leader(_) => self.become_follower(cx),
        }
    }

    /// Broadcasts one heartbeat. It carries the committed prefix as a zxid, which each follower checks against its own history.
    pub(super) fn send_heartbeat(&self, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &self.role else { return };
        let heartbeat = Message::Heartbeat { epoch: self.accepted_epoch, round: leader.reads.round, committed: self.committed() };
        // The heartbeat carries only the leader's epoch, which is durable, and state that a quorum holds.
        cx.send_after(self.accepted_epoch_ticket, cx.config.others(), heartbeat);
    }

    fn retransmit(&mut self, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &mut self.role else { return };
        for peer in leader.peers.iter_mut() {
            if peer.has_in_flight() && cx.now.since(peer.window.last_progress) >= acknowledgement_timeout(peer.id, cx) {
                peer.become_probe(cx.now);
            }
        }
        self.send_trunc_or_snap(cx.config.others(), cx);
        self.replicate(cx);
    }

    pub(super) fn handle_heartbeat(&mut self, from: ReplicaId, epoch: ZabEpoch, round: u64, committed: Zxid, cx: &mut Context<Self>) {
        if !self.follow_leader(from, epoch, cx) {
            return;
        }
        self.learn_commit(committed, cx);
        // The response states that this replica has promised no later epoch. That stays true if a restart loses the accepted epoch: any
        // promise or acknowledgement in a later epoch would have waited for its record.
        cx.send_after(Ticket(0), ReplicaSet::one(from), Message::HeartbeatResponse { epoch, round });
        self.report_history_if_due(from, cx);
        self.fetch_snapshot(cx);
    }

    /// Reports the history of a follower that is not synchronized, which is how it joins a running epoch. Every round of reads is a
    /// heartbeat, so the reports are limited by time.
    fn report_history_if_due(&mut self, leader: ReplicaId, cx: &mut Context<Self>) {
        if !self.is_synchronized()
            && let Role::Follower(follower) = &mut self.role
            && follower.reported_at.is_none_or(|reported_at| cx.now.since(reported_at) >= cx.config.heartbeat / 2)
        {
            follower.reported_at = Some(cx.now);
            self.acknowledge(leader, cx);
        }
    }

    pub(super) fn handle_heartbeat_response(&mut self, from: ReplicaId, epoch: ZabEpoch, round: u64, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if epoch != self.accepted_epoch || round > leader.reads.round {
            return;
        }
        let Some(peer) = leader.peer(from) else { return };
        peer.last_contact = cx.now;
        peer.heartbeat_round = peer.heartbeat_round.max(round);
        self.confirm_reads(cx);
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
                    peer.pause(cx.now);
                }
            }
            _ => {}
        }
    }

    pub(super) fn handle_peer_up(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        match &mut self.role {
            Role::Leader(leader) => {
                if let Some(peer) = leader.peer(id) {
                    peer.become_probe(cx.now);
                }
                self.replicate(cx);
            }
            Role::Follower(follower) if follower.leader == Some(id) => follower.is_leader_down = false,
            _ => {}
        }
    }
}

/// How long the leader waits for the response to a `Diff`, `NewLeader` or `Proposal`.
fn acknowledgement_timeout(peer: ReplicaId, cx: &Context<Zab>) -> Duration {
    (cx.config.election / 4).max(cx.config.heartbeat * 2) + cx.link_delays.allowance_for(peer)
}
