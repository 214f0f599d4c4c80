//! A `Link` is an HTTP/2 connection whose server has said which node it is, and a `Sampler` finds the nodes behind a load balancer.

use crate::connection::address::origin_of;
use crate::connection::channel::{ChannelState, Usage};
use bytes::Bytes;
use concur_base::Wire;
use concur_directory::ClusterIdentity;
use concur_tls::{ConnectFailure, Dialer, InProcessEndpoint};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hyper::header::{HeaderMap, HeaderValue};
use hyper::rt::Executor;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::transport::channel::ResponseFuture;

/// A node's name. In a request, every other node refuses it unread.
pub(crate) const NODE_HEADER: &str = "concur-node";
/// The address that a node advertises, unless another node advertises it too.
const ADDRESS_HEADER: &str = "concur-node-address";
/// The round trip from a node to its farthest peer.
const PEER_ROUND_TRIP_HEADER: &str = "concur-peer-round-trip-ms";
/// A balancer that chooses at random hides a node from this many tries per other node with a probability below 0.03%.
const TRIES_PER_NODE: usize = 12;
const TRIES_MAX: usize = 512;

pub(crate) struct Link {
    /// It ends with its socket.
    pub(crate) channel: Channel,
    pub(crate) state: Arc<ChannelState>,
    /// The address that was dialled.
    pub(crate) address: String,
    /// etcd reports none of these, and earlier releases at most the cluster.
    pub(crate) cluster: Option<ClusterIdentity>,
    pub(crate) node: Option<String>,
    pub(crate) advertised_address: Option<String>,
    /// How long the server took to say who it is.
    pub(crate) round_trip: Duration,
    /// Zero if the server does not report it.
    pub(crate) peer_round_trip: Duration,
}

/// Opens links. One task drives them all, so that a relay keeps the order of its requests.
#[derive(Clone)]
pub(crate) struct LinkDialer {
    dialer: Dialer,
    usage: Usage,
    futures: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
}

/// Opens links to one address until it has probably reached every node behind it.
pub(crate) struct Sampler {
    dialer: LinkDialer,
    address: String,
    dials: JoinSet<io::Result<Link>>,
    dial_count: usize,
    dials_wanted: usize,
    /// How long all dials may be silent before another starts. It doubles each time, so a slow node costs few connections.
    patience: Duration,
    silent_since: Instant,
    pub(crate) nodes: BTreeSet<String>,
    /// The first failure to open a link.
    pub(crate) failure: Option<io::Error>,
}

impl Link {
    /// Whether the address is not the node's own, so that the next connection or request may reach another node.
    pub(crate) fn is_indirect(&self) -> bool {
        let spell = |address: &str| concur_tls::host_port(address).to_lowercase().replace("localhost:", "127.0.0.1:");
        let is_own = |own: &str| spell(own) == spell(&self.address);
        self.node.is_some() && self.address != InProcessEndpoint::ADDRESS && !self.advertised_address.as_deref().is_some_and(is_own)
    }
}

impl LinkDialer {
    pub(crate) fn new(dialer: Dialer, usage: Usage) -> Self {
        let (futures, mut new_futures) = mpsc::unbounded_channel::<BoxFuture<'static, ()>>();
        tokio::spawn(async move {
            let mut running = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(future) = new_futures.recv() => running.push(future),
                    Some(()) = running.next() => {}
                    else => break,
                }
            }
        });
        Self { dialer, usage, futures }
    }

    /// Connects, and asks the server anonymously who it is. `preview` gets the channel once that question is on its way.
    pub(crate) async fn open(self, address: String, preview: Option<oneshot::Sender<Channel>>) -> io::Result<Link> {
        let socket = self.dialer.dial(&address).await.map_err(|error| ConnectFailure::of(&error))?;
        let state = Arc::<ChannelState>::default();
        let mut channel = state.open_channel(Box::new(socket), &address, self.usage, self.clone())?;

        let empty_message = http_body_util::Full::new(Bytes::from_static(&[0; 5]));
        let request = hyper::Request::post(format!("{}/concur.v1.Directory/Locate", origin_of(&address)))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header(ClusterIdentity::METADATA_KEY, "AQ")
            .body(Body::new(empty_message));
        let sent_at = Instant::now();
        let pending = send(&mut channel, request.map_err(io::Error::other)?).await?;
        if let Some(preview) = preview {
            let _ = preview.send(channel.clone());
        }
        let response = self.diagnose(&address, pending.await).await?;
        if response.status().is_server_error() {
            return Err(io::Error::other(format!("the proxy responded with {}", response.status())));
        }

        let metadata = MetadataMap::from_headers(response.headers().clone());
        let cluster = metadata.get_bin(ClusterIdentity::METADATA_KEY).and_then(|value| Wire::from_bytes(&value.to_bytes().ok()?).ok());
        let [node, advertised_address] = [NODE_HEADER, ADDRESS_HEADER].map(|name| header_text(response.headers(), name));
        let peer_round_trip_ms = header_text(response.headers(), PEER_ROUND_TRIP_HEADER).and_then(|text| text.parse().ok());
        let peer_round_trip = Duration::from_millis(peer_round_trip_ms.unwrap_or(0));
        Ok(Link { channel, state, address, cluster, node, advertised_address, round_trip: sent_at.elapsed(), peer_round_trip })
    }

    /// Replaces the error of a connection that the server has closed, if TLS is the cause.
    async fn diagnose<T>(&self, address: &str, result: Result<T, tonic::transport::Error>) -> Result<T, ConnectFailure> {
        let symptom = match result {
            Ok(value) => return Ok(value),
            Err(error) => ConnectFailure::of(&error),
        };
        let diagnosis = concur_tls::diagnose(&self.dialer, address).await;
        Err(diagnosis.filter(|failure| failure.cause.is_tls()).unwrap_or(symptom))
    }

    pub(crate) fn sample(&self, address: &str, patience: Duration) -> Sampler {
        Sampler {
            dialer: self.clone(),
            address: address.to_owned(),
            dials: JoinSet::new(),
            dial_count: 0,
            dials_wanted: 1,
            patience,
            silent_since: Instant::now(),
            nodes: BTreeSet::new(),
            failure: None,
        }
    }
}

impl<F: Future + Send + 'static> Executor<F> for LinkDialer {
    fn execute(&self, future: F) {
        // The receiver ends only with the runtime.
        let _ = self.futures.send(Box::pin(async move { drop(future.await) }));
    }
}

impl Sampler {
    /// The next link. A hung node keeps this from returning `None`, so the caller needs a timeout.
    pub(crate) async fn next(&mut self) -> Option<Link> {
        loop {
            while self.dial_count < self.dials_wanted.min(tries_max(self.nodes.len())) {
                self.dials.spawn(self.dialer.clone().open(self.address.clone(), None));
                self.dial_count += 1;
            }

            let result = tokio::time::timeout(self.patience.saturating_sub(self.silent_since.elapsed()), self.dials.join_next()).await;
            self.silent_since = Instant::now();
            let Ok(result) = result else {
                self.dials_wanted += 1;
                self.patience = self.patience.saturating_mul(2);
                continue;
            };

            // Each result starts two dials, so that many nodes cost few round trips.
            self.dials_wanted += 2;
            match result?.ok()? {
                Ok(link) => {
                    self.nodes.extend(link.node.clone());
                    return Some(link);
                }
                Err(error) => {
                    // A closed port and an invalid certificate are the same for every connection.
                    let is_final = matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::InvalidData);
                    self.failure.get_or_insert(error);
                    if is_final {
                        return None;
                    }
                }
            }
        }
    }
}

/// Queues a request behind the channel's earlier ones, and returns the future of its response.
pub(crate) async fn send(channel: &mut Channel, request: hyper::Request<Body>) -> io::Result<ResponseFuture> {
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.map_err(io::Error::other)?;
    Ok(channel.call(request))
}

/// The number of tries after which a balancer that has shown this many nodes is taken to have no other.
pub(crate) fn tries_max(node_count: usize) -> usize {
    (TRIES_PER_NODE * node_count).clamp(TRIES_PER_NODE, TRIES_MAX)
}

pub(crate) fn header_text(headers: &HeaderMap, name: &str) -> Option<String> {
    headers.get(name).map(HeaderValue::as_bytes).map(|text| String::from_utf8_lossy(text).into_owned())
}
