//! The timeout for a new connection's first headers.
//!
//! The timer starts when the connection opens, and stops at the first request's headers or the HTTP/2 preface. After that a client may be
//! idle. An HTTP/1 client must send the headers of its next request within
//! [`ServeLimits::rest_time_max`](crate::limits::ServeLimits::rest_time_max).

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::ping_limit::PREFACE;

/// A new connection's progress: the number of HTTP/2 preface bytes received, [`AWAITING_HEADERS`] or [`COMPLETE`].
#[derive(Debug, Default)]
pub(super) struct HeaderTimeout(AtomicUsize);

/// The connection is not HTTP/2, and its first headers are incomplete.
const AWAITING_HEADERS: usize = usize::MAX - 1;
const COMPLETE: usize = usize::MAX;

impl HeaderTimeout {
    pub(super) fn record_received(&self, bytes: &[u8]) {
        let state = self.0.load(Ordering::Relaxed);
        if state >= AWAITING_HEADERS || bytes.is_empty() {
            return;
        }
        let compared_len = (PREFACE.len() - state).min(bytes.len());
        let next_state = match bytes[..compared_len] == PREFACE[state..state + compared_len] {
            true if state + compared_len == PREFACE.len() => COMPLETE,
            true => state + compared_len,
            false => AWAITING_HEADERS,
        };
        self.0.store(next_state, Ordering::Relaxed);
    }

    /// Records that a request's headers have arrived.
    pub(super) fn mark_complete(&self) {
        self.0.store(COMPLETE, Ordering::Relaxed);
    }

    /// Returns after `timeout` if neither the preface nor a request's headers have arrived by then.
    pub(super) async fn wait_for_expiry(&self, timeout: Duration) {
        tokio::time::sleep(timeout).await;
        if self.0.load(Ordering::Relaxed) == COMPLETE {
            std::future::pending().await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragmented_preface_cancels_the_timeout() {
        let state = |chunks: &[&[u8]]| {
            let timeout = HeaderTimeout::default();
            chunks.iter().for_each(|chunk| timeout.record_received(chunk));
            timeout.0.into_inner()
        };
        assert_eq!(state(&PREFACE.chunks(5).collect::<Vec<_>>()), COMPLETE);
        assert_eq!(state(&[&[PREFACE, b"more"].concat()]), COMPLETE);
        assert_eq!(state(&[&PREFACE[..20]]), 20);
        assert_eq!(state(&[b"P", b"UT / HTTP/1.1\r\n"]), AWAITING_HEADERS);
    }
}
