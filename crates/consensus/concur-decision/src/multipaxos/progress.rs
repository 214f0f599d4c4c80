//! The leader's replication progress for one voter, including its in-flight messages. Acceptors acknowledge slots in any
//! order, so a window over a prefix would not fit.

use crate::slots::IN_FLIGHT_MAX;
use concur_base::{ReplicaId, Time};
use std::collections::VecDeque;
use std::time::Duration;

/// The leader's view of one voter.
#[derive(Debug, Clone, Hash)]
pub(super) struct Progress {
    /// The voter.
    pub(super) id: ReplicaId,
    /// The next slot to send or resend.
    pub(super) next_slot: u64,
    /// The voter knows every decision below this slot.
    pub(super) decided_below: u64,
    /// The time of the voter's last response.
    pub(super) last_contact: Time,
    /// The last heartbeat round that the voter acknowledged.
    pub(super) heartbeat_round: u64,
    /// The limit on in-flight messages: one after a loss, doubling with each response.
    window: usize,
    /// The unacknowledged messages, oldest first.
    pub(super) in_flight: VecDeque<InflightAccept>,
}

/// An unacknowledged `Accept`.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct InflightAccept {
    pub(super) first: u64,
    pub(super) end: u64,
    pub(super) sent_at: Time,
}

impl Progress {
    /// The progress at the start of a ballot, when nothing is known about the voter and everything must be sent.
    pub(super) fn new(id: ReplicaId, now: Time) -> Self {
        Self {
            id,
            next_slot: 0,
            decided_below: 0,
            last_contact: now,
            heartbeat_round: 0,
            window: IN_FLIGHT_MAX,
            in_flight: VecDeque::new(),
        }
    }

    /// Assumes that the in-flight messages are lost, and resends them, initially one at a time.
    pub(super) fn become_probe(&mut self) {
        self.next_slot = 0;
        self.window = 1;
        self.in_flight.clear();
    }

    pub(super) fn can_send(&self) -> bool {
        self.in_flight.len() < self.window
    }

    /// Records that the voter has acknowledged these slots.
    pub(super) fn record_accepted(&mut self, first: u64, end: u64) {
        let old_in_flight_count = self.in_flight.len();
        self.in_flight.retain(|accept| accept.first < first || accept.end > end);
        if self.in_flight.len() < old_in_flight_count {
            self.window = (self.window * 2).min(IN_FLIGHT_MAX);
        }
    }

    pub(super) fn has_acknowledged_below(&self, slot: u64) -> bool {
        self.next_slot >= slot && self.in_flight.iter().all(|accept| accept.first >= slot)
    }

    pub(super) fn is_overdue(&self, now: Time, timeout: Duration) -> bool {
        self.in_flight.iter().any(|accept| now.since(accept.sent_at) >= timeout)
    }
}
