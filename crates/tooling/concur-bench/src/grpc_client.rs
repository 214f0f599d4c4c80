//! A minimal unary gRPC client for the load generator.
//!
//! The generator shares a machine with the servers, so its CPU time is taken from them. A full client stack puts a queue, a task and
//! several layers of boxed futures in front of each connection. Here a client holds its own handle to an HTTP/2 connection, writes one
//! frame and reads one response. The first client that needs a broken connection redials it.
//!
//! TLS, compression, streaming and retries are not supported. Every failed call is counted.

use std::fmt;
use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use concur_tree::TreeError;
use h2::client::SendRequest;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Method, Request, Uri, header};
use prost::Message;
use serde::{Serialize, Serializer};
use tokio::net::TcpStream;

/// The size of a gRPC message prefix: a one-byte compression flag and a four-byte length.
const PREFIX_BYTES: usize = 5;
/// Longer responses are rejected before they are buffered.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The HTTP/2 flow-control window of a stream.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The HTTP/2 flow-control window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// A server's client address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    authority: Authority,
    port: u16,
}

impl Endpoint {
    /// Returns the endpoint of a loopback port.
    pub fn loopback(port: u16) -> Endpoint {
        Endpoint::new(Ipv4Addr::LOCALHOST, port)
    }

    /// A port at an IPv4 address.
    pub fn new(address: Ipv4Addr, port: u16) -> Endpoint {
        let authority = Authority::from_str(&format!("{address}:{port}")).expect("an IP address with a port is a valid authority");
        Endpoint { authority, port }
    }

    /// Opens a TCP connection.
    pub async fn connect(&self) -> Result<TcpStream, CallError> {
        let host = self.authority.host().trim_start_matches('[').trim_end_matches(']');
        let socket = concur_tls::connect_tcp(host, self.port).await.map_err(|_| CallError::ConnectFailed)?;
        socket.set_nodelay(true).map_err(|_| CallError::ConnectFailed)?;
        Ok(socket)
    }
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Endpoint, String> {
        if text.starts_with("https://") {
            return Err(format!("`{text}` requires TLS, which needs --client-profile; or use an http:// endpoint"));
        }
        let address = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
        let authority = Authority::from_str(address).map_err(|error| format!("`{text}` is not host:port: {error}"))?;
        let port = authority.port_u16().ok_or_else(|| format!("`{text}` has no port; expected host:port, such as 127.0.0.1:2379"))?;
        Ok(Endpoint { authority, port })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.authority)
    }
}

impl Serialize for Endpoint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.authority)
    }
}

/// The gRPC methods that the load generator calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RpcMethod {
    /// Writes a key.
    Put,
    /// Reads keys.
    Range,
    /// Reads a node's status.
    Status,
    /// Creates a lease.
    LeaseGrant,
    /// Renews a lease, on a stream that carries one message.
    LeaseKeepAlive,
}

impl RpcMethod {
    fn path(self) -> PathAndQuery {
        PathAndQuery::from_static(match self {
            RpcMethod::Put => "/etcdserverpb.KV/Put",
            RpcMethod::Range => "/etcdserverpb.KV/Range",
            RpcMethod::Status => "/etcdserverpb.Maintenance/Status",
            RpcMethod::LeaseGrant => "/etcdserverpb.Lease/LeaseGrant",
            RpcMethod::LeaseKeepAlive => "/etcdserverpb.Lease/LeaseKeepAlive",
        })
    }
}

/// The reason for a failed call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum CallError {
    /// The connection could not be established.
    #[error("the server cannot be reached")]
    ConnectFailed,
    /// The connection broke while the call was in flight.
    #[error("the connection broke")]
    ConnectionBroken,
    /// No response arrived before the timeout.
    #[error("the call timed out")]
    Timeout,
    /// The response is malformed.
    #[error("the response is malformed")]
    MalformedResponse,
    /// The server returned this gRPC status code.
    #[error("the server rejected the call: {}", status_name(*.0))]
    Status(u16),
    /// The server returned this error code of ZooKeeper.
    #[error("the server rejected the request with ZooKeeper's error code {0}")]
    ZooKeeperCode(i32),
}

impl CallError {
    /// Returns the label under which reports count this kind of failure.
    pub fn label(self) -> &'static str {
        match self {
            CallError::ConnectFailed => "connect",
            CallError::ConnectionBroken => "connection-broken",
            CallError::Timeout => "timeout",
            CallError::MalformedResponse => "malformed",
            CallError::Status(code) => status_name(code),
            CallError::ZooKeeperCode(code) => match TreeError::from_code(code) {
                Some(TreeError::NoNode) => "no-node",
                Some(TreeError::NoAuth) => "no-auth",
                Some(TreeError::SessionExpired) => "session-expired",
                Some(TreeError::QuotaExceeded) => "quota-exceeded",
                _ => "unlisted-code",
            },
        }
    }

    /// Returns whether the connection must be discarded.
    fn breaks_connection(self) -> bool {
        matches!(self, CallError::ConnectionBroken | CallError::MalformedResponse)
    }
}

fn status_name(code: u16) -> &'static str {
    match code {
        1 => "cancelled",
        2 => "unknown",
        3 => "invalid-argument",
        4 => "deadline-exceeded",
        5 => "not-found",
        6 => "already-exists",
        7 => "permission-denied",
        8 => "resource-exhausted",
        9 => "failed-precondition",
        10 => "aborted",
        11 => "out-of-range",
        12 => "unimplemented",
        13 => "internal",
        14 => "unavailable",
        15 => "data-loss",
        16 => "unauthenticated",
        _ => "unlisted-status",
    }
}

/// An HTTP/2 connection that several clients share and that is redialled when it breaks.
pub struct SharedConnection {
    endpoint: Endpoint,
    dial_timeout: Duration,
    /// The dial count, and the handle that clients clone.
    current_sender: Mutex<(u64, Option<SendRequest<Bytes>>)>,
    /// Held while one client dials, so that the others wait for its connection.
    dial_lock: tokio::sync::Mutex<()>,
}

impl SharedConnection {
    /// A connection that is dialled at its first use.
    pub fn new(endpoint: Endpoint, dial_timeout: Duration) -> Arc<SharedConnection> {
        Arc::new(SharedConnection { endpoint, dial_timeout, current_sender: Mutex::new((0, None)), dial_lock: tokio::sync::Mutex::new(()) })
    }

    /// Returns a handle to a live connection and its dial count, dialling if necessary.
    async fn get_or_dial(&self) -> Result<(u64, SendRequest<Bytes>), CallError> {
        if let Some(current) = self.live_sender() {
            return Ok(current);
        }
        let _dial_guard = self.dial_lock.lock().await;
        if let Some(current) = self.live_sender() {
            return Ok(current);
        }
        let sender = tokio::time::timeout(self.dial_timeout, dial(&self.endpoint)).await.map_err(|_| CallError::ConnectFailed)??;
        let mut current = self.current_sender.lock().expect("the connection lock is not poisoned");
        current.0 += 1;
        current.1 = Some(sender.clone());
        Ok((current.0, sender))
    }

    fn live_sender(&self) -> Option<(u64, SendRequest<Bytes>)> {
        let current = self.current_sender.lock().expect("the connection lock is not poisoned");
        current.1.clone().map(|sender| (current.0, sender))
    }

    /// Discards the connection from the given dial. A newer connection is kept.
    fn invalidate(&self, dial_count: u64) {
        let mut current = self.current_sender.lock().expect("the connection lock is not poisoned");
        if current.0 == dial_count {
            current.1 = None;
        }
    }
}

async fn dial(endpoint: &Endpoint) -> Result<SendRequest<Bytes>, CallError> {
    let socket = endpoint.connect().await?;
    let (sender, connection) = h2::client::Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .enable_push(false)
        // Each late response to a timed-out call counts towards this limit, which would close the connection.
        .max_local_error_reset_streams(None)
        .handshake(socket)
        .await
        .map_err(|_| CallError::ConnectFailed)?;
    // Every call on the connection sees its failure as an error, so the driver's result can be ignored.
    tokio::spawn(async move { drop(connection.await) });
    Ok(sender)
}

/// One client's handle to a shared connection.
pub struct UnaryClient {
    connection: Arc<SharedConnection>,
    cached_sender: Option<(u64, SendRequest<Bytes>)>,
    timeout: Duration,
    buffer: BytesMut,
    /// The `grpc-timeout` header, if the server is told the timeout.
    timeout_header: Option<HeaderValue>,
    region_header: Option<HeaderValue>,
    retry_pushback: Option<Duration>,
}

impl UnaryClient {
    /// A client whose calls fail after `timeout`.
    pub fn new(connection: Arc<SharedConnection>, timeout: Duration) -> UnaryClient {
        UnaryClient {
            connection,
            cached_sender: None,
            timeout,
            buffer: BytesMut::new(),
            timeout_header: None,
            region_header: None,
            retry_pushback: None,
        }
    }

    /// Creates a client that sends its timeout with each request, as etcd's clients do.
    pub fn with_deadline(connection: Arc<SharedConnection>, timeout: Duration) -> UnaryClient {
        let timeout_header = HeaderValue::try_from(format!("{}m", timeout.as_millis())).ok();
        UnaryClient { timeout_header, ..UnaryClient::new(connection, timeout) }
    }

    /// Makes the client name its region in each request.
    pub(crate) fn in_region(self, region: Option<&str>) -> UnaryClient {
        UnaryClient { region_header: region.and_then(|region| HeaderValue::try_from(region).ok()), ..self }
    }

    /// Returns the delay that the last response requested in `grpc-retry-pushback-ms`.
    pub fn retry_pushback(&self) -> Option<Duration> {
        self.retry_pushback
    }

    /// Connects if there is no connection.
    pub async fn connect(&mut self) -> Result<(), CallError> {
        if self.cached_sender.is_none() {
            self.cached_sender = Some(self.connection.get_or_dial().await?);
        }
        Ok(())
    }

    /// Sends one request and reads its response.
    pub async fn call<A: Message + Default>(&mut self, method: RpcMethod, request: &impl Message) -> Result<A, CallError> {
        let frame = self.encode_frame(request);
        self.retry_pushback = None;
        let response = match tokio::time::timeout(self.timeout, self.exchange(method, frame)).await {
            Ok(response) => response,
            Err(_) => Err(CallError::Timeout),
        };
        match response {
            Ok(message) => A::decode(message).map_err(|_| CallError::MalformedResponse),
            Err(error) => {
                if error.breaks_connection() {
                    let dial_count = self.cached_sender.take().map(|(dial_count, _)| dial_count);
                    dial_count.into_iter().for_each(|dial_count| self.connection.invalidate(dial_count));
                }
                Err(error)
            }
        }
    }

    /// Encodes a request as a length-prefixed gRPC message.
    fn encode_frame(&mut self, request: &impl Message) -> Bytes {
        let length = request.encoded_len();
        let length_on_wire = u32::try_from(length).expect("a request is far below 4 GiB");
        self.buffer.reserve(PREFIX_BYTES + length);
        self.buffer.put_u8(0);
        self.buffer.put_u32(length_on_wire);
        request.encode(&mut self.buffer).expect("the buffer has capacity for the message");
        self.buffer.split().freeze()
    }

    async fn exchange(&mut self, method: RpcMethod, frame: Bytes) -> Result<Bytes, CallError> {
        self.connect().await?;
        let authority = self.connection.endpoint.authority.clone();
        let (_, sender) = self.cached_sender.as_mut().ok_or(CallError::ConnectFailed)?;
        poll_fn(|context| sender.poll_ready(context)).await.map_err(|_| CallError::ConnectionBroken)?;
        let mut head = request_head(authority, method);
        if let Some(timeout) = &self.timeout_header {
            head.headers_mut().insert("grpc-timeout", timeout.clone());
        }
        if let Some(region) = &self.region_header {
            head.headers_mut().insert(concur_measure::REGION_HEADER, region.clone());
        }
        let (response, mut stream) = sender.send_request(head, false).map_err(|_| CallError::ConnectionBroken)?;
        stream.send_data(frame, true).map_err(|_| CallError::ConnectionBroken)?;
        let response = response.await.map_err(|error| classify_h2_error(&error))?;
        if !response.status().is_success() {
            return Err(CallError::MalformedResponse);
        }
        check_status(response.headers()).inspect_err(|_| self.retry_pushback = parse_pushback(response.headers()))?;
        let mut body = response.into_body();
        let mut received_bytes = Bytes::new();
        while let Some(chunk) = body.data().await {
            let chunk = chunk.map_err(|error| classify_h2_error(&error))?;
            body.flow_control().release_capacity(chunk.len()).map_err(|_| CallError::ConnectionBroken)?;
            received_bytes = append_chunk(received_bytes, chunk)?;
        }
        if let Some(trailers) = body.trailers().await.map_err(|error| classify_h2_error(&error))? {
            check_status(&trailers).inspect_err(|_| self.retry_pushback = parse_pushback(&trailers))?;
        }
        decode_frame(received_bytes)
    }
}

/// A stream that the server refused or cancelled fails only that call. Any other error breaks the connection.
fn classify_h2_error(error: &h2::Error) -> CallError {
    match error.reason() {
        Some(h2::Reason::REFUSED_STREAM) if error.is_reset() => CallError::Status(14),
        Some(h2::Reason::CANCEL) if error.is_reset() => CallError::Status(1),
        _ => CallError::ConnectionBroken,
    }
}

fn request_head(authority: Authority, method: RpcMethod) -> Request<()> {
    let mut parts = http::uri::Parts::default();
    parts.scheme = Some(Scheme::HTTP);
    parts.authority = Some(authority);
    parts.path_and_query = Some(method.path());
    let mut request = Request::new(());
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_parts(parts).expect("a scheme, an authority and a path form a valid URI");
    let headers = request.headers_mut();
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    request
}

/// Checks `grpc-status`, which is in the trailers, or in the headers of a response without a body.
fn check_status(headers: &HeaderMap) -> Result<(), CallError> {
    let Some(value) = headers.get("grpc-status") else { return Ok(()) };
    match value.to_str().ok().and_then(|text| text.parse::<u16>().ok()) {
        Some(0) => Ok(()),
        Some(code) => Err(CallError::Status(code)),
        None => Err(CallError::MalformedResponse),
    }
}

fn parse_pushback(headers: &HeaderMap) -> Option<Duration> {
    headers.get("grpc-retry-pushback-ms")?.to_str().ok()?.parse().ok().map(Duration::from_millis)
}

fn append_chunk(received_bytes: Bytes, chunk: Bytes) -> Result<Bytes, CallError> {
    if received_bytes.len() + chunk.len() > RESPONSE_BYTES_MAX {
        return Err(CallError::MalformedResponse);
    }
    if received_bytes.is_empty() {
        return Ok(chunk);
    }
    let mut buffer = BytesMut::from(received_bytes);
    buffer.extend_from_slice(&chunk);
    Ok(buffer.freeze())
}

/// Extracts the single message from a response body.
fn decode_frame(mut received_bytes: Bytes) -> Result<Bytes, CallError> {
    let prefix: [u8; PREFIX_BYTES] =
        received_bytes.get(..PREFIX_BYTES).and_then(|bytes| bytes.try_into().ok()).ok_or(CallError::MalformedResponse)?;
    let [compression_flag, length @ ..] = prefix;
    let message = received_bytes.split_off(PREFIX_BYTES);
    if compression_flag != 0 || message.len() != u32::from_be_bytes(length) as usize {
        return Err(CallError::MalformedResponse);
    }
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_parses_with_or_without_a_scheme() {
        for text in ["127.0.0.1:2379", "http://127.0.0.1:2379", "http://127.0.0.1:2379/"] {
            assert_eq!(text.parse::<Endpoint>().unwrap().to_string(), "127.0.0.1:2379");
        }
        assert_eq!("[::1]:2379".parse::<Endpoint>().unwrap().to_string(), "[::1]:2379");
        assert_eq!(Endpoint::loopback(80), "127.0.0.1:80".parse().unwrap());
        for invalid in ["https://127.0.0.1:2379", "127.0.0.1", "", "a b:1", "127.0.0.1:99999"] {
            assert!(invalid.parse::<Endpoint>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn truncated_overlong_or_compressed_frame_is_rejected() {
        let valid = Bytes::from_static(&[0, 0, 0, 0, 2, 8, 1]);
        assert_eq!(decode_frame(valid.clone()), Ok(Bytes::from_static(&[8, 1])));
        for invalid in [
            valid.slice(..6),
            valid.slice(..3),
            Bytes::new(),
            Bytes::from_static(&[1, 0, 0, 0, 1, 8]),
            Bytes::from_static(&[0, 0, 0, 0, 1, 8, 1]),
        ] {
            assert_eq!(decode_frame(invalid), Err(CallError::MalformedResponse));
        }
    }

    #[test]
    fn pushback_is_a_nonnegative_number_of_milliseconds() {
        for (text, expected) in [("250", Some(Duration::from_millis(250))), ("-1", None), ("soon", None)] {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-retry-pushback-ms", HeaderValue::from_static(text));
            assert_eq!(parse_pushback(&headers), expected);
        }
    }

    #[test]
    fn nonzero_status_is_a_labelled_failure() {
        let mut headers = HeaderMap::new();
        assert_eq!(check_status(&headers), Ok(()));
        headers.insert("grpc-status", HeaderValue::from_static("0"));
        assert_eq!(check_status(&headers), Ok(()));
        headers.insert("grpc-status", HeaderValue::from_static("14"));
        assert_eq!(check_status(&headers).unwrap_err().label(), "unavailable");
        headers.insert("grpc-status", HeaderValue::from_static("x"));
        assert_eq!(check_status(&headers), Err(CallError::MalformedResponse));
    }
}
