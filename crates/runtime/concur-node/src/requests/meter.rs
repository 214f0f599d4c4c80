//! `RequestMeter` times one call, and reports it to the measurements, the log of slow calls and the subscribers.

use super::log::{RequestLog, lock};
use super::record::{CallInfo, Outcome, RequestRecord};
use crate::metrics::recorders::measurement_time;
use concur_measure::{Read, Write};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A client that cancels a request sooner than this has changed its mind. After this time, it has given up.
const PATIENCE_MIN: Duration = Duration::from_millis(100);

tokio::task_local! {
    static CURRENT_RECORD: SharedRecord;
}

/// Meters one call. If it is dropped before [`finish`](Self::finish), it reports the call as cancelled.
#[derive(Debug)]
pub struct RequestMeter<'a> {
    log: &'a RequestLog,
    call: CallInfo,
    timing: Timing,
    /// `None` if the call started without a subscriber.
    record: Option<SharedRecord>,
    is_finished: bool,
}

/// A read or a write that waits for its group. If it is dropped before its [`end`](Self::end), the request counts as failed, because
/// a client's own timeout usually passes just before the member's.
#[derive(Debug)]
#[must_use]
pub struct PendingRequest<'a>(&'a RequestMeter<'a>);

#[derive(Debug, Clone, Copy)]
enum Timing {
    Started(Instant),
    Ended { time: Duration, latency: Duration },
}

/// The record of a running call.
#[derive(Debug, Clone)]
pub struct SharedRecord(Arc<Mutex<RequestRecord>>);

/// Adds to the record of the call whose [handler](RequestMeter::scope) is running, if it has one.
#[inline]
pub fn annotate(describe: impl FnOnce(&mut RequestRecord)) {
    let _ = CURRENT_RECORD.try_with(|record| record.update(describe));
}

impl SharedRecord {
    /// The record that [`annotate`] would change.
    #[inline]
    pub fn current() -> Option<Self> {
        CURRENT_RECORD.try_with(Self::clone).ok()
    }

    /// Changes the record.
    pub fn update(&self, describe: impl FnOnce(&mut RequestRecord)) {
        describe(&mut lock(&self.0));
    }
}

impl<'a> RequestMeter<'a> {
    /// Starts to meter a call. `describe` is called only for a subscriber.
    #[inline]
    pub fn start(log: &'a RequestLog, call: CallInfo, describe: impl FnOnce(&mut RequestRecord)) -> Self {
        Self::new(log, call, Timing::Started(Instant::now()), log.has_subscribers().then_some(describe))
    }

    /// Meters a call that deterministic code has timed, and that ended at this [`measurement_time`]. It has a record if it has `describe`.
    #[inline]
    pub fn ended(
        log: &'a RequestLog,
        call: CallInfo,
        time: Duration,
        latency: Duration,
        describe: Option<impl FnOnce(&mut RequestRecord)>,
    ) -> Self {
        Self::new(log, call, Timing::Ended { time, latency }, describe)
    }

    /// Runs the call's handler, so that every layer below it can [`annotate`] the record.
    #[inline]
    pub fn scope<F: Future>(&self, mut handler: Pin<&mut F>) -> impl Future<Output = F::Output> {
        poll_fn(move |cx| match &self.record {
            Some(record) => CURRENT_RECORD.sync_scope(record.clone(), || handler.as_mut().poll(cx)),
            None => handler.as_mut().poll(cx),
        })
    }

    /// Begins the wait of a read or a write.
    #[inline]
    pub fn begin_wait(&self) -> PendingRequest<'_> {
        PendingRequest(self)
    }

    /// Counts a successful write in the measurements. Returns its latency if the caller must observe its key as a sample.
    #[inline]
    pub fn measure_write(&self, region: &[u8], write: Write<'_>) -> Option<Duration> {
        let (time, latency) = self.time_and_latency();
        self.log.recorder.record_write(time, region, write, latency).then_some(latency)
    }

    /// Counts a successful read in the measurements. `fingerprint` identifies its result, and is called only for sampled keys.
    #[inline]
    pub fn measure_read(&self, region: &[u8], read: Read<'_>, fingerprint: impl FnOnce() -> u64) {
        if let Some(record) = &self.record {
            record.update(|record| record.level = Some(read.level));
        }
        let (time, latency) = self.time_and_latency();
        self.log.recorder.lock().record_read(time, region, read, latency, fingerprint);
    }

    /// Ends the call, and returns its duration. `describe` adds its result, and is called only for a subscriber or a slow call.
    #[inline]
    pub fn finish(&mut self, describe: impl FnOnce(&mut RequestRecord)) -> Duration {
        self.is_finished = true;
        let duration = match self.timing {
            Timing::Started(started_at) => started_at.elapsed(),
            Timing::Ended { latency, .. } => latency,
        };
        let is_slow = duration > self.log.slow_threshold && !self.call.may_wait;
        if !is_slow && self.record.is_none() {
            return duration;
        }

        let mut record = self.record.as_ref().map(|record| std::mem::take(&mut *lock(&record.0))).unwrap_or_default();
        describe(&mut record);
        if is_slow {
            self.log.log_slow_call(self.call, record.sent_bytes, duration);
        }
        if self.record.is_some() {
            self.log.publish(RequestRecord { duration, ..record });
        }
        duration
    }

    /// Ends a call without a report, because it is a probe, or its client must repeat it on another route.
    pub fn discard(mut self) {
        self.is_finished = true;
    }

    #[inline]
    fn new(log: &'a RequestLog, call: CallInfo, timing: Timing, describe: Option<impl FnOnce(&mut RequestRecord)>) -> Self {
        let record = describe.map(|describe| {
            let mut record = RequestRecord { call, ..RequestRecord::default() };
            describe(&mut record);
            SharedRecord(Arc::new(Mutex::new(record)))
        });
        Self { log, call, timing, record, is_finished: false }
    }

    #[inline]
    fn time_and_latency(&self) -> (Duration, Duration) {
        match self.timing {
            Timing::Started(started_at) => {
                let now = Instant::now();
                (measurement_time(now), now.saturating_duration_since(started_at))
            }
            Timing::Ended { time, latency } => (time, latency),
        }
    }
}

impl Drop for RequestMeter<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            self.finish(|record| record.outcome = if record.is_write { Outcome::Unknown } else { Outcome::Failed("cancelled".into()) });
        }
    }
}

impl PendingRequest<'_> {
    /// Ends the wait. The caller counts the result.
    #[inline]
    pub fn end(self) {
        std::mem::forget(self);
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        let (time, latency) = self.0.time_and_latency();
        if latency >= PATIENCE_MIN && !self.0.call.may_wait {
            self.0.log.recorder.lock().record_failure(time);
        }
    }
}
