//! The Watch service.
//!
//! One task reads a stream's requests and passes them to the [watch hub](concur_kv_service::watch). The responses come from a queue that
//! the hub fills, and each change is encoded once for all its watchers. A client that half-closes the stream keeps its watches. The stream
//! ends when the client disconnects or the hub ends it.

use bytes::{BufMut, Bytes, BytesMut};
use concur_proto::concur::history::v1 as history_pb;
use concur_proto::etcdserverpb::watch_create_request::FilterType;
use concur_proto::etcdserverpb::watch_request::RequestUnion;
use concur_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest as PbRequest, WatchResponse};
use concur_proto::mvccpb::event::EventType;
use http::{HeaderMap, Request as HttpRequest};
use prost::Message;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio_stream::Stream;
use tonic::body::Body;
use tonic::codec::{Codec, CompressionEncoding, DecodeBuf, Decoder, EnabledCompressionEncodings, EncodeBuf, Encoder};
use tonic::server::{Grpc, StreamingService};
use tonic::{Request, Response, Status, Streaming};

use super::{Etcd, Identity, check_client_version, errors, find_header, history, key_value, rejection_status, requires_leader};
use crate::call_meter::API;
use crate::metrics::{Call, CountedStream};
use concur_http::ResponseFuture;
use concur_http::scheduling::{mark_bulk, request_task};
use concur_kv::Account;
use concur_kv_service::auth::Credentials;
use concur_kv_service::watch::{
    self, Backlog, Change, ResponseKind, ResponseReceiver, StreamId, WatchAction, WatchRequest, WatchSpec, queue,
};
use concur_node::requests::WatchMeter;

/// The maximum number of responses queued for one stream.
const RESPONSES_MAX: usize = 256;

/// The maximum total size of the responses queued for one stream.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

const REVISION_INFO_HEADER: &str = "concur-optional-revision-info";

/// Whether a stream's events have their time, author and transaction.
pub(crate) fn wants_revision_info(headers: &HeaderMap) -> bool {
    find_header(headers, REVISION_INFO_HEADER).is_some_and(|value| value == "true")
}

/// Serves one watch stream.
pub(crate) fn serve_watch(etcd: Etcd, request: HttpRequest<Body>) -> ResponseFuture {
    let bytes_max = etcd.message_bytes_max();
    Box::pin(async move {
        let mut grpc = Grpc::new(WatchCodec(etcd.identity())).apply_max_message_size_config(Some(bytes_max), None);
        grpc = grpc.apply_compression_config(accepts_gzip(), EnabledCompressionEncodings::default());
        Ok(grpc.streaming(WatchService(etcd), request).await)
    })
}

fn accepts_gzip() -> EnabledCompressionEncodings {
    let mut encodings = EnabledCompressionEncodings::default();
    encodings.enable(CompressionEncoding::Gzip);
    encodings
}

struct WatchService(Etcd);

impl StreamingService<PbRequest> for WatchService {
    type Response = watch::Response;
    type ResponseStream = CountedStream<WatchResponseStream>;
    type Future = Pin<Box<dyn Future<Output = Result<Response<CountedStream<WatchResponseStream>>, Status>> + Send>>;

    fn call(&mut self, request: Request<Streaming<PbRequest>>) -> Self::Future {
        let etcd = self.0.clone();
        Box::pin(async move { etcd.metrics.record_stream(Call::Watch, etcd.handle_watch(request)).await })
    }
}

impl Etcd {
    async fn handle_watch(&self, request: Request<Streaming<PbRequest>>) -> Result<Response<WatchResponseStream>, Status> {
        let needs_leader = requires_leader(request.metadata());
        check_client_version(request.metadata())?;
        self.check_open(Call::Watch)?;
        let stream = StreamId::next();
        let (sender, receiver) = queue(self.store.clone(), stream, RESPONSES_MAX, RESPONSE_BYTES_MAX);
        let open_request = WatchRequest { stream, action: WatchAction::Open { sender, needs_leader } };
        self.store.send_watch_request(open_request).await.map_err(rejection_status)?;
        let credentials = concur_kv_grpc::credentials_from(request.metadata(), request.extensions());
        let revision_info = wants_revision_info(request.metadata().as_ref());
        let reader = self.clone().read_requests(stream, credentials, revision_info, request.into_inner(), receiver.backlog());
        tokio::spawn(request_task(reader));
        mark_bulk();
        Ok(Response::new(WatchResponseStream(receiver)))
    }

    async fn admit_watch(&self, credentials: &Credentials, request: &WatchCreateRequest) -> Result<Account, Status> {
        self.check_shard(|shard| shard.check_range(&request.key, &request.range_end))?;
        Ok(self.reauthenticate(Call::Watch, credentials).await?.account)
    }

    async fn read_requests(
        self,
        stream: StreamId,
        credentials: Credentials,
        revision_info: bool,
        mut requests: Streaming<PbRequest>,
        mut backlog: Backlog,
    ) {
        loop {
            // Apply backpressure until the client has read its responses.
            if backlog.wait_for(|has_backlog| !has_backlog).await.is_err() {
                return;
            }
            let request = match requests.message().await {
                Ok(Some(request)) => request,
                Ok(None) => return,
                // The client disconnected or sent an undecodable message.
                Err(status) => {
                    let status = errors::translate_decode_error(status);
                    let action = WatchAction::Fail(watch::StreamEndReason::InvalidRequest {
                        code: status.code() as i32,
                        message: status.message().to_owned(),
                    });
                    let _ = self.store.send_watch_request(WatchRequest { stream, action }).await;
                    return;
                }
            };
            let action = match request.request_union {
                Some(RequestUnion::CreateRequest(create_request)) => match self.admit_watch(&credentials, &create_request).await {
                    Ok(account) => WatchAction::Create(WatchSpec { revision_info, ..to_watch_spec(create_request, account) }),
                    Err(status) => WatchAction::Create(WatchSpec {
                        auth_error: Some(errors::format_cancel_reason(&status)),
                        ..to_watch_spec(create_request, Account::Nobody)
                    }),
                },
                Some(RequestUnion::CancelRequest(cancel)) => WatchAction::Cancel(cancel.watch_id),
                Some(RequestUnion::ProgressRequest(_)) => WatchAction::RequestProgress,
                None => continue,
            };
            if self.store.send_watch_request(WatchRequest { stream, action }).await.is_err() {
                return;
            }
        }
    }
}

fn to_watch_spec(create_request: WatchCreateRequest, account: Account) -> WatchSpec {
    let has_filter = |kind: FilterType| create_request.filters.contains(&(kind as i32));
    WatchSpec {
        no_put: has_filter(FilterType::Noput),
        no_delete: has_filter(FilterType::Nodelete),
        id: create_request.watch_id,
        key: create_request.key,
        range_end: create_request.range_end,
        start_revision: create_request.start_revision,
        prev_kv: create_request.prev_kv,
        fragment: create_request.fragment,
        progress_notify: create_request.progress_notify,
        revision_info: false,
        meter: Some(Box::new(WatchMeter::new(API, concur_access::user_name(&account)))),
        account,
        auth_error: None,
    }
}

/// A stream's responses, ending with a status that etcd's clients recognise.
#[derive(Debug)]
struct WatchResponseStream(ResponseReceiver);

impl Stream for WatchResponseStream {
    type Item = Result<watch::Response, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.0).poll_next(cx).map(|item| item.map(|item| item.map_err(errors::watch_end_status)))
    }
}

/// Converts a response, without its events.
fn response_head(identity: Identity, response: &watch::Response) -> WatchResponse {
    let header = ResponseHeader {
        cluster_id: identity.cluster,
        member_id: identity.member,
        revision: response.revision.0,
        raft_term: response.term,
    };
    let head = WatchResponse { header: Some(header), watch_id: response.watch_id, ..WatchResponse::default() };
    match &response.kind {
        ResponseKind::Created => WatchResponse { created: true, ..head },
        ResponseKind::CreateFailed(reason) => {
            WatchResponse { created: true, canceled: true, cancel_reason: errors::watch_creation_reason(reason), ..head }
        }
        ResponseKind::Cancelled => WatchResponse { canceled: true, ..head },
        ResponseKind::Aborted(reason) => {
            // etcd's Go client drops the reason of a watch that was already created.
            tracing::warn!("a watch is cancelled: {reason}");
            WatchResponse { canceled: true, cancel_reason: format!("concur: {reason}"), ..head }
        }
        ResponseKind::Compacted(oldest_revision) => WatchResponse { canceled: true, compact_revision: oldest_revision.0, ..head },
        ResponseKind::Changes { has_more_fragments, .. } => WatchResponse { fragment: *has_more_fragments, ..head },
    }
}

/// Encodes a change as the `events` field of a response. Without the revision's info, the bytes are those of etcd's event.
fn encode_event(change: &Change) -> Bytes {
    let kind = if change.is_delete() { EventType::Delete } else { EventType::Put };
    let event = history_pb::Event {
        r#type: kind as i32,
        kv: Some(key_value(change.key_value())),
        prev_kv: change.previous().cloned().map(key_value),
        revision_info: change.revision_info().map(|info| history::revision_info(info)),
    };
    let mut out = BytesMut::with_capacity(event.encoded_len() + 8);
    const FIELD: u32 = 11;
    prost::encoding::message::encode(FIELD, &event, &mut out);
    out.freeze()
}

/// Encodes a response. Concatenated protobuf encodings merge, so the per-watcher head is followed by the shared, pre-encoded events.
fn encode_response(identity: Identity, response: &watch::Response, out: &mut impl BufMut) {
    out.put_slice(&response_head(identity, response).encode_to_vec());
    if let ResponseKind::Changes { changes, .. } = &response.kind {
        changes.iter().for_each(|change| out.put_slice(change.encoded(encode_event)));
    }
}

/// A codec that decodes requests normally and reuses pre-encoded events in responses.
#[derive(Debug, Clone, Copy)]
struct WatchCodec(Identity);

impl Codec for WatchCodec {
    type Encode = watch::Response;
    type Decode = PbRequest;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for WatchCodec {
    type Item = watch::Response;
    type Error = Status;

    fn encode(&mut self, response: watch::Response, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        encode_response(self.0, &response, out);
        Ok(())
    }
}

impl Decoder for WatchCodec {
    type Item = PbRequest;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<PbRequest>, Status> {
        PbRequest::decode(bytes).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv::{Command, Config, Kv, Put, Revision};

    #[test]
    fn concatenated_encoding_decodes_as_one_response() {
        let mut kv = Kv::new(Config::default());
        kv.execute(&Command::Put(Put { key: "k".into(), value: "v".into(), ..Put::default() }), 0);
        let history: Vec<_> = kv.history(Revision(2), Revision(2)).expect("revision 2 is in the history").collect();
        let changes: Vec<_> = history[0].records.iter().map(|record| Change::new(record, None, None)).collect();
        let kind = ResponseKind::Changes { changes: [&changes[..], &changes[..]].concat(), has_more_fragments: true };
        let response = watch::Response { watch_id: 3, revision: Revision(9), term: 5, kind };
        let identity = Identity { cluster: 1, member: 2 };
        let mut out = Vec::new();
        encode_response(identity, &response, &mut out);
        let decoded = WatchResponse::decode(&out[..]).expect("the concatenation decodes as a watch response");
        let events = decoded.events.iter().map(|event| event.kv.as_ref().map(|kv| (&kv.key[..], &kv.value[..], kv.mod_revision)));
        assert_eq!(events.collect::<Vec<_>>(), [Some((&b"k"[..], &b"v"[..], 2)); 2]);
        assert_eq!(WatchResponse { events: Vec::new(), ..decoded }, WatchResponse { fragment: true, ..response_head(identity, &response) });
    }
}
