//! A client's HTTP/2 connection, on the `h2` crate.
//!
//! In each turn the connection's task lets the calls go on whose answers have come, accepts requests, and writes once. Short calls run within
//! that task; a service gives streams and long answers tasks of their own ([`Responder::spawn`]).
//!
//! Frames, flow control and header compression are not here: `h2` does those.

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

use super::authority::Readable;
use super::counted::Counted;
use super::exchange::{Received, Responder};
use super::gather::Gather;
use super::{Client, Ended, ServeLimits, is_grpc};
use crate::seldom::seldom;

/// A call that runs within its connection's task.
pub(crate) type Calling<'s> = Pin<Box<dyn Future<Output = ()> + Send + 's>>;

/// A service that takes requests of HTTP/2 without hyper in between.
pub(crate) trait Direct: Send + Sync + std::fmt::Debug {
    /// Begins to answer. Returns the call if the connection is to run it; such a call does little work each time it is polled.
    fn begin(&self, request: Request<Received>, responder: Responder) -> Option<Calling<'_>>;
}

/// The size of a keep-alive with its gRPC prefix, and what `h2` charges for buffering a small frame.
const SMALL_FRAME_BYTES: usize = 14;
const FRAME_OVERHEAD_BYTES: usize = 256;

type Wire = Gather<Readable<Counted>>;

/// Serves a connection whose preface has come. After `stop` the client gets GOAWAY and may finish what it began.
pub(super) async fn serve(
    stream: Readable<Counted>,
    service: &dyn Direct,
    client: &Client,
    limits: &ServeLimits,
    stop: impl Future<Output = ()>,
) -> Ended {
    let wire = Gather::new(stream);
    let mut connection = builder(limits).handshake(&wire).await?;
    poll_fn(|cx| wire.poll_send(cx)).await?;
    let mut dead = pin!(seldom(ping_until_dead(connection.ping_pong(), &wire, limits)));
    let mut serving = Serving { connection, wire: &wire, service, client, calls: FuturesUnordered::new() };
    let (mut stop, mut stopping) = (pin!(stop), false);
    poll_fn(|cx| {
        if !stopping && stop.as_mut().poll(cx).is_ready() {
            stopping = true;
            serving.connection.graceful_shutdown();
        }
        let ended = serving.turn(cx);
        if ended.is_pending() && dead.as_mut().poll(cx).is_ready() {
            // One attempt to say so: a dead client may never make room for it.
            serving.connection.abrupt_shutdown(Reason::NO_ERROR);
            let _ = serving.connection.poll_closed(cx);
            return Poll::Ready(Err("the client did not answer a ping in time (--grpc-keepalive-timeout)".into()));
        }
        ended
    })
    .await
}

fn builder(limits: &ServeLimits) -> Builder {
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(limits.streams_max)
        .initial_window_size(limits.stream_window_bytes)
        .initial_connection_window_size(limits.connection_window_bytes)
        .max_frame_size(limits.frame_bytes_max)
        .max_header_list_size(limits.header_bytes_max)
        .max_send_buffer_size(limits.send_buffer_bytes_max)
        // Enough for a window full of the smallest messages, each in a frame of its own, as clients send keep-alives.
        .data_frame_budget(limits.connection_window_bytes as usize / SMALL_FRAME_BYTES * FRAME_OVERHEAD_BYTES)
        // With fewer, one burst of cancelled calls would cut every watch and lease of the connection.
        .max_pending_accept_reset_streams(limits.streams_max as usize);
    builder
}

/// Pings a silent client, and returns when it does not answer in time.
async fn ping_until_dead(pings: Option<PingPong>, wire: &Wire, limits: &ServeLimits) {
    let Some(mut pings) = pings.filter(|_| !limits.ping_interval.is_zero()) else { return pending().await };
    loop {
        while let Some(left) = limits.ping_interval.checked_sub(wire.silent_for()) {
            sleep(left).await;
        }
        if !matches!(timeout(limits.ping_time_max, pings.ping(Ping::opaque())).await, Ok(Ok(_))) {
            return;
        }
    }
}

struct Serving<'c> {
    connection: Connection<&'c Wire, Bytes>,
    wire: &'c Wire,
    service: &'c dyn Direct,
    client: &'c Client,
    /// They begin in the order in which they came. [`ServeLimits::streams_max`] bounds them.
    calls: FuturesUnordered<Calling<'c>>,
}

impl Serving<'_> {
    fn turn(&mut self, cx: &mut Context<'_>) -> Poll<Ended> {
        loop {
            // Counted against the task's budget, many answers would leave none for the write.
            while let Poll::Ready(Some(())) = pin!(unconstrained(self.calls.next())).poll(cx) {}
            let waiting = self.calls.len();
            // Accepting also encodes what the calls answered.
            while let Poll::Ready(accepted) = self.connection.poll_accept(cx) {
                let Some((mut request, respond)) = accepted.transpose()? else { return Poll::Ready(Ok(())) };
                // Extensions allocate, and only the rules of plain HTTP ask whether a request was encrypted.
                if self.client.encrypted && is_grpc(&request) {
                    self.client.identify(&mut request);
                } else {
                    self.client.mark(&mut request);
                }
                self.calls.extend(self.service.begin(request.map(Received::new), Responder::new(respond)));
            }
            if self.calls.len() == waiting {
                // A full socket wakes the task when it has room.
                let _ = self.wire.poll_send(cx)?;
                return Poll::Pending;
            }
        }
    }
}
