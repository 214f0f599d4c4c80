//! Synchronization (the paper's phase 2): each follower adopts the leader's initial history, and then its epoch.
//!
//! A follower reports its last zxid, and the leader chooses the next step from it:
//!
//! | the leader's history | step |
//! | --- | --- |
//! | contains the zxid | `Diff`s with the rest of the initial history, followed by `NewLeader` |
//! | lacks it | `Trunc`, after which the follower reports again |
//! | is compacted beyond it | `Snap`; the follower fetches a snapshot and reports again |
//!
//! Suppose that the histories hold entries of these epochs:
//!
//! ```text
//! position    0 1 2 3 4
//! n1 (leader) 1 1 2 2 4
//! n2          1 1 3 3 3
//! ```
//!
//! n2 reports (epoch 3, length 5). The leader's last zxid within that is (2, 4), which it sends as the limit. n2's last zxid within the limit
//! is (1, 2), so it truncates to there, reports it, and receives the other three entries.
//!
//! The paper replaces the history and the current epoch atomically. Here they are separate records, and the current epoch comes last. A
//! follower that crashes in between keeps its old current epoch and every committed entry that it had, because the leader has them too. In
//! the other order, it would outrank complete histories with an incomplete one.

use super::messages::{Entry, Message, Record, Timer, ZabEpoch, Zxid};
use super::progress::Progress;
use super::state::{Leader, Role, Zab};
use super::{DIFF_APPENDED, ELECTED, ESTABLISHED, LEADERSHIP_TRANSFERRED, SUFFIX_TRUNCATED};
use crate::slots::LeaderReads;
use concur_base::{Context, Frontier, Instance, Refusal, ReplicaId, ReplicaSet};

impl Zab {
    /// Ends discovery, and starts to synchronize the voters that promised. The others report their histories in response to a heartbeat.
    pub(super) fn start_synchronization(&mut self, cx: &mut Context<Self>) {
        let Role::ProspectiveLeader(prospective) = &mut self.role else { return };
        let promises = std::mem::take(&mut prospective.promises);
        if prospective.is_handover {
            cx.note(LEADERSHIP_TRANSFERRED, None);
        }
        self.adopt_epoch(cx);
        self.become_leader(cx);
        self.send_heartbeat(cx);
        for (from, last_zxid) in promises {
            self.handle_sync_ack(from, self.accepted_epoch, last_zxid, cx);
        }
    }

    /// Becomes the leader of the epoch that it has adopted. Its history is that epoch's initial history.
    pub(super) fn become_leader(&mut self, cx: &mut Context<Self>) {
        assert_eq!(self.promised_to, Some(cx.config.me), "a leader must have promised its epoch to itself");
        cx.note(ELECTED, None);
        cx.disarm(Timer::Election);
        cx.arm(Timer::Heartbeat, cx.config.heartbeat);
        self.role = Role::Leader(Box::new(Leader {
            initial_length: self.history.length(),
            is_established: false,
            queued_values: Vec::new(),
            peers: cx.config.voters().iter().map(|id| Progress::new(id, cx.now)).collect(),
            proposed_ids: self.history.iter_from(self.commit_length).filter_map(|entry| entry.value.id()).collect(),
            reads: LeaderReads::default(),
            transfer: None,
        }));
        self.acknowledge(cx.config.me, cx);
    }

    /// Handles the last zxid of a follower that is not synchronized.
    pub(super) fn handle_sync_ack(&mut self, from: ReplicaId, epoch: ZabEpoch, last_zxid: Zxid, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peer(from).filter(|_| epoch == self.accepted_epoch && from != cx.config.me) else { return };
        peer.last_contact = cx.now;
        if self.history.contains(last_zxid) {
            peer.record_match(last_zxid.length, cx.now);
            self.replicate(cx);
        } else if peer.record_divergence(last_zxid) {
            self.send_trunc_or_snap(ReplicaSet::one(from), cx);
        }
    }

    /// Sends `Trunc` or `Snap` to the followers among `voters` that cannot continue from the retained entries.
    pub(super) fn send_trunc_or_snap(&self, voters: ReplicaSet, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &self.role else { return };
        let (epoch, base) = (self.accepted_epoch, self.history.base_position());
        for peer in leader.peers.iter().filter(|peer| voters.contains(peer.id)) {
            let message = match peer.diverged_zxid().map(|last_zxid| (last_zxid, self.history.last_zxid_within(last_zxid))) {
                Some((last_zxid, Some(limit))) => Message::Trunc { epoch, last_zxid, limit },
                Some((_, None)) => Message::Snap { epoch, base },
                None if peer.is_prefix() && peer.window.next_position < base.length => Message::Snap { epoch, base },
                None => continue,
            };
            // Only the leader of the epoch sends these, and its promise to itself keeps it from leading the epoch again after a restart.
            cx.send_after(self.accepted_epoch_ticket, ReplicaSet::one(peer.id), message);
        }
    }

    /// Sends the missing part of the initial history, and then `NewLeader`, to each follower whose history is a prefix of the leader's.
    pub(super) fn send_initial_history(&mut self, cx: &mut Context<Self>) {
        let Self { history, role: Role::Leader(leader), accepted_epoch: epoch, accepted_epoch_ticket, .. } = self else { return };
        let (me, initial_length) = (cx.config.me, leader.initial_length);
        for peer in leader.peers.iter_mut().filter(|peer| peer.id != me && !peer.is_synchronized()) {
            let to = ReplicaSet::one(peer.id);
            while peer.window.next_position < initial_length && peer.can_send(history) {
                let prev = history.position_at(peer.window.next_position).expect("a follower is sent entries from the base on");
                let entries = history.entries_in(prev.length..initial_length, cx.config.message_bytes_max);
                peer.record_sent(prev.length + entries.len() as u64, cx.now);
                // The initial history was persisted before the leader's promise.
                cx.send_after(*accepted_epoch_ticket, to, Message::Diff { epoch: *epoch, prev, entries });
            }
            if let Some(prev) = history.position_at(peer.window.next_position).filter(|_| peer.needs_new_leader(initial_length)) {
                peer.record_new_leader_sent(cx.now);
                // The leader's own current epoch need not be durable yet, because it counts only once it is.
                cx.send_after(*accepted_epoch_ticket, to, Message::NewLeader { epoch: *epoch, prev });
            }
        }
    }

    /// Truncates entries that the leader lacks. A delayed `Trunc` names an earlier end of the history, and so removes nothing.
    pub(super) fn handle_trunc(&mut self, from: ReplicaId, epoch: ZabEpoch, last_zxid: Zxid, limit: Zxid, cx: &mut Context<Self>) {
        if !self.follow_leader(from, epoch, cx) {
            return;
        }
        if last_zxid == self.history.end()
            && !self.is_synchronized()
            && let Some(Zxid { length, .. }) = self.history.last_zxid_within(limit)
            && (self.commit_length..last_zxid.length).contains(&length)
        {
            cx.note(SUFFIX_TRUNCATED, Some(Instance::slot(length)));
            cx.persist(Record::Truncate { length });
            let truncated_entries = self.history.truncate(length);
            truncated_entries.iter().filter_map(|entry| entry.value.id()).for_each(|id| cx.refuse(id, Refusal::Lost));
        }
        self.acknowledge(from, cx);
    }

    pub(super) fn handle_diff(&mut self, from: ReplicaId, epoch: ZabEpoch, prev: Zxid, entries: Vec<Entry>, cx: &mut Context<Self>) {
        if self.follow_leader(from, epoch, cx) && self.extend_history(from, prev, entries, cx) {
            cx.note(DIFF_APPENDED, Some(Instance::slot(prev.length)));
            self.acknowledge(from, cx);
        }
    }

    /// Fetches a snapshot because the leader has compacted entries that this history lacks, unless they have arrived in the meantime.
    pub(super) fn handle_snap(&mut self, from: ReplicaId, epoch: ZabEpoch, base: Zxid, cx: &mut Context<Self>) {
        if !self.follow_leader(from, epoch, cx) {
            return;
        }
        if self.history.may_contain(base) {
            self.acknowledge(from, cx);
        } else {
            cx.fetch(from, Frontier::slots(cx.config.epoch, base.length));
        }
    }

    /// Adopts the leader's epoch, if this history holds the leader's initial history and nothing that the leader lacks.
    pub(super) fn handle_new_leader(&mut self, from: ReplicaId, epoch: ZabEpoch, prev: Zxid, cx: &mut Context<Self>) {
        if !self.follow_leader(from, epoch, cx) {
            return;
        }
        let end = self.history.end();
        // Proposals may have overtaken this message. An entry of the leader's own epoch comes after its whole initial history.
        if end == prev || end.epoch == epoch {
            self.adopt_epoch(cx);
            self.acknowledge(from, cx);
        } else if prev.length > end.length {
            self.report_gap(from, prev, cx);
        }
    }

    /// Makes the accepted epoch the current one. Records become durable in order, so the history is durable first.
    pub(super) fn adopt_epoch(&mut self, cx: &mut Context<Self>) {
        if !self.is_synchronized() {
            self.current_epoch = self.accepted_epoch;
            cx.persist(Record::CurrentEpoch { epoch: self.current_epoch });
        }
    }

    /// Begins broadcast, once the initial history is committed.
    pub(super) fn establish(&mut self, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &mut self.role else { return };
        cx.note(ESTABLISHED, None);
        leader.is_established = true;
        for value in std::mem::take(&mut leader.queued_values) {
            self.propose(value, cx);
        }
    }
}
