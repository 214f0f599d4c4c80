//! One listener that speaks HTTP/1 and gRPC over HTTP/2 on the same port.
//!
//! One task accepts connections, and one task serves each. The first bytes of a connection say which HTTP it is. With [`serve`], hyper speaks
//! both on the caller's runtime and gives requests to a [`tower_service::Service`], which is what the generated gRPC services are. A listener for
//! clients leaves only HTTP/1 to hyper: it speaks HTTP/2 on the `h2` crate (`http2`), and may spread its connections over `threads`.
//!
//! Everything a stranger can make the server hold is bounded by [`ServeLimits`]: connections, streams a connection, windows,
//! frames, headers. A connection beyond the limit is told so in its own protocol, for a moment, and closed; beyond
//! [`REFUSED_CONNECTIONS_MAX`] such it is closed without a word.
//!
//! When the stop signal comes, the listener closes, each connection is sent GOAWAY (or `Connection: close`) and may finish
//! what it began, until the deadline; then the rest is cut.
//!
//! A listener with TLS does the handshake in the connection's own task, with a timeout; the name in a caller's certificate is in the
//! extensions of its requests ([`concur_tls::ClientName`]).
//!
//! A client that pings more often than [`ServeLimits::ping_apart_min`] is cut (`pings`). One with an invalid authority is served all the
//! same (`authority`).
//!
//! Requests' deadlines are not here: those belong to the services.

mod authority;
mod counted;
mod divert;
mod exchange;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzzing;
mod gather;
mod heads;
mod http2;
mod intake;
mod limits;
mod listener;
mod pings;
mod threads;

pub use counted::Traffic;
pub(crate) use divert::Divert;
pub(crate) use exchange::{Received, Responder};
pub(crate) use http2::{Calling, Direct};
pub use intake::{Intake, Taken};
pub use limits::ServeLimits;
pub use listener::{Listener, SocketFile};

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use concur_tls::{ClientName, ServerTls, Stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::body::Body;
use tower_service::Service;

use crate::seldom::seldom;
use authority::Readable;
use counted::Counted;
use heads::Heads;
use pings::Pings;
use threads::Threads;

/// The future of an answer; what the generated services return.
pub type Answering = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// Connections beyond [`ServeLimits::connections_max`] that are told so rather than cut.
pub const REFUSED_CONNECTIONS_MAX: usize = 64;

/// How long a refused connection may take to read why.
const REFUSAL_TIME: Duration = Duration::from_secs(1);

/// How long to wait before accepting again when the process is out of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A listening socket and its settings.
#[derive(Debug)]
pub struct Socket {
    /// Where connections come from.
    pub listener: Listener,
    /// How they are encrypted, if they are.
    pub tls: Option<Arc<ServerTls>>,
    /// Their byte counters.
    pub traffic: Arc<Traffic>,
}

/// Who serves a listener's connections, and where. The default is hyper, on the listener's thread.
#[derive(Debug, Clone, Default)]
pub(crate) struct Dispatch {
    /// Sees each connection within the limit first.
    pub(crate) divert: Divert,
    /// Takes the requests of HTTP/2.
    direct: Option<Arc<dyn Direct>>,
    threads: Arc<Threads>,
}

impl Dispatch {
    /// Starts the threads, which end with the last listener that shares them.
    pub(crate) fn for_clients(service: impl Direct + 'static, threads: usize) -> io::Result<Self> {
        Ok(Self { divert: Divert::default(), direct: Some(Arc::new(service)), threads: Arc::new(Threads::start(threads)?) })
    }
}

/// Serves connections until `stop` holds true, then drains. Returns how many connections were cut at the deadline.
///
/// Must be called on a tokio runtime with time and I/O enabled. `Err` only if the listener itself fails for good.
pub async fn serve<S>(socket: Socket, service: S, limits: ServeLimits, stop: watch::Receiver<bool>) -> io::Result<usize>
where
    S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible, Future = Answering> + Clone + Send + 'static,
{
    serve_with(socket, Dispatch::default(), service, limits, stop).await
}

/// The same, as `dispatch` says.
pub(crate) async fn serve_with<S>(
    socket: Socket,
    dispatch: Dispatch,
    service: S,
    limits: ServeLimits,
    mut stop: watch::Receiver<bool>,
) -> io::Result<usize>
where
    S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible, Future = Answering> + Clone + Send + 'static,
{
    let Socket { listener, tls, traffic } = socket;
    let builder = Arc::new(builder(&limits));
    let limits = Arc::new(limits);
    let open = Arc::new(AtomicUsize::new(0));
    let mut tasks = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = tasks.join_next() => continue,
            () = stopped(&mut stop) => break,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) if accept_failed_for_good(&error) => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let place = Place::take(&open);
        let number = place.number;
        let traffic = traffic.clone();
        let connection = Connection {
            traffic,
            limits: limits.clone(),
            from,
            tls: tls.clone(),
            divert: Divert::default(),
            direct: None,
            builder: builder.clone(),
            stop: stop.clone(),
            _place: place,
        };
        if number < limits.connections_max {
            let connection = Connection { divert: dispatch.divert.clone(), direct: dispatch.direct.clone(), ..connection };
            let service = service.clone();
            match dispatch.threads.next() {
                None => tasks.spawn(connection.run(stream, service)),
                Some(runtime) => {
                    // A socket wakes the runtime with which it is registered.
                    let stream = stream.into_std();
                    let moved = async move {
                        match stream.and_then(TcpStream::from_std) {
                            Ok(stream) => connection.run(stream, service).await,
                            Err(error) => tracing::warn!(%error, "a connection could not move to its thread and is closed"),
                        }
                    };
                    tasks.spawn_on(moved, runtime)
                }
            };
        } else if number < limits.connections_max + REFUSED_CONNECTIONS_MAX {
            tasks.spawn(async move {
                let _ = tokio::time::timeout(REFUSAL_TIME, connection.run(stream, Refusing)).await;
            });
        }
    }
    drop(listener);
    drain(tasks, limits.drain_time_max).await
}

/// Returns once the signal is given, or its sender is dropped.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

async fn drain(mut tasks: JoinSet<()>, time_max: Duration) -> io::Result<usize> {
    let all = async { while tasks.join_next().await.is_some() {} };
    if tokio::time::timeout(time_max, all).await.is_ok() {
        return Ok(0);
    }
    let cut = tasks.len();
    tasks.shutdown().await;
    Ok(cut)
}

fn builder(limits: &ServeLimits) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.rest_time_max)
        .max_buf_size((limits.header_bytes_max as usize).max(8192));
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams_max)
        .initial_stream_window_size(limits.stream_window_bytes)
        .initial_connection_window_size(limits.connection_window_bytes)
        .max_frame_size(limits.frame_bytes_max)
        .max_header_list_size(limits.header_bytes_max)
        .max_send_buf_size(limits.send_buffer_bytes_max)
        // Allow as many calls cancelled before acceptance as may be under way, or one burst of them would cut every watch and lease of the
        // connection.
        .max_pending_accept_reset_streams(limits.streams_max as usize)
        .keep_alive_interval((!limits.ping_interval.is_zero()).then_some(limits.ping_interval))
        .keep_alive_timeout(limits.ping_time_max)
        .auto_date_header(false);
    builder
}

fn accept_failed_for_good(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::NotConnected | io::ErrorKind::Unsupported)
}

/// A counted place among the open connections, given back when dropped.
struct Place {
    open: Arc<AtomicUsize>,
    number: usize,
}

impl Place {
    fn take(open: &Arc<AtomicUsize>) -> Self {
        let number = open.fetch_add(1, Ordering::Relaxed);
        Self { open: open.clone(), number }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// How a connection ended.
type Ended = Result<(), Box<dyn std::error::Error + Send + Sync>>;

struct Connection {
    from: SocketAddr,
    divert: Divert,
    tls: Option<Arc<ServerTls>>,
    traffic: Arc<Traffic>,
    direct: Option<Arc<dyn Direct>>,
    limits: Arc<ServeLimits>,
    builder: Arc<Builder<TokioExecutor>>,
    stop: watch::Receiver<bool>,
    _place: Place,
}

impl Connection {
    async fn run<S>(mut self, stream: TcpStream, service: S)
    where
        S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible, Future = Answering> + Clone + Send + 'static,
    {
        let (stream, name) = match self.tls {
            None => (Stream::Plain(stream), None),
            Some(tls) => match tls.accept(stream, self.from).await {
                Some(accepted) => accepted,
                None => return,
            },
        };
        let Some(stream) = self.divert.offer(stream).await else { return };
        let client = Client { encrypted: matches!(stream, Stream::Tls(_)), name };
        let heads = Arc::<Heads>::default();
        let pings = Pings::new(self.limits.ping_apart_min);
        let mut stream = Readable::new(Counted { stream, traffic: self.traffic, pings, heads: heads.clone() });
        let serving = async {
            let mut stop = seldom(stopped(&mut self.stop));
            if let Some(direct) = &self.direct {
                let is_http2 = tokio::select! {
                    is_http2 = stream.is_http2() => is_http2?,
                    () = &mut stop => return Ok(()),
                };
                if is_http2 {
                    return http2::serve(stream, &**direct, &client, &self.limits, stop).await;
                }
            }
            let said = heads.clone();
            let service = service_fn(move |mut request: Request<Incoming>| {
                client.mark(&mut request);
                said.asked();
                service.clone().call(request)
            });
            let mut serving = pin!(self.builder.serve_connection(TokioIo::new(stream), service));
            tokio::select! {
                ended = serving.as_mut() => return ended,
                () = stop => serving.as_mut().graceful_shutdown(),
            }
            serving.await
        };
        let ended: Ended = tokio::select! {
            ended = serving => ended,
            () = seldom(heads.late(self.limits.header_time_max)) => Err("the client said nothing, or not enough, for too long".into()),
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "a connection ended early");
        }
    }
}

/// What TLS says of a connection's other end.
struct Client {
    encrypted: bool,
    name: Option<ClientName>,
}

impl Client {
    fn mark<B>(&self, request: &mut Request<B>) {
        if self.encrypted {
            request.extensions_mut().insert(Encrypted);
        }
        self.identify(request);
    }

    fn identify<B>(&self, request: &mut Request<B>) {
        if let Some(name) = &self.name {
            request.extensions_mut().insert(name.clone());
        }
    }
}

/// In the extensions of every request that [`serve`] took by TLS.
#[derive(Debug, Clone, Copy)]
pub struct Encrypted;

/// Answers whatever is asked with "too many connections".
#[derive(Clone)]
struct Refusing;

impl Service<Request<Incoming>> for Refusing {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answering;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Answering {
        const WHY: &str = "too many connections to this server";
        let answer = if is_grpc(&request) {
            tonic::Status::resource_exhausted(WHY).into_http()
        } else {
            text(StatusCode::SERVICE_UNAVAILABLE, "text/plain; charset=utf-8", format!("{WHY}\n"))
        };
        Box::pin(std::future::ready(Ok(answer)))
    }
}

/// Whether a request is a gRPC call, by its content type.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// A whole answer of HTTP.
pub fn text(status: StatusCode, content_type: &'static str, body: impl Into<bytes::Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(body.into())));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
