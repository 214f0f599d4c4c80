//! `MeteredStream` counts a connection's bytes and enforces the ping limit.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Instant;

use concur_tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::header_timeout::HeaderTimeout;
use super::ping_limit::{PingLimiter, TOO_MANY_PINGS};

/// Byte counters for connections, excluding TLS overhead.
#[derive(Debug, Default)]
pub struct TrafficCounters {
    received: AtomicU64,
    sent: AtomicU64,
}

impl TrafficCounters {
    /// Total bytes received.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Total bytes sent.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
}

/// A connection that counts its bytes and fails when the client pings too often.
pub(super) struct MeteredStream {
    pub(super) stream: Stream,
    pub(super) traffic: Arc<TrafficCounters>,
    pub(super) pings: PingLimiter,
    pub(super) header_timeout: Arc<HeaderTimeout>,
}

impl MeteredStream {
    /// Sends a GOAWAY frame, if the stream is at a frame boundary and the write does not block.
    fn try_send_goaway(&mut self, frame: &[u8], cx: &mut Context<'_>) {
        if self.pings.is_between_frames() {
            let _ = Pin::new(&mut self.stream).poll_write(cx, frame);
            let _ = Pin::new(&mut self.stream).poll_flush(cx);
        }
    }
}

impl AsyncRead for MeteredStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(cx, buffer);
        let received = &buffer.filled()[before..];
        this.traffic.received.fetch_add(received.len() as u64, Ordering::Relaxed);
        this.header_timeout.record_received(received);
        if !this.pings.record_received(received, Instant::now) {
            this.try_send_goaway(TOO_MANY_PINGS, cx);
            return Poll::Ready(Err(io::Error::other("the client pings too often (--grpc-keepalive-min-time)")));
        }
        read
    }
}

impl AsyncWrite for MeteredStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[io::IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(cx, bytes);
        if let Poll::Ready(Ok(mut remaining)) = written {
            this.traffic.sent.fetch_add(remaining as u64, Ordering::Relaxed);
            for slice in bytes {
                let part = remaining.min(slice.len());
                this.pings.record_sent(&slice[..part]);
                remaining -= part;
            }
        }
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
