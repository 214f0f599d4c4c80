//! Log replication: the leader finds where each follower's log matches its own, sends entries, and retransmits lost messages.
//!
//! A new leader does not know its followers' logs, so it *probes* each of them: one `Append` at a time, further back after each rejection.
//! Once a follower accepts one, the leader *streams*: it sends entries as they are appended, with a bounded number of messages in flight.
//! If a response times out, it probes again. A follower that needs compacted entries is instructed to fetch a snapshot.
//!
//! The reject hint saves round trips. Suppose that n1 leads term 5 and the logs hold these terms:
//!
//! ```text
//! position    0 1 2 3 4 5
//! n1 (leader) 1 1 1 4 4       sends Append, prev = (length 5, term 4)
//! n2          1 1 1 2 2 2     its entry at 4 has term 2: rejects, hint = 3
//! ```
//!
//! n2 skips all its entries of term 2 at once and returns the position of the first. (If the leader has some of them too, it resends those,
//! which is harmless.) The leader continues with prev = (length 3, term 1), which n2 has, and n2 replaces its entries from position 3 on.
//! Without the hint the leader would step back one entry per round trip. Had n2 held only positions 0 and 1, its hint would have been 2,
//! the length of its log.

use super::messages::{Entry, LogPosition, Message, Record, Term, Timer};
use super::progress::Progress;
use super::state::{Leader, Raft, Role};
use super::{APPEND_REJECTED, SUFFIX_TRUNCATED};
use crate::slots::ReadIndex;
use crate::timeouts::check_quorum;
use concur_base::{Context, Frontier, Instance, ReplicaId, ReplicaSet, Ticket};
use std::time::Duration;

impl Raft {
    /// Sends each follower its missing entries. Followers that need the same entries share one message.
    pub(super) fn replicate(&mut self, cx: &mut Context<Self>) {
        let Self { log, role: Role::Leader(leader), term, hard_state_ticket, commit_length, .. } = self else { return };
        let me = cx.config.me;
        while let Some(first_position) = leader.peers.iter().find(|p| p.id != me && p.window.can_send(log)).map(|p| p.window.next_position)
        {
            let to = leader.voters_where(|p| p.id != me && p.window.next_position == first_position && p.window.can_send(log));
            let entries = log.entries_in(first_position..log.length(), cx.config.message_bytes_max);
            let length = first_position + entries.len() as u64;
            for peer in leader.peers.iter_mut().filter(|p| to.contains(p.id)) {
                peer.record_sent(length, cx.now);
            }
            let prev = log.position_at(first_position).expect("a follower is sent entries from the base on");
            // The leader's own copy need not be durable yet, because it counts only once it is. If a restart loses these entries, the
            // leader cannot lead this term again, since its vote for itself is durable.
            cx.send_after(*hard_state_ticket, to, Message::Append { term: *term, prev, commit_length: *commit_length, entries });
        }
    }

    /// Handles the leader's entries (§5.3). Only conflicting entries are truncated, because a delayed message may hold fewer entries than
    /// the log already has.
    pub(super) fn handle_append(
        &mut self,
        from: ReplicaId,
        term: Term,
        prev: LogPosition,
        commit_length: u64,
        entries: Vec<Entry>,
        cx: &mut Context<Self>,
    ) {
        if !self.follow_leader(from, term, cx) {
            return;
        }
        let Some(length) = prev.length.checked_add(entries.len() as u64).filter(|_| has_valid_terms(term, prev, &entries)) else { return };
        // Every later leader has the committed entries, so a message that ends within them needs no comparison.
        if length <= self.commit_length {
            return cx.send(ReplicaSet::one(from), Message::AppendResponse { term, length: self.commit_length });
        }
        if prev.length > self.commit_length && !self.log.contains(prev) {
            let hint = match prev.length > self.log.length() {
                true => self.log.length(),
                false => self.log.start_of_term_before(prev.length).max(self.commit_length),
            };
            cx.note(APPEND_REJECTED, Some(Instance::slot(prev.length)));
            // Like every response, this waits until the term is durable.
            return cx.send(ReplicaSet::one(from), Message::AppendRejected { term, prev_length: prev.length, hint });
        }
        if !self.append_entries(prev.length, entries, cx) {
            return;
        }
        // Sent once the entries are durable.
        cx.send(ReplicaSet::one(from), Message::AppendResponse { term, length });
        self.learn_commit_length(commit_length.min(length), cx);
    }

    /// Appends the missing entries from `first_position` on, truncating conflicting ones. Returns false if an entry's term is lower than
    /// its predecessor's, which means that a deposed leader sent the message and later entries have since been committed.
    fn append_entries(&mut self, first_position: u64, mut entries: Vec<Entry>, cx: &mut Context<Self>) -> bool {
        let skip_count = self.commit_length.saturating_sub(first_position);
        let uncommitted_entries = (first_position + skip_count..).zip(&entries[skip_count as usize..]);
        let matching =
            uncommitted_entries.take_while(|&(position, entry)| self.log.get(position).is_some_and(|local| local.term == entry.term));
        let matching = skip_count as usize + matching.count();
        let new_entries = entries.split_off(matching);
        let first_position = first_position + matching as u64;
        let Some(first) = new_entries.first() else { return true };
        if self.log.position_at(first_position).is_none_or(|previous| first.term < previous.term) {
            return false;
        }
        assert!(first_position >= self.commit_length, "decided entries must not be overwritten");
        let truncated_entries = self.log.truncate(first_position);
        if !truncated_entries.is_empty() {
            cx.note(SUFFIX_TRUNCATED, Some(Instance::slot(first_position)));
            Self::fail_truncated_values(truncated_entries, cx);
        }
        cx.persist(Record::Append { first_position, entries: new_entries.clone() });
        for entry in new_entries {
            self.log.push(entry);
        }
        true
    }

    /// Records that a voter, possibly this replica, durably holds the leader's log up to `length`.
    pub(super) fn handle_append_response(&mut self, from: ReplicaId, term: Term, length: u64, cx: &mut Context<Self>) {
        let end = self.log.length();
        let Role::Leader(leader) = &mut self.role else { return };
        if term != self.term || length > end {
            return;
        }
        let Some(peer) = leader.peer(from) else { return };
        peer.last_contact = cx.now;
        peer.window.record_ack(length, cx.now);
        self.advance_commit(cx);
        self.replicate(cx);
        self.transfer_leadership(cx);
    }

    /// Handles a follower's rejection of an `Append` whose `prev` position it lacks.
    pub(super) fn handle_append_rejected(&mut self, from: ReplicaId, term: Term, prev_length: u64, hint: u64, cx: &mut Context<Self>) {
        let base = self.log.base();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peer(from) else { return };
        if term != self.term {
            return;
        }
        peer.last_contact = cx.now;
        if peer.record_rejection(prev_length, hint) {
            if peer.window.next_position < base {
                self.send_snapshot_required(ReplicaSet::one(from), cx);
            }
            self.replicate(cx);
        }
    }

    /// Notifies followers that the entries they need are compacted.
    fn send_snapshot_required(&mut self, to: ReplicaSet, cx: &mut Context<Self>) {
        // This replica has durably applied everything below the base.
        cx.send_after(self.hard_state_ticket, to, Message::SnapshotRequired { term: self.term, base: self.log.base() });
    }

    /// Fetches a snapshot because the leader has compacted entries that this log lacks, unless one has arrived in the meantime.
    pub(super) fn handle_snapshot_required(&mut self, from: ReplicaId, term: Term, base: u64, cx: &mut Context<Self>) {
        if !self.follow_leader(from, term, cx) {
            return;
        }
        if self.commit_length >= base {
            cx.send(ReplicaSet::one(from), Message::AppendResponse { term, length: self.commit_length });
        } else {
            cx.fetch(from, Frontier::slots(cx.config.epoch, base));
        }
    }

    /// Sends a leader's heartbeats or a candidate's vote requests, and retransmits unanswered messages.
    pub(super) fn tick_heartbeat(&mut self, cx: &mut Context<Self>) {
        match &self.role {
            Role::Follower(_) => {}
            Role::Candidate(_) => {
                self.request_votes(cx);
                cx.arm(Timer::Heartbeat, cx.config.heartbeat);
            }
            Role::Leader(leader) if check_quorum(leader.peers.iter().map(|peer| (peer.id, peer.last_contact)), cx) => {
                cx.arm(Timer::Heartbeat, cx.config.heartbeat);
                self.send_self_ack(cx);
                self.send_heartbeat(cx);
                self.retransmit(cx);
                self.transfer_leadership(cx);
                self.fetch_snapshot(cx);
            }
            Role::Leader(_) => self.become_follower(cx),
        }
    }

    /// Broadcasts one heartbeat. It carries the committed prefix as a position, which each follower checks against its own log.
    pub(super) fn send_heartbeat(&mut self, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &self.role else { return };
        let commit_position = self.log.position_at(self.commit_length).expect("the committed length is at least the log's base");
        let heartbeat = Message::Heartbeat { term: self.term, round: leader.reads.round, commit_position };
        // The heartbeat carries only the leader's term, which is durable, and state that a quorum holds.
        cx.send_after(self.hard_state_ticket, cx.config.others(), heartbeat);
    }

    fn retransmit(&mut self, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let now = cx.now;
        let is_overdue =
            |peer: &&mut Progress| peer.window.has_in_flight() && now.since(peer.window.last_progress) >= append_timeout(peer.id, cx);
        for peer in leader.peers.iter_mut().filter(is_overdue) {
            peer.window.become_probe(now);
        }
        let base = self.log.base();
        let peers_behind_base = leader.voters_where(|peer| peer.window.next_position < base).without(cx.config.me);
        self.send_snapshot_required(peers_behind_base, cx);
        self.replicate(cx);
    }

    pub(super) fn handle_heartbeat(
        &mut self,
        from: ReplicaId,
        term: Term,
        round: u64,
        commit_position: LogPosition,
        cx: &mut Context<Self>,
    ) {
        if !self.follow_leader(from, term, cx) {
            return;
        }
        self.learn_commit(commit_position, cx);
        // The response states that this replica knows no later term. That stays true if a restart loses the current term: any vote or
        // response in a later term would have waited for its record, so no later term can be lost.
        cx.send_after(Ticket(0), ReplicaSet::one(from), Message::HeartbeatResponse { term, round });
        self.fetch_snapshot(cx);
    }

    pub(super) fn handle_heartbeat_response(&mut self, from: ReplicaId, term: Term, round: u64, cx: &mut Context<Self>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if term != self.term || round > leader.reads.round {
            return;
        }
        let Some(peer) = leader.peer(from) else { return };
        peer.last_contact = cx.now;
        peer.heartbeat_round = peer.heartbeat_round.max(round);
        self.confirm_reads(cx);
    }

    /// The other voter with the longest matching log, which is the best source for a snapshot.
    pub(super) fn most_advanced_peer(leader: &Leader, me: ReplicaId) -> Option<ReplicaId> {
        leader
            .peers
            .iter()
            .filter(|peer| peer.id != me)
            .max_by_key(|peer| (peer.window.matched_length, peer.last_contact))
            .map(|peer| peer.id)
    }
}

/// Whether the terms never decrease and none is higher than the leader's.
fn has_valid_terms(term: Term, prev: LogPosition, entries: &[Entry]) -> bool {
    let last = entries.iter().try_fold(prev.term.max(Term(1)), |last, entry| (last <= entry.term).then_some(entry.term));
    last.is_some_and(|last| last <= term)
}

/// How long the leader waits for the response to an `Append`.
fn append_timeout(peer: ReplicaId, cx: &Context<Raft>) -> Duration {
    (cx.config.election / 4).max(cx.config.heartbeat * 2) + cx.link_delays.allowance_for(peer)
}
