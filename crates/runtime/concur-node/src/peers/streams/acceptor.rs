//! The acceptor admits the peers that dial this node, and reads their framed connections and gRPC streams.

use super::emulated_latency::DeliveryPath;
use super::fragments::{MESSAGE_BYTES_MAX, Reassembler};
use super::framing::{self, Reader, Tag, Writer};
use super::handshake::{HelloRejection, REJECTION_METADATA_KEY, RejectionKind, SharedPeerState, Side};
use super::liveness::{IdleMonitor, ReadProgress};
use super::reverse_connections::{IncomingGuard, ReverseConnection};
use crate::peers::peer_info::{GroupListing, PeerEvent, PeerInfo, lock};
use bytes::{Buf, Bytes};
use concur_base::Wire;
use concur_http::{ConnectionInterceptor, ResponseFuture};
use concur_proto::concur::peer::v1::peer_server::{Peer as PeerService, PeerServer};
use concur_proto::concur::peer::v1::{ClusterReply, ClusterRequest, Fragment, Frames, Group, Hello};
use concur_tls::Stream;
use futures_util::stream::{self, BoxStream, StreamExt};
use http::Request;
use hyper::body::Incoming;
use prometheus_client::metrics::counter::Counter;
use prost::Message;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Code, Response, Status, Streaming};
use tower_service::Service;

/// How long a dialling peer may take to send its hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of unsent pongs and keepalives of a gRPC stream. Further ones are dropped.
pub(super) const REPLIES_MAX: usize = 4;
/// An envelope of this size is passed to the driver before the next is read, so that a snapshot's sender gets each chunk acknowledged and
/// keeps the socket full.
const LARGE_ENVELOPE_BYTES: usize = 512 << 10;
/// The maximum number of peers whose last rejection the node remembers.
const LOGGED_REJECTIONS_MAX: usize = 64;

/// Serves the peers' listener.
#[derive(Clone)]
pub(crate) struct Acceptor {
    server: PeerServer<InboundHandler>,
    inbound: InboundHandler,
}

impl Acceptor {
    pub(super) fn new(inbound: InboundHandler) -> Self {
        Self { server: PeerServer::new(inbound.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX), inbound }
    }

    /// Returns an interceptor that serves the framed connections of a listener, and leaves the others to HTTP.
    pub(crate) fn interceptor(&self) -> ConnectionInterceptor {
        let inbound = self.inbound.clone();
        ConnectionInterceptor::new(move |mut stream| {
            let inbound = inbound.clone();
            Box::pin(async move {
                if !timeout(HELLO_TIMEOUT, framing::starts_with_preface(&mut stream)).await.ok()?.ok()? {
                    return Some(stream);
                }
                if let Err(error) = inbound.serve_framed(stream).await {
                    tracing::debug!(%error, "a peer connection closed");
                }
                None
            })
        })
    }
}

impl Service<Request<Incoming>> for Acceptor {
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> ResponseFuture {
        if !request.uri().path().starts_with("/concur.peer.") {
            let refusal = Status::unimplemented("this port is for a node's peers; use its client port, which is 2379 by default");
            return Box::pin(std::future::ready(Ok(refusal.into_http())));
        }
        let progress = ReadProgress::default();
        let mut request = request.map(|body| progress.clone().track(body));
        request.extensions_mut().insert(progress);
        self.server.call(request)
    }
}

#[derive(Debug, Clone)]
pub(super) struct InboundHandler {
    shared: SharedPeerState,
    /// The sequence number of each peer's newest stream. Older streams are no longer read.
    newest_streams: Arc<Mutex<BTreeMap<u64, u64>>>,
    /// The reason for each peer's last rejection. Peers retry continually, and each reason is logged only once.
    last_rejections: Arc<Mutex<BTreeMap<u64, String>>>,
}

/// The stream of an admitted peer.
struct InboundStream {
    node: u64,
    sequence_number: u64,
    lineage_generation: u64,
    path: DeliveryPath,
    received_bytes: Counter,
    _guard: IncomingGuard,
}

impl InboundHandler {
    pub(super) fn new(shared: SharedPeerState) -> Self {
        Self { shared, newest_streams: Arc::default(), last_rejections: Arc::default() }
    }

    async fn serve_framed(&self, stream: Stream) -> io::Result<()> {
        let (mut reader, mut writer) = timeout(HELLO_TIMEOUT, framing::open(stream, None)).await??;
        let (Tag::HELLO, body) = timeout(HELLO_TIMEOUT, reader.next()).await?? else {
            return Err(io::Error::other("a stream must start with a hello"));
        };
        let hello = Hello::decode(body)?;
        if let Err(HelloRejection { kind, reason }) = self.handle_hello(&hello).await {
            return send_frame(&mut writer, Tag::REJECTION, format!("{}\n{reason}", kind.checked_code()).into()).await;
        }
        let inbound_stream = (!hello.reverse).then(|| self.register_stream(hello.node));
        send_frame(&mut writer, Tag::HELLO, self.shared.build_hello(hello.node).encode_to_vec().into()).await?;
        match inbound_stream {
            Some(inbound_stream) => self.read_framed(&inbound_stream, reader, writer).await,
            None => {
                self.shared.reverse_connections.offer(hello.node, ReverseConnection::Framed(reader, writer));
                Ok(())
            }
        }
    }

    /// Receives on a reverse gRPC stream that this node has opened.
    pub(super) async fn read_reverse_grpc(
        &self,
        node: u64,
        messages: Streaming<Frames>,
        progress: ReadProgress,
        replies: mpsc::Sender<Frames>,
    ) -> io::Result<()> {
        self.read_grpc(&self.register_stream(node), messages, progress, replies).await
    }

    /// Receives on a framed reverse connection that this node has dialled.
    pub(super) async fn read_reverse_framed(&self, node: u64, reader: Reader, writer: Writer) -> io::Result<()> {
        self.read_framed(&self.register_stream(node), reader, writer).await
    }

    /// Admits or rejects a dialling peer, and notifies the driver.
    async fn handle_hello(&self, hello: &Hello) -> Result<(), HelloRejection> {
        let peer_info = self.admit(hello).await.inspect_err(|rejection| {
            if rejection.kind != RejectionKind::OtherHistory && self.is_unknown_peer(hello) {
                let _ = self.shared.inbox.try_send(PeerEvent::UnknownPeer(hello.peer.clone()));
            }
            self.log_rejection(hello, &rejection.reason);
        })?;
        let send_result = self.shared.inbox.send(PeerEvent::Hello(hello.node, peer_info)).await;
        send_result.map_err(|_| HelloRejection { kind: RejectionKind::Other, reason: "the node is stopping".into() })
    }

    /// Registers a new stream as the only one to be read from a peer.
    fn register_stream(&self, node: u64) -> InboundStream {
        let sequence_number = *lock(&self.newest_streams).entry(node).and_modify(|stream| *stream += 1).or_default();
        let shared = &self.shared;
        let path = DeliveryPath::new(shared.inbox.clone(), shared.emulated_round_trip(node));
        InboundStream {
            node,
            sequence_number,
            lineage_generation: shared.lineage.generation(),
            path,
            received_bytes: shared.metrics.received_bytes(node),
            _guard: shared.reverse_connections.count_incoming(node),
        }
    }

    async fn admit(&self, hello: &Hello) -> Result<PeerInfo, HelloRejection> {
        if let Some(reason) = &lock(&self.shared.peer_verdicts).stale_disk_reason {
            return Err(HelloRejection { kind: RejectionKind::Other, reason: format!("this node has isolated itself: {reason}") });
        }
        let peer_info = self.shared.admit(hello, Side::Dialler).await?;
        lock(&self.last_rejections).remove(&hello.node);
        Ok(peer_info)
    }

    /// Logs a rejection, unless the peer's last one had the same reason.
    fn log_rejection(&self, hello: &Hello, reason: &String) {
        let mut rejections = lock(&self.last_rejections);
        if rejections.get(&hello.node) != Some(reason) {
            let peer = lock(&self.shared.directory).peers.get(&hello.node).map(|peer| peer.name.clone());
            tracing::warn!(peer, address = super::handshake::stated_address(hello), "rejected a peer: {reason}");
            if rejections.len() >= LOGGED_REJECTIONS_MAX {
                rejections.clear();
            }
            rejections.insert(hello.node, reason.clone());
        }
    }

    /// Whether the peer belongs to this cluster but is in no known configuration. It may have joined while this node was down.
    fn is_unknown_peer(&self, hello: &Hello) -> bool {
        let directory = lock(&self.shared.directory);
        let is_same_cluster = hello.cluster == self.shared.local_identity.link_cluster_id && hello.to == self.shared.local_identity.node_id;
        is_same_cluster && !hello.peer.is_empty() && hello.peer.len() <= 256 && !directory.peers.contains_key(&hello.node)
    }

    /// The groups that list the requesting node, by name or by peer address.
    fn groups_listing_peer(&self, request: &ClusterRequest) -> Vec<Group> {
        let directory = lock(&self.shared.directory);
        let lists_peer = |listing: &&GroupListing| {
            let members = &listing.configuration.members;
            let is_requested = |peer: &str| request.peers.iter().any(|address| address.eq_ignore_ascii_case(peer));
            members.iter().any(|member| member.name == request.name || is_requested(&member.peer))
        };
        let group = |listing: &GroupListing| Group {
            id: listing.id.0,
            namespace: listing.namespace.clone(),
            per_key: listing.is_per_key,
            configuration: listing.configuration.to_bytes(),
        };
        directory.groups.iter().filter(lists_peer).map(group).collect()
    }

    /// The feature level that a member of these groups must support.
    fn required_feature_level(&self, groups: &[Group]) -> u32 {
        let directory = lock(&self.shared.directory);
        let matching_groups = directory.groups.iter().filter(|listing| groups.iter().any(|group| group.id == listing.id.0));
        matching_groups.map(|listing| listing.configuration.level).max().unwrap_or(0)
    }

    fn is_newest_stream(&self, id: u64, stream: u64) -> bool {
        lock(&self.newest_streams).get(&id) == Some(&stream) && !lock(&self.shared.peer_verdicts).must_isolate()
    }

    /// Passes the envelopes of each read to the driver as one batch, and responds to pings.
    async fn read_framed(&self, inbound_stream: &InboundStream, mut reader: Reader, mut writer: Writer) -> io::Result<()> {
        reader.body_bytes_max = MESSAGE_BYTES_MAX;
        let progress = ReadProgress::default();
        let (mut idle_monitor, mut reassembler) = (IdleMonitor::new(progress.clone()), Reassembler::default());
        loop {
            let (mut envelopes, mut log_durable) = (Vec::new(), 0);
            while let Some((tag, mut body)) = reader.take_frame()? {
                match tag {
                    Tag::ENVELOPE => envelopes.push(body),
                    Tag::DURABLE_POSITION => log_durable = body.try_get_u64_le()?,
                    Tag::PING => send_frame(&mut writer, Tag::PONG, body).await?,
                    _ => {
                        if let Some((is_snapshot, is_last)) = tag.fragment_flags() {
                            envelopes.extend(reassembler.add(is_snapshot, is_last, body)?);
                        }
                    }
                }
            }
            let is_large = envelopes.iter().any(|envelope| envelope.len() >= LARGE_ENVELOPE_BYTES);
            if !self.deliver(inbound_stream, envelopes, log_durable).await {
                return Ok(());
            }
            if is_large {
                tokio::task::yield_now().await;
            }
            tokio::select! {
                biased;
                result = idle_monitor.wait_for_keepalive() => {
                    result?;
                    send_frame(&mut writer, Tag::KEEPALIVE, Bytes::new()).await?;
                }
                fill_result = reader.fill_buffer() => {
                    fill_result?;
                    progress.record();
                }
            }
        }
    }

    /// Passes the envelopes of each message to the driver, and responds to pings.
    async fn read_grpc(
        &self,
        inbound_stream: &InboundStream,
        mut messages: Streaming<Frames>,
        progress: ReadProgress,
        replies: mpsc::Sender<Frames>,
    ) -> io::Result<()> {
        let (mut idle_monitor, mut reassembler) = (IdleMonitor::new(progress), Reassembler::default());
        loop {
            let message = tokio::select! {
                biased;
                result = idle_monitor.wait_for_keepalive() => {
                    result?;
                    let _ = replies.try_send(Frames::default());
                    continue;
                }
                message = messages.message() => message.map_err(io::Error::other)?,
            };
            let Some(Frames { frames: mut envelopes, log_durable, ping, fragment, .. }) = message else { return Ok(()) };
            if ping.is_some() {
                let _ = replies.try_send(Frames { pong: ping, ..Frames::default() });
            }
            // A replica retains slices of envelopes, which would pin the decoder's whole buffer.
            for envelope in envelopes.iter_mut().filter(|envelope| envelope.len() < LARGE_ENVELOPE_BYTES) {
                *envelope = Bytes::copy_from_slice(envelope);
            }
            if let Some(Fragment { is_snapshot, is_last, data }) = fragment {
                envelopes.extend(reassembler.add(is_snapshot, is_last, data)?);
            }
            let is_large = envelopes.iter().any(|envelope| envelope.len() >= LARGE_ENVELOPE_BYTES);
            if !self.deliver(inbound_stream, envelopes, log_durable).await {
                return Ok(());
            }
            if is_large {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Passes envelopes and a durable log position to the node. Returns whether the node still reads this stream.
    async fn deliver(&self, inbound_stream: &InboundStream, envelopes: Vec<Bytes>, log_durable: u64) -> bool {
        if !self.is_newest_stream(inbound_stream.node, inbound_stream.sequence_number)
            || inbound_stream.lineage_generation != self.shared.lineage.generation()
        {
            return false;
        }
        if log_durable > 0 {
            self.shared.disk_history.record_durable(inbound_stream.node, log_durable);
        }
        inbound_stream.received_bytes.inc_by(envelopes.iter().map(|envelope| envelope.len() as u64).sum());
        envelopes.is_empty() || inbound_stream.path.send(PeerEvent::Frames(inbound_stream.node, envelopes)).await
    }
}

/// Sends a frame to the peer. A peer that stops reading is disconnected.
async fn send_frame(writer: &mut Writer, tag: Tag, body: Bytes) -> io::Result<()> {
    timeout(HELLO_TIMEOUT, writer.send(tag, body)).await?
}

fn rejection_status(HelloRejection { kind, reason }: HelloRejection) -> Status {
    let mut metadata = MetadataMap::new();
    if kind != RejectionKind::Other
        && let Ok(code) = kind.checked_code().parse()
    {
        metadata.insert(REJECTION_METADATA_KEY, code);
    }
    Status::with_metadata(Code::FailedPrecondition, reason, metadata)
}

#[tonic::async_trait]
impl PeerService for InboundHandler {
    type StreamStream = BoxStream<'static, Result<Frames, Status>>;

    async fn stream(&self, request: tonic::Request<Streaming<Frames>>) -> Result<Response<Self::StreamStream>, Status> {
        let progress = request.extensions().get::<ReadProgress>().cloned().expect("the acceptor tracks every request");
        let mut messages = request.into_inner();
        let first_message = timeout(HELLO_TIMEOUT, messages.message()).await;
        let first_message = first_message.map_err(|_| Status::deadline_exceeded("timed out waiting for a hello"))??;
        let hello = first_message
            .and_then(|first_message| first_message.hello)
            .ok_or_else(|| Status::invalid_argument("a stream must start with a hello"))?;
        self.handle_hello(&hello).await.map_err(rejection_status)?;
        let greeting = stream::iter([Frames { hello: Some(self.shared.build_hello(hello.node)), ..Frames::default() }]);
        if hello.reverse {
            let (response_body, outgoing_stream) = oneshot::channel();
            self.shared.reverse_connections.offer(hello.node, ReverseConnection::Grpc { replies: Box::new(messages), response_body });
            // The response ends after the hello if no dial task takes the connection.
            let envelopes = stream::once(outgoing_stream).flat_map(stream::iter).flatten();
            return Ok(Response::new(greeting.chain(envelopes).map(Ok).boxed()));
        }
        let (handler, inbound_stream) = (self.clone(), self.register_stream(hello.node));
        let (reply_sender, replies) = mpsc::channel(REPLIES_MAX);
        tokio::spawn(async move {
            if let Err(error) = handler.read_grpc(&inbound_stream, messages, progress, reply_sender).await {
                tracing::debug!(%error, "a peer stream closed");
            }
        });
        Ok(Response::new(greeting.chain(ReceiverStream::new(replies)).map(Ok).boxed()))
    }

    async fn cluster(&self, request: tonic::Request<ClusterRequest>) -> Result<Response<ClusterReply>, Status> {
        let request = request.into_inner();
        // As in etcd, the token matters only for bootstrapping a cluster: a node that was added by its address does not need it.
        let is_listed = |listing: &GroupListing| listing.configuration.members.iter().any(|member| request.peers.contains(&member.peer));
        if request.token != self.shared.local_identity.token && !lock(&self.shared.directory).groups.iter().any(is_listed) {
            return Err(Status::failed_precondition("this cluster has a different token: correct --initial-cluster-token"));
        }
        let groups = self.groups_listing_peer(&request);
        if groups.is_empty() {
            return Err(Status::not_found(format!(
                "this cluster has no member named {0}: run `concur member add {0} PEER-URL`",
                request.name
            )));
        }
        let required_level = self.required_feature_level(&groups);
        if request.level < required_level {
            return Err(Status::failed_precondition(format!(
                "this cluster uses feature level {required_level}, but {} supports only level {}: upgrade concur on that node",
                request.name, request.level
            )));
        }
        let mut other_groups: Vec<u64> = lock(&self.shared.directory).groups.iter().map(|listing| listing.id.0).collect();
        other_groups.retain(|id| groups.iter().all(|group| group.id != *id));
        let lineage = self.shared.lineage.current().to_bytes();
        Ok(Response::new(ClusterReply { cluster: self.shared.local_identity.link_cluster_id, groups, other_groups, lineage }))
    }
}
