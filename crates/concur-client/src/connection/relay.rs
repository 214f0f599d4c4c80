//! `Relay` makes a connection through a load balancer behave like a connection to one node.
//!
//! Every request names that node. If the balancer chooses per request, another node refuses it unread, and the relay sends it again. If the
//! link closes, the relay opens one to the same node. It is a server on an in-memory socket because the public API has tonic's `Channel`,
//! which accepts another socket but no middleware.

use crate::connection::address::origin_of;
use crate::connection::channel::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES};
use crate::connection::link::{Link, LinkDialer, NODE_HEADER, header_text, send, tries_max};
use bytes::Bytes;
use concur_base::helpers::root_cause;
use concur_proto::metadata::NOT_APPLIED;
use futures_util::future::BoxFuture;
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::rt::Executor;
use hyper::server::conn::http2::Builder;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use tokio::io::DuplexStream;
use tokio::sync::watch;
use tokio::task::unconstrained;
use tonic::Status;
use tonic::body::Body;

/// The name of a node that has refused a request for another node.
const OTHER_NODE_HEADER: &str = "concur-other-node";
/// A refusal follows the headers, so flow control keeps a refused request far below this size.
const REPLAY_BYTES_MAX: usize = 16 << 20;
const SOCKET_BUFFER_BYTES: usize = 256 << 10;

/// The relay's side of the client.
pub(crate) struct RelayHooks {
    /// Opens another link to the node.
    pub(crate) reopen: Box<dyn Fn() -> BoxFuture<'static, io::Result<Link>> + Send + Sync>,
    pub(crate) spread_warning: SpreadWarning,
    /// With this counter, a relay that has lost its node increments it and closes, so that the channel can reach another node.
    pub(crate) connect_count: Option<Arc<AtomicU64>>,
}

/// Called once, when a proxy first sends a request to another node than the relay's.
#[derive(Clone, Default)]
pub(crate) struct SpreadWarning(pub(crate) Arc<Mutex<Option<Callback>>>);

type Callback = Box<dyn FnOnce() + Send>;

impl std::fmt::Debug for SpreadWarning {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SpreadWarning")
    }
}

pub(crate) struct Relay {
    node: String,
    url: String,
    link: tokio::sync::Mutex<Link>,
    hooks: RelayHooks,
    /// Why the relay is closing.
    loss: watch::Sender<Option<String>>,
}

impl Relay {
    /// Starts a relay to a link's node, and returns its socket. It ends when that is dropped.
    pub(crate) fn start(dialer: &LinkDialer, link: Link, hooks: RelayHooks) -> DuplexStream {
        let (node, url) = (link.node.clone().unwrap_or_default(), origin_of(&link.address));
        let (loss, mut loss_receiver) = watch::channel(None);
        let relay = Arc::new(Self { node, url, link: link.into(), hooks, loss });
        let service = hyper::service::service_fn(move |request| relay.clone().respond(request));

        // The node enforces its own limits.
        let mut builder = Builder::new(dialer.clone());
        builder.max_concurrent_streams(None).max_pending_accept_reset_streams(usize::MAX).max_local_error_reset_streams(None);
        builder.initial_stream_window_size(STREAM_WINDOW_BYTES).initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let (client_socket, server_socket) = tokio::io::duplex(SOCKET_BUFFER_BYTES);
        let connection = builder.serve_connection(TokioIo::new(server_socket), service);

        dialer.execute(async move {
            let mut connection = pin!(connection);
            tokio::select! {
                _ = &mut connection => return,
                _ = loss_receiver.changed() => connection.as_mut().graceful_shutdown(),
            }
            let _ = connection.await;
        });
        client_socket
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        Ok(self.deliver(request).await.unwrap_or_else(|error| {
            let cause = root_cause(&error);
            if let Some(connect_count) = &self.hooks.connect_count {
                connect_count.fetch_add(1, Ordering::Relaxed);
                self.loss.send_replace(Some(cause.clone()));
            }

            let mut response = transport_failure(cause);
            response.headers_mut().insert(NOT_APPLIED, HeaderValue::from_static("true"));
            response
        }))
    }

    /// Sends a request until it reaches the node. After an error, no node has accepted it.
    async fn deliver(&self, request: Request<Incoming>) -> io::Result<Response<Body>> {
        let (mut head, source) = request.into_parts();
        head.uri = format!("{}{}", self.url, head.uri.path()).parse().map_err(io::Error::other)?;
        head.headers.insert(NODE_HEADER, self.node.parse().map_err(io::Error::other)?);
        let recording = Arc::new(Mutex::new(Recording { source, chunks: Some(Vec::new()), size_bytes: 0, attempt_count: 0 }));

        let mut other_nodes = BTreeSet::new();
        while let Some(body) = ReplayBody::start(&recording, 2 * tries_max(other_nodes.len())) {
            let request = Request::from_parts(head.clone(), Body::new(body));
            let pending = unconstrained(send(&mut self.open_link().await?.channel, request)).await?;
            let response = match pending.await {
                Ok(response) => response,
                Err(error) if was_never_sent(&error) => continue,
                Err(error) => return Ok(transport_failure(root_cause(&error))),
            };
            let Some(other_node) = header_text(response.headers(), OTHER_NODE_HEADER) else {
                lock(&recording).chunks = None;
                return Ok(response);
            };
            if let Some(warn) = lock(&self.hooks.spread_warning.0).take() {
                warn();
            }
            other_nodes.insert(other_node);
        }
        Err(io::Error::other(format!("{} no longer leads to {}", self.url, self.node)))
    }

    async fn open_link(&self) -> io::Result<tokio::sync::MutexGuard<'_, Link>> {
        // Yielding here would let a later request overtake this one.
        let mut link = unconstrained(self.link.lock()).await;
        if let Some(cause) = self.loss.borrow().clone() {
            return Err(io::Error::other(cause));
        }
        if link.state.silence().is_none() {
            *link = (self.hooks.reopen)().await?;
        }
        Ok(link)
    }
}

/// Whether a request has failed because its link had already closed.
fn was_never_sent(error: &(dyn Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |&cause| cause.source());
    causes.any(|cause| cause.is::<tonic::ConnectError>() || cause.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled))
}

/// Like a proxy's error, this lacks gRPC's content type, so it cannot pass for a node's response.
fn transport_failure(cause: String) -> Response<Body> {
    let mut response = Status::unavailable(cause).into_http();
    response.headers_mut().remove(CONTENT_TYPE);
    response
}

/// A request's body, and the part of it that has been read.
struct Recording {
    source: Incoming,
    /// `None` once the request will not be sent again.
    chunks: Option<Vec<Bytes>>,
    size_bytes: usize,
    attempt_count: usize,
}

/// The body of one attempt: the recorded chunks, and then the rest.
struct ReplayBody {
    recording: Arc<Mutex<Recording>>,
    recorded_chunks: std::vec::IntoIter<Bytes>,
    attempt: usize,
}

impl ReplayBody {
    fn start(recording: &Arc<Mutex<Recording>>, attempts_max: usize) -> Option<Self> {
        let mut state = lock(recording);
        let chunks = state.chunks.clone().filter(|_| state.attempt_count < attempts_max)?;
        state.attempt_count += 1;
        Some(Self { recording: recording.clone(), recorded_chunks: chunks.into_iter(), attempt: state.attempt_count })
    }
}

impl hyper::body::Body for ReplayBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        if let Some(chunk) = self.recorded_chunks.next() {
            return Poll::Ready(Some(Ok(Frame::data(chunk))));
        }
        let recording = &mut *lock(&self.recording);
        if recording.attempt_count != self.attempt {
            return Poll::Ready(None);
        }

        // A request ends with an empty frame. Forwarded as data, a hundred of those make the node close the connection.
        let frame = loop {
            match ready!(Pin::new(&mut recording.source).poll_frame(cx)) {
                Some(Ok(frame)) if frame.data_ref().is_some_and(Bytes::is_empty) => {}
                frame => break frame,
            }
        };
        if let (Some(Ok(frame)), Some(chunks)) = (&frame, &mut recording.chunks) {
            chunks.extend(frame.data_ref().cloned());
            recording.size_bytes += frame.data_ref().map_or(0, Bytes::len);
        }
        recording.chunks.take_if(|_| recording.size_bytes > REPLAY_BYTES_MAX);
        Poll::Ready(frame)
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
