//! What a leader knows about one voter, and which messages to it are unanswered.

use concur_core::{ReplicaId, Time};
use std::collections::VecDeque;
use std::time::Duration;

/// How many `Accept`s to one acceptor may be unanswered.
const IN_FLIGHT_MAX: usize = 64;

/// What a leader knows about one voter.
#[derive(Debug, Clone, Hash)]
pub(super) struct Progress {
    /// The voter.
    pub(super) id: ReplicaId,
    /// The first slot to send next, for the first time or again.
    pub(super) next: u64,
    /// The voter knows every decision below this slot.
    pub(super) decided: u64,
    /// When the leader last heard it.
    pub(super) heard: Time,
    /// The last round of heartbeats that it answered.
    pub(super) answered: u64,
    /// How many messages may be unanswered: one after a loss, then twice as many after each answer.
    window: usize,
    /// The unanswered messages.
    pub(super) in_flight: VecDeque<Flight>,
}

/// An unanswered message.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Flight {
    pub(super) first: u64,
    pub(super) end: u64,
    pub(super) since: Time,
}

impl Progress {
    /// The start of a ballot: the leader knows nothing about the voter and has to send everything.
    pub(super) fn new(id: ReplicaId, now: Time) -> Self {
        Self { id, next: 0, decided: 0, heard: now, answered: 0, window: IN_FLIGHT_MAX, in_flight: VecDeque::new() }
    }

    /// Unanswered messages may be lost: sends them again, one at a time at first.
    pub(super) fn probe(&mut self) {
        self.next = 0;
        self.window = 1;
        self.in_flight.clear();
    }

    pub(super) fn ready(&self) -> bool {
        self.in_flight.len() < self.window
    }

    /// The voter has answered for these slots.
    pub(super) fn answered(&mut self, first: u64, end: u64) {
        let before = self.in_flight.len();
        self.in_flight.retain(|flight| flight.first < first || flight.end > end);
        if self.in_flight.len() < before {
            self.window = (self.window * 2).min(IN_FLIGHT_MAX);
        }
    }

    pub(super) fn has_answered_below(&self, slot: u64) -> bool {
        self.next >= slot && self.in_flight.iter().all(|flight| flight.first >= slot)
    }

    pub(super) fn overdue(&self, now: Time, after: Duration) -> bool {
        self.in_flight.iter().any(|flight| now.since(flight.since) >= after)
    }
}
