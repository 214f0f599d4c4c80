//! The Watch service.
//!
//! One task reads a stream's requests and passes them to the [hub](crate::watch); its responses are the reading end of the queue that the
//! hub fills, each change encoded once for all who watch it. A client that closes its sending side keeps its watches; the stream ends when
//! the client goes, or the hub ends it.

use bytes::{BufMut, Bytes, BytesMut};
use concur_proto::etcdserverpb::watch_create_request::FilterType;
use concur_proto::etcdserverpb::watch_request::RequestUnion;
use concur_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest as PbRequest, WatchResponse};
use concur_proto::mvccpb;
use concur_proto::mvccpb::event::EventType;
use http::Request as HttpRequest;
use prost::Message;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio_stream::Stream;
use tonic::body::Body;
use tonic::codec::{Codec, CompressionEncoding, DecodeBuf, Decoder, EnabledCompressionEncodings, EncodeBuf, Encoder};
use tonic::server::{Grpc, StreamingService};
use tonic::{Request, Response, Status, Streaming};

use super::{Etcd, Identity, check_version, errors, key_value, refused, wants_leader};
use crate::auth::Credentials;
use crate::metrics::{Call, Ending};
use crate::serve::Answering;
use crate::watch::{self, Ask, Backlog, Change, Create, Inlet, Kind, StreamId, WatchRequest, queue};

/// Responses queued for one stream.
const RESPONSES_MAX: usize = 256;

/// Bytes of responses queued for one stream.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// Serves one stream of watches.
pub(crate) fn serve_watch(etcd: Etcd, request: HttpRequest<Body>) -> Answering {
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
    type ResponseStream = Ending<Told>;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Ending<Told>>, Status>> + Send>>;

    fn call(&mut self, request: Request<Streaming<PbRequest>>) -> Self::Future {
        let etcd = self.0.clone();
        Box::pin(async move { etcd.metrics.count_stream(Call::Watch, etcd.do_watch(request)).await })
    }
}

impl Etcd {
    async fn do_watch(&self, request: Request<Streaming<PbRequest>>) -> Result<Response<Told>, Status> {
        let needs_leader = wants_leader(request.metadata());
        check_version(request.metadata())?;
        let stream = StreamId::next();
        let (outlet, inlet) = queue(self.store.clone(), stream, RESPONSES_MAX, RESPONSE_BYTES_MAX);
        let open = WatchRequest { stream, ask: Ask::Open { outlet, needs_leader } };
        self.store.watch(open).await.map_err(refused)?;
        let shown = Credentials::of(request.metadata(), request.extensions());
        tokio::spawn(self.clone().read_asks(stream, shown, request.into_inner(), inlet.backlog()));
        Ok(Response::new(Told(inlet)))
    }

    async fn read_asks(self, stream: StreamId, shown: Credentials, mut asks: Streaming<PbRequest>, mut backlog: Backlog) {
        loop {
            // Flow control holds the client back until it has read its answers.
            if backlog.wait_for(|is_long| !is_long).await.is_err() {
                return;
            }
            let request = match asks.message().await {
                Ok(Some(request)) => request,
                Ok(None) => return,
                // The client is gone, or sent what cannot be read.
                Err(status) => {
                    let status = errors::of_a_message(status);
                    let ask = Ask::Fail(watch::Ended::Unread { code: status.code() as i32, why: status.message().to_owned() });
                    let _ = self.store.watch(WatchRequest { stream, ask }).await;
                    return;
                }
            };
            let ask = match request.request_union {
                Some(RequestUnion::CreateRequest(create)) => match self.caller_again(Call::Watch, &shown).await {
                    Ok(caller) => Ask::Create(Create { asker: caller.asker, ..convert(create) }),
                    Err(status) => Ask::Create(Create { refused: Some(errors::in_a_watch(&status)), ..convert(create) }),
                },
                Some(RequestUnion::CancelRequest(cancel)) => Ask::Cancel(cancel.watch_id),
                Some(RequestUnion::ProgressRequest(_)) => Ask::Progress,
                None => continue,
            };
            if self.store.watch(WatchRequest { stream, ask }).await.is_err() {
                return;
            }
        }
    }
}

fn convert(create: WatchCreateRequest) -> Create {
    let filters = |kind: FilterType| create.filters.contains(&(kind as i32));
    Create {
        no_put: filters(FilterType::Noput),
        no_delete: filters(FilterType::Nodelete),
        id: create.watch_id,
        key: create.key,
        range_end: create.range_end,
        start: create.start_revision,
        prev_kv: create.prev_kv,
        fragment: create.fragment,
        notify: create.progress_notify,
        ..Create::default()
    }
}

/// A stream's responses, ending with a status that etcd's clients know.
#[derive(Debug)]
struct Told(Inlet);

impl Stream for Told {
    type Item = Result<watch::Response, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.0).poll_next(cx).map(|told| told.map(|told| told.map_err(errors::ended)))
    }
}

/// A response without its changes.
fn head(identity: Identity, response: &watch::Response) -> WatchResponse {
    let header = ResponseHeader {
        cluster_id: identity.cluster,
        member_id: identity.member,
        revision: response.revision.0,
        raft_term: response.term,
    };
    let head = WatchResponse { header: Some(header), watch_id: response.watch, ..WatchResponse::default() };
    match &response.kind {
        Kind::Created => WatchResponse { created: true, ..head },
        Kind::NotCreated(why) => WatchResponse { created: true, canceled: true, cancel_reason: errors::not_watched(why), ..head },
        Kind::Cancelled => WatchResponse { canceled: true, ..head },
        Kind::Aborted(why) => {
            // etcd's Go client drops the reason of a watch that was already created.
            tracing::warn!("a watch is cancelled: {why}");
            WatchResponse { canceled: true, cancel_reason: format!("concur: {why}"), ..head }
        }
        Kind::Compacted(oldest) => WatchResponse { canceled: true, compact_revision: oldest.0, ..head },
        Kind::Changes { more, .. } => WatchResponse { fragment: *more, ..head },
    }
}

/// A change as a field of a response.
fn event(change: &Change) -> Bytes {
    let kind = if change.is_delete() { EventType::Delete } else { EventType::Put };
    let event =
        mvccpb::Event { r#type: kind as i32, kv: Some(key_value(change.key_value())), prev_kv: change.previous().cloned().map(key_value) };
    let mut out = BytesMut::with_capacity(event.encoded_len() + 8);
    const FIELD: u32 = 11;
    prost::encoding::message::encode(FIELD, &event, &mut out);
    out.freeze()
}

/// Writes a response. Protocol Buffers allow the concatenation of two encodings: its own head, and changes that others get too.
fn put(identity: Identity, response: &watch::Response, out: &mut impl BufMut) {
    out.put_slice(&head(identity, response).encode_to_vec());
    if let Kind::Changes { changes, .. } = &response.kind {
        changes.iter().for_each(|change| out.put_slice(change.encoded(event)));
    }
}

/// Reads requests as usual, and writes responses whose changes are encoded once for all.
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
        put(self.0, &response, out);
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
    fn a_response_in_parts_reads_as_a_response() {
        let mut kv = Kv::new(Config::default());
        kv.execute(&Command::Put(Put { key: "k".into(), value: "v".into(), ..Put::default() }), 0);
        let history: Vec<_> = kv.history(Revision(2), Revision(2)).expect("a history").collect();
        let changes: Vec<_> = history[0].records.iter().map(|record| Change::new(record, None)).collect();
        let kind = Kind::Changes { changes: [&changes[..], &changes[..]].concat(), more: true };
        let response = watch::Response { watch: 3, revision: Revision(9), term: 5, kind };
        let identity = Identity { cluster: 1, member: 2 };
        let mut out = Vec::new();
        put(identity, &response, &mut out);
        let read = WatchResponse::decode(&out[..]).expect("a response");
        let events = read.events.iter().map(|event| event.kv.as_ref().map(|kv| (&kv.key[..], &kv.value[..], kv.mod_revision)));
        assert_eq!(events.collect::<Vec<_>>(), [Some((&b"k"[..], &b"v"[..], 2)); 2]);
        assert_eq!(WatchResponse { events: Vec::new(), ..read }, WatchResponse { fragment: true, ..head(identity, &response) });
    }
}
