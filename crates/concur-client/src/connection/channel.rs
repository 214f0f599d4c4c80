//! A channel that begins on an open socket, so that the connection which has identified a node also carries the calls to it.
//!
//! Such a channel ends with its socket, until it is told how to [reconnect](ChannelState::reconnect_with).

use crate::connection::address::origin_of;
use futures_util::future::BoxFuture;
use hyper::rt::Executor;
use hyper_util::rt::TokioIo;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint, Uri};

/// The interval and the timeout of a data client's HTTP/2 pings. etcd closes a connection that pings more often.
const PING_INTERVAL: Duration = Duration::from_secs(5);
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval of an administrative connection's pings, and their least timeout.
const PATIENT_PING_TIME: Duration = Duration::from_secs(10);

pub(crate) const WATCHES_PER_CONNECTION_MAX: u32 = 64;
pub(crate) const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Watches that the application does not read cannot fill this window.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 2 * WATCHES_PER_CONNECTION_MAX * STREAM_WINDOW_BYTES;

/// The kind of calls that a connection carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(not(feature = "admin"), allow(dead_code))]
pub(crate) enum Usage {
    /// Calls that any member can repeat. The connection gives up a silent node soon, and a load balancer may then lead it to another.
    Data,
    /// Calls with this timeout that depend on their node, such as a transfer. The connection outwaits a pause, and keeps its node.
    Administration(Duration),
}

pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

type Reconnect = Box<dyn Fn() -> BoxFuture<'static, io::Result<Box<dyn Socket>>> + Send + Sync>;

/// The part of a channel that tonic does not show.
#[derive(Default)]
pub(crate) struct ChannelState {
    reconnect: OnceLock<Reconnect>,
    /// When the present socket last received something. The socket owns this value.
    received_at: Mutex<Weak<Mutex<Instant>>>,
}

impl ChannelState {
    /// Creates the channel. Until it can reconnect, `executor` runs its tasks.
    pub(crate) fn open_channel<E>(
        self: &Arc<Self>,
        socket: Box<dyn Socket>,
        address: &str,
        usage: Usage,
        executor: E,
    ) -> io::Result<Channel>
    where
        E: Executor<BoxFuture<'static, ()>> + Send + Sync + 'static,
    {
        let (ping_interval, ping_timeout) = match usage {
            Usage::Data => (PING_INTERVAL, PING_TIMEOUT),
            Usage::Administration(timeout) => (PATIENT_PING_TIME, PATIENT_PING_TIME.max(timeout)),
        };
        let endpoint = Endpoint::from_shared(origin_of(address))
            .map_err(io::Error::other)?
            .http2_keep_alive_interval(ping_interval)
            .keep_alive_timeout(ping_timeout)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .executor(ChannelExecutor { first: executor, state: self.clone() });
        Ok(endpoint.connect_with_connector_lazy(SocketSource { first: Some(self.observe(socket)), state: self.clone() }))
    }

    /// Lets the channel outlive its socket.
    pub(crate) fn reconnect_with(&self, reconnect: Reconnect) {
        self.reconnect.get_or_init(|| reconnect);
    }

    /// For how long the socket has received nothing; `None` if it has closed.
    pub(crate) fn silence(&self) -> Option<Duration> {
        let received_at = self.received_at.lock().unwrap_or_else(PoisonError::into_inner).upgrade()?;
        Some(received_at.lock().unwrap_or_else(PoisonError::into_inner).elapsed())
    }

    fn observe(&self, socket: Box<dyn Socket>) -> ObservedSocket {
        let received_at = Arc::new(Mutex::new(Instant::now()));
        *self.received_at.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&received_at);
        ObservedSocket { socket, received_at }
    }
}

impl std::fmt::Debug for ChannelState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChannelState").field("silence", &self.silence()).finish_non_exhaustive()
    }
}

struct ChannelExecutor<E> {
    first: E,
    state: Arc<ChannelState>,
}

impl<E: Executor<BoxFuture<'static, ()>>> Executor<BoxFuture<'static, ()>> for ChannelExecutor<E> {
    fn execute(&self, future: BoxFuture<'static, ()>) {
        if self.state.reconnect.get().is_some() {
            tokio::spawn(future);
        } else {
            self.first.execute(future);
        }
    }
}

/// The channel's connector.
struct SocketSource {
    first: Option<ObservedSocket>,
    state: Arc<ChannelState>,
}

impl Service<Uri> for SocketSource {
    type Response = TokioIo<ObservedSocket>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        if let Some(socket) = self.first.take() {
            return Box::pin(std::future::ready(Ok(TokioIo::new(socket))));
        }

        // The last socket may still finish its calls, but takes no new ones.
        let state = self.state.clone();
        *state.received_at.lock().unwrap_or_else(PoisonError::into_inner) = Weak::new();
        let next_socket = state.reconnect.get().map(|reconnect| reconnect());
        Box::pin(async move {
            let socket = next_socket.ok_or_else(|| io::Error::other("the connection has closed"))?.await?;
            Ok(TokioIo::new(state.observe(socket)))
        })
    }
}

struct ObservedSocket {
    socket: Box<dyn Socket>,
    received_at: Arc<Mutex<Instant>>,
}

impl AsyncRead for ObservedSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.socket).poll_read(cx, buffer));
        *self.received_at.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
        Poll::Ready(result)
    }
}

impl AsyncWrite for ObservedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(mut self: Pin<&mut Self>, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
