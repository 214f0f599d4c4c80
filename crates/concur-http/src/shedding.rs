//! `Shedding` decides what happens to a connection whose requests are overdue.
//!
//! Rejecting a request costs about half as much as serving it, so a client that sends several times the capacity cannot be caught up
//! with. Its connection first yields to the others. If its backlog stays overdue, it is closed, which discards the backlog for free. A
//! pause would not help: the backlog would only grow, with the client's lease renewals behind it.

use std::time::{Duration, Instant};

/// The shortest time that a connection gets to catch up. Each gets up to three times as long, so that they do not all reconnect at once.
const CATCH_UP_TIME_MIN: Duration = Duration::from_millis(250);
/// A connection with a younger backlog is never closed, however short its timeouts are.
const CLOSING_AGE_MIN: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Serve,
    Yield,
    Close,
}

#[derive(Debug)]
pub(super) struct Shedding {
    catch_up_time: Duration,
    overdue_since: Option<Instant>,
}

impl Shedding {
    pub(super) fn new(connection_id: u64) -> Self {
        let eighths = (connection_id % 17 * 7 % 17) as u32;
        Self { catch_up_time: CATCH_UP_TIME_MIN + CATCH_UP_TIME_MIN * eighths / 8, overdue_since: None }
    }

    /// Judges the connection after a slice. `overdue_surplus` is the number of its overdue requests minus the number of timely ones.
    pub(super) fn judge(&mut self, backlog_age: Duration, overdue_surplus: i64, now: impl Fn() -> Instant) -> Verdict {
        if backlog_age.is_zero() || overdue_surplus < 0 {
            self.overdue_since = None;
        } else if overdue_surplus > 0 {
            self.overdue_since.get_or_insert_with(&now);
        }
        match self.overdue_since {
            None => Verdict::Serve,
            Some(since) if backlog_age >= CLOSING_AGE_MIN && now() >= since + self.catch_up_time => Verdict::Close,
            Some(_) => Verdict::Yield,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_that_stays_overdue_is_closed() {
        let (start, mut shedding) = (Instant::now(), Shedding::new(0));
        for (at_ms, age_ms, overdue_surplus, expected) in [
            (0, 5000, -1, Verdict::Serve),
            (1000, 600, 10, Verdict::Yield),
            (1200, 0, 10, Verdict::Serve),
            (2000, 600, 10, Verdict::Yield),
            (2200, 600, -10, Verdict::Serve),
            (3000, 200, 10, Verdict::Yield),
            (3300, 499, 10, Verdict::Yield),
            (3400, 600, 0, Verdict::Close),
        ] {
            let verdict = shedding.judge(Duration::from_millis(age_ms), overdue_surplus, || start + Duration::from_millis(at_ms));
            assert_eq!(verdict, expected, "at {at_ms} ms");
        }
    }
}
