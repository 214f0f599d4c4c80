//! `WriteCoalescer` combines the HTTP/2 output of one poll into a single write.
//!
//! The `h2` crate flushes after every sizeable DATA frame, which costs a system call and a TCP segment per response. Here its flushes are
//! no-ops, and the connection's task calls [`WriteCoalescer::poll_send`] before it yields. If the client does not read, at most
//! [`BUFFER_BYTES_MAX`] are buffered, and further writes wait.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const BUFFER_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// The buffer that was drained last. It stays in the processor's cache, and an idle connection holds none.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A connection that `h2` reads and writes through a shared reference. Only one task uses it; the mutex just makes that task `Send`.
pub(super) struct WriteCoalescer<S>(Mutex<State<S>>);

struct State<S> {
    stream: S,
    buffer: Vec<u8>,
    last_read_at: Instant,
}

impl<S: AsyncWrite + Unpin> WriteCoalescer<S> {
    pub(super) fn new(stream: S) -> Self {
        Self(Mutex::new(State { stream, buffer: Vec::new(), last_read_at: Instant::now() }))
    }

    /// Writes and flushes the buffered bytes.
    pub(super) fn poll_send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        ready!(state.poll_drain(cx))?;
        if state.buffer.capacity() > 0 {
            SPARE_BUFFER.set(std::mem::take(&mut state.buffer));
        }
        Pin::new(&mut state.stream).poll_flush(cx)
    }

    /// The time since the last read from the client.
    pub(super) fn idle_time(&self) -> Duration {
        self.state().last_read_at.elapsed()
    }

    pub(super) fn with_stream<T>(&self, f: impl FnOnce(&mut S) -> T) -> T {
        f(&mut self.state().stream)
    }

    fn state(&self) -> MutexGuard<'_, State<S>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: AsyncWrite + Unpin> State<S> {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                byte_count => drop(self.buffer.drain(..byte_count)),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for &WriteCoalescer<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, read_buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        ready!(Pin::new(&mut state.stream).poll_read(cx, read_buffer))?;
        state.last_read_at = Instant::now();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for &WriteCoalescer<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.state();
        if state.buffer.len() + bytes.len() > BUFFER_BYTES_MAX {
            ready!(state.poll_drain(cx))?;
        }
        if bytes.len() > BUFFER_BYTES_MAX {
            return Pin::new(&mut state.stream).poll_write(cx, bytes);
        }
        if state.buffer.capacity() == 0 {
            state.buffer = SPARE_BUFFER.take();
        }
        state.buffer.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.state().stream).poll_shutdown(cx)
    }
}
