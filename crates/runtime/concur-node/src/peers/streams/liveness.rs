//! Failure detection on a stream, with the same rules for both transports.
//!
//! The sending side pings, and closes the stream unless something arrives in time (`PingMonitor`). The receiving side returns each ping. It
//! also sends keepalives while bytes arrive, because on a slow link a ping can be stuck behind a large envelope, and it closes a stream on
//! which nothing arrives (`IdleMonitor`).
//!
//! Pings travel inside the stream. A proxy acknowledges HTTP/2 pings itself, so those say nothing about the peer, and it does not count them
//! as activity of a stream.

use super::outbox::Outbox;
use crate::metrics::RoundTripObserver;
use bytes::Bytes;
use http_body_util::BodyExt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tonic::body::Body;

/// How often the sending side pings.
const PING_INTERVAL: Duration = Duration::from_secs(4);
/// How long a peer may take to respond to a ping.
pub(super) const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// The receiving side closes a stream that has been idle for this many ping intervals.
const IDLE_INTERVALS_MAX: u32 = 8;

/// The sending side's pings. The body of a ping is its time in microseconds since the stream was opened.
pub(super) struct PingMonitor<'a> {
    outbox: &'a Outbox,
    round_trips: &'a RoundTripObserver,
    start: Instant,
    timer: Interval,
    deadline: Option<Instant>,
}

impl<'a> PingMonitor<'a> {
    pub(super) fn new(outbox: &'a Outbox, round_trips: &'a RoundTripObserver) -> Self {
        Self { outbox, round_trips, start: Instant::now(), timer: ping_timer(), deadline: None }
    }

    /// Records a message from the receiving side, with the ping's body if it is a pong.
    pub(super) fn record_reply(&mut self, pong: Option<u64>) {
        self.deadline = None;
        if let Some(sent_us) = pong {
            self.round_trips.observe(self.start.elapsed().saturating_sub(Duration::from_micros(sent_us)));
        }
    }

    /// Sends pings until one times out, and returns the error message. Cancellation-safe.
    pub(super) async fn wait_for_timeout(&mut self) -> String {
        loop {
            tokio::select! {
                biased;
                _ = self.timer.tick() => {
                    self.outbox.ping(self.start.elapsed().as_micros() as u64);
                    self.deadline.get_or_insert(Instant::now() + PING_TIMEOUT);
                }
                () = tokio::time::sleep_until(self.deadline.unwrap_or(self.start)), if self.deadline.is_some() => {
                    return ping_timeout_message();
                }
            }
        }
    }
}

/// The receiving side's keepalives and idle timeout.
pub(super) struct IdleMonitor {
    progress: ReadProgress,
    timer: Interval,
    idle_intervals: u32,
}

impl IdleMonitor {
    pub(super) fn new(progress: ReadProgress) -> Self {
        Self { progress, timer: ping_timer(), idle_intervals: 0 }
    }

    /// Waits until a keepalive is due. Fails once the stream has been idle for too long. Cancellation-safe.
    pub(super) async fn wait_for_keepalive(&mut self) -> io::Result<()> {
        while self.idle_intervals < IDLE_INTERVALS_MAX {
            self.timer.tick().await;
            if self.progress.0.swap(false, Ordering::Relaxed) {
                self.idle_intervals = 0;
                return Ok(());
            }
            self.idle_intervals += 1;
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

/// Whether a stream has received bytes since the last check, even if they complete no message. Clones share the flag.
#[derive(Debug, Clone, Default)]
pub(super) struct ReadProgress(Arc<AtomicBool>);

impl ReadProgress {
    pub(super) fn record(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Records progress whenever a part of `body` arrives.
    pub(super) fn track(self, body: impl hyper::body::Body<Data = Bytes, Error: Into<tonic::codegen::StdError>> + Send + 'static) -> Body {
        Body::new(body.map_frame(move |frame| {
            self.record();
            frame
        }))
    }
}

fn ping_timer() -> Interval {
    let mut timer = tokio::time::interval(PING_INTERVAL);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    timer
}

fn ping_timeout_message() -> String {
    format!("the peer did not respond to a ping within {} s", PING_TIMEOUT.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn keepalives_postpone_the_ping_timeout() {
        let (outbox, round_trips) = (Outbox::default(), crate::metrics::PeerMetrics::default().outbound(1).round_trips);
        let mut pings = PingMonitor::new(&outbox, &round_trips);
        for _ in 0..20 {
            assert!(timeout(PING_INTERVAL, pings.wait_for_timeout()).await.is_err());
            pings.record_reply(None);
        }
        let last_reply_at = Instant::now();
        pings.wait_for_timeout().await;
        assert!((PING_TIMEOUT..=PING_TIMEOUT + PING_INTERVAL).contains(&last_reply_at.elapsed()));
    }

    #[tokio::test(start_paused = true)]
    async fn partial_messages_keep_a_stream_open() {
        let progress = ReadProgress::default();
        let mut idle_monitor = IdleMonitor::new(progress.clone());
        for _ in 0..2 * IDLE_INTERVALS_MAX {
            progress.clone().track(http_body_util::Full::new(Bytes::from_static(b"part"))).frame().await;
            idle_monitor.wait_for_keepalive().await.expect("bytes have arrived");
        }
        let last_keepalive_at = Instant::now();
        assert!(idle_monitor.wait_for_keepalive().await.is_err());
        assert_eq!(last_keepalive_at.elapsed(), PING_INTERVAL * IDLE_INTERVALS_MAX);
    }
}
