//! `RequestLog` receives the calls that this node has served for one group. It stores no record: it passes each to the subscribers.

use super::queue::{RecordBatch, RecordQueue, RequestFilter};
use super::record::{CallInfo, RequestRecord, snake_case};
#[cfg(feature = "serve")]
use crate::metrics::recorders::RequestRecorder;
use slab::Slab;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

const SLOW_LINE_INTERVAL: Duration = Duration::from_secs(1);

/// The destinations of one group's requests.
#[derive(Debug)]
pub struct RequestLog {
    #[cfg(feature = "serve")]
    /// The measurements.
    pub recorder: RequestRecorder,
    namespace: String,
    pub(super) slow_threshold: Duration,
    /// When a slow call was last logged, and how many were omitted since.
    slow_lines: Mutex<(Option<Instant>, u64)>,
    has_subscribers: AtomicBool,
    is_closed: AtomicBool,
    queues: Mutex<Slab<RecordQueue>>,
}

/// A subscriber's queue. The subscriber polls it, so that a request never has to wake a task.
#[derive(Debug)]
pub struct Subscription {
    log: Arc<RequestLog>,
    key: usize,
}

/// A log for a group that no node hosts.
impl Default for RequestLog {
    fn default() -> Self {
        Self::new("", Duration::MAX)
    }
}

impl RequestLog {
    /// Must be called on the group's thread.
    pub(crate) fn new(namespace: &str, slow_threshold: Duration) -> Self {
        Self {
            #[cfg(feature = "serve")]
            recorder: RequestRecorder::new(),
            namespace: namespace.into(),
            slow_threshold,
            slow_lines: Mutex::default(),
            has_subscribers: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            queues: Mutex::default(),
        }
    }

    /// Whether records are wanted.
    #[inline]
    pub fn has_subscribers(&self) -> bool {
        self.has_subscribers.load(Relaxed)
    }

    /// Offers a record to every subscriber.
    pub fn publish(&self, record: RequestRecord) {
        let (record, time) = (Arc::new(record), SystemTime::now());
        lock(&self.queues).iter_mut().for_each(|(_, queue)| queue.offer(&record, time));
    }

    /// Subscribes to the calls that start from now on; `None` if there are `count_max` subscribers.
    pub fn subscribe(self: &Arc<Self>, filter: RequestFilter, count_max: usize) -> Option<Subscription> {
        let mut queues = lock(&self.queues);
        self.has_subscribers.store(true, Relaxed);
        (queues.len() < count_max).then(|| Subscription { log: self.clone(), key: queues.insert(RecordQueue::new(filter)) })
    }

    /// Whether the group has stopped serving clients.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }

    pub(super) fn log_slow_call(&self, call: CallInfo, sent_bytes: usize, duration: Duration) {
        let (logged_at, omitted_count) = &mut *lock(&self.slow_lines);
        if logged_at.is_some_and(|time| time.elapsed() < SLOW_LINE_INTERVAL) {
            *omitted_count += 1;
            return;
        }
        *logged_at = Some(Instant::now());

        let CallInfo { api, name, client, received_bytes, .. } = call;
        let (call, client, omitted) = (snake_case(name), client.map(tracing::field::display), std::mem::take(omitted_count));
        tracing::warn!(namespace = self.namespace, api, call, client, received_bytes, sent_bytes, ?duration, omitted, "slow request");
    }
}

impl Subscription {
    /// Whether no record is queued.
    pub fn is_empty(&self) -> bool {
        lock(&self.log.queues)[self.key].is_empty()
    }

    /// Takes the oldest records, up to the size of one message.
    pub fn take_batch(&self) -> RecordBatch {
        lock(&self.log.queues)[self.key].take_batch()
    }

    /// Drops the queued records. Their numbers become a gap.
    pub fn clear(&self) {
        lock(&self.log.queues)[self.key].clear();
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut queues = lock(&self.log.queues);
        queues.remove(self.key).clear();
        self.log.has_subscribers.store(!queues.is_empty(), Relaxed);
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
