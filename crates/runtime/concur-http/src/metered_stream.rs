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
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
}

impl TrafficCounters {
    /// Total bytes received.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// Total bytes sent.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }
}

/// A connection that counts its bytes and fails when the client pings too often.
pub(super) struct MeteredStream {
    pub(super) stream: Stream,
    pub(super) traffic: Arc<TrafficCounters>,
    pub(super) ping_limiter: PingLimiter,
    pub(super) header_timeout: Arc<HeaderTimeout>,
}

impl MeteredStream {
    /// Sends a GOAWAY frame, if the stream is at a frame boundary and the write does not block.
    fn try_send_goaway(&mut self, frame: &[u8], cx: &mut Context<'_>) {
        if self.ping_limiter.is_between_frames() {
            let _ = Pin::new(&mut self.stream).poll_write(cx, frame);
            let _ = Pin::new(&mut self.stream).poll_flush(cx);
        }
    }
}

impl AsyncRead for MeteredStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let filled_before = buffer.filled().len();
        let read_result = Pin::new(&mut this.stream).poll_read(cx, buffer);
        let received_bytes = &buffer.filled()[filled_before..];
        this.traffic.received_bytes.fetch_add(received_bytes.len() as u64, Ordering::Relaxed);
        this.header_timeout.record_received(received_bytes);
        if !this.ping_limiter.record_received(received_bytes, Instant::now) {
            this.try_send_goaway(TOO_MANY_PINGS, cx);
            return Poll::Ready(Err(io::Error::other("the client pings too often (--grpc-keepalive-min-time)")));
        }
        read_result
    }
}

impl AsyncWrite for MeteredStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[io::IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let write_result = Pin::new(&mut this.stream).poll_write_vectored(cx, bytes);
        if let Poll::Ready(Ok(mut remaining_len)) = write_result {
            this.traffic.sent_bytes.fetch_add(remaining_len as u64, Ordering::Relaxed);
            for slice in bytes {
                let written_len = remaining_len.min(slice.len());
                this.ping_limiter.record_sent(&slice[..written_len]);
                remaining_len -= written_len;
            }
        }
        write_result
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
