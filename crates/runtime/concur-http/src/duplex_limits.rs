//! `DuplexLimits` bounds the streams, the calls and the work per slice of one connection's duplex streams.

use crate::limits::ServeLimits;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::Context;
use tokio::sync::{Semaphore, watch};

/// The duplex streams of one connection.
const STREAMS_MAX: usize = 16;
/// A client does not know the limit of calls, and keeps below this one. A connection with a lower limit accepts no duplex streams.
const CALL_LIMIT_MIN: usize = 4096;
/// Reading such a stream takes almost no time, so its slices are limited by size. A backlog then stays in the socket, where it is measured.
const SLICE_BYTES_MAX: usize = 32 << 10;
/// Bounds the time of a slice, because one frame may have thousands of requests.
const SLICE_REQUESTS_MAX: usize = 128;

/// What the duplex streams of one connection share.
#[derive(Debug)]
pub(crate) struct DuplexLimits {
    streams_max: usize,
    pub(crate) streams: Arc<Semaphore>,
    pub(crate) calls: Arc<Semaphore>,
    pub(crate) is_stopping: watch::Sender<bool>,
    slice_request_count: AtomicUsize,
    /// Whether a request that was read waits for the next slice.
    has_backlog: AtomicBool,
}

impl DuplexLimits {
    pub(crate) fn new(limits: &ServeLimits) -> Self {
        let calls_max = (limits.streams_max as usize).min(Semaphore::MAX_PERMITS);
        let streams_max = if calls_max < CALL_LIMIT_MIN { 0 } else { STREAMS_MAX };
        let [streams, calls] = [streams_max, calls_max].map(|count| Arc::new(Semaphore::new(count)));
        Self {
            streams_max,
            streams,
            calls,
            is_stopping: watch::Sender::new(false),
            slice_request_count: 0.into(),
            has_backlog: false.into(),
        }
    }

    /// Counts a request against this slice. Returns `false` if it must wait for the next.
    pub(crate) fn admit_request(&self) -> bool {
        let is_admitted = self.slice_request_count.fetch_add(1, Relaxed) < SLICE_REQUESTS_MAX;
        if !is_admitted {
            self.has_backlog.store(true, Relaxed);
        }
        is_admitted
    }

    /// Returns how many bytes the connection may read in this slice.
    pub(crate) fn start_slice(&self, cx: &Context<'_>) -> usize {
        self.slice_request_count.store(0, Relaxed);
        if self.has_backlog.swap(false, Relaxed) {
            // The socket is not polled, and so will not wake the task.
            cx.waker().wake_by_ref();
            return 0;
        }
        if self.streams.available_permits() < self.streams_max { SLICE_BYTES_MAX } else { usize::MAX }
    }

    pub(crate) fn signal_stop(&self) {
        self.is_stopping.send_replace(true);
    }
}
