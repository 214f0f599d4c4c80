//! `Shedding` decides how much of a connection is read, and when a connection whose requests are overdue is closed.
//!
//! A client that sends several times the capacity cannot be caught up with. Closing its connection discards the backlog for free. A pause
//! alone would not help: the backlog would only grow, with the client's lease renewals behind it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

use tokio::time::{Sleep, sleep};

use crate::scheduling::{ClientConnection, RETRY_INTERVAL, SliceRequests};

/// The shortest time that a connection gets to catch up. Each gets up to three times as long, so that they do not all reconnect at once.
const CATCH_UP_TIME_MIN: Duration = Duration::from_millis(250);
/// A connection with a younger backlog is never closed, however short its timeouts are.
const CLOSING_AGE_MIN: Duration = Duration::from_millis(500);

/// The overload state of one connection.
pub(super) struct Shedding {
    connection: Arc<ClientConnection>,
    backlog: Backlog,
    /// Wakes the task while the read throttle holds the connection back.
    retry_timer: Option<Pin<Box<Sleep>>>,
}

impl Shedding {
    pub(super) fn new(connection: Arc<ClientConnection>) -> Self {
        Self { backlog: Backlog::new(connection.id), connection, retry_timer: None }
    }

    /// Returns how many bytes the next slice may read.
    pub(super) fn start_slice(&mut self, cx: &mut Context<'_>, backlog_age: Duration) -> usize {
        let slice_bytes = self.connection.start_slice(backlog_age, self.backlog.attained_service(), cx.waker());
        if slice_bytes == 0 {
            while self.retry_timer.as_mut().is_none_or(|timer| timer.as_mut().poll(cx).is_ready()) {
                self.retry_timer = Some(Box::pin(sleep(RETRY_INTERVAL)));
            }
        }
        slice_bytes
    }

    /// Returns whether the connection must be closed.
    pub(super) fn finish_slice(&mut self, was_read: bool, has_backlog: bool, backlog_age: Duration) -> bool {
        if was_read {
            self.backlog.record_slice(self.connection.finish_slice(), has_backlog);
        }
        // A backlog behind a pause of the thread is soon rejected. Closing would only lose the replies of the calls in flight.
        self.backlog.must_close(backlog_age, Instant::now) && (!was_read || self.connection.is_thread_busy())
    }
}

impl Drop for Shedding {
    fn drop(&mut self) {
        self.connection.stop_reading();
    }
}

#[derive(Debug)]
struct Backlog {
    catch_up_time: Duration,
    /// The requests since the connection last kept up: its socket was empty, and none of them was rejected.
    request_count: u64,
    /// The age at which the requests of the last slice are overdue, or `None` if it had none that may be rejected.
    overdue_age: Option<Duration>,
    overdue_since: Option<Instant>,
}

impl Backlog {
    fn new(connection_id: u64) -> Self {
        let eighths = (connection_id % 17 * 7 % 17) as u32;
        let catch_up_time = CATCH_UP_TIME_MIN + CATCH_UP_TIME_MIN * eighths / 8;
        Self { catch_up_time, request_count: 0, overdue_age: None, overdue_since: None }
    }

    /// The connection's rank in the read throttle. One that delivers only watch or lease traffic never waits.
    fn attained_service(&self) -> u64 {
        match (self.overdue_age, self.overdue_since) {
            (None, _) => 0,
            (Some(_), None) => self.request_count,
            (Some(_), Some(_)) => u64::MAX,
        }
    }

    fn record_slice(&mut self, requests: SliceRequests, has_backlog: bool) {
        let keeps_up = !has_backlog && !requests.was_rejected_recently;
        self.request_count = if keeps_up { 0 } else { self.request_count + requests.count };
        if requests.count > 0 || has_backlog {
            self.overdue_age = (requests.count > 0).then_some(requests.overdue_age);
        }
    }

    fn must_close(&mut self, backlog_age: Duration, now: impl Fn() -> Instant) -> bool {
        if backlog_age.is_zero() || self.overdue_age.is_some_and(|age| backlog_age < age) {
            self.overdue_since = None;
        } else if self.overdue_age.is_some() {
            self.overdue_since.get_or_insert_with(&now);
        }
        backlog_age >= CLOSING_AGE_MIN && self.overdue_since.is_some_and(|since| now() >= since + self.catch_up_time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(count: u64, overdue_age_ms: u64) -> SliceRequests {
        SliceRequests { count, overdue_age: Duration::from_millis(overdue_age_ms), was_rejected_recently: false }
    }

    #[test]
    fn only_a_connection_that_stays_overdue_is_closed() {
        let (start, mut backlog) = (Instant::now(), Backlog::new(0));
        for (at_ms, age_ms, overdue_age_ms, expected) in [
            (0, 5000, 6000, false),
            (1000, 600, 500, false),
            (1200, 0, 500, false),
            (2000, 600, 500, false),
            (2300, 600, 700, false),
            (3000, 200, 100, false),
            (3300, 499, 100, false),
            (3400, 600, 100, true),
        ] {
            backlog.record_slice(requests(10, overdue_age_ms), true);
            let must_close = backlog.must_close(Duration::from_millis(age_ms), || start + Duration::from_millis(at_ms));
            assert_eq!(must_close, expected, "at {at_ms} ms");
        }
    }

    #[test]
    fn only_requests_that_may_be_rejected_make_a_connection_wait() {
        let (start, mut backlog) = (Instant::now(), Backlog::new(0));
        backlog.record_slice(requests(0, 0), true);
        assert!([0, 9].iter().all(|&seconds| !backlog.must_close(Duration::from_secs(9), || start + Duration::from_secs(seconds))));
        let mut service_after = |requests, has_backlog| {
            backlog.record_slice(requests, has_backlog);
            backlog.attained_service()
        };
        assert_eq!(service_after(requests(10, 500), true), 10);
        assert_eq!(service_after(requests(0, 0), true), 0);
        assert_eq!(service_after(SliceRequests { was_rejected_recently: true, ..requests(5, 500) }, false), 15);
        assert_eq!(service_after(requests(5, 500), false), 0);
    }
}
