//! `GrpcChannel` is an outgoing HTTP/2 connection to a peer. It closes when its last clone is dropped.
//!
//! A tonic channel stays open for as long as a request body is unsent. Behind a proxy that acknowledges HTTP/2 pings for a dead peer, that
//! can be forever. It also buffers a megabyte, which urgent messages cannot overtake.

use super::fragments::limit_unsent_bytes;
use super::liveness::{PING_TIMEOUT, ReadProgress};
use crate::peers::peer_info::lock;
use concur_base::helpers::root_cause;
use concur_tls::{ConnectFailure, Dialer, Stream, timeout_after_lookup};
use futures_util::future::BoxFuture;
use http::{Request, Response, Uri};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::rt::Executor;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::codegen::StdError;
use tower_service::Service;

/// The timeout for connecting, and for the hello.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The data that the connection buffers. A busy thread sends at most this much per turn of its event loop.
const SEND_BUFFER_BYTES: usize = 128 << 10;

#[derive(Debug, Clone)]
pub(crate) struct GrpcChannel {
    sender: SendRequest<Body>,
    /// The scheme and the authority of the requests.
    origin: Uri,
    /// Tracks the bodies of all responses.
    pub(super) progress: ReadProgress,
    _tasks: Arc<Mutex<JoinSet<()>>>,
}

impl GrpcChannel {
    /// Connects to `address`, which is also the `:authority` of the requests.
    pub(crate) async fn connect(dialer: &Dialer, address: &str) -> Result<Self, String> {
        // The URI of a Unix socket only names the authority.
        let url = if concur_tls::unix_path(address).is_some() { "http://localhost".to_owned() } else { concur_tls::url(address) };
        let origin: Uri = url.parse().map_err(|error| format!("invalid address: {error}"))?;
        let stream = dial_peer(dialer, address).await?;
        limit_unsent_bytes(&stream);
        let tasks = Arc::default();
        let executor = ScopedExecutor(Arc::downgrade(&tasks));
        let handshake = Builder::new(executor.clone())
            .timer(TokioTimer::new())
            .initial_stream_window_size(16 << 20)
            .initial_connection_window_size(32 << 20)
            .max_send_buf_size(SEND_BUFFER_BYTES)
            .keep_alive_interval(PING_TIMEOUT)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(|error| root_cause(&error))?;
        // The requests report the connection's error.
        executor.execute(async { drop(connection.await) });
        Ok(Self { sender, origin, progress: ReadProgress::default(), _tasks: tasks })
    }
}

impl Service<Request<Body>> for GrpcChannel {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.sender.poll_ready(cx).map_err(StdError::from)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let (mut sender, progress, mut uri) = (self.sender.clone(), self.progress.clone(), self.origin.clone().into_parts());
        uri.path_and_query = request.uri().path_and_query().cloned();
        Box::pin(async move {
            *request.uri_mut() = Uri::from_parts(uri)?;
            let response = sender.send_request(request).await?;
            // A proxy's error page would be reported as a malformed message, instead of by its status.
            let is_success = response.status().is_success();
            Ok(response.map(|body| if is_success { progress.track(body) } else { Body::empty() }))
        })
    }
}

/// Spawns a connection's tasks into a set that aborts them when it is dropped.
#[derive(Clone)]
struct ScopedExecutor(Weak<Mutex<JoinSet<()>>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for ScopedExecutor {
    fn execute(&self, task: F) {
        let Some(tasks) = self.0.upgrade() else { return };
        let mut tasks = lock(&tasks);
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task);
    }
}

/// Opens a socket to a peer, or describes the failure.
pub(super) async fn dial_peer(dialer: &Dialer, address: &str) -> Result<Stream, String> {
    let result = timeout_after_lookup(address, CONNECT_TIMEOUT, dialer.dial(address)).await.map_err(|_| "timed out connecting")?;
    result.map_err(|error| ConnectFailure::of(&error).to_string())
}

/// Describes why a call failed, whether the peer, a proxy or the connection caused it.
pub(super) fn describe_status(status: &tonic::Status) -> String {
    match std::error::Error::source(status) {
        Some(source) => root_cause(source),
        None if status.message().is_empty() => status.code().description().to_owned(),
        None => status.message().to_owned(),
    }
}
