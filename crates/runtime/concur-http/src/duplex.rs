//! `DuplexStream` is a bidirectional gRPC stream that carries many calls, and runs inside its connection's task.
//!
//! Its calls count against the limits of that connection, so further streams give a client no more memory.

use crate::duplex_limits::DuplexLimits;
use crate::http2_stream::{RequestBody, Responder};
use crate::scheduling::ClientConnection;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::task::AtomicWaker;
use h2::SendStream;
use http::HeaderMap;
use hyper::body::Body;
use prost::Message;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

/// The largest request. It is too small to count against the request memory budget.
const MESSAGE_BYTES_MAX: usize = 32 << 10;
/// The size of a gRPC message's prefix: the compression flag and the length.
const PREFIX_BYTES: usize = 5;
/// The output that may wait for the socket. A new reply waits behind it.
const UNSENT_BYTES_MAX: usize = 128 << 10;

/// Both directions of an accepted stream.
pub struct DuplexStream {
    body: RequestBody,
    input: BytesMut,
    sender: SendStream<Bytes>,
    output: Vec<u8>,
    unsent: Arc<UnsentBytes>,
    limits: Arc<DuplexLimits>,
    _permit: OwnedSemaphorePermit,
}

impl DuplexStream {
    /// Accepts a request on its connection's task, or rejects it if the connection has too many such streams.
    pub fn accept(body: RequestBody, responder: Responder) -> Option<Self> {
        let limits = ClientConnection::current().and_then(|connection| connection.duplex_limits.get().cloned());
        let Some((permit, limits)) = limits.and_then(|limits| Some((limits.streams.clone().try_acquire_owned().ok()?, limits))) else {
            responder.send_error(Status::resource_exhausted("this connection has too many pipelines; use unary calls"));
            return None;
        };
        let sender = responder.start_stream()?;
        Some(Self { body, input: BytesMut::new(), sender, output: Vec::new(), unsent: Arc::default(), limits, _permit: permit })
    }

    /// Completes when the listener begins to drain.
    pub fn stop_signal(&self) -> impl Future<Output = ()> + use<> {
        let mut is_stopping = self.limits.is_stopping.subscribe();
        async move { drop(is_stopping.wait_for(|is_stopping| *is_stopping).await) }
    }

    /// Counts a call, unless the connection has [`streams_max`](crate::ServeLimits::streams_max) of them.
    pub fn reserve_call(&self) -> Option<OwnedSemaphorePermit> {
        self.limits.calls.clone().try_acquire_owned().ok()
    }

    /// Ready once the client has cancelled the stream.
    pub fn poll_cancelled(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.sender.poll_reset(cx).map(drop)
    }

    /// The next request, or `None` after the last one.
    pub fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            if let Some((&[compression, length @ ..], rest)) = self.input.split_first_chunk::<PREFIX_BYTES>() {
                let length = u32::from_be_bytes(length) as usize;
                if compression != 0 || length > MESSAGE_BYTES_MAX {
                    let reason =
                        format!("a pipelined message must be uncompressed and at most {MESSAGE_BYTES_MAX} bytes; use a unary call");
                    return Poll::Ready(Err(Status::invalid_argument(reason)));
                }
                if length <= rest.len() {
                    if !self.limits.admit_request() {
                        cx.waker().wake_by_ref();
                        return Poll::Pending;
                    }
                    self.input.advance(PREFIX_BYTES);
                    return Poll::Ready(Ok(Some(self.input.split_to(length).freeze())));
                }
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => self.input.extend_from_slice(&frame.into_data().unwrap_or_default()),
                None if self.input.is_empty() => return Poll::Ready(Ok(None)),
                _ => return Poll::Ready(Err(Status::invalid_argument("the stream ended within a message"))),
            }
        }
    }

    /// Ready while there is room for another message.
    pub fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.unsent.count.load(Relaxed) + self.output.len() < UNSENT_BYTES_MAX {
            return Poll::Ready(());
        }
        // Only this task writes to the socket, so the count cannot have fallen meanwhile.
        self.unsent.waker.register(cx.waker());
        Poll::Pending
    }

    /// Buffers a small message until the next [`flush`](Self::flush).
    pub fn write(&mut self, message: &impl Message) {
        let length = message.encoded_len();
        self.output.reserve(PREFIX_BYTES + length);
        self.output.put_u8(0);
        self.output.put_u32(length as u32);
        message.encode_raw(&mut self.output);
    }

    /// Sends the buffered messages together.
    pub fn flush(&mut self) {
        if !self.output.is_empty() {
            self.unsent.count.fetch_add(self.output.len(), Relaxed);
            let chunk = UnsentChunk { data: std::mem::take(&mut self.output), unsent: self.unsent.clone() };
            // This fails only for a cancelled stream.
            let _ = self.sender.send_data(Bytes::from_owner(chunk), false);
        }
    }

    /// Ends the stream. It counts against its connection until the client has taken its output.
    pub async fn finish(mut self, status: Status) {
        self.flush();
        std::future::poll_fn(|cx| {
            self.unsent.waker.register(cx.waker());
            if self.unsent.count.load(Relaxed) == 0 { Poll::Ready(()) } else { self.poll_cancelled(cx) }
        })
        .await;
        let mut trailers = HeaderMap::new();
        if status.add_header(&mut trailers).is_ok() {
            let _ = self.sender.send_trailers(trailers);
        }
    }
}

#[derive(Default)]
struct UnsentBytes {
    count: AtomicUsize,
    waker: AtomicWaker,
}

/// Output that `h2` drops once it is written.
struct UnsentChunk {
    data: Vec<u8>,
    unsent: Arc<UnsentBytes>,
}

impl AsRef<[u8]> for UnsentChunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for UnsentChunk {
    fn drop(&mut self) {
        self.unsent.count.fetch_sub(self.data.len(), Relaxed);
        self.unsent.waker.wake();
    }
}
