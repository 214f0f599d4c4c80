//! `ResponseBudget` bounds the memory of the responses that clients have not read.
//!
//! Flow control does not: each of thousands of connections or streams holds at least one whole message. All frontends of a
//! process share the total.

use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use tonic::Status;
use tonic::body::Body;

/// Data of at most this size does not count. It is comparable to the state of its stream.
const EXEMPT_BYTES: usize = 4 << 10;
const CONNECTION_BYTES_MAX: usize = 512 << 20;
/// While the process has this much unsent, the limit of each connection is [`CONNECTION_BYTES_MIN`].
const TOTAL_BYTES_MAX: usize = 1 << 30;
const CONNECTION_BYTES_MIN: usize = 2 << 20;
/// hyper may copy an HTTP/1 frame into its own buffer, where it no longer counts, so frames are split to this size.
const HTTP1_FRAME_BYTES_MAX: usize = 128 << 10;

static TOTAL_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The unsent bytes of one connection. Clones share the count.
#[derive(Debug, Clone, Default)]
pub struct ResponseBudget(Arc<AtomicUsize>);

impl ResponseBudget {
    /// Counts data until it is sent or dropped. `None` if a limit is reached.
    pub fn charge(&self, data: Bytes) -> Option<Bytes> {
        if data.len() <= EXEMPT_BYTES {
            return Some(data);
        }
        let charge = self.reserve(data.len())?;
        Some(Bytes::from_owner(ChargedData { data, _charge: charge }))
    }

    /// Counts a response that is not encoded yet, until the result is dropped. `None` if a limit is reached.
    pub fn reserve(&self, bytes: usize) -> Option<ResponseCharge> {
        let unsent_bytes = self.0.load(Relaxed);
        let has_room = if TOTAL_BYTES.load(Relaxed) < TOTAL_BYTES_MAX {
            unsent_bytes < CONNECTION_BYTES_MAX
        } else {
            unsent_bytes + bytes <= CONNECTION_BYTES_MIN
        };
        (has_room || bytes <= EXEMPT_BYTES).then(|| {
            self.0.fetch_add(bytes, Relaxed);
            TOTAL_BYTES.fetch_add(bytes, Relaxed);
            ResponseCharge { bytes, budget: self.clone() }
        })
    }
}

/// One response's part of a [`ResponseBudget`].
#[derive(Debug)]
pub struct ResponseCharge {
    bytes: usize,
    budget: ResponseBudget,
}

/// An HTTP/1 response body that counts towards the budget. At the limit it fails, which closes the connection.
pub(crate) struct BudgetedBody {
    body: Body,
    unsent: Bytes,
    budget: ResponseBudget,
}

impl BudgetedBody {
    pub(crate) fn wrap(body: Body) -> Body {
        Body::new(Self { body, unsent: Bytes::new(), budget: ResponseBudget::default() })
    }
}

impl hyper::body::Body for BudgetedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.unsent.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)) else { return Poll::Ready(None) };
            self.unsent = match frame?.into_data() {
                Ok(data) => self.budget.charge(data).ok_or_else(|| Status::unknown("too many responses are unread"))?,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            };
        }
        let is_last = self.unsent.len() <= HTTP1_FRAME_BYTES_MAX;
        let data = if is_last { std::mem::take(&mut self.unsent) } else { self.unsent.split_to(HTTP1_FRAME_BYTES_MAX) };
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.unsent.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint().exact().map(|bytes| SizeHint::with_exact(bytes + self.unsent.len() as u64)).unwrap_or_default()
    }
}

struct ChargedData {
    data: Bytes,
    _charge: ResponseCharge,
}

impl AsRef<[u8]> for ChargedData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for ResponseCharge {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.bytes, Relaxed);
        TOTAL_BYTES.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::{BodyExt, Full};

    #[tokio::test]
    async fn unread_responses_are_limited_until_they_are_dropped() {
        let (budgets, data) = (<[ResponseBudget; 3]>::default(), Bytes::from(vec![0; 1 << 20]));
        let http1_body = || BudgetedBody::wrap(Body::new(Full::new(Bytes::from(vec![0; 3 << 20]))));
        for _ in 0..2 {
            assert_eq!(http1_body().collect().await.unwrap().to_bytes().len(), 3 << 20);
            let unread = budgets.each_ref().map(|budget| std::iter::from_fn(|| budget.charge(data.clone())).collect::<Vec<_>>());
            assert_eq!(unread.each_ref().map(Vec::len), [512, 512, 2]);
            assert!(budgets[0].charge(data.slice(..EXEMPT_BYTES)).is_some());
            assert!(http1_body().collect().await.is_err());
        }
        let mut partly_read = http1_body();
        partly_read.frame().await;
        assert_eq!(TOTAL_BYTES.load(Relaxed), 3 << 20);
    }
}
