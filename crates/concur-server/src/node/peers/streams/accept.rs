//! Accepting: admits the peers that dial this node, and reads their framed connections and gRPC streams.

use super::distance::Way;
use super::framed::{self, PING_EVERY, Reader, Tag, Writer};
use super::hello::{Kind, MESSAGE_BYTES_MAX, REFUSED, Refusal, Shared, Side};
use super::reverse::IncomingGuard;
use crate::node::peers::known::{FromPeer, INBOX_MAX, Listed, Met, lock};
use crate::seldom::Seldom;
use crate::serve::{Answering, Divert};
use bytes::{Buf, Bytes};
use concur_core::Wire;
use concur_proto::concur::peer::v1::peer_server::{Peer as PeerService, PeerServer};
use concur_proto::concur::peer::v1::{ClusterReply, ClusterRequest, Frames, Group, Hello, PingReply, PingRequest};
use concur_tls::Stream;
use http::Request;
use hyper::body::Incoming;
use prometheus_client::metrics::counter::Counter;
use prost::Message;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Code, Response, Status, Streaming};
use tower_service::Service;

/// How long a caller may take to say who it is.
const HELLO_TIME_MAX: Duration = Duration::from_secs(5);
/// The node closes a framed connection that brought no byte for so many ping intervals.
const SILENT_INTERVALS_MAX: u32 = 8;
/// The driver gets so large an envelope before the next is read: the sender of a snapshot hears of each chunk, and keeps the socket full.
const LARGE_BYTES: usize = 512 << 10;
/// For how many callers the node remembers why it refused them.
const REFUSALS_MAX: usize = 64;

/// Serves the peers' listener.
#[derive(Clone)]
pub(crate) struct Acceptor {
    server: PeerServer<Accepting>,
    accepting: Accepting,
}

impl Acceptor {
    pub(super) fn new(accepting: Accepting) -> Self {
        Self { server: PeerServer::new(accepting.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX), accepting }
    }

    /// Serves the framed connections of a listener, and leaves the others to HTTP.
    pub(crate) fn divert(&self) -> Divert {
        let accepting = self.accepting.clone();
        Divert::new(move |mut stream| {
            let accepting = accepting.clone();
            Box::pin(async move {
                if !timeout(HELLO_TIME_MAX, framed::is_offered(&mut stream)).await.ok()?.ok()? {
                    return Some(stream);
                }
                if let Err(error) = accepting.serve_framed(stream).await {
                    tracing::debug!(%error, "the connection of a peer ended");
                }
                None
            })
        })
    }
}

impl Service<Request<Incoming>> for Acceptor {
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = Answering;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Answering {
        self.server.call(request)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Accepting {
    shared: Shared,
    /// The number of each caller's newest stream; older ones are not read any more.
    newest: Arc<Mutex<BTreeMap<u64, u64>>>,
    /// Why callers were refused last: they call again and again, and each reason is logged once.
    refused: Arc<Mutex<BTreeMap<u64, String>>>,
}

/// The stream of an admitted peer.
struct Admitted {
    node: u64,
    stream: u64,
    way: Way,
    received: Counter,
    _counted: IncomingGuard,
}

impl Accepting {
    pub(super) fn new(shared: Shared) -> Self {
        Self { shared, newest: Arc::default(), refused: Arc::default() }
    }

    async fn serve_framed(&self, stream: Stream) -> io::Result<()> {
        let (mut reader, mut writer) = timeout(HELLO_TIME_MAX, framed::open(stream, None)).await??;
        let (Tag::HELLO, body) = timeout(HELLO_TIME_MAX, reader.next()).await?? else {
            return Err(io::Error::other("a stream begins with a hello"));
        };
        let hello = Hello::decode(body)?;
        if let Err(Refusal { kind, why }) = self.greet(&hello).await {
            return answer(&mut writer, Tag::REFUSAL, format!("{}\n{why}", kind.code()).into()).await;
        }
        let from = (!hello.reverse).then(|| self.register(hello.node));
        answer(&mut writer, Tag::HELLO, self.shared.hello(hello.node).encode_to_vec().into()).await?;
        match from {
            Some(from) => self.read_framed(&from, reader, writer).await,
            None => {
                self.shared.reverse.offer(hello.node, (reader, writer));
                Ok(())
            }
        }
    }

    /// Receives on a reverse connection that this node has dialled.
    pub(super) async fn receive(&self, node: u64, reader: Reader, writer: Writer) -> io::Result<()> {
        self.read_framed(&self.register(node), reader, writer).await
    }

    /// Admits or refuses a caller, and tells the driver of it.
    async fn greet(&self, hello: &Hello) -> Result<(), Refusal> {
        let met = self.admit(hello).await.inspect_err(|refusal| {
            if self.is_stranger(hello) {
                let _ = self.shared.inbox.try_send(FromPeer::Stranger(hello.peer.clone()));
            }
            self.log_refusal(hello, &refusal.why);
        })?;
        let sent = self.shared.inbox.send(FromPeer::Met(hello.node, met)).await;
        sent.map_err(|_| Refusal { kind: Kind::Caller, why: "the node is stopping".into() })
    }

    /// Makes a new stream the one that is read from a peer.
    fn register(&self, node: u64) -> Admitted {
        let stream = *lock(&self.newest).entry(node).and_modify(|stream| *stream += 1).or_default();
        let shared = &self.shared;
        let way = Way::new(shared.inbox.clone(), shared.distance(node));
        Admitted { node, stream, way, received: shared.metrics.from(node), _counted: shared.reverse.count_incoming(node) }
    }

    async fn admit(&self, hello: &Hello) -> Result<Met, Refusal> {
        if let Some(why) = &lock(&self.shared.standing).old_copy {
            return Err(Refusal { kind: Kind::Caller, why: format!("this node takes no part: {why}") });
        }
        let met = self.shared.admit(hello, Side::Caller).await?;
        lock(&self.refused).remove(&hello.node);
        Ok(met)
    }

    /// Logs a refusal, unless the caller's last one had the same reason.
    fn log_refusal(&self, hello: &Hello, why: &String) {
        let mut refused = lock(&self.refused);
        if refused.get(&hello.node) != Some(why) {
            let peer = lock(&self.shared.directory).peers.get(&hello.node).map(|peer| peer.name.clone());
            tracing::warn!(peer, address = super::hello::stated_address(hello), "a peer is refused: {why}");
            if refused.len() >= REFUSALS_MAX {
                refused.clear();
            }
            refused.insert(hello.node, why.clone());
        }
    }

    /// Whether the caller is of this cluster but in no known configuration. It may have joined while this node was away.
    fn is_stranger(&self, hello: &Hello) -> bool {
        let directory = lock(&self.shared.directory);
        let ours = hello.cluster == self.shared.me.cluster && hello.to == self.shared.me.node;
        ours && !hello.peer.is_empty() && hello.peer.len() <= 256 && !directory.peers.contains_key(&hello.node)
    }

    /// The groups in which the caller is listed, by its name or by where it is reached.
    fn groups_of(&self, request: &ClusterRequest) -> Vec<Group> {
        let directory = lock(&self.shared.directory);
        let lists = |listed: &&Listed| {
            let members = &listed.configuration.members;
            members.iter().any(|member| member.name == request.name || request.peers.contains(&member.peer))
        };
        let group = |listed: &Listed| Group {
            id: listed.id.0,
            namespace: listed.namespace.clone(),
            per_key: listed.per_key,
            configuration: listed.configuration.to_bytes(),
        };
        directory.groups.iter().filter(lists).map(group).collect()
    }

    /// The feature level that a member of these groups must know.
    fn level_of(&self, groups: &[Group]) -> u32 {
        let directory = lock(&self.shared.directory);
        let mine = directory.groups.iter().filter(|listed| groups.iter().any(|group| group.id == listed.id.0));
        mine.map(|listed| listed.configuration.level).max().unwrap_or(0)
    }

    fn is_newest(&self, id: u64, stream: u64) -> bool {
        lock(&self.newest).get(&id) == Some(&stream) && !lock(&self.shared.standing).is_silenced()
    }

    /// Passes the envelopes of each read to the driver together, and answers pings.
    async fn read_framed(&self, from: &Admitted, mut reader: Reader, mut writer: Writer) -> io::Result<()> {
        reader.body_bytes_max = MESSAGE_BYTES_MAX;
        let mut intervals = tokio::time::interval(PING_EVERY);
        intervals.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut silent_intervals, mut ticks) = (0, Seldom::default());
        while silent_intervals <= SILENT_INTERVALS_MAX {
            let (mut envelopes, mut log_durable) = (Vec::new(), 0);
            while let Some((tag, mut body)) = reader.take()? {
                match tag {
                    Tag::ENVELOPE => envelopes.push(body),
                    Tag::DURABLE => log_durable = body.try_get_u64_le()?,
                    Tag::PING => answer(&mut writer, Tag::PONG, body).await?,
                    _ => {}
                }
            }
            let is_large = envelopes.iter().any(|envelope| envelope.len() >= LARGE_BYTES);
            if !self.deliver(from, envelopes, log_durable).await {
                return Ok(());
            }
            if is_large {
                tokio::task::yield_now().await;
            }
            tokio::select! {
                biased;
                _ = poll_fn(|cx| ticks.poll(cx, |cx| intervals.poll_tick(cx))) => {
                    if silent_intervals == 0 {
                        answer(&mut writer, Tag::RECEIVING, Bytes::new()).await?;
                    }
                    silent_intervals += 1;
                }
                filled = reader.fill() => {
                    filled?;
                    silent_intervals = 0;
                }
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    async fn read_grpc(self, from: Admitted, mut frames: Streaming<Frames>, _open: mpsc::Sender<Result<Frames, Status>>) {
        while let Ok(Some(message)) = frames.message().await {
            if !self.deliver(&from, message.frames, message.log_durable).await {
                return;
            }
        }
    }

    /// Returns whether the node still reads this stream.
    async fn deliver(&self, from: &Admitted, envelopes: Vec<Bytes>, log_durable: u64) -> bool {
        if !self.is_newest(from.node, from.stream) {
            return false;
        }
        if log_durable > 0 {
            self.shared.memory.hear(from.node, log_durable);
        }
        from.received.inc_by(envelopes.iter().map(|envelope| envelope.len() as u64).sum());
        envelopes.is_empty() || from.way.send(FromPeer::Frames(from.node, envelopes)).await
    }
}

/// Sends a frame to the caller. A caller that reads nothing loses its connection.
async fn answer(writer: &mut Writer, tag: Tag, body: Bytes) -> io::Result<()> {
    timeout(HELLO_TIME_MAX, writer.send(tag, body)).await?
}

fn status_of(Refusal { kind, why }: Refusal) -> Status {
    let mut metadata = MetadataMap::new();
    if kind != Kind::Caller
        && let Ok(code) = kind.code().parse()
    {
        metadata.insert(REFUSED, code);
    }
    Status::with_metadata(Code::FailedPrecondition, why, metadata)
}

#[tonic::async_trait]
impl PeerService for Accepting {
    type StreamStream = ReceiverStream<Result<Frames, Status>>;

    async fn stream(&self, request: tonic::Request<Streaming<Frames>>) -> Result<Response<Self::StreamStream>, Status> {
        let mut frames = request.into_inner();
        let first = timeout(HELLO_TIME_MAX, frames.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no hello came"))??;
        let hello = first.and_then(|first| first.hello).ok_or_else(|| Status::invalid_argument("a stream begins with a hello"))?;
        self.greet(&hello).await.map_err(status_of)?;
        let from = self.register(hello.node);
        let (open, answers) = mpsc::channel(INBOX_MAX);
        let answer = Frames { hello: Some(self.shared.hello(hello.node)), ..Frames::default() };
        open.try_send(Ok(answer)).map_err(|_| Status::internal("no room for a hello"))?;
        tokio::spawn(self.clone().read_grpc(from, frames, open));
        Ok(Response::new(ReceiverStream::new(answers)))
    }

    async fn ping(&self, _: tonic::Request<PingRequest>) -> Result<Response<PingReply>, Status> {
        Ok(Response::new(PingReply {}))
    }

    async fn cluster(&self, request: tonic::Request<ClusterRequest>) -> Result<Response<ClusterReply>, Status> {
        let request = request.into_inner();
        // As in etcd, the token only founds a cluster: a node that was added by its address needs none.
        let is_listed = |listed: &Listed| listed.configuration.members.iter().any(|member| request.peers.contains(&member.peer));
        if request.token != self.shared.me.token && !lock(&self.shared.directory).groups.iter().any(is_listed) {
            return Err(Status::failed_precondition("this cluster has another token (--initial-cluster-token): correct it"));
        }
        let groups = self.groups_of(&request);
        if groups.is_empty() {
            return Err(Status::not_found(format!(
                "no member of this cluster is called {0}: run `concur member add {0} PEER-URL`",
                request.name
            )));
        }
        let needed = self.level_of(&groups);
        if request.level < needed {
            return Err(Status::failed_precondition(format!(
                "this cluster uses feature level {needed}, and the program of {} knows {}: start a newer concur there",
                request.name, request.level
            )));
        }
        let mut other_groups: Vec<u64> = lock(&self.shared.directory).groups.iter().map(|listed| listed.id.0).collect();
        other_groups.retain(|id| groups.iter().all(|group| group.id != *id));
        Ok(Response::new(ClusterReply { cluster: self.shared.me.cluster, groups, other_groups }))
    }
}
