//! Discovery (the paper's phase 1): a quorum promises a new epoch to a prospective leader, and reports its histories.
//!
//! In the paper, the prospective leader then adopts the best of those histories. Here, as in ZooKeeper, the election has already chosen the
//! replica that holds it. A supporter's history can still grow until its promise, so the prospective leader compares again, and gives up if
//! it is behind.

use super::election::arm_campaign_timers;
use super::messages::{HistoryRank, Message, Record, ZabEpoch};
use super::state::{ProspectiveLeader, Role, Zab};
use crate::slots::ReadIndex;
use concur_base::{Context, Phase, ReplicaId, ReplicaSet};
use std::collections::BTreeMap;

impl Zab {
    /// Proposes the epoch after `accepted_epoch_max` to the supporters. Like every promise, its own counts only once it is durable.
    pub(super) fn start_discovery(
        &mut self,
        accepted_epoch_max: ZabEpoch,
        supporters: ReplicaSet,
        is_handover: bool,
        cx: &mut Context<Self>,
    ) {
        let Some(epoch) = accepted_epoch_max.max(self.accepted_epoch).next() else { return };
        let me = cx.config.me;
        self.fail_forwarded_reads(cx);
        self.persist_accepted_epoch(epoch, Some(me), cx);
        self.role = Role::ProspectiveLeader(ProspectiveLeader { supporters, promises: BTreeMap::new(), is_handover });
        arm_campaign_timers(cx);
        self.request_promises(supporters, cx);
        cx.send(ReplicaSet::one(me), Message::AckEpoch { epoch, rank: self.rank() });
    }

    /// Sends `NewEpoch` to the supporters among `voters` that have not promised. It waits for this replica's own promise, so that a restart
    /// cannot propose the same epoch again.
    pub(super) fn request_promises(&self, voters: ReplicaSet, cx: &mut Context<Self>) {
        let Role::ProspectiveLeader(prospective) = &self.role else { return };
        let to = voters.intersection(prospective.supporters).minus(prospective.promises.keys().copied().collect()).without(cx.config.me);
        cx.send(to, Message::NewEpoch { epoch: self.accepted_epoch, is_handover: prospective.is_handover });
    }

    pub(super) fn handle_new_epoch(&mut self, from: ReplicaId, epoch: ZabEpoch, is_handover: bool, cx: &mut Context<Self>) {
        if epoch < self.accepted_epoch {
            return self.send_stale_epoch(from, cx);
        }
        let protects_leader = matches!(self.role, Role::Leader(_)) || (self.leader().is_some() && self.has_live_leader(cx));
        if epoch > self.accepted_epoch && from != cx.config.me && (is_handover || !protects_leader) {
            self.persist_accepted_epoch(epoch, Some(from), cx);
            self.become_follower(cx);
            if let Role::Follower(follower) = &mut self.role {
                (follower.leader, follower.is_leader_prospective) = (Some(from), true);
            }
        }
        if epoch == self.accepted_epoch && self.promised_to == Some(from) {
            // Sent once the promise and the reported history are durable.
            cx.send(ReplicaSet::one(from), Message::AckEpoch { epoch, rank: self.rank() });
        }
    }

    pub(super) fn handle_ack_epoch(&mut self, from: ReplicaId, epoch: ZabEpoch, rank: HistoryRank, cx: &mut Context<Self>) {
        let own_rank = self.rank();
        match &mut self.role {
            Role::ProspectiveLeader(_) if epoch != self.accepted_epoch => {}
            Role::ProspectiveLeader(_) if rank > own_rank => {
                self.become_follower(cx);
                // The voters that promised would otherwise wait an election timeout for this replica.
                self.send_handover(from, cx);
            }
            Role::ProspectiveLeader(prospective) => {
                prospective.promises.insert(from, rank.last_zxid);
                if cx.config.quorums.is_quorum(Phase::Prepare, prospective.promises.keys().copied().collect()) {
                    self.start_synchronization(cx);
                }
            }
            // After discovery, a better history holds nothing committed that the leader lacks, and is truncated.
            Role::Leader(_) => self.handle_sync_ack(from, epoch, rank.last_zxid, cx),
            Role::Follower(_) | Role::Candidate(_) => {}
        }
    }

    /// Steps down into a later epoch reported by another voter.
    pub(super) fn observe_epoch(&mut self, epoch: ZabEpoch, cx: &mut Context<Self>) {
        if epoch > self.accepted_epoch {
            self.persist_accepted_epoch(epoch, None, cx);
            self.become_follower(cx);
        }
    }

    /// Accepts `from` as the replica that completed the discovery of `epoch`. Returns false if the message must be dropped, because its
    /// epoch is stale or has another leader.
    pub(super) fn follow_leader(&mut self, from: ReplicaId, epoch: ZabEpoch, cx: &mut Context<Self>) -> bool {
        if epoch < self.accepted_epoch {
            self.send_stale_epoch(from, cx);
            return false;
        }
        if from == cx.config.me || epoch == ZabEpoch(0) {
            return false;
        }
        self.observe_epoch(epoch, cx);
        if matches!(self.role, Role::Candidate(_) | Role::ProspectiveLeader(_)) {
            self.become_follower(cx);
        }
        let has_other_leader = self.leader().is_some_and(|leader| leader != from);
        match &mut self.role {
            Role::Follower(follower) if !has_other_leader => {
                (follower.leader, follower.is_leader_prospective) = (Some(from), false);
                (follower.last_contact, follower.is_leader_down) = (cx.now, false);
                true
            }
            _ => false,
        }
    }

    fn send_stale_epoch(&self, to: ReplicaId, cx: &mut Context<Self>) {
        cx.send(ReplicaSet::one(to), Message::StaleEpoch { epoch: self.accepted_epoch });
    }

    /// Raises the accepted epoch. The record is persisted immediately, so every later message waits for it.
    pub(super) fn persist_accepted_epoch(&mut self, epoch: ZabEpoch, promised_to: Option<ReplicaId>, cx: &mut Context<Self>) {
        assert!(epoch > self.accepted_epoch, "the accepted epoch must rise");
        (self.accepted_epoch, self.promised_to) = (epoch, promised_to);
        self.accepted_epoch_ticket = cx.persist(Record::AcceptedEpoch { epoch, promised_to });
    }
}
