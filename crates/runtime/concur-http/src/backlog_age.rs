//! `BacklogAge` estimates how long requests wait in a connection before the server reads them.
//!
//! A request carries its timeout but not the time it was sent, and most of a backlog is in the client's buffers. The server therefore
//! pings a client whose socket stays full. The acknowledgement queues behind every request sent so far, so its delay is their age.

use std::time::{Duration, Instant};

/// How long a backlog must last before it is measured, and the minimum interval between pings.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// How many slices in a row must empty the socket to end a backlog. One is no proof, because the rest of the backlog may still be in the
/// client's send buffer. An unacknowledged ping is further evidence of that.
const DRAINED_SLICES_MIN: u32 = 2;
const DRAINED_SLICES_DURING_PING_MIN: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct BacklogAge {
    backlog_since: Option<Instant>,
    drained_slice_count: u32,
    last_ping_at: Option<Instant>,
    /// The delay of the last ping, or `None` while it is unacknowledged.
    ping_delay: Option<Duration>,
    previous_ping_delay: Duration,
}

impl BacklogAge {
    /// Records whether a slice of reading left data in the socket.
    pub(super) fn record_slice(&mut self, has_backlog: bool, now: impl FnOnce() -> Instant) {
        self.drained_slice_count = if has_backlog { 0 } else { self.drained_slice_count.saturating_add(1) };
        let is_ping_in_flight = self.last_ping_at.is_some() && self.ping_delay.is_none();
        if has_backlog {
            self.backlog_since.get_or_insert_with(now);
        } else if self.drained_slice_count >= if is_ping_in_flight { DRAINED_SLICES_DURING_PING_MIN } else { DRAINED_SLICES_MIN } {
            self.backlog_since = None;
        }
    }

    /// Whether a ping should be sent, provided that none is unacknowledged.
    pub(super) fn needs_ping(&self, now: Instant) -> bool {
        self.backlog_since.is_some_and(|since| now >= self.last_ping_at.map_or(since, |at| at.max(since)) + PROBE_INTERVAL)
    }

    pub(super) fn record_ping(&mut self, now: Instant) {
        self.last_ping_at = Some(now);
        self.previous_ping_delay = self.ping_delay.take().unwrap_or_default();
    }

    pub(super) fn record_pong(&mut self, now: Instant) {
        self.ping_delay = self.last_ping_at.map(|at| now.saturating_duration_since(at));
    }

    /// The age of the next request to be read. It is zero unless the socket stays full, however slow the network is.
    pub(super) fn age(&self, now: impl FnOnce() -> Instant) -> Duration {
        let (Some(since), Some(ping_at)) = (self.backlog_since, self.last_ping_at) else { return Duration::ZERO };
        let now = now();
        let delay = self.ping_delay.unwrap_or_else(|| now.saturating_duration_since(ping_at).max(self.previous_ping_delay));
        delay.min(now.saturating_duration_since(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_follows_the_delay_of_pings_while_the_socket_stays_full() {
        let (start, mut backlog) = (Instant::now(), BacklogAge::default());
        let at = |ms| start + Duration::from_millis(ms);
        let age_ms = |backlog: &BacklogAge, ms| backlog.age(|| at(ms)).as_millis();
        backlog.record_slice(true, || at(0));
        assert!(!backlog.needs_ping(at(49)) && backlog.needs_ping(at(50)));
        backlog.record_ping(at(50));
        backlog.record_slice(true, || at(400));
        assert_eq!(age_ms(&backlog, 450), 400);
        backlog.record_pong(at(650));
        backlog.record_ping(at(650));
        assert_eq!(age_ms(&backlog, 655), 600);
        backlog.record_pong(at(660));
        assert_eq!(age_ms(&backlog, 5000), 10, "a socket that stays full can still be read promptly");
        backlog.record_ping(at(5000));
        backlog.record_slice(false, || at(5010));
        assert_eq!(age_ms(&backlog, 5300), 300, "the ping is still behind other requests");
        (1..DRAINED_SLICES_DURING_PING_MIN).for_each(|_| backlog.record_slice(false, || at(5300)));
        assert!(age_ms(&backlog, 6000) == 0 && !backlog.needs_ping(at(6000)));
        backlog.record_slice(true, || at(6000));
        assert_eq!(age_ms(&backlog, 6020), 20, "no request is older than the backlog");
        backlog.record_pong(at(6020));
        backlog.record_slice(false, || at(6030));
        assert!(backlog.needs_ping(at(6050)), "a small receive window empties the socket now and then");
        backlog.record_slice(false, || at(6040));
        assert!(!backlog.needs_ping(at(6050)));
    }
}
