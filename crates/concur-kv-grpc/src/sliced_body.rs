//! Encodes large range responses incrementally, in slices.
//!
//! Each slice is encoded from the store's own bytes when flow control allows it to be sent. A slow or stalled client therefore costs almost
//! no memory, and other tasks run between slices.
//!
//! Values that are not in memory are read from disk for the slice that needs them. If a compaction has removed one by then, the response
//! ends with an error and the client retries.

use bytes::Bytes;
use concur_kv::{KeyValue, LazyRange, StoredValue};
use http::{HeaderMap, HeaderValue};
use hyper::body::{Body, Frame};
use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::Status;

/// The approximate size of a slice.
pub const SLICE_BYTES: usize = 64 << 10;
/// The size of a part of a value, which expands to [`SLICE_BYTES`] in base64.
pub const VALUE_SLICE_BYTES: usize = 48 << 10;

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
    /// Writes part of a value. All parts but the last have [`VALUE_SLICE_BYTES`].
    fn write_value(part: &[u8], out: &mut Vec<u8>);
    /// Writes the bytes after a value.
    fn write_suffix(kv: &KeyValue, out: &mut Vec<u8>);
}

/// The HTTP body of a large range response.
#[derive(Debug)]
pub struct SlicedBody {
    out: Vec<u8>,
    kvs: VecDeque<KeyValue>,
    /// How much of the first pending value was written, or `None` if its key has not been started.
    value_offset: Option<usize>,
    keys_started: usize,
    stored: VecDeque<(usize, StoredValue)>,
    end: Option<Vec<u8>>,
    trailers: Option<HeaderMap>,
    /// Whether to yield to other tasks before the next slice.
    should_yield: bool,
    encode_step: fn(&mut Self),
}

impl SlicedBody {
    /// Creates a body of `prefix`, the pairs of `range` in the encoding `F`, `end` and the trailers.
    pub fn new<F: Encoding>(prefix: Vec<u8>, range: LazyRange, end: Vec<u8>, trailers: Option<HeaderMap>) -> Self {
        let (kvs, stored) = (range.answer.kvs.into(), range.stored.into());
        Self {
            out: prefix,
            kvs,
            value_offset: None,
            keys_started: 0,
            stored,
            end: Some(end),
            trailers,
            should_yield: false,
            encode_step: Self::step::<F>,
        }
    }

    /// Loads the next key's value, if it is on disk.
    fn load_value(&mut self) -> Result<(), Status> {
        if let (None, Some((index, value)), Some(kv)) = (self.value_offset, self.stored.front(), self.kvs.front_mut())
            && *index == self.keys_started
        {
            let read = value.read().map_err(|error| {
                tracing::error!("cannot read a value: {error}. Check the disk, then restart this node");
                Status::data_loss(format!("concur: {error}"))
            });
            kv.value =
                read?.ok_or_else(|| Status::unavailable("concur: the range was compacted while it was being sent; retry the request"))?;
            self.stored.pop_front();
        }
        Ok(())
    }

    /// Writes the next piece: a pair's prefix, part of its value, or its suffix.
    fn step<F: Encoding>(&mut self) {
        let Some(kv) = self.kvs.front() else {
            self.out.extend(self.end.take().unwrap_or_default());
            return;
        };
        match self.value_offset {
            None => {
                F::write_prefix(kv, self.keys_started == 0, &mut self.out);
                self.keys_started += 1;
                self.value_offset = Some(0);
            }
            Some(from) if from < kv.value.len() => {
                let to = kv.value.len().min(from + VALUE_SLICE_BYTES);
                F::write_value(&kv.value[from..to], &mut self.out);
                self.value_offset = Some(to);
            }
            Some(_) => {
                F::write_suffix(kv, &mut self.out);
                self.value_offset = None;
                self.kvs.pop_front();
            }
        }
    }
}

impl Body for SlicedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if std::mem::take(&mut this.should_yield) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        while this.out.len() < SLICE_BYTES && this.end.is_some() {
            if let Err(status) = this.load_value() {
                (this.out, this.end) = (Vec::new(), None);
                let Some(mut trailers) = this.trailers.take() else { return Poll::Ready(Some(Err(status))) };
                return Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))));
            }
            (this.encode_step)(this);
        }
        if this.out.is_empty() {
            return Poll::Ready(this.trailers.take().map(|trailers| Ok(Frame::trailers(trailers))));
        }
        this.should_yield = true;
        let slice = std::mem::replace(&mut this.out, Vec::with_capacity(SLICE_BYTES + VALUE_SLICE_BYTES));
        Poll::Ready(Some(Ok(Frame::data(slice.into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.out.is_empty() && self.end.is_none() && self.trailers.is_none()
    }
}
