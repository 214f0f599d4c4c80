//! Broadcast (the paper's phase 3): the leader proposes entries, and the voters acknowledge them once they are durable.
//!
//! The leader *streams* to each follower: it sends entries as they are proposed, with a bounded number of messages in flight. If a follower
//! reports a gap or does not respond, the leader *probes*: it sends one message at a time until the follower acknowledges one.

use super::GAP_DETECTED;
use super::messages::{Entry, Message, Record, ZabEpoch, Zxid};
use super::progress::Progress;
use super::state::{Role, Zab};
use concur_base::{Context, Instance, REPLICAS_MAX, Refusal, ReplicaId, ReplicaSet, Value};
use std::sync::Arc;

impl Zab {
    /// Proposes a batch or reconfiguration entry, or rejects it with a redirect to the leader. During synchronization the leader queues it.
    /// An uncommitted value that is already in the history is not proposed again. If the value was applied before, execution detects the
    /// duplicate and skips it.
    pub(super) fn submit(&mut self, value: Value, cx: &mut Context<Self>) {
        let Some(id) = value.id() else { return };
        let rejection = match &mut self.role {
            Role::Leader(leader) if leader.transfer.is_some() => Refusal::Redirect(None),
            Role::Leader(leader) if leader.proposed_ids.contains(&id) => return,
            Role::Leader(leader) if leader.proposed_ids.len() >= proposals_max(cx) => Refusal::Busy,
            Role::Leader(leader) => {
                leader.proposed_ids.insert(id);
                if !leader.is_established {
                    return leader.queued_values.push(value);
                }
                self.propose(value, cx);
                return self.replicate(cx);
            }
            Role::Follower(_) | Role::Candidate(_) | Role::ProspectiveLeader(_) => Refusal::Redirect(self.leader()),
        };
        cx.refuse(id, rejection);
    }

    /// Appends to the leader's own history. The leader acknowledges the entry through a message to itself.
    pub(super) fn propose(&mut self, value: Value, cx: &mut Context<Self>) {
        let entry = Entry { epoch: self.accepted_epoch, value: Arc::new(value) };
        cx.persist(Record::Append { first_position: self.history.length(), entries: vec![entry.clone()] });
        self.history.push(entry);
        self.acknowledge(cx.config.me, cx);
    }

    /// Sends each follower its missing entries. Followers that need the same proposals share one message.
    pub(super) fn replicate(&mut self, cx: &mut Context<Self>) {
        self.send_initial_history(cx);
        let Self { history, role: Role::Leader(leader), accepted_epoch, accepted_epoch_ticket, commit_length, .. } = self else { return };
        let (me, initial_length) = (cx.config.me, leader.initial_length);
        let needs_proposals = |peer: &Progress| peer.id != me && peer.window.next_position >= initial_length && peer.can_send(history);
        while let Some(first_position) = leader.peers.iter().find(|peer| needs_proposals(peer)).map(|peer| peer.window.next_position) {
            let to = leader.voters_where(|peer| peer.window.next_position == first_position && needs_proposals(peer));
            let entries = history.entries_in(first_position..history.length(), cx.config.message_bytes_max);
            let length = first_position + entries.len() as u64;
            for peer in leader.peers.iter_mut().filter(|peer| to.contains(peer.id)) {
                peer.record_sent(length, cx.now);
            }
            let prev = history.position_at(first_position).expect("a follower is sent entries from the base on");
            let proposal = Message::Proposal { epoch: *accepted_epoch, prev, commit_length: *commit_length, entries };
            // The leader's own copy need not be durable yet, because it counts only once it is. If a restart loses these entries, the
            // leader cannot lead this epoch again, since its promise to itself is durable.
            cx.send_after(*accepted_epoch_ticket, to, proposal);
        }
    }

    /// Handles the leader's proposals. A follower also keeps those that overtake `NewLeader`, and acknowledges them with it.
    pub(super) fn handle_proposal(
        &mut self,
        from: ReplicaId,
        epoch: ZabEpoch,
        prev: Zxid,
        commit_length: u64,
        entries: Vec<Entry>,
        cx: &mut Context<Self>,
    ) {
        let length = prev.length.saturating_add(entries.len() as u64);
        if self.follow_leader(from, epoch, cx) && self.extend_history(from, prev, entries, cx) {
            self.acknowledge(from, cx);
            self.commit_to(commit_length.min(length), cx);
        }
    }

    /// Appends those of the leader's entries that this history lacks. Returns false if they are malformed or do not continue it.
    pub(super) fn extend_history(&mut self, leader: ReplicaId, prev: Zxid, mut entries: Vec<Entry>, cx: &mut Context<Self>) -> bool {
        let first_position = self.history.length();
        if prev.length > first_position {
            self.report_gap(leader, prev, cx);
            return false;
        }
        let held_count = (first_position - prev.length).min(entries.len() as u64);
        let held_epoch = entries[..held_count as usize].last().map_or(prev.epoch, |entry| entry.epoch);
        let is_continuation = self.history.may_contain(Zxid { epoch: held_epoch, length: prev.length + held_count });
        if !is_continuation || !has_valid_epochs(self.accepted_epoch, prev, &entries) {
            return false;
        }
        entries.drain(..held_count as usize);
        if !entries.is_empty() {
            entries.iter().for_each(|entry| self.history.push(entry.clone()));
            cx.persist(Record::Append { first_position, entries });
        }
        true
    }

    /// Reports the end of this history to the leader, which may be this replica, once the history and both epochs are durable.
    pub(super) fn acknowledge(&self, leader: ReplicaId, cx: &mut Context<Self>) {
        let (epoch, last_zxid) = (self.accepted_epoch, self.history.end());
        let ack = if self.is_synchronized() { Message::Ack { epoch, last_zxid } } else { Message::SyncAck { epoch, last_zxid } };
        cx.send(ReplicaSet::one(leader), ack);
    }

    /// Reports a message that continues `prev`, which lies beyond the end of this history.
    pub(super) fn report_gap(&self, leader: ReplicaId, prev: Zxid, cx: &mut Context<Self>) {
        cx.note(GAP_DETECTED, Some(Instance::slot(prev.length)));
        let nack = Message::Nack { epoch: self.accepted_epoch, prev_length: prev.length, length: self.history.length() };
        cx.send(ReplicaSet::one(leader), nack);
    }

    /// Records that a voter, possibly this replica, is synchronized and durably holds the leader's history up to `last_zxid`. Every `Ack`
    /// implies the acknowledgement of `NewLeader`, so they may arrive in any order.
    pub(super) fn handle_ack(&mut self, from: ReplicaId, epoch: ZabEpoch, last_zxid: Zxid, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if epoch != self.accepted_epoch || last_zxid.length < leader.initial_length || !self.history.may_contain(last_zxid) {
            return;
        }
        let Some(peer) = leader.peer(from) else { return };
        peer.last_contact = cx.now;
        peer.record_synchronized();
        peer.record_match(last_zxid.length, cx.now);
        self.advance_commit(cx);
        self.replicate(cx);
        self.transfer_leadership(cx);
    }

    /// Retransmits from the end of a follower's history, after a message to it was lost or overtaken.
    pub(super) fn handle_nack(&mut self, from: ReplicaId, epoch: ZabEpoch, prev_length: u64, length: u64, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peer(from).filter(|_| epoch == self.accepted_epoch) else { return };
        peer.last_contact = cx.now;
        peer.record_gap(prev_length, length);
        self.replicate(cx);
    }
}

/// Whether the epochs never decrease, and none is zero or higher than the leader's.
fn has_valid_epochs(leader_epoch: ZabEpoch, prev: Zxid, entries: &[Entry]) -> bool {
    let last = entries.iter().try_fold(prev.epoch.max(ZabEpoch(1)), |last, entry| (last <= entry.epoch).then_some(entry.epoch));
    last.is_some_and(|last| last <= leader_epoch)
}

/// `window_max` is a per-proposer limit, and every voter may forward its proposals to the leader.
fn proposals_max(cx: &Context<Zab>) -> usize {
    cx.config.window_max.max(1) * REPLICAS_MAX
}
