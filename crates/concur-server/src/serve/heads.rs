//! The time limit for a new connection's first headers.
//!
//! The limit begins with the connection, and ends with the headers of its first request, or with HTTP/2's preface. From then on a client may be
//! silent: one of HTTP/1 up to [`ServeLimits::rest_time_max`](super::ServeLimits::rest_time_max), which also holds for the headers that follow.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::pings::PREFACE;

/// What a connection has said so far: how much of HTTP/2's preface, or [`OTHER`], or [`ENOUGH`].
#[derive(Debug, Default)]
pub(super) struct Heads(AtomicUsize);

/// Something else than the preface, and no whole headers yet.
const OTHER: usize = usize::MAX - 1;
const ENOUGH: usize = usize::MAX;

impl Heads {
    /// Notes received bytes.
    pub(super) fn came(&self, bytes: &[u8]) {
        let said = self.0.load(Ordering::Relaxed);
        if said >= OTHER || bytes.is_empty() {
            return;
        }
        let taken = (PREFACE.len() - said).min(bytes.len());
        let next = match bytes[..taken] == PREFACE[said..said + taken] {
            true if said + taken == PREFACE.len() => ENOUGH,
            true => said + taken,
            false => OTHER,
        };
        self.0.store(next, Ordering::Relaxed);
    }

    /// The headers of a request are there.
    pub(super) fn asked(&self) {
        self.0.store(ENOUGH, Ordering::Relaxed);
    }

    /// Returns after `time_max` if neither the preface nor a request's headers have arrived by then.
    pub(super) async fn late(&self, time_max: Duration) {
        tokio::time::sleep(time_max).await;
        if self.0.load(Ordering::Relaxed) == ENOUGH {
            std::future::pending().await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preface_is_enough_in_whatever_parts_it_comes() {
        let said = |parts: &[&[u8]]| {
            let heads = Heads::default();
            parts.iter().for_each(|part| heads.came(part));
            heads.0.into_inner()
        };
        assert_eq!(said(&PREFACE.chunks(5).collect::<Vec<_>>()), ENOUGH);
        assert_eq!(said(&[&[PREFACE, b"more"].concat()]), ENOUGH);
        assert_eq!(said(&[&PREFACE[..20]]), 20);
        assert_eq!(said(&[b"P", b"UT / HTTP/1.1\r\n"]), OTHER);
    }
}
