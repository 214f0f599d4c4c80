//! `ClusterCheck` connects a client to the node that an address stands for, and keeps it inside one cluster.
//!
//! Each connection waits until its server has said who it is. An address that is not the node's own may be a load balancer's, so it gets a
//! [`Relay`]. A node whose advertised address is unreachable is sought behind the endpoints, and `ENDPOINT#NAME` names such a node too.
//!
//! Another cluster may take a lost node's address, and have a namespace with the same id. So a client moves to another cluster only if
//! an endpoint shows that one and none shows its own, as after a restore. etcd and early releases show no cluster, and pass.

use crate::Options;
use crate::connection::address::is_same_address;
use crate::connection::channel::{ChannelState, Socket, Usage};
use crate::connection::distance::Distance;
use crate::connection::link::{Link, LinkDialer, Sampler};
use crate::connection::pool::{ConnectionKey, ConnectionPool, SharedConnection};
use crate::connection::relay::{Relay, RelayHooks, SpreadWarning, lock};
use crate::retry::failures::{RecentFailures, timeout_failure};
use concur_directory::ClusterIdentity;
use concur_tls::{ConnectCause, ConnectFailure, Dialer, InProcessEndpoint};
use futures_util::future::{BoxFuture, Either, maybe_done, select_ok};
use futures_util::stream::BoxStream;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;

/// How long a sampler waits before it opens another connection.
const SAMPLE_DELAY: Duration = Duration::from_millis(250);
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
    is_pinned: Arc<AtomicBool>,
    /// For each endpoint that has responded, whether a link to it was [indirect](Link::is_indirect).
    indirect_endpoints: Arc<Mutex<BTreeMap<String, bool>>>,
    /// Whether the last advertised address was reached through an endpoint. The next one then gets no head start.
    needs_detours: Arc<AtomicBool>,
    pub(crate) spread_warning: SpreadWarning,
    /// The connections that this check guards. All clients with this check share them.
    connections: Arc<ConnectionPool>,
    usage: Usage,
    /// Whether the connections stay open between their users.
    retains_connections: bool,
    pub(crate) failures: Arc<RecentFailures>,
    pub(crate) distance: Arc<Distance>,
}

/// Connects one channel to its address.
#[derive(Debug, Clone)]
pub(crate) struct CheckedConnector {
    check: Arc<ClusterCheck>,
    address: String,
    /// Changes before the channel can reach another node.
    pub(crate) connect_count: Arc<AtomicU64>,
}

/// A channel to a node of the cluster.
#[derive(Debug)]
pub(crate) struct CheckedChannel {
    pub(crate) channel: Channel,
    pub(crate) state: Arc<ChannelState>,
    /// Whether it began on its link's socket, without a relay.
    pub(crate) is_direct: bool,
}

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
            is_pinned: Arc::default(),
            indirect_endpoints: Arc::default(),
            needs_detours: Arc::default(),
            spread_warning: SpreadWarning::default(),
            connections: Arc::default(),
            usage: Usage::Data,
            retains_connections: false,
            failures: Arc::default(),
            distance: Arc::default(),
        })
    }

    /// A check whose connections serve one operation after another.
    #[cfg(feature = "admin")]
    pub(crate) fn for_administration(options: &Options) -> Arc<Self> {
        let check = Arc::unwrap_or_clone(Self::new(options));
        Arc::new(Self { usage: Usage::Administration(options.timeout), retains_connections: true, ..check })
    }

    /// The same check, for data clients.
    #[cfg(feature = "admin")]
    pub(crate) fn for_data(&self) -> Arc<Self> {
        Arc::new(Self { usage: Usage::Data, ..self.clone() })
    }

    /// A check with its own connections, which can be [pinned](Self::pin) without pinning this one.
    #[cfg(feature = "admin")]
    pub(crate) fn fork(&self) -> Arc<Self> {
        let identity = Arc::new(Mutex::new(lock(&self.identity).clone()));
        let is_pinned = Arc::new(AtomicBool::new(self.is_pinned.load(Ordering::Relaxed)));
        Arc::new(Self { identity, is_pinned, connections: Arc::default(), ..self.clone() })
    }

    /// Admits only the cluster of the latest connection from now on, even after a restore, and returns it. `origin` learns of it too.
    #[cfg(feature = "admin")]
    pub(crate) fn pin(&self, origin: &Self) -> Option<ClusterIdentity> {
        self.is_pinned.store(true, Ordering::Relaxed);
        let identity = lock(&self.identity).clone()?;
        *lock(&origin.identity) = Some(identity.clone());
        Some(identity)
    }

    /// The same check, with new connections: they show the present state of the nodes, and no other client's requests delay them.
    pub(crate) fn with_own_connections(&self) -> Arc<Self> {
        Arc::new(Self { connections: Arc::default(), ..self.clone() })
    }

    /// The shared connection to an address. Only watches use an `index` above 0.
    pub(crate) fn connection(&self, address: &str, index: usize) -> Arc<SharedConnection> {
        let address = concur_tls::address(address);
        let key = ConnectionKey { address: address.clone(), usage: self.usage, index };
        // A connection that referred to its own pool would never be freed.
        let connector = || CheckedConnector { check: self.with_own_connections(), address, connect_count: Arc::default() };
        self.connections.get(key, self.retains_connections && index == 0, connector)
    }

    /// Opens the shared connection to an address, unless it is open.
    #[cfg(feature = "admin")]
    pub(crate) async fn connect(&self, address: &str, time_max: Duration) -> Result<Channel, ConnectFailure> {
        concur_tls::await_first_lookup(address).await;
        let connection = self.connection(address, 0);
        Ok(connection.open(time_max, None).await?.checked.channel.clone())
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
        let mut sampler = self.sample(&self.link_dialer(), &balancer);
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
        let mut sampler = self.sample(&dialer, &balancer);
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

    fn link_dialer(&self) -> LinkDialer {
        LinkDialer::new(self.dialer.clone(), self.usage)
    }

    fn sample(&self, dialer: &LinkDialer, balancer: &str) -> Sampler {
        dialer.sample(balancer, self.distance.stretch(SAMPLE_DELAY))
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
        if known.is_same_cluster(shown) || (!self.is_pinned.load(Ordering::Relaxed) && self.is_replaced(dialer, &known, shown).await) {
            *lock(&self.identity) = Some(shown.clone());
            return Ok(());
        }
        Err(ConnectFailure::new(ConnectCause::OtherCluster, format!("the node at {} belongs to another cluster", link.address)).into())
    }

    /// Whether an endpoint shows the new cluster, and none the old one.
    async fn is_replaced(&self, dialer: &LinkDialer, old: &ClusterIdentity, new: &ClusterIdentity) -> bool {
        // A hung endpoint must leave time for the connection that is waiting.
        let open = |endpoint: &String| timeout(self.timeout / 2, dialer.clone().open(endpoint.clone(), None));
        let openings: JoinSet<_> = self.endpoints.iter().map(open).collect();
        let links = openings.join_all().await;

        let clusters: Vec<_> = links.into_iter().filter_map(|link| link.ok()?.ok()?.cluster).collect();
        let is_only_old = |cluster: &ClusterIdentity| cluster.is_same_cluster(old) && !cluster.is_same_cluster(new);
        clusters.iter().any(|cluster| cluster.is_same_cluster(new)) && !clusters.iter().any(is_only_old)
    }
}

impl CheckedConnector {
    pub(crate) fn usage(&self) -> Usage {
        self.check.usage
    }

    /// Opens the channel, on one socket. See [`SharedConnection::open`] for `preview`.
    pub(crate) async fn connect(
        &self,
        time_max: Duration,
        preview: Option<oneshot::Sender<Channel>>,
    ) -> Result<CheckedChannel, ConnectFailure> {
        let dialer = self.check.link_dialer();
        let link = timeout(time_max, self.open_link(&dialer, time_max, preview)).await.map_err(|_| timeout_failure())?;
        let link = link.map_err(|error| ConnectFailure::of(&error))?;

        let is_direct = self.is_direct(&link);
        let state = if is_direct { link.state.clone() } else { Arc::default() };
        let connector = self.clone();
        state.reconnect_with(Box::new(move || {
            connector.connect_count.fetch_add(1, Ordering::Relaxed);
            let socket = timeout(time_max, connector.clone().reconnect(time_max));
            Box::pin(async move { socket.await? })
        }));

        let channel = if is_direct {
            link.channel
        } else {
            let socket = self.relay(&dialer, link);
            state.open_channel(socket, &self.address, self.usage(), dialer).map_err(|error| ConnectFailure::of(&error))?
        };
        Ok(CheckedChannel { channel, state, is_direct })
    }

    /// The next socket of a channel. Its waiting requests cannot follow a question on that socket, so a link asks on a second one.
    async fn reconnect(self, time_max: Duration) -> io::Result<Box<dyn Socket>> {
        let dialer = self.check.link_dialer();
        let expects_relay = self.named_node().is_some() || self.check.is_indirect(&self.address);
        let mut socket = pin!(maybe_done(self.check.dialer.dial(&self.address)));
        let mut opening = pin!(self.open_link(&dialer, time_max, None));
        let link = tokio::select! {
            link = &mut opening => link?,
            () = &mut socket, if !expects_relay => opening.await?,
        };
        if !self.is_direct(&link) {
            return Ok(self.relay(&dialer, link));
        }

        socket.as_mut().await;
        Ok(Box::new(socket.take_output().expect("the future is done")?))
    }

    fn is_direct(&self, link: &Link) -> bool {
        link.address == self.address && !link.is_indirect()
    }

    /// The parts of `ENDPOINT#NAME`.
    fn named_node(&self) -> Option<(&str, &str)> {
        self.address.split_once('#').filter(|(endpoint, _)| self.check.endpoints.iter().any(|known| known == endpoint))
    }

    /// A verified link to the address's node, perhaps through a load balancer.
    async fn open_link(&self, dialer: &LinkDialer, time_max: Duration, preview: Option<oneshot::Sender<Channel>>) -> io::Result<Link> {
        let check = &self.check;
        if let Some((endpoint, node)) = self.named_node() {
            return check.clone().seek(dialer.clone(), endpoint.into(), node.into()).await;
        }
        let balancers = check.balancers();
        if balancers.is_empty() || check.endpoints.contains(&self.address) {
            return self.dial(dialer, preview).await;
        }

        let seek = |balancer| Box::pin(check.clone().seek(dialer.clone(), balancer, self.address.clone()));
        let mut detour = select_ok(balancers.into_iter().map(seek));
        let head_start = if check.needs_detours.load(Ordering::Relaxed) {
            Duration::ZERO
        } else {
            // The detour takes longer than a direct connection, and must still fit into the time.
            check.distance.stretch(DETOUR_DELAY).min(DETOUR_DELAY.max(time_max / 8))
        };
        let delayed_detour = async {
            tokio::time::sleep(head_start).await;
            (&mut detour).await
        };

        let mut direct = pin!(self.dial(dialer, preview));
        let first_result = tokio::select! {
            result = &mut direct => Either::Left(result),
            result = delayed_detour => Either::Right(result),
        };
        check.needs_detours.store(matches!(first_result, Either::Right(Ok(_))), Ordering::Relaxed);
        match first_result {
            Either::Left(Ok(link)) | Either::Right(Ok((link, _))) => Ok(link),
            Either::Left(Err(error)) => detour.await.map(|(link, _)| link).or(Err(error)),
            Either::Right(Err(_)) => direct.await,
        }
    }

    /// Connects to the address itself.
    async fn dial(&self, dialer: &LinkDialer, preview: Option<oneshot::Sender<Channel>>) -> io::Result<Link> {
        let Self { check, address, .. } = self;
        if check.requires_tls && !concur_tls::is_tls(address) {
            return Err(io::Error::other("it has no TLS, and the credentials are sent in plaintext only if an endpoint is plaintext"));
        }

        let link = dialer.clone().open(address.clone(), preview.filter(|_| !check.is_indirect(address))).await?;
        check.record_link(&link);
        check.verify(dialer, &link).await?;
        Ok(link)
    }

    fn relay(&self, dialer: &LinkDialer, link: Link) -> Box<dyn Socket> {
        let (check, link_dialer) = (self.check.clone(), dialer.clone());
        let (balancer, node) = (link.address.clone(), link.node.clone().unwrap_or_default());
        let reopen = move || -> BoxFuture<'static, _> {
            let seek = timeout(check.timeout, check.clone().seek(link_dialer.clone(), balancer.clone(), node.clone()));
            Box::pin(async move { seek.await? })
        };

        let spread_warning = self.check.spread_warning.clone();
        let connect_count = (self.usage() == Usage::Data).then(|| self.connect_count.clone());
        Box::new(Relay::start(dialer, link, RelayHooks { reopen: Box::new(reopen), spread_warning, connect_count }))
    }
}
