//! The two halves of an HTTP/2 stream: `RequestBody` and `Responder`.
//!
//! Each has a fast path for a single gRPC message and a general path for any body.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BufMut, Bytes};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Response};
use hyper::body::{Body as HttpBody, Frame};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use super::request_budget::EXEMPT_BYTES;
use crate::overload::unread_responses_status;
use crate::response_budget::ResponseBudget;
use crate::scheduling::{bulk_task, request_task};

/// The size of a gRPC message's prefix: the compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// The body of a request.
pub struct RequestBody {
    stream: RecvStream,
    /// Bytes that [`RequestBody::poll_message`] read but did not consume.
    buffered_bytes: Bytes,
    has_returned_prefix: bool,
    has_data_ended: bool,
}

impl RequestBody {
    pub(super) fn new(stream: RecvStream) -> Self {
        Self { stream, buffered_bytes: Bytes::new(), has_returned_prefix: false, has_data_ended: false }
    }

    /// Returns the message if the body is a single uncompressed message in one frame, within `bytes_max` and too small to count against the
    /// request memory budget. Any other body can still be read from its start.
    pub fn poll_message(&mut self, cx: &mut Context<'_>, bytes_max: usize) -> Poll<Option<Bytes>> {
        loop {
            let has_ended = match ready!(self.poll_data(cx)) {
                Some(Ok(data)) if data.is_empty() => false,
                Some(Ok(data)) => {
                    self.buffered_bytes =
                        if self.buffered_bytes.is_empty() { data } else { [&self.buffered_bytes[..], &data].concat().into() };
                    false
                }
                // The stream returns the same error on the next read.
                Some(Err(_)) => return Poll::Ready(None),
                None => true,
            };
            let is_single_frame = is_single_message(&self.buffered_bytes, bytes_max.min(EXEMPT_BYTES - PREFIX_BYTES));
            if is_single_frame && self.stream.is_end_stream() {
                self.buffered_bytes.advance(PREFIX_BYTES);
                return Poll::Ready(Some(std::mem::take(&mut self.buffered_bytes)));
            }
            if has_ended || !is_single_frame {
                return Poll::Ready(None);
            }
        }
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let data = ready!(self.stream.poll_data(cx)?);
        match &data {
            // This fails only for a reset stream, which has no window to release.
            Some(data) => drop(self.stream.flow_control().release_capacity(data.len())),
            None => self.has_data_ended = true,
        }
        Poll::Ready(data.map(Ok))
    }

    fn poll_stream_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if !self.has_data_ended
            && let Some(data) = ready!(self.poll_data(cx))
        {
            return Poll::Ready(Some(data.map(Frame::data)));
        }
        self.stream.poll_trailers(cx).map_ok(|trailers| trailers.map(Frame::trailers)).map(Result::transpose)
    }
}

fn is_single_message(body: &[u8], bytes_max: usize) -> bool {
    let Some((&[0, length @ ..], message)) = body.split_first_chunk::<PREFIX_BYTES>() else { return false };
    u32::from_be_bytes(length) as usize == message.len() && message.len() <= bytes_max
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if !self.buffered_bytes.is_empty() {
            // A decoder that learns the message's length first allocates once, instead of moving the first frame to a larger buffer.
            let bytes_max = if std::mem::replace(&mut self.has_returned_prefix, true) { usize::MAX } else { PREFIX_BYTES };
            let length = self.buffered_bytes.len().min(bytes_max);
            return Poll::Ready(Some(Ok(Frame::data(self.buffered_bytes.split_to(length)))));
        }
        match ready!(self.poll_stream_frame(cx)) {
            // RFC 9113 §8.1: this reset ends a body without failing it.
            Some(Err(error)) if error.reason() == Some(Reason::NO_ERROR) => Poll::Ready(None),
            frame => Poll::Ready(frame),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.buffered_bytes.is_empty() && self.stream.is_end_stream()
    }
}

/// Sends the response to one request. Dropping it without responding resets the stream.
pub struct Responder {
    respond: SendResponse<Bytes>,
    budget: ResponseBudget,
}

impl Responder {
    pub(super) fn new(respond: SendResponse<Bytes>, budget: ResponseBudget) -> Self {
        Self { respond, budget }
    }

    /// Whether the client has already cancelled the call.
    pub(super) fn is_cancelled(&mut self) -> bool {
        self.respond.poll_reset(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    /// Awaits the future. Returns `None` if the client cancels the call or disconnects first.
    pub fn unless_cancelled<F: Future>(&mut self, mut response: Pin<&mut F>) -> impl Future<Output = Option<F::Output>> {
        poll_fn(move |cx| match response.as_mut().poll(cx) {
            Poll::Ready(response) => Poll::Ready(Some(response)),
            Poll::Pending => self.respond.poll_reset(cx).map(|_| None),
        })
    }

    /// Completes a gRPC call with one message.
    pub fn send_message(mut self, metadata: HeaderMap, message: impl Message) {
        let bytes = message.encoded_len();
        let Ok(length) = u32::try_from(bytes) else {
            return self
                .send_error(Status::resource_exhausted(format!("the response has {bytes} bytes, but a gRPC message is limited to 4 GiB")));
        };
        let mut data = Vec::with_capacity(PREFIX_BYTES + bytes);
        data.put_u8(0);
        data.put_u32(length);
        message.encode_raw(&mut data);
        // The reply from which the message was decoded counts towards the same budget.
        drop(message);

        let Some(data) = self.budget.charge(data.into()) else {
            return self.send_error(unread_responses_status());
        };
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") });
        log_send_error(self.respond.send_response(grpc_response(metadata, ()), false).and_then(|mut stream| {
            stream.send_data(data, false)?;
            stream.send_trailers(trailers)
        }));
    }

    /// Completes a gRPC call with only a status.
    pub fn send_error(mut self, status: Status) {
        log_send_error(self.respond.send_response(status.into_http(), true).map(drop));
    }

    /// Completes a gRPC call with a large body that supplies its own trailers.
    pub fn send_grpc_body(self, metadata: HeaderMap, body: Body) {
        tokio::spawn(bulk_task(async move { log_send_error(self.send(grpc_response(metadata, body)).await) }));
    }

    /// Sends the headers of a gRPC stream; `None` if the client has cancelled it.
    pub(super) fn start_stream(mut self) -> Option<SendStream<Bytes>> {
        self.respond.send_response(grpc_response(HeaderMap::new(), ()), false).ok()
    }

    /// Awaits a response within the connection's task, which runs its calls in arrival order. Spawned tasks can overtake each other.
    pub async fn respond_in_order(mut self, response_future: crate::message::ResponseFuture) {
        if let Some(response) = self.unless_cancelled(pin!(response_future)).await {
            self.spawn(Box::pin(std::future::ready(response)));
        }
    }

    /// Spawns a task that awaits a response and sends it. The task ends with the stream.
    pub fn spawn(mut self, response_future: crate::message::ResponseFuture) {
        tokio::spawn(request_task(async move {
            // The task may have waited for its turn.
            if self.is_cancelled() {
                return;
            }
            let response = self.unless_cancelled(pin!(response_future)).await;
            if let Some(Ok(response)) = response {
                log_send_error(self.send(response).await);
            }
        }));
    }

    async fn send(mut self, response: Response<Body>) -> Result<(), h2::Error> {
        let (mut head, body) = response.into_parts();
        let is_empty = body.is_end_stream();
        if let Some(length) = body.size_hint().exact().filter(|_| !is_empty) {
            head.headers.entry(CONTENT_LENGTH).or_insert_with(|| length.into());
        }
        let stream = self.respond.send_response(Response::from_parts(head, ()), is_empty)?;
        if is_empty { Ok(()) } else { send_body(stream, body, &self.budget).await }
    }
}

fn grpc_response<B>(metadata: HeaderMap, body: B) -> Response<B> {
    let mut response = Response::new(body);
    *response.headers_mut() = metadata;
    response.headers_mut().insert(CONTENT_TYPE, const { HeaderValue::from_static("application/grpc") });
    response
}

/// Sends a body's frames as fast as flow control allows.
async fn send_body(mut stream: SendStream<Bytes>, mut body: Body, budget: &ResponseBudget) -> Result<(), h2::Error> {
    loop {
        let next_frame = poll_fn(|cx| {
            let frame = Pin::new(&mut body).poll_frame(cx);
            // `h2` has one waker for resets and capacity. If it were ours, reserving capacity below would wake this task again.
            // With 1,000 watchers on separate connections, that costs about 7% of an event's CPU time (in a debug build).
            let waker = if frame.is_ready() { Waker::noop() } else { cx.waker() };
            match stream.poll_reset(&mut Context::from_waker(waker))? {
                Poll::Ready(reason) => Poll::Ready(Err(h2::Error::from(reason))),
                Poll::Pending => frame.map(Ok),
            }
        });
        let data = match next_frame.await?.map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(data))) => budget.charge(data),
            Some(Ok(Err(trailers))) => return stream.send_trailers(trailers.into_trailers().unwrap_or_default()),
            Some(Err(_)) => None,
            None => return stream.send_data(Bytes::new(), true),
        };
        let Some(data) = data else {
            stream.send_reset(Reason::INTERNAL_ERROR);
            return Err(Reason::INTERNAL_ERROR.into());
        };
        // Reserve connection window only when there is data. Otherwise idle watches would starve other streams.
        stream.reserve_capacity(data.len().min(1));
        while !data.is_empty() && stream.capacity() == 0 {
            poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or(Reason::CANCEL)??;
        }
        if body.is_end_stream() {
            return stream.send_data(data, true);
        }
        stream.send_data(data, false)?;
    }
}

fn log_send_error(result: Result<(), h2::Error>) {
    if let Err(error) = result {
        tracing::debug!(%error, "the stream closed before its response was sent");
    }
}
