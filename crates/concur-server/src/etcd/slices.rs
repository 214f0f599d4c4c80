//! Large answers, written in slices.
//!
//! A range of many bytes is not encoded at once: each slice is made when the connection has room for it, from the store's own bytes. So a
//! client that reads slowly, or not at all, makes the node hold next to nothing, and between two slices others have their turn.
//!
//! Values that are not in memory are read for the slice that needs them. If a compaction has removed one by then, the answer ends with an
//! error, and the client asks again.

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

/// An answer is large from this many bytes of keys and values.
const LARGE_BYTES: usize = 64 << 10;
/// About how many bytes a slice has; and how many of a value go into one, which in base64 are as many letters.
const SLICE_BYTES: usize = 64 << 10;
const VALUE_BYTES: usize = 48 << 10;

/// A large answer. It travels in the extensions of a response that is empty otherwise, until the front end encodes it as gRPC or JSON.
#[derive(Debug, Clone)]
pub(crate) struct Large {
    header: Option<ResponseHeader>,
    range: LazyRange,
}

impl Large {
    /// An answer that is large; any other comes back.
    pub(super) fn of(header: Option<ResponseHeader>, range: LazyRange) -> Result<Self, (Option<ResponseHeader>, RangeAnswer)> {
        let bytes: usize = range.answer.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        if bytes < LARGE_BYTES && range.stored.is_empty() { Err((header, range.answer)) } else { Ok(Self { header, range }) }
    }

    /// As a message of gRPC, its frame and the trailers with it.
    pub(crate) fn into_grpc(self) -> Result<tonic::body::Body, Status> {
        let (head, tail) = self.ends();
        let framed = |length: usize| 1 + encoded_len_varint(length as u64) + length;
        let mut stored = self.range.stored.iter().peekable();
        let field = |(at, kv): (usize, &KeyValue)| {
            let unread = stored.next_if(|(place, _)| *place == at).map(|(_, value)| value.bytes()).filter(|bytes| *bytes > 0);
            framed(key_value(kv.clone()).encoded_len() + unread.map_or(0, framed))
        };
        let length = head.encoded_len() + self.range.answer.kvs.iter().enumerate().map(field).sum::<usize>() + tail.encoded_len();
        let mut begin = grpc_prefix(length)?;
        begin.extend(head.encode_to_vec());
        Ok(tonic::body::Body::new(Slices::new::<Protobuf>(begin, self.range, tail.encode_to_vec(), Some(grpc_ok()))))
    }

    /// As the gateway's JSON: `head` and `tail` are the answer's members around the list of keys.
    pub(crate) fn into_json(self, write: impl Fn(Bytes) -> Result<String, Status>) -> Result<tonic::body::Body, Status> {
        let (head, tail) = self.ends();
        let members = |message: RangeResponse| {
            let object = write(message.encode_to_vec().into())?;
            Ok::<_, Status>(object.trim_start_matches('{').trim_end_matches('}').to_owned())
        };
        // The header is an object itself: its end was cut with that of the answer.
        let head = members(head)?;
        let begin = if head.is_empty() { "{\"kvs\":[".to_owned() } else { format!("{{{head}}},\"kvs\":[") };
        let tail = members(tail)?;
        let end = if tail.is_empty() { "]}".to_owned() } else { format!("],{tail}}}") };
        Ok(tonic::body::Body::new(Slices::new::<Json>(begin.into(), self.range, end.into(), None)))
    }

    /// As the native API's `ReadReply`, with its frame and the trailers. `stamp` is the encoding of the other fields.
    pub(crate) fn native(range: LazyRange, stamp: &[u8]) -> Result<tonic::body::Body, Status> {
        const ANSWER: u8 = 1 << 3 | 2;
        let RangeAnswer { revision, ref kvs, more, count } = range.answer;
        // The keys replace the empty list, which is one byte before the last two fields.
        let empty = Reply::Read(Answer::Range(RangeAnswer { revision, kvs: Vec::new(), more, count })).to_bytes();
        let tail = (more, count).to_bytes();
        let mut head = empty[..empty.len() - tail.len() - 1].to_vec();
        (kvs.len() as u64).put(&mut head);
        let (mut stored, mut scratch) = (range.stored.iter().peekable(), Vec::new());
        let kv_bytes = |(at, kv): (usize, &KeyValue)| {
            let value_bytes = stored.next_if(|(place, _)| *place == at).map_or(kv.value.len(), |(_, value)| value.bytes());
            scratch.clear();
            Native::key_and_length(kv, value_bytes, &mut scratch);
            Native::after(kv, &mut scratch);
            scratch.len() + value_bytes
        };
        let answer_bytes = head.len() + kvs.iter().enumerate().map(kv_bytes).sum::<usize>() + tail.len();
        let mut begin = grpc_prefix(1 + encoded_len_varint(answer_bytes as u64) + answer_bytes + stamp.len())?;
        begin.push(ANSWER);
        encode_varint(answer_bytes as u64, &mut begin);
        begin.extend(head);
        Ok(tonic::body::Body::new(Slices::new::<Native>(begin, range, [&tail[..], stamp].concat(), Some(grpc_ok()))))
    }

    /// The fields before the keys, and those after them.
    fn ends(&self) -> (RangeResponse, RangeResponse) {
        let head = RangeResponse { header: self.header, ..RangeResponse::default() };
        let count = i64::try_from(self.range.answer.count).unwrap_or(i64::MAX);
        (head, RangeResponse { more: self.range.answer.more, count, ..RangeResponse::default() })
    }
}

/// The start of a gRPC message of this length.
fn grpc_prefix(length: usize) -> Result<Vec<u8>, Status> {
    let length =
        u32::try_from(length).map_err(|_| Status::out_of_range("concur: the range is larger than a gRPC message may be (4 GiB)"))?;
    Ok([&[0][..], &length.to_be_bytes()].concat())
}

fn grpc_ok() -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    trailers
}

/// How keys and values are written.
trait Form {
    /// Writes the bytes before a value.
    fn before(kv: &KeyValue, is_first: bool, out: &mut Vec<u8>);
    /// A part of the value; all but the last have [`VALUE_BYTES`].
    fn value(part: &[u8], out: &mut Vec<u8>);
    /// Writes the bytes after a value.
    fn after(kv: &KeyValue, out: &mut Vec<u8>);
}

struct Protobuf;

impl Form for Protobuf {
    fn before(kv: &KeyValue, _: bool, out: &mut Vec<u8>) {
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

    fn value(part: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(part);
    }

    fn after(kv: &KeyValue, out: &mut Vec<u8>) {
        out.extend(mvccpb::KeyValue { lease: kv.lease.0, ..mvccpb::KeyValue::default() }.encode_to_vec());
    }
}

/// The store's own encoding.
struct Native;

impl Native {
    fn key_and_length(kv: &KeyValue, value_bytes: usize, out: &mut Vec<u8>) {
        kv.key.put(out);
        (value_bytes as u64).put(out);
    }
}

impl Form for Native {
    fn before(kv: &KeyValue, _: bool, out: &mut Vec<u8>) {
        Self::key_and_length(kv, kv.value.len(), out);
    }

    fn value(part: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(part);
    }

    fn after(kv: &KeyValue, out: &mut Vec<u8>) {
        (kv.create_revision, kv.mod_revision).put(out);
        (kv.version, kv.lease).put(out);
    }
}

struct Json;

impl Form for Json {
    fn before(kv: &KeyValue, is_first: bool, out: &mut Vec<u8>) {
        out.extend_from_slice(if is_first { b"{\"key\":\"" } else { b",{\"key\":\"" });
        Self::value(&kv.key, out);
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

    fn value(part: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + part.len().div_ceil(3) * 4, 0);
        let _ = STANDARD.encode_slice(part, &mut out[start..]);
    }

    fn after(kv: &KeyValue, out: &mut Vec<u8>) {
        if !kv.value.is_empty() {
            out.push(b'"');
        }
        if kv.lease.0 != 0 {
            out.extend_from_slice(format!(",\"lease\":\"{}\"", kv.lease.0).as_bytes());
        }
        out.push(b'}');
    }
}

/// The body of a large answer.
struct Slices {
    out: Vec<u8>,
    kvs: VecDeque<KeyValue>,
    /// How much of the first one's value was written; nothing if it was not begun.
    written: Option<usize>,
    /// How many keys were begun.
    begun: usize,
    stored: VecDeque<(usize, StoredValue)>,
    end: Option<Vec<u8>>,
    trailers: Option<HeaderMap>,
    /// Whether to yield to other tasks before the next slice.
    rests: bool,
    write: fn(&mut Self),
}

impl Slices {
    fn new<F: Form>(begin: Vec<u8>, range: LazyRange, end: Vec<u8>, trailers: Option<HeaderMap>) -> Self {
        let (kvs, stored) = (range.answer.kvs.into(), range.stored.into());
        Self { out: begin, kvs, written: None, begun: 0, stored, end: Some(end), trailers, rests: false, write: Self::step::<F> }
    }

    /// Gives the next key its value, if that is on the disk.
    fn read_value(&mut self) -> Result<(), Status> {
        if let (None, Some((at, value)), Some(kv)) = (self.written, self.stored.front(), self.kvs.front_mut())
            && *at == self.begun
        {
            let read = value.read().map_err(|why| {
                tracing::error!("a value cannot be read: {why}. Check the disk, then restart this node");
                Status::data_loss(format!("concur: {why}"))
            });
            kv.value = read?.ok_or_else(|| Status::unavailable("concur: the range was compacted while it was being sent; ask again"))?;
            self.stored.pop_front();
        }
        Ok(())
    }

    /// Writes a little more: the beginning or the end of a key, or a part of its value.
    fn step<F: Form>(&mut self) {
        let Some(kv) = self.kvs.front() else {
            self.out.extend(self.end.take().unwrap_or_default());
            return;
        };
        match self.written {
            None => {
                F::before(kv, self.begun == 0, &mut self.out);
                self.begun += 1;
                self.written = Some(0);
            }
            Some(from) if from < kv.value.len() => {
                let to = kv.value.len().min(from + VALUE_BYTES);
                F::value(&kv.value[from..to], &mut self.out);
                self.written = Some(to);
            }
            Some(_) => {
                F::after(kv, &mut self.out);
                self.written = None;
                self.kvs.pop_front();
            }
        }
    }
}

impl Body for Slices {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let own = &mut *self;
        if std::mem::take(&mut own.rests) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        while own.out.len() < SLICE_BYTES && own.end.is_some() {
            if let Err(status) = own.read_value() {
                (own.out, own.end) = (Vec::new(), None);
                let Some(mut trailers) = own.trailers.take() else { return Poll::Ready(Some(Err(status))) };
                return Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))));
            }
            (own.write)(own);
        }
        if own.out.is_empty() {
            return Poll::Ready(own.trailers.take().map(|trailers| Ok(Frame::trailers(trailers))));
        }
        own.rests = true;
        let slice = std::mem::replace(&mut own.out, Vec::with_capacity(SLICE_BYTES + VALUE_BYTES));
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

    fn large() -> (Large, RangeResponse) {
        let kv = |n: usize| KeyValue {
            key: format!("key {n}").into(),
            value: vec![n as u8; [0, 1, 100, VALUE_BYTES, VALUE_BYTES + 1, 3 * VALUE_BYTES + 7][n % 6]].into(),
            create_revision: Revision(if n == 3 { 0 } else { 2 }),
            mod_revision: Revision(300),
            version: n as i64,
            lease: LeaseId(n as i64 % 3),
        };
        let answer = RangeAnswer { revision: Revision(9), kvs: (0..40).map(kv).collect(), more: true, count: 100 };
        let header = Some(ResponseHeader { cluster_id: 1, member_id: 2, revision: 9, raft_term: 3 });
        let whole = super::super::convert::range_answer(header, answer.clone());
        (Large::of(header, LazyRange { answer, stored: Vec::new() }).expect("it is large"), whole)
    }

    async fn read(mut body: tonic::body::Body) -> (Vec<u8>, Option<HeaderMap>) {
        let (mut all, mut trailers) = (Vec::new(), None);
        while let Some(frame) = body.frame().await {
            match frame.expect("a frame").into_data() {
                Ok(data) => {
                    assert!(data.len() <= SLICE_BYTES + 2 * VALUE_BYTES, "{}", data.len());
                    all.extend_from_slice(&data);
                }
                Err(frame) => trailers = frame.into_trailers().ok(),
            }
        }
        (all, trailers)
    }

    #[tokio::test]
    async fn slices_are_what_the_whole_would_be() {
        let (large, whole) = large();
        let (bytes, trailers) = read(large.clone().into_grpc().expect("not too large")).await;
        assert_eq!(&bytes[..5], [&[0][..], &(whole.encoded_len() as u32).to_be_bytes()].concat());
        assert_eq!(RangeResponse::decode(&bytes[5..]).expect("a response"), whole);
        assert_eq!(trailers.expect("trailers")["grpc-status"], "0");
        let write = |message: Bytes| crate::etcd::gateway::json_of_range(message);
        let (json, trailers) = read(large.into_json(write).expect("JSON")).await;
        assert_eq!(String::from_utf8(json).expect("a text"), write(whole.encode_to_vec().into()).expect("JSON"));
        assert!(trailers.is_none());
    }
}
