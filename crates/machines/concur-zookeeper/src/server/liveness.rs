//! Session renewals, the send gate and timeouts.
//!
//! A client trusts its session until it has heard nothing for two thirds of the timeout. A member that is cut off must therefore fall
//! silent in time. The *send gate* is open only for a third of the timeout after the member **proposed** a renewal that is now committed.
//! The session lives a whole timeout from that moment, so the client gives up before the others can expire it.
//!
//! Only requests cause renewals. A busy connection is renewed after a sixth of the timeout, which leaves another sixth for the commit
//! before its gate closes. An idle one is renewed once for each ping.

use concur_base::Time;
use std::time::Duration;

pub(super) const NEVER: Time = Time(u64::MAX);

#[derive(Default)]
pub(super) struct Liveness {
    pub(super) timeout_ms: u32,
    pub(super) last_request_at: Time,
    /// The time at which the latest committed renewal was proposed. Every command of the connection is a renewal.
    pub(super) renewed_at: Time,
    /// The time at which the session was last listed in a `RenewSessions`.
    pub(super) listed_at: Time,
    /// The start of the wait for a committed renewal that covers the connection's requests.
    pub(super) waiting_since: Option<Time>,
}

impl Liveness {
    pub(super) fn record_request(&mut self, now: Time) {
        self.last_request_at = now;
        self.waiting_since.get_or_insert(now);
    }

    pub(super) fn is_gate_open(&self, now: Time) -> bool {
        now < self.gate_closes_at()
    }

    pub(super) fn timeout_fraction(&self, divisor: u64) -> Duration {
        Duration::from_nanos(u64::from(self.timeout_ms) * 1_000_000 / divisor)
    }

    pub(super) fn gate_closes_at(&self) -> Time {
        self.renewed_at + self.timeout_fraction(3)
    }

    pub(super) fn renewal_due_at(&self) -> Time {
        self.waiting_since.map_or(NEVER, |_| self.renewed_at.max(self.listed_at) + self.timeout_fraction(6))
    }

    pub(super) fn wait_ends_at(&self) -> Time {
        self.waiting_since.map_or(NEVER, |since| since.max(self.gate_closes_at()) + self.timeout_fraction(3))
    }

    pub(super) fn idle_at(&self) -> Time {
        self.last_request_at.max(self.renewed_at) + self.timeout_fraction(1)
    }
}
