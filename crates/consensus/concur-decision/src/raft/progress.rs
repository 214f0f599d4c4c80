//! The leader's replication progress and flow control for one voter.

use crate::slots::SendWindow;
use concur_base::{ReplicaId, Time};

/// The leader's view of one voter.
#[derive(Debug, Clone, Hash)]
pub(super) struct Progress {
    /// The voter.
    pub(super) id: ReplicaId,
    pub(super) window: SendWindow,
    /// The time of the voter's last response.
    pub(super) last_contact: Time,
    /// The last heartbeat round that the voter acknowledged.
    pub(super) heartbeat_round: u64,
}

impl Progress {
    /// The progress at the start of a term, when the leader assumes that the voter's log matches its own first `next_position` entries.
    pub(super) fn new_probing(id: ReplicaId, next_position: u64, now: Time) -> Self {
        Self { id, window: SendWindow::new(next_position, now), last_contact: now, heartbeat_round: 0 }
    }

    pub(super) fn record_sent(&mut self, length: u64, now: Time) {
        if !self.window.has_in_flight() {
            self.window.last_progress = now;
        }
        self.window.record_sent(length);
    }

    /// Handles the rejection of the prefix of length `prev_length` by retrying from `hint`, at least one entry earlier. Returns false if
    /// the rejection is stale.
    pub(super) fn record_rejection(&mut self, prev_length: u64, hint: u64) -> bool {
        let is_current = !self.window.is_probing() || prev_length == self.window.next_position;
        if prev_length <= self.window.matched_length || !is_current {
            return false;
        }
        self.window.retry_from(hint.min(prev_length - 1));
        true
    }
}
