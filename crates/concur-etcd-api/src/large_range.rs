//! The gRPC and JSON encodings of large range responses, which are [sent in slices](concur_kv_grpc::sliced_body).

use super::convert::key_value;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use concur_kv::{KeyValue, LazyRange, RangeAnswer};
use concur_kv_grpc::sliced_body::{Encoding, SlicedBody, grpc_prefix, ok_trailers};
use concur_proto::etcdserverpb::{RangeResponse, ResponseHeader};
use concur_proto::mvccpb;
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use tonic::Status;

/// A response is large if its keys and values have at least this many bytes.
const LARGE_BYTES: usize = 64 << 10;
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

    /// The fields before the keys, and those after them.
    fn head_and_tail(&self) -> (RangeResponse, RangeResponse) {
        let head = RangeResponse { header: self.header, ..RangeResponse::default() };
        let count = i64::try_from(self.range.answer.count).unwrap_or(i64::MAX);
        (head, RangeResponse { more: self.range.answer.more, count, ..RangeResponse::default() })
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv::{LeaseId, Revision};
    use concur_kv_grpc::sliced_body::{SLICE_BYTES, VALUE_SLICE_BYTES};
    use http::HeaderMap;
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
        let write = |message: Bytes| crate::gateway::range_to_json(message);
        let (json, trailers) = collect_body(large.into_json(write).expect("JSON")).await;
        assert_eq!(String::from_utf8(json).expect("a text"), write(whole.encode_to_vec().into()).expect("JSON"));
        assert!(trailers.is_none());
    }
}
