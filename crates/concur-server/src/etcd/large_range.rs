//! Encodes large range responses incrementally, in slices.
//!
//! Each slice is encoded from the store's own bytes when flow control allows it to be sent. A slow or stalled client therefore costs almost
//! no memory, and other tasks run between slices.
//!
//! Values that are not in memory are read from disk for the slice that needs them. If a compaction has removed one by then, the response
//! ends with an error and the client retries.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use concur_core::Wire;
use concur_kv::{Answer, KeyValue, LazyRange, RangeAnswer, Reply, StoredValue};
use concur_proto::etcdserverpb::{RangeResponse, ResponseHeader};
use concur_proto::mvccpb;
use http::{HeaderMap, HeaderValue};
use hyper::body::{Body, Frame};
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use tonic::Status;

use super::convert::key_value;

/// A response is large if its keys and values have at least this many bytes.
const LARGE_BYTES: usize = 64 << 10;
/// The approximate size of a slice. `VALUE_SLICE_BYTES` of a value expand to this size in base64.
const SLICE_BYTES: usize = 64 << 10;
const VALUE_SLICE_BYTES: usize = 48 << 10;

/// A large range response. It is carried in the extensions of an otherwise empty response until the frontend encodes it as gRPC or JSON.
#[derive(Debug, Clone)]
pub(crate) struct LargeRange {
    header: Option<ResponseHeader>,
    range: LazyRange,
}

impl LargeRange {
    /// Wraps a large range. A small one is returned as the error.
    pub(super) fn try_new(header: Option<ResponseHeader>, range: LazyRange) -> Result<Self, (Option<ResponseHeader>, RangeAnswer)> {
        let bytes: usize = range.answer.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        if bytes < LARGE_BYTES && range.stored.is_empty() { Err((header, range.answer)) } else { Ok(Self { header, range }) }
    }

    /// Encodes the range as a gRPC body, including the frame prefix and the trailers.
    pub(crate) fn into_grpc(self) -> Result<tonic::body::Body, Status> {
        let (head, tail) = self.head_and_tail();
        let framed = |length: usize| 1 + encoded_len_varint(length as u64) + length;
        let mut stored = self.range.stored.iter().peekable();
        let field = |(index, kv): (usize, &KeyValue)| {
            let stored_bytes =
                stored.next_if(|(stored_index, _)| *stored_index == index).map(|(_, value)| value.bytes()).filter(|bytes| *bytes > 0);
            framed(key_value(kv.clone()).encoded_len() + stored_bytes.map_or(0, framed))
        };
        let length = head.encoded_len() + self.range.answer.kvs.iter().enumerate().map(field).sum::<usize>() + tail.encoded_len();
        let mut prefix = grpc_prefix(length)?;
        prefix.extend(head.encode_to_vec());
        Ok(tonic::body::Body::new(SlicedBody::new::<ProtobufEncoding>(prefix, self.range, tail.encode_to_vec(), Some(ok_trailers()))))
    }

    /// Encodes the range as gateway JSON. `write` converts the fields before and after the list of keys.
    pub(crate) fn into_json(self, write: impl Fn(Bytes) -> Result<String, Status>) -> Result<tonic::body::Body, Status> {
        let (head, tail) = self.head_and_tail();
        let members = |message: RangeResponse| {
            let object = write(message.encode_to_vec().into())?;
            Ok::<_, Status>(object.trim_start_matches('{').trim_end_matches('}').to_owned())
        };
        // The header is a nested object, so its closing brace was trimmed along with the response's.
        let head = members(head)?;
        let prefix = if head.is_empty() { "{\"kvs\":[".to_owned() } else { format!("{{{head}}},\"kvs\":[") };
        let tail = members(tail)?;
        let end = if tail.is_empty() { "]}".to_owned() } else { format!("],{tail}}}") };
        Ok(tonic::body::Body::new(SlicedBody::new::<JsonEncoding>(prefix.into(), self.range, end.into(), None)))
    }

    /// Encodes the range as the native API's `ReadReply`, including the frame prefix and the trailers. `stamp` holds the other fields,
    /// encoded.
    pub(crate) fn native_body(range: LazyRange, stamp: &[u8]) -> Result<tonic::body::Body, Status> {
        const ANSWER: u8 = 1 << 3 | 2;
        let RangeAnswer { revision, ref kvs, more, count } = range.answer;
        // The keys replace the empty list, which is one byte before the last two fields.
        let empty = Reply::Read(Answer::Range(RangeAnswer { revision, kvs: Vec::new(), more, count })).to_bytes();
        let tail = (more, count).to_bytes();
        let mut head = empty[..empty.len() - tail.len() - 1].to_vec();
        (kvs.len() as u64).put(&mut head);
        let (mut stored, mut scratch) = (range.stored.iter().peekable(), Vec::new());
        let kv_bytes = |(index, kv): (usize, &KeyValue)| {
            let value_bytes = stored.next_if(|(stored_index, _)| *stored_index == index).map_or(kv.value.len(), |(_, value)| value.bytes());
            scratch.clear();
            NativeEncoding::write_key_and_length(kv, value_bytes, &mut scratch);
            NativeEncoding::write_suffix(kv, &mut scratch);
            scratch.len() + value_bytes
        };
        let answer_bytes = head.len() + kvs.iter().enumerate().map(kv_bytes).sum::<usize>() + tail.len();
        let mut prefix = grpc_prefix(1 + encoded_len_varint(answer_bytes as u64) + answer_bytes + stamp.len())?;
        prefix.push(ANSWER);
        encode_varint(answer_bytes as u64, &mut prefix);
        prefix.extend(head);
        Ok(tonic::body::Body::new(SlicedBody::new::<NativeEncoding>(prefix, range, [&tail[..], stamp].concat(), Some(ok_trailers()))))
    }

    /// The fields before the keys, and those after them.
    fn head_and_tail(&self) -> (RangeResponse, RangeResponse) {
        let head = RangeResponse { header: self.header, ..RangeResponse::default() };
        let count = i64::try_from(self.range.answer.count).unwrap_or(i64::MAX);
        (head, RangeResponse { more: self.range.answer.more, count, ..RangeResponse::default() })
    }
}

/// The prefix of a gRPC message of this length.
fn grpc_prefix(length: usize) -> Result<Vec<u8>, Status> {
    let length =
        u32::try_from(length).map_err(|_| Status::out_of_range("concur: the range is larger than the gRPC message limit (4 GiB)"))?;
    Ok([&[0][..], &length.to_be_bytes()].concat())
}

fn ok_trailers() -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    trailers
}

/// An output format for key-value pairs.
trait Encoding {
    /// Writes the bytes before a value.
    fn write_prefix(kv: &KeyValue, is_first: bool, out: &mut Vec<u8>);
    /// Writes part of a value. All parts but the last have [`VALUE_SLICE_BYTES`].
    fn write_value(part: &[u8], out: &mut Vec<u8>);
    /// Writes the bytes after a value.
    fn write_suffix(kv: &KeyValue, out: &mut Vec<u8>);
}

struct ProtobufEncoding;

impl Encoding for ProtobufEncoding {
    fn write_prefix(kv: &KeyValue, _: bool, out: &mut Vec<u8>) {
        const KVS: u8 = 2 << 3 | 2;
        const VALUE: u8 = 5 << 3 | 2;
        let whole = key_value(kv.clone());
        out.push(KVS);
        encode_varint(whole.encoded_len() as u64, out);
        let before = mvccpb::KeyValue { value: Bytes::new(), lease: 0, ..whole };
        out.extend(before.encode_to_vec());
        if !kv.value.is_empty() {
            out.push(VALUE);
            encode_varint(kv.value.len() as u64, out);
        }
    }

    fn write_value(part: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(part);
    }

    fn write_suffix(kv: &KeyValue, out: &mut Vec<u8>) {
        out.extend(mvccpb::KeyValue { lease: kv.lease.0, ..mvccpb::KeyValue::default() }.encode_to_vec());
    }
}

/// The store's own encoding.
struct NativeEncoding;

impl NativeEncoding {
    fn write_key_and_length(kv: &KeyValue, value_bytes: usize, out: &mut Vec<u8>) {
        kv.key.put(out);
        (value_bytes as u64).put(out);
    }
}

impl Encoding for NativeEncoding {
    fn write_prefix(kv: &KeyValue, _: bool, out: &mut Vec<u8>) {
        Self::write_key_and_length(kv, kv.value.len(), out);
    }

    fn write_value(part: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(part);
    }

    fn write_suffix(kv: &KeyValue, out: &mut Vec<u8>) {
        (kv.create_revision, kv.mod_revision).put(out);
        (kv.version, kv.lease).put(out);
    }
}

struct JsonEncoding;

impl Encoding for JsonEncoding {
    fn write_prefix(kv: &KeyValue, is_first: bool, out: &mut Vec<u8>) {
        out.extend_from_slice(if is_first { b"{\"key\":\"" } else { b",{\"key\":\"" });
        Self::write_value(&kv.key, out);
        out.push(b'"');
        for (name, number) in [("create_revision", kv.create_revision.0), ("mod_revision", kv.mod_revision.0), ("version", kv.version)] {
            if number != 0 {
                out.extend_from_slice(format!(",\"{name}\":\"{number}\"").as_bytes());
            }
        }
        if !kv.value.is_empty() {
            out.extend_from_slice(b",\"value\":\"");
        }
    }

    fn write_value(part: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + part.len().div_ceil(3) * 4, 0);
        let _ = STANDARD.encode_slice(part, &mut out[start..]);
    }

    fn write_suffix(kv: &KeyValue, out: &mut Vec<u8>) {
        if !kv.value.is_empty() {
            out.push(b'"');
        }
        if kv.lease.0 != 0 {
            out.extend_from_slice(format!(",\"lease\":\"{}\"", kv.lease.0).as_bytes());
        }
        out.push(b'}');
    }
}

/// The HTTP body of a large range response.
struct SlicedBody {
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
    fn new<F: Encoding>(prefix: Vec<u8>, range: LazyRange, end: Vec<u8>, trailers: Option<HeaderMap>) -> Self {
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

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv::{LeaseId, Revision};
    use http_body_util::BodyExt;

    fn sample_range() -> (LargeRange, RangeResponse) {
        let kv = |n: usize| KeyValue {
            key: format!("key {n}").into(),
            value: vec![n as u8; [0, 1, 100, VALUE_SLICE_BYTES, VALUE_SLICE_BYTES + 1, 3 * VALUE_SLICE_BYTES + 7][n % 6]].into(),
            create_revision: Revision(if n == 3 { 0 } else { 2 }),
            mod_revision: Revision(300),
            version: n as i64,
            lease: LeaseId(n as i64 % 3),
        };
        let answer = RangeAnswer { revision: Revision(9), kvs: (0..40).map(kv).collect(), more: true, count: 100 };
        let header = Some(ResponseHeader { cluster_id: 1, member_id: 2, revision: 9, raft_term: 3 });
        let whole = super::super::convert::range_response(header, answer.clone());
        (LargeRange::try_new(header, LazyRange { answer, stored: Vec::new() }).expect("it is large"), whole)
    }

    async fn collect_body(mut body: tonic::body::Body) -> (Vec<u8>, Option<HeaderMap>) {
        let (mut all, mut trailers) = (Vec::new(), None);
        while let Some(frame) = body.frame().await {
            match frame.expect("a frame").into_data() {
                Ok(data) => {
                    assert!(data.len() <= SLICE_BYTES + 2 * VALUE_SLICE_BYTES, "{}", data.len());
                    all.extend_from_slice(&data);
                }
                Err(frame) => trailers = frame.into_trailers().ok(),
            }
        }
        (all, trailers)
    }

    #[tokio::test]
    async fn sliced_encoding_equals_whole_encoding() {
        let (large, whole) = sample_range();
        let (bytes, trailers) = collect_body(large.clone().into_grpc().expect("not too large")).await;
        assert_eq!(&bytes[..5], [&[0][..], &(whole.encoded_len() as u32).to_be_bytes()].concat());
        assert_eq!(RangeResponse::decode(&bytes[5..]).expect("a response"), whole);
        assert_eq!(trailers.expect("trailers")["grpc-status"], "0");
        let write = |message: Bytes| crate::etcd::gateway::range_to_json(message);
        let (json, trailers) = collect_body(large.into_json(write).expect("JSON")).await;
        assert_eq!(String::from_utf8(json).expect("a text"), write(whole.encode_to_vec().into()).expect("JSON"));
        assert!(trailers.is_none());
    }
}
