//! The recorders in which a node keeps its recent [measurements](concur_measure): one for each group, and one for its disk, links and threads.

use crate::round_trips::RoundTrips;
use concur_measure::{History, Latencies, Merge, Recorder, RoundTrip, SampleBudget, WINDOW_MAX, Window, Write};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::{Handle as RuntimeHandle, RuntimeFlavor};

/// Round trips are taken from at least this period, which has several pings.
const ROUND_TRIP_WINDOW_MIN: Duration = Duration::from_secs(15);
/// The most round trips that are kept for a peer: fifteen minutes of pings.
const ROUND_TRIPS_MAX: usize = 225;
/// The groups are told the shortest of this many pings, which span two minutes.
const PUBLISHED_PING_COUNT: usize = 30;

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
/// Nodes that share a process also share its processors.
static SAMPLE_BUDGET: LazyLock<Mutex<SampleBudget>> = LazyLock::new(Mutex::default);

/// The time on the clock of all measurements.
#[inline]
pub fn measurement_time(instant: Instant) -> Duration {
    instant.saturating_duration_since(*ORIGIN)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The requests that frontends served for one group.
#[derive(Debug)]
pub struct RequestRecorder {
    recorder: Mutex<Recorder>,
    /// The runtime of the group's thread, unless the group started before it.
    pub(crate) runtime: Option<RuntimeHandle>,
}

impl RequestRecorder {
    /// Must be called on the group's thread.
    pub(crate) fn new() -> Self {
        LazyLock::force(&ORIGIN);
        let runtime = RuntimeHandle::try_current().ok().filter(|runtime| runtime.runtime_flavor() == RuntimeFlavor::CurrentThread);
        Self { recorder: Mutex::default(), runtime }
    }

    /// The recorder. Its times are [`measurement_time`]s.
    #[inline]
    pub fn lock(&self) -> MutexGuard<'_, Recorder> {
        lock(&self.recorder)
    }

    /// [`Recorder::record_write`], within the budget for samples.
    #[inline]
    pub fn record_write(&self, now: Duration, region: &[u8], write: Write<'_>, latency: Duration) -> bool {
        self.lock().record_write(now, region, write, latency, |has_recent_sample| lock(&SAMPLE_BUDGET).try_take(now, has_recent_sample))
    }
}

/// A node's round trips, syncs and thread utilisation.
#[derive(Debug, Default)]
pub(crate) struct ResourceRecorder {
    /// The time and the duration of each ping, by node id, oldest first.
    round_trips: Mutex<BTreeMap<u64, VecDeque<(Duration, Duration)>>>,
    /// The table from which the node's groups read their round trips.
    pub(crate) published_round_trips: OnceLock<Arc<RoundTrips>>,
    syncs: Mutex<History<Latencies>>,
    threads: Mutex<History<ThreadTimes>>,
}

/// The time that each thread was busy, within an observed time.
#[derive(Debug, Default)]
pub(crate) struct ThreadTimes {
    pub(crate) observed: Duration,
    pub(crate) busy: Vec<Duration>,
}

impl Merge for ThreadTimes {
    fn merge(&mut self, other: &Self) {
        self.observed += other.observed;
        self.busy.resize(self.busy.len().max(other.busy.len()), Duration::ZERO);
        self.busy.iter_mut().zip(&other.busy).for_each(|(busy, other)| *busy += *other);
    }
}

impl ResourceRecorder {
    pub(crate) fn record_round_trip(&self, node: u64, round_trip: Duration) {
        let (now, mut round_trips) = (measurement_time(Instant::now()), lock(&self.round_trips));
        round_trips.retain(|_, pings| pings.back().is_some_and(|(time, _)| now <= *time + WINDOW_MAX));
        let pings = round_trips.entry(node).or_default();
        pings.drain(..pings.len().saturating_sub(ROUND_TRIPS_MAX - 1));
        pings.push_back((now, round_trip));

        let shortest = pings.iter().rev().take(PUBLISHED_PING_COUNT).map(|(_, round_trip)| *round_trip).min();
        if let Some(published) = self.published_round_trips.get() {
            published.set_measured(node, shortest.unwrap_or(round_trip));
        }
    }

    pub(crate) fn record_sync(&self, elapsed: Duration) {
        lock(&self.syncs).current(measurement_time(Instant::now())).record(elapsed);
    }

    pub(crate) fn record_threads(&self, now: Duration, times: &ThreadTimes) {
        lock(&self.threads).current(now).merge(times);
    }

    /// The round trip to a node, plus `emulated`; `None` if the node has not responded recently.
    pub(crate) fn round_trip(&self, node: u64, now: Duration, window: Duration, emulated: Duration) -> Option<RoundTrip> {
        let round_trips = lock(&self.round_trips);
        let pings = round_trips.get(&node).filter(|pings| pings.back().is_some_and(|(time, _)| now <= *time + ROUND_TRIP_WINDOW_MIN))?;
        let recent_pings = pings.iter().filter(|(time, _)| now <= *time + window.max(ROUND_TRIP_WINDOW_MIN));
        let mut times_us: Vec<u64> = recent_pings.map(|(_, round_trip)| (*round_trip + emulated).as_micros() as u64).collect();
        times_us.sort_unstable();
        Some(RoundTrip { min_us: *times_us.first()?, median_us: times_us[(times_us.len() - 1) / 2] })
    }

    /// The longest of the peers' shortest round trips, which leave out queues and pauses.
    pub(crate) fn farthest_round_trip(&self) -> Duration {
        let round_trips = lock(&self.round_trips);
        round_trips.values().filter_map(|pings| pings.iter().map(|(_, round_trip)| *round_trip).min()).max().unwrap_or_default()
    }

    pub(crate) fn syncs(&self, window: Window) -> Latencies {
        lock(&self.syncs).total(window)
    }

    pub(crate) fn thread_busy_percent(&self, window: Window) -> Vec<u64> {
        let ThreadTimes { observed, busy } = lock(&self.threads).total(window);
        busy.iter().map(|busy| (100 * busy.as_micros() / observed.as_micros().max(1)).min(100) as u64).collect()
    }
}
