//! `SendWindow` is the flow control with which a leader sends its [`EntryLog`] to one follower.

use super::entry_log::{EntryLog, LogEntry};
use concur_base::Time;
use std::collections::VecDeque;

/// The maximum number of in-flight messages with entries, per follower.
pub(crate) const IN_FLIGHT_MAX: usize = 64;

/// The entries that a voter has acknowledged, and those in flight to it.
#[derive(Debug, Clone, Hash)]
pub(crate) struct SendWindow {
    /// The length up to which its log durably matches the leader's. Never decreases within a term.
    pub(crate) matched_length: u64,
    /// The position of the next entry to send.
    pub(crate) next_position: u64,
    /// Whether the leader probes or streams.
    mode: ReplicationMode,
    /// When the voter last acknowledged new entries, or the leader began waiting for its next acknowledgement.
    pub(crate) last_progress: Time,
}

/// How the leader sends entries to a follower.
#[derive(Debug, Clone, Hash)]
enum ReplicationMode {
    /// One message at a time, until the follower accepts one.
    Probe { is_sent: bool },
    /// Pipelined. `in_flight` holds the resulting log length of each unacknowledged message.
    Stream { in_flight: VecDeque<u64> },
}

impl SendWindow {
    /// The window at the start of a term, when the leader assumes that the voter's log matches its own first `next_position` entries.
    pub(crate) fn new(next_position: u64, now: Time) -> Self {
        Self { matched_length: 0, next_position, mode: ReplicationMode::Probe { is_sent: false }, last_progress: now }
    }

    /// Pauses replication after the connection went down: in-flight messages are lost, and new ones wait for a reconnect.
    pub(crate) fn pause(&mut self, now: Time) {
        self.become_probe(now);
        self.mode = ReplicationMode::Probe { is_sent: true };
    }

    /// Returns to probing from the last acknowledged position.
    pub(crate) fn become_probe(&mut self, now: Time) {
        if !self.is_probing() {
            self.next_position = self.matched_length;
        }
        self.mode = ReplicationMode::Probe { is_sent: false };
        self.last_progress = now;
    }

    /// Whether the voter lacks retained entries, and another message is allowed.
    pub(crate) fn can_send(&self, log: &EntryLog<impl LogEntry>) -> bool {
        let is_window_open = match &self.mode {
            ReplicationMode::Probe { is_sent } => !is_sent,
            ReplicationMode::Stream { in_flight } => in_flight.len() < IN_FLIGHT_MAX,
        };
        is_window_open && self.next_position >= log.base() && self.next_position < log.length()
    }

    pub(crate) fn record_sent(&mut self, length: u64) {
        match &mut self.mode {
            ReplicationMode::Probe { is_sent } => *is_sent = true,
            ReplicationMode::Stream { in_flight } => {
                in_flight.push_back(length);
                self.next_position = length;
            }
        }
    }

    /// Whether a message is unacknowledged.
    pub(crate) fn has_in_flight(&self) -> bool {
        match &self.mode {
            ReplicationMode::Probe { is_sent } => *is_sent,
            ReplicationMode::Stream { in_flight } => !in_flight.is_empty(),
        }
    }

    pub(crate) fn record_ack(&mut self, length: u64, now: Time) {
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

    pub(crate) fn is_probing(&self) -> bool {
        matches!(self.mode, ReplicationMode::Probe { .. })
    }

    /// Probes from `position` after a rejection, but never below the acknowledged entries.
    pub(crate) fn retry_from(&mut self, position: u64) {
        self.next_position = position.max(self.matched_length);
        self.mode = ReplicationMode::Probe { is_sent: false };
    }
}
