//! The gRPC and JSON encodings of large range responses, which are [sent in chunks](concur_kv_grpc::chunked_body).

use super::convert::key_value;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use concur_kv::{KeyValue, LazyRange, RangeAnswer};
use concur_kv_grpc::chunked_body::{ChunkedBody, Encoding, grpc_prefix, ok_trailers};
use concur_proto::etcdserverpb::{RangeResponse, ResponseHeader};
use concur_proto::mvccpb;
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use tonic::Status;

/// A response is large if its keys and values have at least this many bytes.
const LARGE_RANGE_BYTES: usize = 64 << 10;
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
        if bytes < LARGE_RANGE_BYTES && range.stored.is_empty() { Err((header, range.answer)) } else { Ok(Self { header, range }) }
    }

    pub(crate) fn data_bytes(&self) -> usize {
        concur_kv_grpc::range_bytes(&self.range)
    }

    /// Encodes the range as a gRPC body, including the frame prefix and the trailers.
    pub(crate) fn into_grpc(self) -> Result<tonic::body::Body, Status> {
        let (head, tail) = self.head_and_tail();
        let framed_len = |length: usize| 1 + encoded_len_varint(length as u64) + length;
        let bytes_len = |length: usize| if length == 0 { 0 } else { framed_len(length) };
        let number_len = |number: i64| if number == 0 { 0 } else { 1 + encoded_len_varint(number as u64) };
        let mut stored_values = self.range.stored.iter().peekable();
        // This visits every key in one poll, so it avoids building the messages.
        let field_len = |(index, kv): (usize, &KeyValue)| {
            let value_len =
                stored_values.next_if(|(stored_index, _)| *stored_index == index).map_or(kv.value.len(), |(_, value)| value.bytes());
            let numbers = [kv.create_revision.0, kv.mod_revision.0, kv.version, kv.lease.0];
            framed_len(bytes_len(kv.key.len()) + bytes_len(value_len) + numbers.into_iter().map(number_len).sum::<usize>())
        };
        let length = head.encoded_len() + self.range.answer.kvs.iter().enumerate().map(field_len).sum::<usize>() + tail.encoded_len();
        let mut prefix = grpc_prefix(length)?;
        prefix.extend(head.encode_to_vec());
        Ok(tonic::body::Body::new(ChunkedBody::new::<ProtobufEncoding>(prefix, self.range, tail.encode_to_vec(), Some(ok_trailers()))))
    }

    /// Encodes the range as gateway JSON. `to_json` converts the fields before and after the list of keys.
    pub(crate) fn into_json(self, to_json: impl Fn(Bytes) -> Result<String, Status>) -> Result<tonic::body::Body, Status> {
        let (head, tail) = self.head_and_tail();
        let json_fields = |message: RangeResponse| {
            let object = to_json(message.encode_to_vec().into())?;
            Ok::<_, Status>(object.trim_start_matches('{').trim_end_matches('}').to_owned())
        };
        // The header is a nested object, so its closing brace was trimmed along with the response's.
        let head = json_fields(head)?;
        let prefix = if head.is_empty() { "{\"kvs\":[".to_owned() } else { format!("{{{head}}},\"kvs\":[") };
        let tail = json_fields(tail)?;
        let suffix = if tail.is_empty() { "]}".to_owned() } else { format!("],{tail}}}") };
        Ok(tonic::body::Body::new(ChunkedBody::new::<JsonEncoding>(prefix.into(), self.range, suffix.into(), None)))
    }

    /// Encodes the keys behind a prefix, which `encode_fields` makes of the other fields and the number of keys.
    pub(crate) fn into_body<E: Encoding>(
        self,
        encode_fields: impl FnOnce(RangeResponse, usize) -> Result<Vec<u8>, Status>,
    ) -> Result<tonic::body::Body, Status> {
        let (head, tail) = self.head_and_tail();
        let prefix = encode_fields(RangeResponse { header: head.header, ..tail }, self.range.answer.kvs.len())?;
        Ok(tonic::body::Body::new(ChunkedBody::new::<E>(prefix, self.range, Vec::new(), None)))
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
        let whole_message = key_value(kv.clone());
        out.push(KVS);
        encode_varint(whole_message.encoded_len() as u64, out);
        let fields_before_value = mvccpb::KeyValue { value: Bytes::new(), lease: 0, ..whole_message };
        out.extend(fields_before_value.encode_to_vec());
        if !kv.value.is_empty() {
            out.push(VALUE);
            encode_varint(kv.value.len() as u64, out);
        }
    }

    fn write_value(chunk: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(chunk);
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

    fn write_value(chunk: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + chunk.len().div_ceil(3) * 4, 0);
        let _ = STANDARD.encode_slice(chunk, &mut out[start..]);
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
    use concur_kv_grpc::chunked_body::{CHUNK_BYTES, VALUE_CHUNK_BYTES};
    use http::HeaderMap;
    use http_body_util::BodyExt;

    fn sample_range() -> (LargeRange, RangeResponse) {
        let kv = |n: usize| KeyValue {
            key: format!("key {n}").into(),
            value: vec![n as u8; [0, 1, 100, VALUE_CHUNK_BYTES, VALUE_CHUNK_BYTES + 1, 3 * VALUE_CHUNK_BYTES + 7][n % 6]].into(),
            create_revision: Revision(if n == 3 { 0 } else { 2 }),
            mod_revision: Revision(300),
            version: n as i64,
            lease: LeaseId(n as i64 % 3),
        };
        let answer = RangeAnswer { revision: Revision(9), kvs: (0..40).map(kv).collect(), more: true, count: 100 };
        let header = Some(ResponseHeader { cluster_id: 1, member_id: 2, revision: 9, raft_term: 3 });
        let whole_message = super::super::convert::range_response(header, answer.clone());
        (
            LargeRange::try_new(header, LazyRange { answer, stored: Vec::new() }).expect("the range is above the size threshold"),
            whole_message,
        )
    }

    async fn collect_body(mut body: tonic::body::Body) -> (Vec<u8>, Option<HeaderMap>) {
        let (mut bytes, mut trailers) = (Vec::new(), None);
        while let Some(frame) = body.frame().await {
            match frame.expect("the body has no errors").into_data() {
                Ok(data) => {
                    assert!(data.len() <= CHUNK_BYTES + 2 * VALUE_CHUNK_BYTES, "{}", data.len());
                    bytes.extend_from_slice(&data);
                }
                Err(frame) => trailers = frame.into_trailers().ok(),
            }
        }
        (bytes, trailers)
    }

    #[tokio::test]
    async fn chunked_encoding_equals_whole_encoding() {
        let (large_range, whole_message) = sample_range();
        let (bytes, trailers) = collect_body(large_range.clone().into_grpc().expect("the range fits in a gRPC message")).await;
        assert_eq!(&bytes[..5], [&[0][..], &(whole_message.encoded_len() as u32).to_be_bytes()].concat());
        assert_eq!(RangeResponse::decode(&bytes[5..]).expect("the body decodes as a range response"), whole_message);
        assert_eq!(trailers.expect("a gRPC body has trailers")["grpc-status"], "0");
        let to_json = |message: Bytes| crate::gateway::range_to_json(message);
        let (json, trailers) = collect_body(large_range.into_json(to_json).expect("the range converts to JSON")).await;
        assert_eq!(
            String::from_utf8(json).expect("the JSON is UTF-8"),
            to_json(whole_message.encode_to_vec().into()).expect("the range converts to JSON")
        );
        assert!(trailers.is_none());
    }
}
