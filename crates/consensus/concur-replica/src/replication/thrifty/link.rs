//! `Link` queues the protocol messages for one voter, and sends them as one envelope together with probes and echoes.

use super::round_trip::{PROBES_MAX, RoundTripEstimator};
use crate::context::Context;
use bytes::Bytes;
use concur_base::{Ticket, Time};
use concur_network::{Body, CoalescedMessages};
use std::collections::VecDeque;
use std::time::Duration;

/// A queue with this many messages is sent. Delayed messages occupy the protocol's window for that voter.
const MESSAGES_MAX: usize = 16;
/// The maximum size of the messages that share an envelope. A larger message is neither delayed nor coalesced.
const BYTES_MAX: usize = 64 << 10;

/// How soon a queued message must leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Priority {
    /// With the next message of a higher priority, or after [`Link::delay_max`].
    #[default]
    Delayed,
    /// In this step, as one of the [deferrable sends](crate::Output::deferrable_sends).
    Deferrable,
    /// In this step.
    Immediate,
}

/// The unsent messages for one voter, and the round trip to it.
#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) round_trip: RoundTripEstimator,
    messages: Vec<Bytes>,
    bytes: usize,
    /// The highest priority of anything queued.
    priority: Priority,
    /// When the oldest delayed message must leave.
    send_at: Option<Time>,
    /// Whether the next envelope carries a probe.
    has_probe: bool,
    /// The echo for the next envelope.
    echo: Option<u64>,
    /// The voter's probes, each with the record that must be durable before its echo. The record is known once the protocol has handled
    /// the messages that came with the probe.
    received_probes: VecDeque<(u64, Option<Ticket>)>,
}

impl Link {
    /// Whether a message may join the queued ones. Otherwise the caller sends those first.
    pub(super) fn has_room_for(&self, message: &Bytes) -> bool {
        self.messages.is_empty() || (self.messages.len() < MESSAGES_MAX && self.bytes + message.len() <= BYTES_MAX)
    }

    pub(super) fn push(&mut self, message: Bytes, priority: Priority, cx: &Context) {
        self.bytes += message.len();
        self.messages.push(message);
        self.priority = self.priority.max(if self.bytes > BYTES_MAX { Priority::Immediate } else { priority });
        self.send_at = self.send_at.or_else(|| Some(cx.now + self.delay_max(cx)));
    }

    /// The longest delay of a message: a heartbeat interval. It is shorter for a voter so distant that the response would arrive after a
    /// leader's retransmission timeout.
    fn delay_max(&self, cx: &Context) -> Duration {
        let config = &cx.settings.config;
        let retransmission_timeout = (config.election / 4).max(config.heartbeat * 2);
        let round_trip = self.round_trip.estimate().unwrap_or_default();
        config.heartbeat.min(retransmission_timeout.saturating_sub(round_trip + round_trip / 4))
    }

    /// Makes the queued messages leave in this step.
    pub(super) fn expedite(&mut self) {
        if !self.messages.is_empty() {
            self.priority = Priority::Immediate;
        }
    }

    /// Attaches a probe to the next envelope, unless one was sent in the last heartbeat interval.
    pub(super) fn probe_if_due(&mut self, cx: &Context) {
        self.has_probe |= self.round_trip.is_probe_due(cx.now, cx.settings.config.heartbeat);
    }

    /// Sends a probe and the queued messages in this step.
    pub(super) fn probe_now(&mut self) {
        (self.has_probe, self.priority) = (true, Priority::Immediate);
    }

    /// Handles the voter's probe. If too many wait for this replica's disk, it is dropped.
    pub(super) fn handle_probe(&mut self, probe: u64) {
        if self.received_probes.len() < PROBES_MAX {
            self.received_probes.push_back((probe, None));
        }
    }

    /// Queues the echo of the latest probe whose records are durable.
    pub(super) fn answer_probes(&mut self, persisted_ticket: Ticket, durable_ticket: Ticket) {
        self.received_probes.retain_mut(|(probe, ticket)| {
            let is_durable = *ticket.get_or_insert(persisted_ticket) <= durable_ticket;
            if is_durable {
                (self.echo, self.priority) = (Some(*probe), Priority::Immediate);
            }
            !is_durable
        });
    }

    pub(super) fn awaited_ticket(&self) -> Option<Ticket> {
        self.received_probes.iter().filter_map(|(_, ticket)| *ticket).max()
    }

    pub(super) fn send_at(&self) -> Option<Time> {
        self.send_at
    }

    /// Empties the queue if it is due. Returns the body of its envelope, and whether the driver may defer that.
    pub(super) fn take_due(&mut self, now: Time) -> Option<(Body, bool)> {
        if self.priority == Priority::Delayed && self.send_at.is_none_or(|at| at > now) {
            return None;
        }
        let probe = std::mem::take(&mut self.has_probe).then(|| self.round_trip.start_probe(now));
        let is_deferrable = std::mem::take(&mut self.priority) == Priority::Deferrable && probe.is_none();
        (self.bytes, self.send_at) = (0, None);
        let body = match (self.messages.len(), probe, self.echo.take()) {
            (1, None, None) => Body::Protocol(self.messages.remove(0)),
            (_, probe, echo) => Body::Coalesced(CoalescedMessages { messages: std::mem::take(&mut self.messages), probe, echo }),
        };
        Some((body, is_deferrable))
    }

    /// Keeps only the measured round trip, because probes are answered only within their epoch.
    pub(super) fn leave_epoch(&mut self) {
        self.round_trip.cancel_probes();
        *self = Self { round_trip: std::mem::take(&mut self.round_trip), ..Self::default() };
    }
}
