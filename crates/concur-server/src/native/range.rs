//! A range whose answer is above the size limit is streamed in slices, as one message.

use crate::etcd::{Large, RangeReader};
use crate::handle::Level;
use crate::handle::store::StoreHandle;
use bytes::Bytes;
use concur_core::Wire;
use concur_kv::{LazyRange, Oversized, Query};
use concur_proto::concur::v1 as pb;
use prost::Message;
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::body::Body;

/// Travels in the extensions of a reply without an answer, until [`stream_range`] encodes both.
#[derive(Debug, Clone)]
pub(super) struct StreamedRange {
    pub(super) range: LazyRange,
    pub(super) reply: pb::ReadReply,
}

/// Reads a range again without its large values, if `answer` says that it is too large. The state is at least as new as that answer's.
pub(super) async fn oversized_range(
    store: Option<&StoreHandle>,
    query: &Bytes,
    answer: &Bytes,
    timeout: Duration,
) -> Result<Option<LazyRange>, Status> {
    let Some(store) = store.filter(|_| Oversized::in_reply(answer).is_some()) else { return Ok(None) };
    let Ok(query) = Query::from_bytes(query) else { return Ok(None) };
    let (asker, Query::Range(range)) = query.apart() else { return Ok(None) };
    RangeReader { store, asker, deadline: Instant::now() + timeout }.read(range.clone(), Level::Eventual).await.map(Some)
}

/// Gives a response its body, if it has a [`StreamedRange`].
pub(crate) fn stream_range(mut response: http::Response<Body>) -> http::Response<Body> {
    let Some(StreamedRange { range, reply }) = response.extensions_mut().remove() else { return response };
    match Large::native(range, &reply.encode_to_vec()) {
        Ok(body) => response.map(|_| body),
        Err(status) => status.into_http(),
    }
}
