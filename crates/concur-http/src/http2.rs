//! Serves a client's HTTP/2 connection directly on the `h2` crate.
//!
//! On each poll, the connection's task advances the calls that are ready, accepts new requests, and writes once. Short calls run inside
//! that task. A service spawns separate tasks for streams and large responses ([`Responder::spawn`]).
//!
//! `h2` handles framing, flow control and header compression.

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use h2::server::{Builder, Connection};
use h2::{Ping, PingPong, Reason};
use http::Request;
use tokio::task::unconstrained;
use tokio::time::{sleep, timeout};

use super::authority_repair::AuthorityRepairStream;
use super::http2_stream::{RequestBody, Responder};
use super::metered_stream::MeteredStream;
use super::write_coalescer::WriteCoalescer;
use crate::limits::ServeLimits;
use crate::message::{ClientInfo, ConnectionResult, is_grpc};

/// A call that runs inside its connection's task.
pub type CallFuture<'s> = Pin<Box<dyn Future<Output = ()> + Send + 's>>;

/// A service that handles HTTP/2 requests without hyper.
pub trait Http2Service: Send + Sync + std::fmt::Debug {
    /// Starts handling a request. Returns a future if the connection's task should drive the call. That future must do little work per
    /// poll.
    fn start_call(&self, request: Request<RequestBody>, responder: Responder) -> Option<CallFuture<'_>>;
}

/// The size of a keep-alive with its gRPC prefix, and what `h2` charges for buffering a small frame.
const SMALL_FRAME_BYTES: usize = 14;
const FRAME_OVERHEAD_BYTES: usize = 256;

type Transport = WriteCoalescer<AuthorityRepairStream<MeteredStream>>;

/// Serves a connection whose preface has arrived. After `stop`, the client receives GOAWAY and in-flight calls may finish.
pub(super) async fn serve(
    stream: AuthorityRepairStream<MeteredStream>,
    service: &dyn Http2Service,
    client: &ClientInfo,
    limits: &ServeLimits,
    stop: impl Future<Output = ()>,
) -> ConnectionResult {
    let transport = WriteCoalescer::new(stream);
    let mut connection = http2_builder(limits).handshake(&transport).await?;
    poll_fn(|cx| transport.poll_send(cx)).await?;
    let mut ping_timeout = pin!(ping_until_timeout(connection.ping_pong(), &transport, limits));
    let mut driver = ConnectionDriver { connection, transport: &transport, service, client, calls: FuturesUnordered::new() };
    let (mut stop, mut is_stopping) = (pin!(stop), false);
    poll_fn(|cx| {
        if !is_stopping && stop.as_mut().poll(cx).is_ready() {
            is_stopping = true;
            driver.connection.graceful_shutdown();
        }
        let result = driver.poll_connection(cx);
        if result.is_pending() && ping_timeout.as_mut().poll(cx).is_ready() {
            // Try only once to send GOAWAY: a dead client may never drain the socket.
            driver.connection.abrupt_shutdown(Reason::NO_ERROR);
            let _ = driver.connection.poll_closed(cx);
            return Poll::Ready(Err("the client did not acknowledge a ping in time (--grpc-keepalive-timeout)".into()));
        }
        result
    })
    .await
}

fn http2_builder(limits: &ServeLimits) -> Builder {
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(limits.streams_max)
        .initial_window_size(limits.stream_window_bytes)
        .initial_connection_window_size(limits.connection_window_bytes)
        .max_frame_size(limits.frame_bytes_max)
        .max_header_list_size(limits.header_bytes_max)
        .max_send_buffer_size(limits.send_buffer_bytes_max)
        // Allow a full window of minimal messages, one per frame, which is how clients send keep-alives.
        .data_frame_budget(limits.connection_window_bytes as usize / SMALL_FRAME_BYTES * FRAME_OVERHEAD_BYTES)
        // With a lower limit, one burst of cancelled calls would end every watch and lease stream of the connection.
        .max_pending_accept_reset_streams(limits.streams_max as usize);
    builder
}

/// Pings an idle client, and returns when a ping times out.
async fn ping_until_timeout(ping_pong: Option<PingPong>, transport: &Transport, limits: &ServeLimits) {
    let Some(mut ping_pong) = ping_pong.filter(|_| !limits.ping_interval.is_zero()) else { return pending().await };
    loop {
        while let Some(remaining) = limits.ping_interval.checked_sub(transport.idle_time()) {
            sleep(remaining).await;
        }
        if !matches!(timeout(limits.ping_time_max, ping_pong.ping(Ping::opaque())).await, Ok(Ok(_))) {
            return;
        }
    }
}

struct ConnectionDriver<'c> {
    connection: Connection<&'c Transport, Bytes>,
    transport: &'c Transport,
    service: &'c dyn Http2Service,
    client: &'c ClientInfo,
    /// In-flight calls, started in arrival order and bounded by [`ServeLimits::streams_max`].
    calls: FuturesUnordered<CallFuture<'c>>,
}

impl ConnectionDriver<'_> {
    fn poll_connection(&mut self, cx: &mut Context<'_>) -> Poll<ConnectionResult> {
        loop {
            // Bypass Tokio's cooperative budget. Otherwise many responses would exhaust it before the write.
            while let Poll::Ready(Some(())) = pin!(unconstrained(self.calls.next())).poll(cx) {}
            let call_count_before = self.calls.len();
            // `poll_accept` also encodes the queued responses.
            while let Poll::Ready(accept_result) = self.connection.poll_accept(cx) {
                let Some((mut request, respond)) = accept_result.transpose()? else { return Poll::Ready(Ok(())) };
                // Extensions allocate, and only the plain HTTP rules need the `Encrypted` marker.
                if self.client.is_encrypted && is_grpc(&request) {
                    self.client.add_client_name(&mut request);
                } else {
                    self.client.add_tls_extensions(&mut request);
                }
                self.calls.extend(self.service.start_call(request.map(RequestBody::new), Responder::new(respond)));
            }
            if self.calls.len() == call_count_before {
                // A full socket wakes the task when it becomes writable.
                let _ = self.transport.poll_send(cx)?;
                return Poll::Pending;
            }
        }
    }
}
