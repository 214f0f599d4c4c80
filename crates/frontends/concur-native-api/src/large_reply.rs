//! Encodes a large unary reply into a buffer of its exact size.
//!
//! The generated service would double its buffer to append the stamp, and the budget for responses counts only a message's length.

use bytes::Bytes;
use concur_base::GroupId;
use concur_kv_grpc::namespace_response;
use concur_proto::concur::v1 as pb;
use prost::Message;
use tonic::body::Body;
use tonic::codec::{EncodeBody, EncodeBuf, Encoder};
use tonic::{Response, Status};

const LARGE_PAYLOAD_BYTES: usize = 64 << 10;

/// A reply in its response's extensions. An `ExecuteReply` has the same encoding.
#[derive(Clone)]
struct LargeReply(pb::ReadReply);

/// The response to a unary call, whose message `make_message` builds from the payload and the stamp.
pub(crate) fn unary_response<M>(result: pb::CallResult, make_message: fn(Bytes, Option<pb::Stamp>) -> M) -> Response<M> {
    let is_large = result.payload.len() >= LARGE_PAYLOAD_BYTES;
    let large_reply = is_large.then(|| pb::ReadReply { answer: result.payload.clone(), stamp: result.stamp.clone() });

    let mut response = namespace_response(GroupId(result.namespace_id()), make_message(result.payload, result.stamp));
    if let Some(reply) = large_reply {
        response.extensions_mut().insert(LargeReply(reply));
    }
    response
}

/// Replaces the body of a large [`unary_response`], which is not encoded yet.
pub(crate) fn encode_large_reply(mut response: http::Response<Body>) -> http::Response<Body> {
    let Some(LargeReply(reply)) = response.extensions_mut().remove() else { return response };
    response.map(|_| Body::new(EncodeBody::new_server(ExactEncoder, tokio_stream::once(Ok(reply)), None, Default::default(), None)))
}

struct ExactEncoder;

impl Encoder for ExactEncoder {
    type Item = pb::ReadReply;
    type Error = Status;

    fn encode(&mut self, reply: pb::ReadReply, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(reply.encoded_len());
        reply.encode_raw(buffer);
        Ok(())
    }
}
