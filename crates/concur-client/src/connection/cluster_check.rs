//! `ClusterCheck` connects a client to the node that an address stands for, and keeps it inside one cluster.
//!
//! Each connection waits until its server has said who it is. An address that is not the node's own may be a load balancer's, so it gets a
//! [`Relay`]. A node whose advertised address is unreachable is sought behind the endpoints, and `ENDPOINT#NAME` names such a node too.
//!
//! Another cluster may take a lost node's address, and have a namespace with the same id. So a client moves to another cluster only if
//! an endpoint shows that one and none shows its own, as after a restore. etcd and early releases show no cluster, and pass.

use crate::Options;
use crate::connection::address::is_same_address;
use crate::connection::distance::Distance;
use crate::connection::link::{Link, LinkDialer};
use crate::connection::pool::{ConnectionPool, PING_TIMEOUT};
use crate::connection::relay::{Relay, RelayHooks, SpreadWarning, lock};
use crate::retry::failures::{RecentFailures, timeout_failure};
use concur_directory::ClusterIdentity;
use concur_tls::{ConnectCause, ConnectFailure, Dialer, InProcessEndpoint};
use futures_util::future::{BoxFuture, Either, select_ok};
use futures_util::stream::BoxStream;
use hyper_util::rt::TokioIo;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint, Uri};

/// The interval and the timeout of HTTP/2 pings. etcd closes a connection that pings more often than every five seconds.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// How long an advertised address may be silent before its node is also sought behind the endpoints.
const DETOUR_DELAY: Duration = Duration::from_millis(250);
/// A connection that is silent for this long may have reached another node than those that have responded.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Clone)]
pub(crate) struct ClusterCheck {
    endpoints: Vec<String>,
    dialer: Dialer,
    /// The name of the member in this process, which is reached without the network.
    local_name: Option<String>,
    timeout: Duration,
    /// The user gave credentials and only TLS endpoints, so no address that the cluster names may be dialled in plaintext.
    requires_tls: bool,
    identity: Arc<Mutex<Option<ClusterIdentity>>>,
    /// Whether no other cluster may take its place.
    is_pinned: bool,
    /// For each endpoint that has responded, whether a link to it was [indirect](Link::is_indirect).
    indirect_endpoints: Arc<Mutex<BTreeMap<String, bool>>>,
    /// Whether the last advertised address was reached through an endpoint. The next one then gets no head start.
    needs_detours: Arc<AtomicBool>,
    pub(crate) spread_warning: SpreadWarning,
    /// The connections that this check guards. All clients with this check share them.
    pub(crate) connections: Arc<ConnectionPool>,
    pub(crate) failures: Arc<RecentFailures>,
    pub(crate) distance: Arc<Distance>,
}

/// Connects one channel to its address.
#[derive(Clone)]
pub(crate) struct CheckedConnector {
    check: Arc<ClusterCheck>,
    address: String,
    ping_timeout: Duration,
    /// Changes before the channel can reach another node. Without it, the channel keeps its node behind a load balancer.
    connect_count: Option<Arc<AtomicU64>>,
}

pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

impl ClusterCheck {
    pub(crate) fn new(options: &Options) -> Arc<Self> {
        let endpoints: Vec<_> = options.endpoints.iter().map(|endpoint| concur_tls::address(endpoint)).collect();
        for endpoint in &endpoints {
            concur_tls::start_lookup(endpoint);
        }

        let has_credentials = options.login.is_some() || !options.token.is_empty();
        Arc::new(Self {
            requires_tls: has_credentials && endpoints.iter().all(|endpoint| concur_tls::is_tls(endpoint)),
            endpoints,
            dialer: options.dialer.clone(),
            local_name: options.local_member().map(|member| member.name().to_owned()),
            timeout: options.attempt_time_max,
            identity: Arc::default(),
            is_pinned: false,
            indirect_endpoints: Arc::default(),
            needs_detours: Arc::default(),
            spread_warning: SpreadWarning::default(),
            connections: Arc::default(),
            failures: Arc::default(),
            distance: Arc::default(),
        })
    }

    /// The cluster of the latest connection.
    #[cfg(feature = "admin")]
    pub(crate) fn identity(&self) -> Option<ClusterIdentity> {
        lock(&self.identity).clone()
    }

    /// A check that admits only the present cluster, even after a restore.
    #[cfg(feature = "admin")]
    pub(crate) fn pinned(&self) -> Arc<Self> {
        Arc::new(Self { identity: Arc::new(self.identity().into()), is_pinned: true, connections: Arc::default(), ..self.clone() })
    }

    /// The same check, for a client that must not queue behind the requests of the others.
    pub(crate) fn with_own_connections(&self) -> Arc<Self> {
        Arc::new(Self { connections: Arc::default(), ..self.clone() })
    }

    /// Opens a connection that no client shares.
    pub(crate) async fn connect(self: &Arc<Self>, address: &str, time_max: Duration) -> Result<Channel, ConnectFailure> {
        let ping_timeout = PING_INTERVAL.max(time_max);
        let connector = CheckedConnector { check: self.clone(), address: concur_tls::address(address), ping_timeout, connect_count: None };
        let endpoint = Endpoint::from_shared(concur_tls::url(address)).map_err(|error| ConnectFailure::of(&error))?;
        let endpoint = endpoint.connect_timeout(time_max).http2_keep_alive_interval(PING_INTERVAL).keep_alive_timeout(ping_timeout);

        concur_tls::await_first_lookup(address).await;
        let started_at = std::time::Instant::now();
        let channel = timeout(time_max, endpoint.connect_with_connector(connector)).await.map_err(|_| timeout_failure())?;
        channel.map_err(|error| if started_at.elapsed() >= time_max { timeout_failure() } else { ConnectFailure::of(&error) })
    }

    pub(crate) fn shared_connector(self: &Arc<Self>, address: &str, connect_count: Arc<AtomicU64>) -> CheckedConnector {
        CheckedConnector { check: self.clone(), address: address.into(), ping_timeout: PING_TIMEOUT, connect_count: Some(connect_count) }
    }

    /// The endpoints that may be load balancers. One that has not responded yet counts, unless another is a node's own address.
    pub(crate) fn balancers(&self) -> Vec<String> {
        let known = lock(&self.indirect_endpoints);
        let are_all_indirect = known.values().all(|is_indirect| *is_indirect);
        self.endpoints.iter().filter(|endpoint| *known.get(*endpoint).unwrap_or(&are_all_indirect)).cloned().collect()
    }

    /// The address of a node, as an endpoint spells it. If it advertises a load balancer's, that includes its name.
    pub(crate) fn address_of(&self, node: &str, advertised_url: &str) -> String {
        if self.local_name.as_deref() == Some(node) {
            return InProcessEndpoint::ADDRESS.into();
        }

        let advertised = concur_tls::address(advertised_url);
        let address = self.endpoints.iter().find(|endpoint| is_same_address(endpoint, &advertised)).cloned().unwrap_or(advertised);
        if self.is_indirect(&address) && !node.is_empty() { format!("{address}#{node}") } else { address }
    }

    /// Whether any endpoint has ever responded.
    pub(crate) fn has_connected(&self) -> bool {
        !lock(&self.indirect_endpoints).is_empty()
    }

    fn is_indirect(&self, endpoint: &str) -> bool {
        lock(&self.indirect_endpoints).get(endpoint) == Some(&true)
    }

    /// An address for each node behind the load balancers among `endpoints`. A hung node delays only the end, until `time_max`.
    pub(crate) fn discover(self: &Arc<Self>, endpoints: &[String], time_max: Duration) -> BoxStream<'static, String> {
        let (sender, addresses) = mpsc::unbounded_channel();
        for balancer in self.balancers().into_iter().filter(|balancer| endpoints.contains(balancer)) {
            tokio::spawn(timeout(time_max, self.clone().list_nodes_behind(balancer, sender.clone())));
        }
        Box::pin(UnboundedReceiverStream::new(addresses))
    }

    async fn list_nodes_behind(self: Arc<Self>, balancer: String, addresses: mpsc::UnboundedSender<String>) {
        let mut sampler = LinkDialer::new(self.dialer.clone(), PING_INTERVAL).sample(&balancer);
        let mut listed = BTreeSet::new();
        while !addresses.is_closed() {
            let result = timeout(self.distance.stretch(STRAGGLER_TIMEOUT), sampler.next()).await;
            if matches!(&result, Ok(Some(link)) if !self.record_link(link)) {
                return;
            }

            // A port that is forwarded to one node already is that node's address.
            if sampler.nodes.len() > 1 || sampler.failure.is_some() || result.is_err() {
                for node in sampler.nodes.difference(&listed) {
                    let _ = addresses.send(format!("{balancer}#{node}"));
                }
                listed.clone_from(&sampler.nodes);
            }
            if matches!(result, Ok(None)) {
                return;
            }
        }
    }

    /// Opens links to a load balancer until one reaches the node with this name or advertised address.
    async fn seek(self: Arc<Self>, dialer: LinkDialer, balancer: String, node: String) -> io::Result<Link> {
        let mut sampler = dialer.sample(&balancer);
        while let Some(link) = sampler.next().await {
            let may_have_others = self.record_link(&link);
            if [&link.node, &link.advertised_address].into_iter().flatten().any(|name| *name == node) {
                return self.verify(&dialer, &link).await.map(|()| link);
            }
            if !may_have_others {
                break;
            }
        }
        Err(sampler.failure.unwrap_or_else(|| io::Error::other(format!("{balancer} does not lead to {node}"))))
    }

    /// Returns whether the link's address may be a load balancer's.
    fn record_link(&self, link: &Link) -> bool {
        self.distance.record(link.round_trip, link.peer_round_trip);
        if !self.endpoints.contains(&link.address) {
            return link.is_indirect();
        }
        let mut known = lock(&self.indirect_endpoints);
        let is_indirect = known.entry(link.address.clone()).or_default();
        *is_indirect |= link.is_indirect();
        *is_indirect
    }

    /// Fails if the link's node belongs to another cluster.
    async fn verify(&self, dialer: &LinkDialer, link: &Link) -> io::Result<()> {
        let Some(shown) = &link.cluster else { return Ok(()) };
        let known = lock(&self.identity).get_or_insert_with(|| shown.clone()).clone();
        if known.is_same_cluster(shown) || (!self.is_pinned && self.is_replaced(dialer, &known, shown).await) {
            *lock(&self.identity) = Some(shown.clone());
            return Ok(());
        }
        Err(ConnectFailure::new(ConnectCause::OtherCluster, format!("the node at {} belongs to another cluster", link.address)).into())
    }

    /// Whether an endpoint shows the new cluster, and none the old one.
    async fn is_replaced(&self, dialer: &LinkDialer, old: &ClusterIdentity, new: &ClusterIdentity) -> bool {
        // A hung endpoint must leave time for the connection that is waiting.
        let open = |endpoint: &String| timeout(self.timeout / 2, dialer.clone().open(endpoint.clone()));
        let openings: JoinSet<_> = self.endpoints.iter().map(open).collect();
        let links = openings.join_all().await;

        let clusters: Vec<_> = links.into_iter().filter_map(|link| link.ok()?.ok()?.cluster).collect();
        let is_only_old = |cluster: &ClusterIdentity| cluster.is_same_cluster(old) && !cluster.is_same_cluster(new);
        clusters.iter().any(|cluster| cluster.is_same_cluster(new)) && !clusters.iter().any(is_only_old)
    }
}

impl CheckedConnector {
    async fn open(self) -> io::Result<Box<dyn Socket>> {
        let (check, dialer) = (&self.check, &LinkDialer::new(self.check.dialer.clone(), self.ping_timeout));
        let balancers = check.balancers();
        if let Some((endpoint, node)) = self.address.split_once('#')
            && check.endpoints.iter().any(|known| known == endpoint)
        {
            let link = check.clone().seek(dialer.clone(), endpoint.into(), node.into()).await?;
            return Ok(self.relay(dialer, link));
        }
        if balancers.is_empty() || check.endpoints.contains(&self.address) {
            return self.dial(dialer).await;
        }

        let seek = |balancer| Box::pin(check.clone().seek(dialer.clone(), balancer, self.address.clone()));
        let mut detour = select_ok(balancers.into_iter().map(seek));
        let head_start = if check.needs_detours.load(Ordering::Relaxed) { Duration::ZERO } else { DETOUR_DELAY };
        let delayed_detour = async {
            tokio::time::sleep(head_start).await;
            (&mut detour).await
        };

        let mut direct = pin!(self.dial(dialer));
        let first_result = tokio::select! {
            result = &mut direct => Either::Left(result),
            result = delayed_detour => Either::Right(result),
        };
        check.needs_detours.store(matches!(first_result, Either::Right(Ok(_))), Ordering::Relaxed);
        match first_result {
            Either::Left(Ok(socket)) => Ok(socket),
            Either::Left(Err(error)) => detour.await.map(|(link, _)| self.relay(dialer, link)).or(Err(error)),
            Either::Right(Ok((link, _))) => Ok(self.relay(dialer, link)),
            Either::Right(Err(_)) => direct.await,
        }
    }

    /// Connects to the address itself. A channel cannot take over a link's socket, so a second one is opened meanwhile.
    async fn dial(&self, dialer: &LinkDialer) -> io::Result<Box<dyn Socket>> {
        let Self { check, address, .. } = self;
        if check.requires_tls && !concur_tls::is_tls(address) {
            return Err(io::Error::other("it has no TLS, and the credentials are sent in plaintext only if an endpoint is plaintext"));
        }

        let expects_relay = check.is_indirect(address);
        let mut socket = pin!(futures_util::future::maybe_done(check.dialer.dial(address)));
        let mut opening = pin!(dialer.clone().open(address.clone()));
        let link = tokio::select! {
            link = &mut opening => link?,
            () = &mut socket, if !expects_relay => opening.await?,
        };
        check.record_link(&link);
        check.verify(dialer, &link).await?;
        if link.is_indirect() {
            return Ok(self.relay(dialer, link));
        }

        socket.as_mut().await;
        Ok(Box::new(socket.take_output().expect("the future is done")?))
    }

    fn relay(&self, dialer: &LinkDialer, link: Link) -> Box<dyn Socket> {
        let (check, link_dialer) = (self.check.clone(), dialer.clone());
        let (balancer, node) = (link.address.clone(), link.node.clone().unwrap_or_default());
        let reopen = move || -> BoxFuture<'static, _> {
            let seek = timeout(check.timeout, check.clone().seek(link_dialer.clone(), balancer.clone(), node.clone()));
            Box::pin(async move { seek.await? })
        };

        let (spread_warning, connect_count) = (self.check.spread_warning.clone(), self.connect_count.clone());
        Box::new(Relay::start(dialer, link, RelayHooks { reopen: Box::new(reopen), spread_warning, connect_count }))
    }
}

impl Service<Uri> for CheckedConnector {
    type Response = TokioIo<Box<dyn Socket>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        if let Some(connect_count) = &self.connect_count {
            connect_count.fetch_add(1, Ordering::Relaxed);
        }
        let socket = self.clone().open();
        Box::pin(async move { socket.await.map(TokioIo::new) })
    }
}
