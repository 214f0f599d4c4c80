//! Normal operation (§4.1): the primary orders proposals, and backups append and acknowledge them.
//!
//! The primary streams new entries to every backup that has caught up, with a bounded number in flight. If they time out, it resends from
//! the last acknowledgement. A message does not identify the preceding entry: within a view a position is enough.

use super::{Entry, Message, Record, Role, STEPPED_DOWN, Timer, View, Viewstamped};
use concur_core::{Context, Phase, REPLICAS_MAX, Refusal, ReplicaId, ReplicaSet, Time, Value};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of unacknowledged entries in flight to one backup.
const IN_FLIGHT_MAX: u64 = 256;

/// The primary's view of one voter.
#[derive(Debug, Clone, Hash)]
pub(super) struct Peer {
    pub(super) id: ReplicaId,
    /// The length up to which its log durably matches the primary's; `None` until it joins the view.
    pub(super) acknowledged_length: Option<u64>,
    /// The position of the next entry to send.
    pub(super) next_position: u64,
    /// The time of its last response.
    pub(super) last_contact: Time,
    /// When it last acknowledged new entries, or was first sent entries that it has not acknowledged.
    pub(crate) last_progress: Time,
}

impl Peer {
    /// Whether a log of this length has entries for the peer, and its window is not full.
    fn can_send(&self, length: u64) -> bool {
        self.acknowledged_length.is_some_and(|acknowledged_length| {
            self.next_position < length && self.next_position < acknowledged_length.saturating_add(IN_FLIGHT_MAX)
        })
    }

    /// Rewinds to the last acknowledgement, so that the primary resends what follows.
    fn rewind(&mut self, now: Time) {
        self.next_position = self.acknowledged_length.unwrap_or(self.next_position);
        self.last_progress = now;
    }
}

impl Viewstamped {
    /// Proposes a batch or reconfiguration entry, or rejects it with a redirect to the primary. An uncommitted value that is already in the
    /// log is not appended again; the replica detects a value that it has applied before.
    pub(super) fn submit(&mut self, value: Value, cx: &mut Context<Self>) {
        let Some(id) = value.id() else { return };
        let uncommitted_count = self.log.length() - self.commit_number;
        let rejection = match &mut self.role {
            Role::Primary(primary) if primary.proposed_ids.contains(&id) => return,
            Role::Primary(_) if uncommitted_count >= proposals_max(cx) => Refusal::Busy,
            Role::Primary(primary) => {
                primary.proposed_ids.insert(id);
                return self.append(value, cx);
            }
            Role::Backup => Refusal::Redirect(self.primary),
            Role::ViewChange(_) => Refusal::Redirect(None),
        };
        cx.refuse(id, rejection);
    }

    /// Appends a value at the next position and replicates it.
    fn append(&mut self, value: Value, cx: &mut Context<Self>) {
        let entry = Entry { view: self.view, value: Arc::new(value) };
        cx.persist(Record::Append { first_position: self.log.length(), entries: vec![entry.clone()] });
        self.log.push(entry);
        self.send_prepare_ok(cx.config.me, cx);
        self.replicate(cx);
    }

    /// Acknowledges the length of this log. The message waits until the log is durable, even if it goes to this replica itself.
    pub(super) fn send_prepare_ok(&self, to: ReplicaId, cx: &mut Context<Self>) {
        cx.send(ReplicaSet::one(to), Message::PrepareOk { view: self.view, length: self.log.length() });
    }

    /// Sends each backup as many entries as its window allows. Backups that need the same entries share one message.
    pub(super) fn replicate(&mut self, cx: &mut Context<Self>) {
        let Self { log, role: Role::Primary(primary), view, view_ticket, commit_number, .. } = self else { return };
        let (me, now, length) = (cx.config.me, cx.now, log.length());
        let is_ready = |peer: &Peer| peer.id != me && peer.can_send(length) && peer.next_position >= log.base();
        while let Some(first_position) = primary.peers.iter().find(|peer| is_ready(peer)).map(|peer| peer.next_position) {
            let to = primary.voters_where(|peer| is_ready(peer) && peer.next_position == first_position);
            let entries = log.entries_from(first_position, cx.config.message_bytes_max);
            for peer in primary.peers.iter_mut().filter(|peer| to.contains(peer.id)) {
                if peer.acknowledged_length == Some(first_position) {
                    peer.last_progress = now;
                }
                peer.next_position = first_position + entries.len() as u64;
            }
            // The entries need not be durable locally, because the primary's own copy counts only once it is. If a restart loses them, this
            // replica no longer leads the view.
            cx.send_after(*view_ticket, to, Message::Prepare { view: *view, first_position, entries, commit_number: *commit_number });
        }
    }

    /// Handles the primary's entries. Skips those already in the log, and buffers those that arrive out of order until the gap is filled.
    pub(super) fn handle_prepare(&mut self, first_position: u64, entries: Vec<Entry>, commit_number: u64, cx: &mut Context<Self>) {
        if let Role::Backup = self.role {
            let length = self.log.length();
            let window = length..length.saturating_add(IN_FLIGHT_MAX);
            let positioned_entries = (first_position..=u64::MAX).zip(entries).filter(|(position, _)| window.contains(position));
            self.out_of_order_entries.extend(positioned_entries);
            self.append_buffered_entries(cx);
        }
        self.handle_commit(commit_number, cx);
    }

    /// Appends the buffered entries that extend the log.
    fn append_buffered_entries(&mut self, cx: &mut Context<Self>) {
        let first_position = self.log.length();
        let mut new_entries = Vec::new();
        while let Some(entry) = self.out_of_order_entries.remove(&(first_position + new_entries.len() as u64)) {
            new_entries.push(entry);
        }
        if !new_entries.is_empty() && self.can_follow(self.log.end().view, &new_entries) {
            cx.persist(Record::Append { first_position, entries: new_entries.clone() });
            new_entries.into_iter().for_each(|entry| self.log.push(entry));
        }
        self.out_of_order_entries = self.out_of_order_entries.split_off(&self.log.length());
    }

    /// Whether these entries may follow an entry of view `last`: views never decrease along a log, and none is later than the current view.
    pub(super) fn can_follow(&self, last: View, entries: &[Entry]) -> bool {
        let mut last = last;
        entries.iter().all(|entry| {
            let is_in_order = entry.view >= last && entry.view <= self.view && entry.view > View(0);
            last = entry.view;
            is_in_order
        })
    }

    /// Handles the primary's heartbeat. A backup acknowledges its log; a replica that has not joined the view joins it.
    pub(super) fn handle_commit(&mut self, commit_number: u64, cx: &mut Context<Self>) {
        let Some(primary) = self.primary else { return };
        if let Role::Primary(_) = self.role {
            return;
        }
        self.last_contact = cx.now;
        self.is_primary_down = false;
        self.view_requests.clear();
        match &self.role {
            Role::Backup => {
                self.send_prepare_ok(primary, cx);
                self.commit_to(commit_number.min(self.log.length()), cx);
            }
            _ if primary != cx.config.me => self.join_view(primary, cx),
            _ => {}
        }
        self.fetch_snapshot(cx);
    }

    /// A voter, possibly this replica, acknowledges `length` entries of the view's log.
    pub(super) fn handle_prepare_ok(&mut self, from: ReplicaId, length: u64, cx: &mut Context<Self>) {
        let end = self.log.length();
        let Role::Primary(primary) = &mut self.role else { return };
        let start_length = primary.start_length;
        let Some(peer) = primary.peer(from) else { return };
        if length > end || length < start_length {
            return;
        }
        peer.last_contact = cx.now;
        match peer.acknowledged_length {
            Some(previous_length) if previous_length >= length => {}
            previous_length => {
                peer.acknowledged_length = Some(length);
                peer.last_progress = cx.now;
                peer.next_position = if previous_length.is_some() { peer.next_position.max(length) } else { length };
            }
        }
        self.advance_commit(cx);
        self.replicate(cx);
    }

    /// Sends the primary's heartbeat and retransmits unanswered requests.
    pub(super) fn tick_heartbeat(&mut self, cx: &mut Context<Self>) {
        cx.arm(Timer::Heartbeat, cx.config.heartbeat);
        self.retry_reads(cx);
        self.send_start_view_change(cx);
        match &self.role {
            Role::Primary(_) if !self.check_quorum(cx) => {
                cx.note(STEPPED_DOWN, None);
                self.promise_view(self.view.next(), cx);
            }
            Role::Primary(_) => self.tick_primary(cx),
            Role::ViewChange(_) => self.retransmit_view_change(cx),
            Role::Backup => {}
        }
    }

    fn tick_primary(&mut self, cx: &mut Context<Self>) {
        self.send_prepare_ok(cx.config.me, cx);
        let base = self.log.base();
        let Role::Primary(primary) = &mut self.role else { return };
        let (now, timeout) = (cx.now, ack_timeout(cx));
        let has_in_flight =
            |peer: &Peer| peer.acknowledged_length.is_some_and(|acknowledged_length| acknowledged_length < peer.next_position);
        for peer in primary.peers.iter_mut().filter(|peer| has_in_flight(peer) && now.since(peer.last_progress) >= timeout) {
            peer.rewind(now);
        }
        let unjoined_peers = primary.voters_where(|peer| peer.acknowledged_length.is_none()).without(cx.config.me);
        let peers_behind_base =
            primary.voters_where(|peer| peer.acknowledged_length.is_some() && peer.next_position < base).without(cx.config.me);
        // These messages report only state that is durable locally or at a quorum, so no restart can contradict them.
        cx.send_after(self.view_ticket, cx.config.others(), Message::Commit { view: self.view, commit_number: self.commit_number });
        cx.send_after(self.view_ticket, unjoined_peers, Message::StartView { view: self.view });
        cx.send_after(self.view_ticket, peers_behind_base, Message::SnapshotRequired { view: self.view, base });
        self.fetch_snapshot(cx);
        self.replicate(cx);
    }

    /// Check-quorum: whether the primary has recently heard from a quorum and its own disk is keeping up. (Its own acknowledgement waits
    /// until the entries are durable, so a missing one means a stalled disk.)
    fn check_quorum(&self, cx: &Context<Self>) -> bool {
        let Role::Primary(primary) = &self.role else { return false };
        let active_voters = primary.voters_where(|peer| cx.now.since(peer.last_contact) < cx.config.election);
        cx.config.quorums.is_quorum(Phase::Accept, active_voters) && active_voters.contains(cx.config.me)
    }

    /// Resends in-flight entries, which were lost, after a peer reconnects.
    pub(super) fn handle_peer_up(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        self.is_primary_down &= self.primary != Some(id);
        if let Role::Primary(primary) = &mut self.role
            && let Some(peer) = primary.peer(id)
        {
            peer.rewind(cx.now);
        }
        self.replicate(cx);
    }
}

/// `window_max` is a per-proposer limit, and every member may forward its proposals.
fn proposals_max(cx: &Context<Viewstamped>) -> u64 {
    (cx.config.window_max.max(1) * REPLICAS_MAX) as u64
}

/// How long the primary waits for an acknowledgement.
fn ack_timeout(cx: &Context<Viewstamped>) -> Duration {
    (cx.config.election / 4).max(cx.config.heartbeat * 2)
}
