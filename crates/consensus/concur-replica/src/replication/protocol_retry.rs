//! `ProtocolRetry` times the retries of requests that the protocol could not serve yet.

use concur_base::Time;
use std::time::Duration;

/// The retry timer for requests that the protocol could not serve: batches without a known leader, and reads without a barrier.
///
/// A protocol is deterministic, so its response cannot change until it handles another input. The requests are retried after such an input,
/// and also periodically.
#[derive(Debug, Default)]
pub(crate) struct ProtocolRetry {
    /// When a request last failed, if any is outstanding.
    failed_at: Option<Time>,
    /// When to retry, after an input that may have changed the response.
    retry_at: Option<Time>,
}

impl ProtocolRetry {
    /// Records that the protocol could not serve a request.
    pub(crate) fn record_failure(&mut self, now: Time) {
        (self.failed_at, self.retry_at) = (Some(now), None);
    }

    /// Records an input other than a request, which may change the protocol's response. The retry is due `delay_min` after the last
    /// failure.
    pub(crate) fn record_input(&mut self, delay_min: Duration) {
        self.retry_at = self.retry_at.or(self.failed_at.map(|failed_at| failed_at + delay_min));
    }

    /// When to retry, if such an input has arrived.
    pub(crate) fn retry_at(&self) -> Option<Time> {
        self.retry_at
    }
}
