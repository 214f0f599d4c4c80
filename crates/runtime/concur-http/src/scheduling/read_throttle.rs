//! `ReadThrottle` keeps a thread from spending its time on rejections. It reads no clock and wakes no task.
//!
//! Rejecting a request costs about half as much as serving it, so a thread that reads several times its capacity serves almost nothing.
//! Once it has fallen behind, it reads busy connections only as fast as their requests succeed: a request costs one credit, and a success
//! earns up to two, or slightly less than one if it was slow. The rate therefore rises until requests queue inside the node, or its queues reject a
//! fifth of them. The rest stays in the sockets at no cost.
//!
//! The connection that has delivered the fewest requests since it fell behind is read first (least attained service). Its requests are
//! the most recent, and a connection with few requests never waits.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Throttling starts when a request has waited this long in its connection, and another was rejected or late within [`REJECTION_MEMORY`].
/// It also starts when a request is late. In both cases, the connections must keep the thread busy.
const BACKLOG_AGE_MIN: Duration = Duration::from_millis(200);
const REJECTION_MEMORY: Duration = Duration::from_secs(1);
/// It ends when no connection has waited for this long.
const HOLD_TIME: Duration = Duration::from_secs(2);
/// Throttling itself causes backlogs, so it pauses now and then to find out whether the thread can keep up again.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
const PROBE_TIME: Duration = Duration::from_millis(500);
/// If no request succeeds, one slice is still read at this interval. A waiting connection asks again at the same interval.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

const REQUEST_COST: i64 = 4;
/// It must outweigh the overdue requests that a backlog contains, or the rate would decay although the node has room.
const SUCCESS_CREDIT: i64 = 8;
/// The credit within [`FULL_QUEUE_MEMORY`] of a rejection by a queue.
const FULL_QUEUE_SUCCESS_CREDIT: i64 = 5;
const FULL_QUEUE_MEMORY: Duration = Duration::from_millis(250);
const SLOW_SUCCESS_CREDIT: i64 = 3;
/// A success is slow if it took this much longer than the fastest one on its route, apart from the thread's pauses.
const EXCESS_LATENCY_MAX: Duration = Duration::from_millis(100);
const CREDIT_MAX: i64 = 256 * REQUEST_COST;
/// A connection may deliver this many requests before it has to wait.
const FREE_REQUEST_COUNT: u64 = 8;
/// The size of the smallest slice, and what the credit of one request adds to it.
const SLICE_BYTES_MIN: usize = 4096;
const SLICE_BYTES_PER_REQUEST: usize = 256;

/// A connection's place among the waiting ones: the requests that it has delivered since it fell behind, and its id.
pub(super) type Rank = (u64, u64);

/// The read throttle of one thread. `W` wakes a connection.
#[derive(Debug)]
pub(super) struct ReadThrottle<W> {
    episode: Option<Episode>,
    probe_ends_at: Option<Instant>,
    last_rejection_at: Option<Instant>,
    last_queue_rejection_at: Option<Instant>,
    credit: i64,
    /// The lowest latency of each route in this episode.
    base_latencies: BTreeMap<u64, Duration>,
    /// A connection keeps its entry after it was woken, until it reads.
    waiting: BTreeMap<Rank, Option<W>>,
}

#[derive(Debug, Clone, Copy)]
struct Episode {
    started_at: Instant,
    last_wait_at: Instant,
    last_grant_at: Instant,
}

impl<W> Default for ReadThrottle<W> {
    fn default() -> Self {
        let (base_latencies, waiting) = (BTreeMap::new(), BTreeMap::new());
        Self {
            episode: None,
            probe_ends_at: None,
            last_rejection_at: None,
            last_queue_rejection_at: None,
            credit: 0,
            base_latencies,
            waiting,
        }
    }
}

impl<W> ReadThrottle<W> {
    /// Records a request that was read after `backlog_age` in its connection.
    pub(super) fn record_request(&mut self, backlog_age: Duration, now: impl FnOnce() -> Instant) {
        self.credit = (self.credit - REQUEST_COST).max(-CREDIT_MAX);
        if self.episode.is_none() && backlog_age >= BACKLOG_AGE_MIN {
            let now = now();
            if self.last_rejection_at.is_some_and(|at| now < at + REJECTION_MEMORY) {
                self.start(now);
            }
        }
    }

    /// Starts throttling, unless it is on or paused.
    pub(super) fn start(&mut self, now: Instant) {
        if self.episode.is_none() && self.probe_ends_at.is_none_or(|at| now >= at) {
            (self.episode, self.credit) = (Some(Episode { started_at: now, last_wait_at: now, last_grant_at: now }), 0);
            self.base_latencies.clear();
        }
    }

    /// Requests from before the episode earn nothing. The node's queues therefore drain, and the base latencies can be measured.
    pub(super) fn record_success(
        &mut self,
        route: impl FnOnce() -> u64,
        pause_allowance: impl FnOnce() -> Duration,
        started_at: Instant,
        now: Instant,
    ) {
        if self.episode.is_some_and(|episode| started_at >= episode.started_at) {
            let latency = now.saturating_duration_since(started_at);
            let base_latency = self.base_latencies.entry(route()).and_modify(|base| *base = latency.min(*base)).or_insert(latency);
            let is_slow = latency > *base_latency + EXCESS_LATENCY_MAX + pause_allowance();
            let credit = if is_slow {
                SLOW_SUCCESS_CREDIT
            } else if self.last_queue_rejection_at.is_some_and(|at| now < at + FULL_QUEUE_MEMORY) {
                FULL_QUEUE_SUCCESS_CREDIT
            } else {
                SUCCESS_CREDIT
            };
            self.credit = (self.credit + credit).min(CREDIT_MAX);
        }
    }

    pub(super) fn record_rejection(&mut self, now: Instant) {
        self.last_rejection_at = Some(now);
    }

    /// Records that the node had no room for a request. Unlike an overdue request, that shows that too many are read.
    pub(super) fn record_queue_rejection(&mut self, now: Instant) {
        self.last_queue_rejection_at = Some(now);
        self.record_rejection(now);
    }

    /// Returns how many bytes a connection may read now. If that is zero, it is queued with `waker` until it is [removed](Self::remove).
    pub(super) fn slice_bytes(&mut self, rank: Rank, waker: impl FnOnce() -> W, now: impl FnOnce() -> Instant) -> usize {
        let Some(episode) = &mut self.episode else { return usize::MAX };
        let now = now();
        if now >= episode.last_wait_at + HOLD_TIME || now >= episode.started_at + PROBE_INTERVAL {
            (self.episode, self.probe_ends_at) = (None, Some(now + PROBE_TIME));
            return usize::MAX;
        }
        if rank.0 < FREE_REQUEST_COUNT {
            return SLICE_BYTES_MIN;
        }
        if now >= episode.last_grant_at + RETRY_INTERVAL {
            self.credit = self.credit.max(1);
        }
        if self.credit > 0 && self.waiting.first_key_value().is_none_or(|(first, _)| rank < *first) {
            episode.last_grant_at = now;
            return SLICE_BYTES_MIN + (self.credit / REQUEST_COST) as usize * SLICE_BYTES_PER_REQUEST;
        }
        episode.last_wait_at = now;
        self.waiting.insert(rank, Some(waker()));
        0
    }

    pub(super) fn remove(&mut self, rank: Rank) {
        self.waiting.remove(&rank);
    }

    /// Returns the connection that may read next, unless it was already woken.
    pub(super) fn next_reader(&mut self) -> Option<W> {
        self.waiting.first_entry().filter(|_| self.credit > 0 || self.episode.is_none())?.get_mut().take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: u64 = FREE_REQUEST_COUNT;

    fn throttled_since(start: Instant) -> ReadThrottle<u64> {
        let mut throttle = ReadThrottle::default();
        throttle.record_rejection(start);
        throttle.record_request(BACKLOG_AGE_MIN, || start);
        throttle
    }

    fn ask(throttle: &mut ReadThrottle<u64>, rank: Rank, now: Instant) -> usize {
        throttle.remove(rank);
        throttle.slice_bytes(rank, || rank.1, || now)
    }

    #[test]
    fn throttling_needs_both_a_backlog_and_rejections() {
        let (now, mut throttle) = (Instant::now(), ReadThrottle::default());
        throttle.record_request(Duration::from_secs(5), || now);
        throttle.record_rejection(now);
        throttle.record_request(BACKLOG_AGE_MIN / 2, || now);
        assert_eq!(ask(&mut throttle, (BUSY, 1), now), usize::MAX);
        throttle.record_request(BACKLOG_AGE_MIN, || now);
        assert_eq!((ask(&mut throttle, (BUSY, 1), now), ask(&mut throttle, (BUSY - 1, 2), now)), (0, SLICE_BYTES_MIN));
    }

    #[test]
    fn least_served_connection_reads_first() {
        let now = Instant::now();
        let mut throttle = throttled_since(now);
        assert_eq!([(500, 1), (20, 2), (90, 3)].map(|rank| ask(&mut throttle, rank, now)), [0; 3]);
        assert_eq!(throttle.next_reader(), None);
        throttle.record_success(|| 0, Duration::default, now, now);
        assert_eq!((throttle.next_reader(), throttle.next_reader()), (Some(2), None));
        assert_eq!(ask(&mut throttle, (90, 3), now), 0);
        assert!(ask(&mut throttle, (20, 2), now) > 0);
        assert_eq!(throttle.next_reader(), Some(3));
    }

    #[test]
    fn endless_demand_fills_the_capacity_with_few_rejections() {
        let (start, capacity) = (Instant::now(), 200);
        let mut throttle = throttled_since(start);
        for round in 1..100 {
            let (now, mut read_count) = (start + RETRY_INTERVAL * round, 0);
            while let request_count @ 1.. = ask(&mut throttle, (BUSY, 1), now) / 300 {
                (0..request_count).for_each(|_| throttle.record_request(Duration::ZERO, || now));
                read_count += request_count;
            }
            (capacity..read_count).for_each(|_| throttle.record_queue_rejection(now));
            (0..read_count.min(capacity)).for_each(|_| throttle.record_success(|| 0, Duration::default, now, now));
            assert!(round < 20 || (capacity..capacity * 4 / 3).contains(&read_count), "{read_count} requests in round {round}");
        }
    }

    #[test]
    fn rate_rises_although_a_third_of_the_requests_are_overdue() {
        let now = Instant::now();
        let mut throttle = throttled_since(now);
        (0..30).for_each(|_| throttle.record_request(Duration::ZERO, || now));
        (0..10).for_each(|_| throttle.record_rejection(now));
        (0..20).for_each(|_| throttle.record_success(|| 0, Duration::default, now, now));
        assert!(ask(&mut throttle, (BUSY, 1), now) > SLICE_BYTES_MIN);
    }

    #[test]
    fn success_is_slow_only_compared_with_its_own_route() {
        let start = Instant::now() + Duration::from_secs(1);
        let mut throttle = throttled_since(start);
        throttle.record_success(|| 0, Duration::default, start - Duration::from_millis(1), start);
        assert_eq!(throttle.credit, 0);
        let credits = [(0, 1), (1, 300), (0, 101), (0, 102), (1, 400), (1, 401)].map(|(route, latency_ms)| {
            throttle.record_success(|| route, Duration::default, start, start + Duration::from_millis(latency_ms));
            std::mem::take(&mut throttle.credit) > REQUEST_COST
        });
        assert_eq!(credits, [true, true, true, false, true, false]);
        throttle.record_success(|| 0, || Duration::from_millis(200), start, start + Duration::from_millis(300));
        assert_eq!(throttle.credit, SUCCESS_CREDIT, "reading less does not shorten pauses");
    }

    #[test]
    fn throttling_ends_without_demand_and_pauses_under_endless_demand() {
        let start = Instant::now();
        assert_eq!(ask(&mut throttled_since(start), (BUSY, 1), start + HOLD_TIME), usize::MAX);
        let mut throttle = throttled_since(start);
        let free_rounds = (0..400).filter(|&round| {
            let now = start + RETRY_INTERVAL * round;
            throttle.record_rejection(now);
            throttle.record_request(BACKLOG_AGE_MIN, || now);
            ask(&mut throttle, (BUSY, 1), now);
            throttle.record_request(BACKLOG_AGE_MIN, || now);
            ask(&mut throttle, (BUSY, 1), now) == usize::MAX
        });
        assert_eq!(free_rounds.collect::<Vec<_>>(), [300, 301, 302, 303, 304]);
    }
}
