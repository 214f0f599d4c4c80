//! Commit: the leader counts acknowledgements, followers learn the committed prefix, and every replica compacts its history.

use super::messages::{Message, ZabEpoch, Zxid};
use super::state::{Role, Zab};
use crate::slots::ReadIndex;
use concur_base::{Context, Frontier, Instance, LaneId, Phase, ReplicaId, ReplicaSet, Value};
use std::cmp::Ordering;

impl Zab {
    /// Commits the entries that a quorum of synchronized voters holds durably. The first such quorum commits the whole initial history,
    /// whatever the epochs of its entries, because that quorum's current epoch outranks every history without them.
    pub(super) fn advance_commit(&mut self, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &self.role else { return };
        let was_established = leader.is_established;
        let has_quorum =
            |length: u64| cx.config.quorums.is_quorum(Phase::Accept, leader.voters_where(|peer| peer.has_acknowledged(length)));
        let lengths = leader.peers.iter().map(|peer| peer.window.matched_length);
        let Some(length) = lengths.filter(|&length| (length > self.commit_length || !was_established) && has_quorum(length)).max() else {
            return;
        };
        let origins = self.commit_to(length, cx);
        // Replicas with waiting clients are notified immediately; the others learn from the next `Proposal`. If the whole history is
        // committed there is no next `Proposal`, so all are notified: watches on other replicas would otherwise wait for the heartbeat.
        let recipients =
            if self.commit_length == self.history.length() { cx.config.others() } else { origins.intersection(cx.config.others()) };
        // A quorum holds these entries durably, so they stay committed whatever this replica loses in a crash.
        cx.send_after(self.accepted_epoch_ticket, recipients, Message::Commit { epoch: self.accepted_epoch, committed: self.committed() });
        if !was_established {
            self.establish(cx);
        }
        self.begin_read_round(cx);
    }

    /// Commits the entries up to `length` and delivers them to execution. Returns the replicas that originated them.
    pub(super) fn commit_to(&mut self, length: u64, cx: &mut Context<Self>) -> ReplicaSet {
        let mut origins = ReplicaSet::EMPTY;
        for position in self.commit_length..length {
            let entry = self.history.get(position).expect("the history holds the committed entries");
            cx.decide(Instance::slot(position), Value::clone(&entry.value), entry.epoch);
            if let Some(id) = entry.value.id() {
                origins.insert(id.origin);
                if let Role::Leader(leader) = &mut self.role {
                    leader.proposed_ids.remove(&id);
                }
            }
        }
        self.commit_length = self.commit_length.max(length);
        origins
    }

    /// Learns from any replica that a prefix is committed. This applies only if the local history has the same prefix.
    pub(super) fn learn_commit(&mut self, committed: Zxid, cx: &mut Context<Self>) {
        if self.history.contains(committed) {
            self.commit_to(committed.length, cx);
        }
    }

    pub(super) fn handle_commit(&mut self, from: ReplicaId, epoch: ZabEpoch, committed: Zxid, cx: &mut Context<Self>) {
        if self.follow_leader(from, epoch, cx) {
            self.learn_commit(committed, cx);
        }
    }

    /// Compacts durably applied entries, retaining a bounded suffix for lagging followers.
    pub(super) fn compact_history(&mut self, frontier: &Frontier, cx: &mut Context<Self>) {
        let floor = match frontier.epoch.cmp(&cx.config.epoch) {
            Ordering::Less => return,
            Ordering::Equal => frontier.below(LaneId(0)).min(self.commit_length),
            Ordering::Greater => self.commit_length,
        };
        self.history.compact(floor, cx.config.retained_bytes_max);
    }
}
