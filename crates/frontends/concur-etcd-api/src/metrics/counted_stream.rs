//! `CountedStream` records the end of a response stream, so that the number of open streams is started minus handled.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio_stream::Stream;
use tonic::{Code, Status};

use super::{Call, Metrics};

/// A response stream that records its final status. If it is dropped before its end, it counts as cancelled by the client.
#[derive(Debug)]
pub struct CountedStream<S> {
    inner: S,
    metrics: Arc<Metrics>,
    call: Call,
    status_code: Code,
}

impl<S> CountedStream<S> {
    pub(super) fn new(inner: S, metrics: Arc<Metrics>, call: Call) -> Self {
        Self { inner, metrics, call, status_code: Code::Cancelled }
    }
}

impl<T, S: Stream<Item = Result<T, Status>> + Unpin> Stream for CountedStream<S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let poll_result = Pin::new(&mut self.inner).poll_next(cx);
        match &poll_result {
            Poll::Ready(None) => self.status_code = Code::Ok,
            Poll::Ready(Some(Err(status))) => self.status_code = status.code(),
            _ => {}
        }
        poll_result
    }
}

impl<S> Drop for CountedStream<S> {
    fn drop(&mut self) {
        self.metrics.record_end(self.call, self.status_code);
    }
}
