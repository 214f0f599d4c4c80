//! The leader's replication progress and flow control for one voter.

use super::log::Log;
use concur_core::{ReplicaId, Time};
use std::collections::VecDeque;

/// The maximum number of in-flight `Append`s per follower.
const IN_FLIGHT_MAX: usize = 64;

/// The leader's view of one voter.
#[derive(Debug, Clone, Hash)]
pub(super) struct Progress {
    /// The voter.
    pub(super) id: ReplicaId,
    /// The length up to which its log durably matches the leader's. Never decreases within a term.
    pub(super) matched_length: u64,
    /// The position of the next entry to send.
    pub(super) next_position: u64,
    /// Whether the leader probes or streams.
    mode: ReplicationMode,
    /// The time of the voter's last response.
    pub(super) last_contact: Time,
    /// When the voter last acknowledged new entries, or the leader began waiting for its next acknowledgement.
    pub(super) last_progress: Time,
    /// The last heartbeat round that the voter acknowledged.
    pub(super) heartbeat_round: u64,
}

/// How the leader sends entries to a follower.
#[derive(Debug, Clone, Hash)]
enum ReplicationMode {
    /// One `Append` at a time, until the follower accepts one.
    Probe { is_sent: bool },
    /// Pipelined. `in_flight` holds the resulting log length of each unacknowledged `Append`.
    Stream { in_flight: VecDeque<u64> },
}

impl Progress {
    /// The progress at the start of a term, when the leader assumes that the voter's log matches its own first `next_position` entries.
    pub(super) fn new_probing(id: ReplicaId, next_position: u64, now: Time) -> Self {
        Self {
            id,
            matched_length: 0,
            next_position,
            mode: ReplicationMode::Probe { is_sent: false },
            last_contact: now,
            last_progress: now,
            heartbeat_round: 0,
        }
    }

    /// Pauses replication after the connection went down: in-flight messages are lost, and new ones wait for a reconnect.
    pub(super) fn pause(&mut self, now: Time) {
        self.become_probe(now);
        self.mode = ReplicationMode::Probe { is_sent: true };
    }

    /// Returns to probing from the last acknowledged position.
    pub(super) fn become_probe(&mut self, now: Time) {
        if matches!(self.mode, ReplicationMode::Stream { .. }) {
            self.next_position = self.matched_length;
        }
        self.mode = ReplicationMode::Probe { is_sent: false };
        self.last_progress = now;
    }

    pub(super) fn can_send(&self, log: &Log) -> bool {
        let is_window_open = match &self.mode {
            ReplicationMode::Probe { is_sent } => !is_sent,
            ReplicationMode::Stream { in_flight } => in_flight.len() < IN_FLIGHT_MAX,
        };
        is_window_open && self.next_position >= log.base() && self.next_position < log.length()
    }

    pub(super) fn record_sent(&mut self, length: u64, now: Time) {
        if !self.has_in_flight() {
            self.last_progress = now;
        }
        match &mut self.mode {
            ReplicationMode::Probe { is_sent } => *is_sent = true,
            ReplicationMode::Stream { in_flight } => {
                in_flight.push_back(length);
                self.next_position = length;
            }
        }
    }

    /// Whether an `Append` is unacknowledged.
    pub(super) fn has_in_flight(&self) -> bool {
        match &self.mode {
            ReplicationMode::Probe { is_sent } => *is_sent,
            ReplicationMode::Stream { in_flight } => !in_flight.is_empty(),
        }
    }

    pub(super) fn record_ack(&mut self, length: u64, now: Time) {
        if length > self.matched_length {
            self.matched_length = length;
            self.last_progress = now;
        }
        let matched_length = self.matched_length;
        match &mut self.mode {
            ReplicationMode::Probe { .. } if length >= self.next_position => {
                self.mode = ReplicationMode::Stream { in_flight: VecDeque::new() }
            }
            ReplicationMode::Probe { .. } => return,
            ReplicationMode::Stream { in_flight } => {
                while in_flight.front().is_some_and(|&end| end <= matched_length) {
                    in_flight.pop_front();
                }
            }
        }
        self.next_position = self.next_position.max(matched_length);
    }

    /// Handles the rejection of the prefix of length `prev_length` by retrying from `hint`, at least one entry earlier. Returns false if
    /// the rejection is stale.
    pub(super) fn record_rejection(&mut self, prev_length: u64, hint: u64) -> bool {
        let is_current = match self.mode {
            ReplicationMode::Probe { .. } => prev_length == self.next_position,
            ReplicationMode::Stream { .. } => true,
        };
        if prev_length <= self.matched_length || !is_current {
            return false;
        }
        self.next_position = hint.min(prev_length - 1).max(self.matched_length);
        self.mode = ReplicationMode::Probe { is_sent: false };
        true
    }
}
