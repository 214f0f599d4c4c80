//! Gathers what HTTP/2 writes in one turn, so that it leaves in one write.
//!
//! The `h2` crate flushes after every DATA frame of some size: a system call and a TCP segment for each answer. Here its flushes do nothing, and
//! the connection's task calls [`Gather::poll_send`] before it rests. A client that does not read makes the node hold [`GATHERED_BYTES_MAX`] here;
//! then writes wait.

use std::io;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const GATHERED_BYTES_MAX: usize = 64 << 10;

/// A connection that `h2` reads and writes through a reference. One task uses it; the lock only makes that task `Send`.
pub(super) struct Gather<S>(Mutex<State<S>>);

struct State<S> {
    stream: S,
    gathered: BytesMut,
    read_at: Instant,
}

impl<S: AsyncWrite + Unpin> Gather<S> {
    pub(super) fn new(stream: S) -> Self {
        Self(Mutex::new(State { stream, gathered: BytesMut::new(), read_at: Instant::now() }))
    }

    /// Writes and flushes what was gathered.
    pub(super) fn poll_send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        ready!(state.poll_drain(cx))?;
        // An idle connection holds no buffer.
        state.gathered = BytesMut::new();
        Pin::new(&mut state.stream).poll_flush(cx)
    }

    /// How long the client has sent nothing.
    pub(super) fn silent_for(&self) -> Duration {
        self.state().read_at.elapsed()
    }

    fn state(&self) -> MutexGuard<'_, State<S>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: AsyncWrite + Unpin> State<S> {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.gathered.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.gathered))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.gathered.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for &Gather<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        ready!(Pin::new(&mut state.stream).poll_read(cx, into))?;
        state.read_at = Instant::now();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for &Gather<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.state();
        if state.gathered.len() + bytes.len() > GATHERED_BYTES_MAX {
            ready!(state.poll_drain(cx))?;
        }
        if bytes.len() > GATHERED_BYTES_MAX {
            return Pin::new(&mut state.stream).poll_write(cx, bytes);
        }
        state.gathered.extend_from_slice(bytes);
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
