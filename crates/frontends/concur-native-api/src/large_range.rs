//! Streams a range that exceeds the response size limit in chunks, as a single message.

use bytes::Bytes;
use concur_base::Wire;
use concur_kv::{Answer, KeyValue, LazyRange, Query, RangeAnswer, Reply};
use concur_kv_grpc::RangeReader;
use concur_kv_grpc::chunked_body::{ChunkedBody, Encoding, grpc_prefix, ok_trailers};
use concur_kv_service::StoreHandle;
use concur_node::handle::Level;
use concur_proto::concur::v1 as pb;
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::body::Body;

/// Carried in the extensions of an empty response until [`stream_range`] encodes it.
#[derive(Debug, Clone)]
pub(super) struct StreamedRange {
    pub(super) range: LazyRange,
    pub(super) reply: pb::ReadReply,
}

/// Reads a range whose answer was oversized again, without loading its large values. The state is at least as recent as before.
pub(super) async fn reread_oversized_range(
    store: &StoreHandle,
    query: &Bytes,
    level: Level,
    timeout: Duration,
) -> Result<Option<LazyRange>, Status> {
    let Ok(query) = Query::from_bytes(query) else { return Ok(None) };
    let (account, Query::Range(range)) = query.split_account() else { return Ok(None) };
    // That state may have new locks.
    let level = if level == Level::Strong { Level::Strong } else { Level::Eventual };
    RangeReader { store, account, deadline: Instant::now() + timeout }.read(range.clone(), level).await.map(Some)
}

/// Replaces a response's body if its extensions hold a [`StreamedRange`].
pub(crate) fn stream_range(mut response: http::Response<Body>) -> http::Response<Body> {
    let Some(StreamedRange { range, reply }) = response.extensions_mut().remove() else { return response };
    match chunked_reply(range, &reply.encode_to_vec()) {
        Ok(body) => {
            concur_http::scheduling::mark_bulk();
            response.map(|_| body)
        }
        Err(status) => status.into_http(),
    }
}

/// Encodes the range as a `ReadReply`, including the frame prefix and the trailers. `stamp` holds the other fields,
/// encoded.
fn chunked_reply(range: LazyRange, stamp: &[u8]) -> Result<Body, Status> {
    const ANSWER: u8 = 1 << 3 | 2;
    let RangeAnswer { revision, ref kvs, more, count } = range.answer;
    // The keys replace the empty list, which is one byte before the last two fields.
    let empty_reply = Reply::Read(Answer::Range(RangeAnswer { revision, kvs: Vec::new(), more, count })).to_bytes();
    let tail = (more, count).to_bytes();
    let mut head = empty_reply[..empty_reply.len() - tail.len() - 1].to_vec();
    (kvs.len() as u64).put(&mut head);
    let (mut stored_values, mut scratch) = (range.stored.iter().peekable(), Vec::new());
    let kv_bytes = |(index, kv): (usize, &KeyValue)| {
        let value_bytes =
            stored_values.next_if(|(stored_index, _)| *stored_index == index).map_or(kv.value.len(), |(_, value)| value.bytes());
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
    Ok(Body::new(ChunkedBody::new::<NativeEncoding>(prefix, range, [&tail[..], stamp].concat(), Some(ok_trailers()))))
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

    fn write_value(chunk: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(chunk);
    }

    fn write_suffix(kv: &KeyValue, out: &mut Vec<u8>) {
        (kv.create_revision, kv.mod_revision).put(out);
        (kv.version, kv.lease).put(out);
    }
}
