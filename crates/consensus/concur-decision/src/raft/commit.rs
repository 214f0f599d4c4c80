//! Commit: the leader counts acknowledgements, followers learn the commit index, and every replica compacts its log.

use super::messages::{LogPosition, Message, Term};
use super::state::{Raft, Role};
use crate::slots::ReadIndex;
use concur_base::{Context, Frontier, Instance, LaneId, Phase, ReplicaId, ReplicaSet, Value};

impl Raft {
    /// Commits the entries that a quorum holds durably. Only an entry of the leader's own term is committed by counting replicas; earlier
    /// entries are committed with it (§5.4.2, Figure 8).
    pub(super) fn advance_commit(&mut self, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &self.role else { return };
        let has_quorum =
            |length: u64| cx.config.quorums.is_quorum(Phase::Accept, leader.voters_where(|peer| peer.window.matched_length >= length));
        let lengths = leader.peers.iter().map(|peer| peer.window.matched_length);
        let Some(length) = lengths.filter(|&length| length > self.commit_length && has_quorum(length)).max() else { return };
        if self.log.position_at(length).is_none_or(|position| position.term != self.term) {
            return;
        }
        let origins = self.commit_to(length, cx);
        // Replicas with waiting clients are notified immediately; the others learn from the next `Append`. If the whole log is committed
        // there is no next `Append`, so all are notified: watches on other replicas would otherwise wait for the heartbeat.
        let recipients =
            if self.commit_length == self.log.length() { cx.config.others() } else { origins.intersection(cx.config.others()) };
        let commit_position = self.log.position_at(self.commit_length).expect("the log holds the committed entries");
        // A quorum holds these entries durably, so they stay committed whatever this replica loses in a crash.
        cx.send_after(self.hard_state_ticket, recipients, Message::Commit { term: self.term, commit_position });
        self.begin_read_round(cx);
    }

    /// Commits the entries up to `length` and delivers them to execution. Returns the replicas that originated them.
    fn commit_to(&mut self, length: u64, cx: &mut Context<Self>) -> ReplicaSet {
        let mut origins = ReplicaSet::EMPTY;
        for position in self.commit_length..length {
            let entry = self.log.get(position).expect("the log holds the committed entries");
            cx.decide(Instance::slot(position), Value::clone(&entry.value), entry.term);
            if let Some(id) = entry.value.id() {
                origins.insert(id.origin);
                if let Role::Leader(leader) = &mut self.role {
                    leader.proposed_ids.remove(&id);
                }
            }
        }
        self.commit_length = length;
        origins
    }

    /// Learns that `length` entries are committed. The log must match the leader's up to that length.
    pub(super) fn learn_commit_length(&mut self, length: u64, cx: &mut Context<Self>) {
        if length > self.commit_length {
            self.commit_to(length, cx);
        }
    }

    /// Learns from any replica that a prefix is committed. This applies only if the local log has the same prefix (§5.3).
    pub(super) fn learn_commit(&mut self, position: LogPosition, cx: &mut Context<Self>) {
        if self.log.contains(position) {
            self.learn_commit_length(position.length, cx);
        }
    }

    /// Handles the leader's immediate commit notification, sent because a client is waiting here.
    pub(super) fn handle_commit(&mut self, from: ReplicaId, term: Term, commit_position: LogPosition, cx: &mut Context<Self>) {
        if self.follow_leader(from, term, cx) {
            self.learn_commit(commit_position, cx);
        }
    }

    /// Compacts durably applied entries, retaining a bounded suffix for lagging followers.
    pub(super) fn compact_log(&mut self, frontier: &Frontier, cx: &mut Context<Self>) {
        let floor = match frontier.epoch.cmp(&cx.config.epoch) {
            std::cmp::Ordering::Less => return,
            std::cmp::Ordering::Equal => frontier.below(LaneId(0)).min(self.commit_length),
            std::cmp::Ordering::Greater => self.commit_length,
        };
        self.log.compact(floor, cx.config.retained_bytes_max);
    }
}
