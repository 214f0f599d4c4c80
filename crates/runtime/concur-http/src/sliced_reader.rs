//! `SlicedReader` bounds how long and how much one poll of a connection reads.
//!
//! The `h2` crate decodes frames until a read would block, which never happens while a client sends faster than the server decodes. Once
//! a slice has ended, reads here return `Pending` and the task is woken again. The rest stays in the socket, where TCP slows the client.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How long one poll may start further reads. Handling the requests takes about as long again.
const SLICE_TIME: Duration = Duration::from_micros(500);

pub(super) struct SlicedReader<S> {
    stream: S,
    slice: Slice,
    bytes_left: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Slice {
    /// Nothing was read yet. The first read is always allowed.
    Unused,
    Open {
        ends_at: Instant,
    },
    /// The socket is empty, and will wake the task.
    Drained,
    /// The time or the size limit is reached, and the socket may have more.
    Expired,
}

impl<S> SlicedReader<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, slice: Slice::Unused, bytes_left: usize::MAX }
    }

    /// Limits the next slice to `bytes`. With a limit of zero, the caller must arrange for the task to be woken.
    pub(super) fn limit_slice(&mut self, bytes: usize) {
        self.bytes_left = bytes;
        if bytes == 0 {
            self.slice = Slice::Expired;
        }
    }

    /// Ends the slice, and allows the next one. Returns whether it ended before the socket was empty.
    pub(super) fn finish_slice(&mut self) -> bool {
        std::mem::replace(&mut self.slice, Slice::Unused) == Slice::Expired
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for SlicedReader<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.slice {
            Slice::Drained | Slice::Expired => return Poll::Pending,
            Slice::Open { ends_at } if self.bytes_left == 0 || Instant::now() >= ends_at => {
                self.slice = Slice::Expired;
                // This wakes the task after Tokio has polled the sockets. After a short read, it would otherwise report an empty socket
                // that the client has already refilled, and the backlog would go unnoticed.
                let _ = pin!(tokio::task::yield_now()).poll(cx);
                return Poll::Pending;
            }
            Slice::Open { .. } | Slice::Unused => {}
        }
        let filled_before = buffer.filled().len();
        let result = if self.bytes_left < buffer.remaining() {
            let mut limited = ReadBuf::new(buffer.initialize_unfilled_to(self.bytes_left));
            let result = Pin::new(&mut self.stream).poll_read(cx, &mut limited);
            let read_len = limited.filled().len();
            buffer.advance(read_len);
            result
        } else {
            Pin::new(&mut self.stream).poll_read(cx, buffer)
        };
        self.bytes_left -= buffer.filled().len() - filled_before;
        if result.is_pending() {
            self.slice = Slice::Drained;
        } else if self.slice == Slice::Unused {
            self.slice = Slice::Open { ends_at: Instant::now() + SLICE_TIME };
        }
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for SlicedReader<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::io::AsyncReadExt;

    #[test]
    fn endless_input_is_read_in_slices_without_loss() {
        let mut reader = SlicedReader::new(tokio::io::repeat(7));
        for _ in 0..3 {
            let mut read_count = 0;
            while let Some(byte) = reader.read_u8().now_or_never() {
                assert_eq!(byte.unwrap(), 7);
                read_count += 1;
            }
            assert!(read_count > 0 && reader.finish_slice());
        }
    }

    #[test]
    fn slice_ends_at_its_size_limit() {
        let mut reader = SlicedReader::new(tokio::io::repeat(7));
        for (limit, expected) in [(10, Some(10)), (0, None), (3, Some(3))] {
            reader.limit_slice(limit);
            assert_eq!(reader.read(&mut [0; 64]).now_or_never().map(Result::unwrap), expected);
            assert!(reader.read_u8().now_or_never().is_none() && reader.finish_slice());
        }
    }

    #[test]
    fn empty_socket_is_no_backlog() {
        let (_client, server) = tokio::io::duplex(8);
        let mut reader = SlicedReader::new(server);
        assert!(reader.read_u8().now_or_never().is_none());
        assert!(!reader.finish_slice());
    }
}
