//! The leader's synchronization state, replication progress and flow control for one voter.

use super::history::History;
use super::messages::Zxid;
use crate::slots::SendWindow;
use concur_base::{ReplicaId, Time};

/// The leader's view of one voter.
#[derive(Debug, Clone, Hash)]
pub(super) struct Progress {
    /// The voter.
    pub(super) id: ReplicaId,
    pub(super) window: SendWindow,
    history: ReportedHistory,
    new_leader: NewLeaderState,
    /// The time of the voter's last response.
    pub(super) last_contact: Time,
    /// The last heartbeat round that the voter acknowledged.
    pub(super) heartbeat_round: u64,
}

/// How a follower's history relates to the leader's.
#[derive(Debug, Clone, Hash)]
enum ReportedHistory {
    /// The follower has not reported its history.
    Unknown,
    /// The leader's history does not contain the follower's last zxid, so the follower needs `Trunc` or `Snap`.
    Diverged { last_zxid: Zxid },
    /// The follower's history is a prefix of the leader's, and stays one.
    Prefix,
}

/// How far the exchange of `NewLeader` with a voter has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum NewLeaderState {
    Unsent,
    Sent,
    Acknowledged,
}

impl Progress {
    /// The progress at the start of an epoch.
    pub(super) fn new(id: ReplicaId, now: Time) -> Self {
        Self {
            id,
            window: SendWindow::new(0, now),
            history: ReportedHistory::Unknown,
            new_leader: NewLeaderState::Unsent,
            last_contact: now,
            heartbeat_round: 0,
        }
    }

    /// Whether the voter has durably adopted the leader's epoch.
    pub(super) fn is_synchronized(&self) -> bool {
        self.new_leader == NewLeaderState::Acknowledged
    }

    /// Whether the voter counts towards committing the first `length` entries. Holding them is not enough: until the voter adopts the
    /// epoch, a history without them can outrank its own.
    pub(super) fn has_acknowledged(&self, length: u64) -> bool {
        self.is_synchronized() && self.window.matched_length >= length
    }

    /// Whether the voter's history is known to be a prefix of the leader's.
    pub(super) fn is_prefix(&self) -> bool {
        matches!(self.history, ReportedHistory::Prefix)
    }

    /// The voter's last zxid, if the leader's history does not contain it.
    pub(super) fn diverged_zxid(&self) -> Option<Zxid> {
        if let ReportedHistory::Diverged { last_zxid } = self.history { Some(last_zxid) } else { None }
    }

    /// Records a last zxid that the leader's history does not contain. Returns false if the report is stale or repeated.
    pub(super) fn record_divergence(&mut self, last_zxid: Zxid) -> bool {
        let is_new = !self.is_prefix() && self.diverged_zxid() != Some(last_zxid);
        if is_new {
            self.history = ReportedHistory::Diverged { last_zxid };
        }
        is_new
    }

    /// Pauses replication after the connection went down: in-flight messages are lost, and new ones wait for a reconnect.
    pub(super) fn pause(&mut self, now: Time) {
        if self.is_prefix() {
            self.window.pause(now);
            self.forget_new_leader();
        }
    }

    /// Returns to probing from the last acknowledged position.
    pub(super) fn become_probe(&mut self, now: Time) {
        if self.is_prefix() {
            self.window.become_probe(now);
            self.forget_new_leader();
        }
    }

    /// Whether the voter lacks retained entries, and flow control allows another message.
    pub(super) fn can_send(&self, history: &History) -> bool {
        self.is_prefix() && self.window.can_send(history)
    }

    pub(super) fn record_sent(&mut self, length: u64, now: Time) {
        self.begin_waiting(now);
        self.window.record_sent(length);
    }

    /// Whether `NewLeader` is due, because the whole initial history is held by the voter or in flight.
    pub(super) fn needs_new_leader(&self, initial_length: u64) -> bool {
        self.new_leader == NewLeaderState::Unsent && self.is_prefix() && self.window.next_position >= initial_length
    }

    pub(super) fn record_new_leader_sent(&mut self, now: Time) {
        self.begin_waiting(now);
        self.new_leader = NewLeaderState::Sent;
    }

    pub(super) fn record_synchronized(&mut self) {
        self.new_leader = NewLeaderState::Acknowledged;
    }

    /// Whether a `Diff`, `NewLeader` or `Proposal` is unacknowledged.
    pub(super) fn has_in_flight(&self) -> bool {
        self.window.has_in_flight() || self.new_leader == NewLeaderState::Sent
    }

    /// Records that the voter's durable history is the leader's first `length` entries.
    pub(super) fn record_match(&mut self, length: u64, now: Time) {
        self.history = ReportedHistory::Prefix;
        self.window.record_ack(length, now);
    }

    /// Records that a message continued `prev_length` entries while the voter had only `length`, and retries from there. A stale report
    /// leaves the position unchanged.
    pub(super) fn record_gap(&mut self, prev_length: u64, length: u64) {
        let SendWindow { next_position, matched_length, .. } = self.window;
        let is_current = if self.window.is_probing() { prev_length == next_position } else { prev_length <= next_position };
        if self.is_prefix() && is_current && prev_length > matched_length.max(length) {
            self.window.retry_from(length);
        }
        // The rejected message may have been `NewLeader`, even if the gap has closed since.
        self.forget_new_leader();
    }

    fn forget_new_leader(&mut self) {
        if self.new_leader == NewLeaderState::Sent {
            self.new_leader = NewLeaderState::Unsent;
        }
    }

    fn begin_waiting(&mut self, now: Time) {
        if !self.has_in_flight() {
            self.window.last_progress = now;
        }
    }
}
