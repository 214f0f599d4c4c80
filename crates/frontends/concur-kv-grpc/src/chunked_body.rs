//! Encodes large range responses incrementally, in chunks.
//!
//! Each chunk is encoded from the store's own bytes when flow control allows it to be sent. A slow or stalled client therefore costs only
//! the list of keys, and other tasks run between chunks.
//!
//! Values that are not in memory are read from disk for the chunk that needs them. If a compaction has removed one by then, the response
//! ends with an error and the client retries.

use crate::range_budget::RangeCharge;
use bytes::Bytes;
use concur_kv::{KeyValue, LazyRange, StoredValue};
use http::{HeaderMap, HeaderValue};
use hyper::body::{Body, Frame};
use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::Status;

/// The approximate size of a chunk of the body.
pub const CHUNK_BYTES: usize = 64 << 10;
/// The size of a chunk of a value, which expands to [`CHUNK_BYTES`] in base64.
pub const VALUE_CHUNK_BYTES: usize = 48 << 10;

/// The prefix of a gRPC message of this length.
pub fn grpc_prefix(length: usize) -> Result<Vec<u8>, Status> {
    let length =
        u32::try_from(length).map_err(|_| Status::out_of_range("concur: the range is larger than the gRPC message limit (4 GiB)"))?;
    Ok([&[0][..], &length.to_be_bytes()].concat())
}

/// The trailers of a successful gRPC call.
pub fn ok_trailers() -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    trailers
}

/// An output format for key-value pairs.
pub trait Encoding {
    /// Writes the bytes before a value.
    fn write_prefix(kv: &KeyValue, is_first: bool, out: &mut Vec<u8>);
    /// Writes a chunk of a value. All chunks but the last have [`VALUE_CHUNK_BYTES`].
    fn write_value(chunk: &[u8], out: &mut Vec<u8>);
    /// Writes the bytes after a value.
    fn write_suffix(kv: &KeyValue, out: &mut Vec<u8>);
}

/// The HTTP body of a large range response.
#[derive(Debug)]
pub struct ChunkedBody {
    buffer: Vec<u8>,
    kvs: VecDeque<KeyValue>,
    /// How much of the first pending value was written, or `None` if its key has not been started.
    value_offset: Option<usize>,
    started_key_count: usize,
    stored_values: VecDeque<(usize, StoredValue)>,
    suffix: Option<Vec<u8>>,
    trailers: Option<HeaderMap>,
    /// Whether to yield to other tasks before the next chunk.
    should_yield: bool,
    encode_step: fn(&mut Self),
    _charge: RangeCharge,
}

impl ChunkedBody {
    /// Creates a body of `prefix`, the pairs of `range` in the encoding `F`, `suffix` and the trailers.
    pub fn new<F: Encoding>(prefix: Vec<u8>, range: LazyRange, suffix: Vec<u8>, trailers: Option<HeaderMap>) -> Self {
        let mut charge = RangeCharge::default();
        charge.add(&range);
        let (kvs, stored_values) = (range.answer.kvs.into(), range.stored.into());
        Self {
            buffer: prefix,
            kvs,
            value_offset: None,
            started_key_count: 0,
            stored_values,
            suffix: Some(suffix),
            trailers,
            should_yield: false,
            encode_step: Self::encode_next::<F>,
            _charge: charge,
        }
    }

    /// Loads the next key's value if it is on disk, together with the following ones that fit into a chunk.
    fn load_values(&mut self) -> Result<(), Status> {
        if self.value_offset.is_some() || self.stored_values.front().is_none_or(|(index, _)| *index != self.started_key_count) {
            return Ok(());
        }
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        for (index, value) in &self.stored_values {
            batch_bytes += size_of::<KeyValue>() + value.bytes();
            if batch_bytes > CHUNK_BYTES && *index != self.started_key_count {
                break;
            }
            batch.push(value);
        }
        let values = StoredValue::read_batch(&batch).map_err(|error| {
            tracing::error!("cannot read a value: {error}. Check the disk, then restart this node");
            Status::data_loss(format!("concur: {error}"))
        })?;
        for ((index, _), value) in self.stored_values.drain(..values.len()).zip(values) {
            self.kvs[index - self.started_key_count].value =
                value.ok_or_else(|| Status::unavailable("concur: the range was compacted while it was being sent; retry the request"))?;
        }
        Ok(())
    }

    /// Writes the next piece: a pair's prefix, a chunk of its value, or its suffix.
    fn encode_next<F: Encoding>(&mut self) {
        let Some(kv) = self.kvs.front() else {
            self.buffer.extend(self.suffix.take().unwrap_or_default());
            return;
        };
        match self.value_offset {
            None => {
                F::write_prefix(kv, self.started_key_count == 0, &mut self.buffer);
                self.started_key_count += 1;
                self.value_offset = Some(0);
            }
            Some(from) if from < kv.value.len() => {
                let to = kv.value.len().min(from + VALUE_CHUNK_BYTES);
                F::write_value(&kv.value[from..to], &mut self.buffer);
                self.value_offset = Some(to);
            }
            Some(_) => {
                F::write_suffix(kv, &mut self.buffer);
                self.value_offset = None;
                self.kvs.pop_front();
            }
        }
    }
}

impl Body for ChunkedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if std::mem::take(&mut this.should_yield) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        while this.buffer.len() < CHUNK_BYTES && this.suffix.is_some() {
            if let Err(status) = this.load_values() {
                (this.buffer, this.suffix) = (Vec::new(), None);
                let Some(mut trailers) = this.trailers.take() else { return Poll::Ready(Some(Err(status))) };
                return Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))));
            }
            (this.encode_step)(this);
        }
        if this.buffer.is_empty() {
            return Poll::Ready(this.trailers.take().map(|trailers| Ok(Frame::trailers(trailers))));
        }
        this.should_yield = true;
        let chunk = std::mem::replace(&mut this.buffer, Vec::with_capacity(CHUNK_BYTES + VALUE_CHUNK_BYTES));
        Poll::Ready(Some(Ok(Frame::data(chunk.into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.buffer.is_empty() && self.suffix.is_none() && self.trailers.is_none()
    }
}
