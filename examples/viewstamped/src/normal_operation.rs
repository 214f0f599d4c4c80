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
    pub(super) acknowledged: Option<u64>,
    /// The position of the next entry to send.
    pub(super) next: u64,
    /// The time of its last response.
    pub(super) last_contact: Time,
    /// When it last acknowledged new entries, or was first sent entries that it has not acknowledged.
    pub(crate) last_progress: Time,
}

impl Peer {
    /// Whether a log of this length has entries for the peer, and its window has room.
    fn can_send(&self, length: u64) -> bool {
        self.acknowledged.is_some_and(|acknowledged| self.next < length && self.next < acknowledged.saturating_add(IN_FLIGHT_MAX))
    }

    /// Rewinds to the last acknowledgement, so that the primary resends what follows.
    fn rewind(&mut self, now: Time) {
        self.next = self.acknowledged.unwrap_or(self.next);
        self.last_progress = now;
    }
}

impl Viewstamped {
    /// Proposes a batch or reconfiguration entry, or rejects it with a redirect to the primary. An uncommitted value that is already in the
    /// log is not appended again; the replica detects a value that it has applied before.
    pub(super) fn submit(&mut self, value: Value, cx: &mut Context<Self>) {
        let Some(id) = value.id() else { return };
        let undecided = self.log.length() - self.committed;
        let refusal = match &mut self.role {
            Role::Primary(primary) if primary.proposed.contains(&id) => return,
            Role::Primary(_) if undecided >= proposals_max(cx) => Refusal::Busy,
            Role::Primary(primary) => {
                primary.proposed.insert(id);
                return self.append(value, cx);
            }
            Role::Backup => Refusal::Redirect(self.primary),
            Role::Waiting(_) => Refusal::Redirect(None),
        };
        cx.refuse(id, refusal);
    }

    /// Appends a value at the next position and replicates it.
    fn append(&mut self, value: Value, cx: &mut Context<Self>) {
        let entry = Entry { view: self.view, value: Arc::new(value) };
        cx.persist(Record::Append { at: self.log.length(), entries: vec![entry.clone()] });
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
        let Self { log, role: Role::Primary(primary), view, view_ticket, committed, .. } = self else { return };
        let (me, now, length) = (cx.config.me, cx.now, log.length());
        let ready = |peer: &Peer| peer.id != me && peer.can_send(length) && peer.next >= log.base();
        while let Some(at) = primary.peers.iter().find(|peer| ready(peer)).map(|peer| peer.next) {
            let to = primary.voters_where(|peer| ready(peer) && peer.next == at);
            let entries = log.entries_from(at, cx.config.message_bytes_max);
            for peer in primary.peers.iter_mut().filter(|peer| to.contains(peer.id)) {
                if peer.acknowledged == Some(at) {
                    peer.last_progress = now;
                }
                peer.next = at + entries.len() as u64;
            }
            // The entries need not be durable locally, because the primary's own copy counts only once it is. If a restart loses them, this
            // replica no longer leads the view.
            cx.send_after(*view_ticket, to, Message::Prepare { view: *view, at, entries, committed: *committed });
        }
    }

    /// Handles the primary's entries. Skips those already in the log, and buffers those that arrive out of order until the gap is filled.
    pub(super) fn handle_prepare(&mut self, at: u64, entries: Vec<Entry>, committed: u64, cx: &mut Context<Self>) {
        if let Role::Backup = self.role {
            let length = self.log.length();
            let window = length..length.saturating_add(IN_FLIGHT_MAX);
            let positioned = (at..=u64::MAX).zip(entries).filter(|(position, _)| window.contains(position));
            self.out_of_order.extend(positioned);
            self.append_buffered(cx);
        }
        self.handle_commit(committed, cx);
    }

    /// Appends the buffered entries that extend the log.
    fn append_buffered(&mut self, cx: &mut Context<Self>) {
        let at = self.log.length();
        let mut fresh = Vec::new();
        while let Some(entry) = self.out_of_order.remove(&(at + fresh.len() as u64)) {
            fresh.push(entry);
        }
        if !fresh.is_empty() && self.can_follow(self.log.end().view, &fresh) {
            cx.persist(Record::Append { at, entries: fresh.clone() });
            fresh.into_iter().for_each(|entry| self.log.push(entry));
        }
        self.out_of_order = self.out_of_order.split_off(&self.log.length());
    }

    /// Whether these entries may follow an entry of view `last`: views never decrease along a log, and none is later than the current view.
    pub(super) fn can_follow(&self, last: View, entries: &[Entry]) -> bool {
        let mut last = last;
        entries.iter().all(|entry| {
            let fits = entry.view >= last && entry.view <= self.view && entry.view > View(0);
            last = entry.view;
            fits
        })
    }

    /// Handles the primary's heartbeat. A backup acknowledges its log; a replica that has not joined the view joins it.
    pub(super) fn handle_commit(&mut self, committed: u64, cx: &mut Context<Self>) {
        let Some(primary) = self.primary else { return };
        if let Role::Primary(_) = self.role {
            return;
        }
        self.last_contact = cx.now;
        self.down = false;
        self.view_requests.clear();
        match &self.role {
            Role::Backup => {
                self.send_prepare_ok(primary, cx);
                self.commit_to(committed.min(self.log.length()), cx);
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
        let started = primary.start_length;
        let Some(peer) = primary.peer(from) else { return };
        if length > end || length < started {
            return;
        }
        peer.last_contact = cx.now;
        match peer.acknowledged {
            Some(before) if before >= length => {}
            before => {
                peer.acknowledged = Some(length);
                peer.last_progress = cx.now;
                peer.next = if before.is_some() { peer.next.max(length) } else { length };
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
            Role::Waiting(_) => self.retransmit_view_change(cx),
            Role::Backup => {}
        }
    }

    fn tick_primary(&mut self, cx: &mut Context<Self>) {
        self.send_prepare_ok(cx.config.me, cx);
        let base = self.log.base();
        let Role::Primary(primary) = &mut self.role else { return };
        let (now, timeout) = (cx.now, ack_timeout(cx));
        let has_in_flight = |peer: &Peer| peer.acknowledged.is_some_and(|acknowledged| acknowledged < peer.next);
        for peer in primary.peers.iter_mut().filter(|peer| has_in_flight(peer) && now.since(peer.last_progress) >= timeout) {
            peer.rewind(now);
        }
        let absent = primary.voters_where(|peer| peer.acknowledged.is_none()).without(cx.config.me);
        let behind = primary.voters_where(|peer| peer.acknowledged.is_some() && peer.next < base).without(cx.config.me);
        // These messages report only state that is durable locally or at a quorum, so no restart can contradict them.
        cx.send_after(self.view_ticket, cx.config.others(), Message::Commit { view: self.view, committed: self.committed });
        cx.send_after(self.view_ticket, absent, Message::StartView { view: self.view });
        cx.send_after(self.view_ticket, behind, Message::SnapshotRequired { view: self.view, base });
        self.fetch_snapshot(cx);
        self.replicate(cx);
    }

    /// Check-quorum: whether the primary has recently heard from a quorum and its own disk is keeping up. (Its own acknowledgement waits
    /// until the entries are durable, so a missing one means a stalled disk.)
    fn check_quorum(&self, cx: &Context<Self>) -> bool {
        let Role::Primary(primary) = &self.role else { return false };
        let active = primary.voters_where(|peer| cx.now.since(peer.last_contact) < cx.config.election);
        cx.config.quorums.is_quorum(Phase::Accept, active) && active.contains(cx.config.me)
    }

    /// Resends in-flight entries, which were lost, after a peer reconnects.
    pub(super) fn handle_peer_up(&mut self, id: ReplicaId, cx: &mut Context<Self>) {
        self.down &= self.primary != Some(id);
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
