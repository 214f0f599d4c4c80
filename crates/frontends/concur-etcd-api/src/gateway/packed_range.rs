//! The *packed* form of a range response, for clients in which parsing JSON and base64 costs more than the rest of the call.
//!
//! The first line is the usual JSON object without `kvs`. The number of keys follows in 8 bytes, so that a client notices a body that
//! a proxy has cut between two keys. Each key follows as little-endian numbers, and then its key and its value.
//! The numbers are the two lengths, of 4 bytes each, and `version`, `create_revision`, `mod_revision` and `lease`, of 8 bytes each.

use super::json;
use crate::LargeRange;
use crate::convert::key_value;
use bytes::Bytes;
use concur_http::text_response;
use concur_kv::KeyValue;
use concur_kv_grpc::chunked_body::Encoding;
use concur_proto::etcdserverpb::RangeResponse;
use concur_proto::mvccpb;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderValue, Request, Response, StatusCode};
use prost::Message;
use prost_reflect::MessageDescriptor;
use tonic::Status;
use tonic::body::Body;

const MEDIA_TYPE: &str = "application/vnd.concur.packed-range";

pub(super) fn is_requested(request: &Request<Body>) -> bool {
    request.uri().path() == "/v3/kv/range" && request.headers().get(ACCEPT).is_some_and(|accept| accept == MEDIA_TYPE)
}

/// Converts an encoded `RangeResponse`.
pub(super) fn whole_response(descriptor: &MessageDescriptor, message: Bytes) -> Result<Response<Body>, Status> {
    let mut range = RangeResponse::decode(message).map_err(|_| Status::internal("the call's response is not a range"))?;
    let kvs = std::mem::take(&mut range.kvs);

    let mut body = encode_head(descriptor, &range, kvs.len())?;
    for kv in kvs {
        write_all_but_value(&kv, &mut body);
        body.extend_from_slice(&kv.value);
    }
    Ok(text_response(StatusCode::OK, MEDIA_TYPE, body))
}

pub(super) fn large_response(descriptor: &MessageDescriptor, range: LargeRange) -> Result<Response<Body>, Status> {
    let body = range.into_body::<PackedEncoding>(|fields, key_count| encode_head(descriptor, &fields, key_count))?;
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    Ok(response)
}

fn encode_head(descriptor: &MessageDescriptor, fields: &RangeResponse, key_count: usize) -> Result<Vec<u8>, Status> {
    let line = json::to_json(descriptor, fields.encode_to_vec().into())?;
    Ok([line.as_bytes(), b"\n", &(key_count as u64).to_le_bytes()].concat())
}

fn write_all_but_value(kv: &mvccpb::KeyValue, out: &mut Vec<u8>) {
    // A request has at most 32 MiB.
    for length in [kv.key.len(), kv.value.len()] {
        out.extend_from_slice(&(length as u32).to_le_bytes());
    }
    for number in [kv.version, kv.create_revision, kv.mod_revision, kv.lease] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    out.extend_from_slice(&kv.key);
}

struct PackedEncoding;

impl Encoding for PackedEncoding {
    fn write_prefix(kv: &KeyValue, _: bool, out: &mut Vec<u8>) {
        write_all_but_value(&key_value(kv.clone()), out);
    }

    fn write_value(chunk: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(chunk);
    }

    fn write_suffix(_: &KeyValue, _: &mut Vec<u8>) {}
}
