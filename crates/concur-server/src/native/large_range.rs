//! Streams a range that exceeds the response size limit in slices, as a single message.

use crate::etcd::{LargeRange, RangeReader};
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

/// Carried in the extensions of an empty response until [`stream_range`] encodes it.
#[derive(Debug, Clone)]
pub(super) struct StreamedRange {
    pub(super) range: LazyRange,
    pub(super) reply: pb::ReadReply,
}

/// If `answer` reports an oversized range, reads the range again without loading its large values. The state is at least as recent as that
/// of `answer`.
pub(super) async fn reread_oversized_range(
    store: Option<&StoreHandle>,
    query: &Bytes,
    answer: &Bytes,
    timeout: Duration,
) -> Result<Option<LazyRange>, Status> {
    let Some(store) = store.filter(|_| Oversized::in_reply(answer).is_some()) else { return Ok(None) };
    let Ok(query) = Query::from_bytes(query) else { return Ok(None) };
    let (asker, Query::Range(range)) = query.split_account() else { return Ok(None) };
    RangeReader { store, asker, deadline: Instant::now() + timeout }.read(range.clone(), Level::Eventual).await.map(Some)
}

/// Replaces a response's body if its extensions hold a [`StreamedRange`].
pub(crate) fn stream_range(mut response: http::Response<Body>) -> http::Response<Body> {
    let Some(StreamedRange { range, reply }) = response.extensions_mut().remove() else { return response };
    match LargeRange::native_body(range, &reply.encode_to_vec()) {
        Ok(body) => response.map(|_| body),
        Err(status) => status.into_http(),
    }
}
