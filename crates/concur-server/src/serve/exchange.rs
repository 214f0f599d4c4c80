//! The two directions of one HTTP/2 stream: the request's body, and the way back for its answer.
//!
//! Each has a short form for a single message of gRPC, and a general one for any body.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Response};
use hyper::body::{Body as HttpBody, Frame};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use super::intake::FREE_BYTES;

/// Bytes before a message of gRPC: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// The body of a request.
pub(crate) struct Received {
    stream: RecvStream,
    /// What [`Received::poll_message`] read and did not take.
    ahead: Bytes,
    data_ended: bool,
}

impl Received {
    pub(super) fn new(stream: RecvStream) -> Self {
        Self { stream, ahead: Bytes::new(), data_ended: false }
    }

    /// Takes the message if the body is exactly one, uncompressed, in one frame, within `bytes_max` and too small to count against the intake
    /// budget. Any other body can still be read from its start.
    pub(crate) fn poll_message(&mut self, cx: &mut Context<'_>, bytes_max: usize) -> Poll<Option<Bytes>> {
        loop {
            let ended = match ready!(self.poll_data(cx)) {
                Some(Ok(data)) if data.is_empty() => false,
                Some(Ok(data)) => {
                    self.ahead = if self.ahead.is_empty() { data } else { [&self.ahead[..], &data].concat().into() };
                    false
                }
                // The stream repeats an error to the next reader.
                Some(Err(_)) => return Poll::Ready(None),
                None => true,
            };
            let is_one = is_one_message(&self.ahead, bytes_max.min(FREE_BYTES - PREFIX_BYTES));
            if is_one && self.stream.is_end_stream() {
                self.ahead.advance(PREFIX_BYTES);
                return Poll::Ready(Some(std::mem::take(&mut self.ahead)));
            }
            if ended || !is_one {
                return Poll::Ready(None);
            }
        }
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let data = ready!(self.stream.poll_data(cx)?);
        match &data {
            // A stream that was reset has no window to give back.
            Some(data) => drop(self.stream.flow_control().release_capacity(data.len())),
            None => self.data_ended = true,
        }
        Poll::Ready(data.map(Ok))
    }

    fn poll_rest(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if !self.data_ended
            && let Some(data) = ready!(self.poll_data(cx))
        {
            return Poll::Ready(Some(data.map(Frame::data)));
        }
        self.stream.poll_trailers(cx).map_ok(|trailers| trailers.map(Frame::trailers)).map(Result::transpose)
    }
}

fn is_one_message(body: &[u8], bytes_max: usize) -> bool {
    let Some((&[0, length @ ..], message)) = body.split_first_chunk::<PREFIX_BYTES>() else { return false };
    u32::from_be_bytes(length) as usize == message.len() && message.len() <= bytes_max
}

impl HttpBody for Received {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if !self.ahead.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.ahead)))));
        }
        match ready!(self.poll_rest(cx)) {
            // RFC 9113 §8.1: this reset ends a body without failing it.
            Some(Err(error)) if error.reason() == Some(Reason::NO_ERROR) => Poll::Ready(None),
            frame => Poll::Ready(frame),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.ahead.is_empty() && self.stream.is_end_stream()
    }
}

/// Sends the answer to one request. Dropping it before resets the stream.
pub(crate) struct Responder(SendResponse<Bytes>);

impl Responder {
    pub(super) fn new(respond: SendResponse<Bytes>) -> Self {
        Self(respond)
    }

    /// Waits for `answer`; `None` if the client cancels the call or leaves first.
    pub(crate) fn unless_cancelled<F: Future>(&mut self, mut answer: Pin<&mut F>) -> impl Future<Output = Option<F::Output>> {
        poll_fn(move |cx| match answer.as_mut().poll(cx) {
            Poll::Ready(answer) => Poll::Ready(Some(answer)),
            Poll::Pending => self.0.poll_reset(cx).map(|_| None),
        })
    }

    /// Ends a call of gRPC with one message.
    pub(crate) fn message(mut self, metadata: HeaderMap, message: &impl Message) {
        let bytes = message.encoded_len();
        let Ok(length) = u32::try_from(bytes) else {
            return self.refuse(Status::resource_exhausted(format!("the answer has {bytes} bytes, and a message of gRPC at most 4 GiB")));
        };
        let mut data = Vec::with_capacity(PREFIX_BYTES + bytes);
        data.put_u8(0);
        data.put_u32(length);
        message.encode_raw(&mut data);
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") });
        note_failure(self.0.send_response(grpc_response(metadata, ()), false).and_then(|mut stream| {
            stream.send_data(data.into(), false)?;
            stream.send_trailers(trailers)
        }));
    }

    /// Ends a call of gRPC with a status alone.
    pub(crate) fn refuse(mut self, status: Status) {
        note_failure(self.0.send_response(status.into_http(), true).map(drop));
    }

    /// Ends a call of gRPC with a body that has its own trailers.
    pub(crate) fn body(self, metadata: HeaderMap, body: Body) {
        tokio::spawn(async move { note_failure(self.send(grpc_response(metadata, body)).await) });
    }

    /// Waits for any answer and sends it, on a task that ends with the stream.
    pub(crate) fn spawn(mut self, answering: super::Answering) {
        tokio::spawn(async move {
            let answer = self.unless_cancelled(pin!(answering)).await;
            if let Some(Ok(answer)) = answer {
                note_failure(self.send(answer).await);
            }
        });
    }

    async fn send(mut self, answer: Response<Body>) -> Result<(), h2::Error> {
        let (mut head, body) = answer.into_parts();
        let is_empty = body.is_end_stream();
        if let Some(length) = body.size_hint().exact().filter(|_| !is_empty) {
            head.headers.entry(CONTENT_LENGTH).or_insert_with(|| length.into());
        }
        let stream = self.0.send_response(Response::from_parts(head, ()), is_empty)?;
        if is_empty { Ok(()) } else { send_body(stream, body).await }
    }
}

fn grpc_response<B>(metadata: HeaderMap, body: B) -> Response<B> {
    let mut response = Response::new(body);
    *response.headers_mut() = metadata;
    response.headers_mut().insert(CONTENT_TYPE, const { HeaderValue::from_static("application/grpc") });
    response
}

/// Takes a body's frames as fast as the client reads them.
async fn send_body(mut stream: SendStream<Bytes>, mut body: Body) -> Result<(), h2::Error> {
    loop {
        let next = poll_fn(|cx| match stream.poll_reset(cx)? {
            Poll::Ready(reason) => Poll::Ready(Err(h2::Error::from(reason))),
            Poll::Pending => Pin::new(&mut body).poll_frame(cx).map(Ok),
        });
        let data = match next.await?.map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(data))) => data,
            Some(Ok(Err(trailers))) => return stream.send_trailers(trailers.into_trailers().unwrap_or_default()),
            Some(Err(_)) => {
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Err(Reason::INTERNAL_ERROR.into());
            }
            None => return stream.send_data(Bytes::new(), true),
        };
        // Only a stream that has data claims a part of the connection's window: idle watches would starve the others.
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

fn note_failure(sent: Result<(), h2::Error>) {
    if let Err(error) = sent {
        tracing::debug!(%error, "a stream ended before its answer");
    }
}
