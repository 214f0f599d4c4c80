//! Counts the requests and rejections of one connection, for its task and for the thread's read throttle.

use std::task::Waker;
use std::time::{Duration, Instant};

use super::ClientConnection;
use super::read_throttle::Rank;

/// A request is overdue after half of its timeout in its connection, but within these limits.
const OVERDUE_AGE_MIN: Duration = Duration::from_millis(100);
const OVERDUE_AGE_MAX: Duration = Duration::from_secs(5);

/// A request in a large batch may span this many pauses of the thread. They excuse at most a fifth of its timeout.
const PAUSES_PER_REQUEST: u32 = 16;

/// A rejection counts as recent for this long, which is the retry delay that clients are told.
const REJECTION_INTERVAL_MIN: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct ConnectionCounters {
    /// How long the requests that are read now have waited in the connection.
    backlog_age: Duration,
    slice: SliceRequests,
    last_rejection_at: Option<Instant>,
    /// The connection's entry in the read throttle, while it waits.
    rank: Option<Rank>,
}

/// The requests of one slice that may be rejected for overload.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SliceRequests {
    pub(crate) count: u64,
    /// The backlog age at which all of them are overdue.
    pub(crate) overdue_age: Duration,
    pub(crate) was_rejected_recently: bool,
}

impl ClientConnection {
    /// Returns how many bytes the connection may read now. If that is zero, `waker` is woken when it may ask again.
    pub(crate) fn start_slice(&self, backlog_age: Duration, attained_service: u64, waker: &Waker) -> usize {
        let (mut counters, rank) = (self.counters(), (attained_service, self.id));
        let slice_bytes = self.with_read_throttle(|throttle| {
            counters.rank.into_iter().for_each(|previous| throttle.remove(previous));
            throttle.slice_bytes(rank, || waker.clone(), Instant::now)
        });
        (counters.backlog_age, counters.rank) = (backlog_age, (slice_bytes == 0).then_some(rank));
        slice_bytes
    }

    pub(crate) fn finish_slice(&self) -> SliceRequests {
        let mut counters = self.counters();
        counters.last_rejection_at.take_if(|at| at.elapsed() >= REJECTION_INTERVAL_MIN);
        SliceRequests { was_rejected_recently: counters.last_rejection_at.is_some(), ..std::mem::take(&mut counters.slice) }
    }

    /// Leaves the queue of the read throttle.
    pub(crate) fn stop_reading(&self) {
        if let Some(rank) = self.counters().rank.take() {
            self.with_read_throttle(|throttle| throttle.remove(rank));
        }
    }

    /// Records a request, and returns whether it is overdue.
    pub(super) fn record_request(&self, timeout: Duration) -> bool {
        let (mut counters, overdue_age) = (self.counters(), overdue_age(timeout));
        counters.slice.count += 1;
        counters.slice.overdue_age = counters.slice.overdue_age.max(overdue_age);
        let is_overdue = counters.backlog_age >= overdue_age;
        // A backlog behind a pause of the thread is no reason to read less.
        let backlog_age = Some(counters.backlog_age).filter(|age| !age.is_zero() && self.is_thread_busy()).unwrap_or_default();
        self.with_read_throttle(|throttle| {
            if is_overdue {
                throttle.record_rejection(Instant::now());
            }
            throttle.record_request(backlog_age, Instant::now);
        });
        is_overdue
    }

    /// Records a success. It is late if it took half of its time.
    pub(super) fn record_success(&self, route: impl FnOnce() -> u64, started_at: Instant, deadline: Instant) {
        let now = Instant::now();
        let late_latency = overdue_age(deadline.saturating_duration_since(started_at));
        let is_late = now.saturating_duration_since(started_at) >= late_latency;
        let pause_allowance = || (self.recent_thread_pause() * PAUSES_PER_REQUEST).min(late_latency * 2 / 5);
        let is_processor_bound = is_late && self.is_thread_busy();
        self.with_read_throttle(|throttle| {
            if is_late {
                throttle.record_rejection(now);
            }
            if is_processor_bound {
                throttle.start(now);
            }
            throttle.record_success(route, pause_allowance, started_at, now);
        });
    }

    /// Records a rejection, and returns whether there was another one recently.
    pub(super) fn record_rejection(&self, now: Instant) -> bool {
        self.with_read_throttle(|throttle| throttle.record_queue_rejection(now));
        self.counters().last_rejection_at.replace(now).is_some_and(|previous| now < previous + REJECTION_INTERVAL_MIN)
    }
}

fn overdue_age(timeout: Duration) -> Duration {
    (timeout / 2).clamp(OVERDUE_AGE_MIN, OVERDUE_AGE_MAX)
}
