//! `PingLimiter` enforces gRPC's keepalive policy, which limits how often a client may ping.
//!
//! It tracks frame headers in both directions. A ping that follows the previous one too soon is a strike. Any response frame clears the
//! strikes, because clients also ping to estimate bandwidth while they receive data. A connection with more than [`STRIKES_MAX`] strikes is
//! closed. Protocols other than HTTP/2 are not checked.

use std::time::{Duration, Instant};

/// The number of early pings that are tolerated.
const STRIKES_MAX: u32 = 2;

/// The tolerance for client timer and network jitter.
const JITTER_TOLERANCE: Duration = Duration::from_millis(100);

/// The HTTP/2 connection preface.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The GOAWAY frame for a client that pings too often. gRPC clients recognise the reason and halve their ping rate.
pub(super) const TOO_MANY_PINGS: &[u8] = b"\0\0\x16\x07\0\0\0\0\0\x7f\xff\xff\xff\0\0\0\x0btoo_many_pings";

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PING: u8 = 6;
const ACK: u8 = 1;

/// The ping accounting of one connection.
#[derive(Debug)]
pub(super) struct PingLimiter {
    interval_min: Duration,
    /// The number of preface bytes received.
    preface_bytes: usize,
    is_http2: bool,
    incoming: FrameScanner,
    outgoing: FrameScanner,
    last_ping_at: Option<Instant>,
    strike_count: u32,
}

/// Tracks frame boundaries in a byte stream.
#[derive(Debug, Default)]
struct FrameScanner {
    header: [u8; 9],
    /// The number of bytes of `header` that are filled.
    header_bytes: usize,
    /// The number of payload bytes remaining in the current frame.
    payload_remaining: usize,
}

impl FrameScanner {
    /// Advances over `bytes`, and reports the type and flags of each new frame.
    fn scan(&mut self, mut bytes: &[u8], mut on_frame: impl FnMut(u8, u8)) {
        while !bytes.is_empty() {
            let skipped_len = self.payload_remaining.min(bytes.len());
            self.payload_remaining -= skipped_len;
            bytes = &bytes[skipped_len..];
            let consumed_len = (9 - self.header_bytes).min(bytes.len());
            self.header[self.header_bytes..self.header_bytes + consumed_len].copy_from_slice(&bytes[..consumed_len]);
            self.header_bytes += consumed_len;
            bytes = &bytes[consumed_len..];
            if self.header_bytes == 9 {
                let [a, b, c, kind, flags, ..] = self.header;
                self.payload_remaining = u32::from_be_bytes([0, a, b, c]) as usize;
                self.header_bytes = 0;
                on_frame(kind, flags);
            }
        }
    }
}

impl PingLimiter {
    /// Creates a limiter. An interval of zero disables the limit.
    pub(super) fn new(ping_interval_min: Duration) -> Self {
        let (incoming, outgoing) = (FrameScanner::default(), FrameScanner::default());
        let is_http2 = !ping_interval_min.is_zero();
        Self {
            interval_min: ping_interval_min.saturating_sub(JITTER_TOLERANCE),
            preface_bytes: 0,
            is_http2,
            incoming,
            outgoing,
            last_ping_at: None,
            strike_count: 0,
        }
    }

    /// Records received bytes. Returns false if the connection must be closed.
    pub(super) fn record_received(&mut self, mut bytes: &[u8], now: impl Fn() -> Instant) -> bool {
        let consumed_len = (PREFACE.len() - self.preface_bytes).min(bytes.len());
        self.is_http2 &= bytes[..consumed_len] == PREFACE[self.preface_bytes..self.preface_bytes + consumed_len];
        self.preface_bytes += consumed_len;
        bytes = &bytes[consumed_len..];
        if !self.is_http2 {
            return true;
        }
        let mut ping_count = 0;
        self.incoming.scan(bytes, |kind, flags| ping_count += u32::from(kind == PING && flags & ACK == 0));
        for _ in 0..ping_count {
            let now = now();
            let is_early = self.last_ping_at.is_some_and(|last_ping_at| now.duration_since(last_ping_at) < self.interval_min);
            self.strike_count += u32::from(is_early);
            self.last_ping_at = Some(now);
        }
        self.strike_count <= STRIKES_MAX
    }

    /// Whether the sent bytes end at a frame boundary.
    pub(super) fn is_between_frames(&self) -> bool {
        self.outgoing.payload_remaining == 0 && self.outgoing.header_bytes == 0
    }

    pub(super) fn record_sent(&mut self, bytes: &[u8]) {
        if !self.is_http2 {
            return;
        }
        let (last_ping_at, strikes) = (&mut self.last_ping_at, &mut self.strike_count);
        self.outgoing.scan(bytes, |kind, _| {
            if matches!(kind, DATA | HEADERS) {
                (*last_ping_at, *strikes) = (None, 0);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goaway_is_one_frame() {
        let mut frames = FrameScanner::default();
        let mut kinds = Vec::new();
        frames.scan(TOO_MANY_PINGS, |kind, _| kinds.push(kind));
        assert_eq!((kinds, frames.payload_remaining, frames.header_bytes), (vec![7], 0, 0));
    }

    fn frame(kind: u8, flags: u8, payload: usize) -> Vec<u8> {
        let mut frame = vec![0, 0, payload as u8, kind, flags, 0, 0, 0, 0];
        frame.resize(9 + payload, 7);
        frame
    }

    fn connected_limiter(interval_min_s: u64) -> (PingLimiter, Instant) {
        let (mut limiter, now) = (PingLimiter::new(Duration::from_secs(interval_min_s)), Instant::now());
        assert!(limiter.record_received(&[PREFACE, &frame(4, 0, 18)].concat(), || now));
        (limiter, now)
    }

    #[test]
    fn frequent_pings_disconnect_even_when_fragmented() {
        let (mut limiter, now) = connected_limiter(5);
        let ping = frame(PING, 0, 8);
        let is_allowed = (0..4).map(|_| ping.iter().all(|byte| limiter.record_received(&[*byte], || now))).collect::<Vec<_>>();
        assert_eq!(is_allowed, [true, true, true, false]);
    }

    #[test]
    fn responses_clear_strikes() {
        let (mut limiter, now) = connected_limiter(5);
        for _ in 0..100 {
            assert!(limiter.record_received(&frame(PING, 0, 8), || now));
            let response = [frame(PING, ACK, 8), frame(DATA, 0, 100)].concat();
            response.chunks(7).for_each(|chunk| limiter.record_sent(chunk));
        }
    }

    #[test]
    fn spaced_pings_and_acks_are_not_strikes() {
        let (mut limiter, now) = connected_limiter(5);
        for n in 0..100 {
            assert!(limiter.record_received(&frame(PING, 0, 8), || now + n * Duration::from_millis(4950)));
            assert!(limiter.record_received(&frame(PING, ACK, 8), || now));
        }
        let (mut unlimited_limiter, now) = connected_limiter(0);
        assert!((0..100).all(|_| unlimited_limiter.record_received(&frame(PING, 0, 8), || now)));
        let mut http1_limiter = PingLimiter::new(Duration::from_secs(5));
        assert!(
            http1_limiter.record_received(b"GET / HTTP/1.1\r\n\r\n", || now)
                && http1_limiter.record_received(&frame(PING, 0, 8).repeat(9), || now)
        );
    }
}
