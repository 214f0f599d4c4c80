//! `ClusterCheck` keeps a client inside the cluster of its endpoints.
//!
//! A cluster still names a lost node's address after another cluster has taken it, and both may have a namespace with the same id. So
//! each connection to an address that the user did not give waits until the node there has shown the endpoints' identity. The endpoints
//! themselves are trusted: their cluster may be restored while the client runs. etcd and earlier releases show no identity, and pass.

use crate::Options;
use crate::connections::ConnectionPool;
use crate::error::root_cause_message;
use crate::failures::RecentFailures;
use concur_core::Wire;
use concur_core::internal::root_cause;
use concur_directory::{ClusterIdentity, PRIMARY_ALIAS};
use concur_proto::concur::v1::LocateRequest;
use concur_proto::concur::v1::directory_client::DirectoryClient;
use concur_tls::{Connector, Dialer};
use std::error::Error as _;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Request;
use tonic::codegen::Service;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint, Uri};

/// The interval and the timeout of HTTP/2 pings. etcd closes a connection that pings more often than every five seconds.
const PING_INTERVAL: Duration = Duration::from_secs(10);
pub(crate) const TIMEOUT_MESSAGE: &str = "the server did not respond within --timeout";

#[derive(Debug)]
pub(crate) struct ClusterCheck {
    endpoints: Vec<String>,
    dialer: Dialer,
    timeout: Duration,
    /// The user gave credentials and only TLS endpoints, so no address that the cluster names may be dialled in plaintext.
    requires_tls: bool,
    /// The identity that an endpoint last showed.
    identity: watch::Sender<Option<ClusterIdentity>>,
    /// The connections that this check guards. All clients with this check share them.
    pub(crate) connections: ConnectionPool,
    pub(crate) failures: Arc<RecentFailures>,
}

/// Connects to one address, and checks it first.
pub(crate) struct CheckedConnector {
    check: Arc<ClusterCheck>,
    address: String,
    /// How often it has begun to connect.
    pub(crate) connect_count: Arc<AtomicU64>,
}

impl ClusterCheck {
    pub(crate) fn new(options: &Options) -> Arc<Self> {
        let endpoints: Vec<_> = options.endpoints.iter().map(|endpoint| concur_tls::address(endpoint)).collect();
        let has_credentials = options.login.is_some() || !options.token.is_empty();
        Arc::new(Self {
            requires_tls: has_credentials && endpoints.iter().all(|endpoint| concur_tls::is_tls(endpoint)),
            endpoints,
            dialer: options.dialer.clone(),
            timeout: options.attempt_time_max,
            identity: watch::Sender::new(None),
            connections: ConnectionPool::default(),
            failures: Arc::default(),
        })
    }

    /// A check that admits only one cluster, even at the endpoints.
    #[cfg(feature = "admin")]
    pub(crate) fn pinned_to(&self, identity: ClusterIdentity) -> Arc<Self> {
        Arc::new(Self { endpoints: Vec::new(), identity: watch::Sender::new(Some(identity)), ..self.without_connections() })
    }

    /// The same check, for a client that must not queue behind the requests of the others.
    pub(crate) fn with_own_connections(&self) -> Arc<Self> {
        Arc::new(self.without_connections())
    }

    fn without_connections(&self) -> Self {
        Self {
            endpoints: self.endpoints.clone(),
            dialer: self.dialer.clone(),
            timeout: self.timeout,
            requires_tls: self.requires_tls,
            identity: self.identity.clone(),
            connections: ConnectionPool::default(),
            failures: self.failures.clone(),
        }
    }

    /// Opens a connection that no client shares.
    pub(crate) async fn connect(self: &Arc<Self>, address: &str, timeout: Duration) -> Result<Channel, String> {
        if self.requires_tls && !concur_tls::is_tls(address) {
            return Err("it has no TLS, and the credentials are sent in plaintext only if an endpoint is plaintext".into());
        }
        let endpoint = Endpoint::from_shared(concur_tls::url(address)).map_err(|error| error.to_string())?;
        let endpoint =
            endpoint.connect_timeout(timeout).http2_keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_INTERVAL.max(timeout));
        let channel = tokio::time::timeout(timeout, endpoint.connect_with_connector(self.connector(address))).await;
        channel.map_err(|_| TIMEOUT_MESSAGE)?.map_err(|error| root_cause(&error))
    }

    pub(crate) fn connector(self: &Arc<Self>, address: &str) -> CheckedConnector {
        let address = concur_tls::address(address);
        if !self.endpoints.contains(&address) && self.identity.borrow().is_none() {
            // The endpoints may be gone by the time that the client needs this address.
            let check = self.clone();
            tokio::spawn(async move { check.ask_endpoints(|_| true).await });
        }
        CheckedConnector { check: self.clone(), address, connect_count: Arc::default() }
    }

    async fn verify(self: Arc<Self>, address: String) -> io::Result<()> {
        if self.endpoints.contains(&address) {
            return Ok(());
        }
        let Some(identity) = self.clone().ask(address.clone()).await? else { return Ok(()) };
        let is_match = || self.identity.borrow().as_ref().map(|known| known.is_same_cluster(&identity));
        if is_match() == Some(true) || self.ask_endpoints(|known| known.is_same_cluster(&identity)).await || is_match().is_none() {
            return Ok(());
        }
        Err(io::Error::other(format!("the node at {address} belongs to another cluster")))
    }

    /// Records the endpoints' identities until one is accepted, and returns whether one was.
    async fn ask_endpoints(self: &Arc<Self>, accepts: impl Fn(&ClusterIdentity) -> bool) -> bool {
        let mut requests = JoinSet::new();
        for endpoint in &self.endpoints {
            requests.spawn(tokio::time::timeout(self.timeout, self.clone().ask(endpoint.clone())));
        }
        while let Some(result) = requests.join_next().await {
            if let Ok(Ok(Ok(Some(identity)))) = result {
                self.identity.send_replace(Some(identity.clone()));
                if accepts(&identity) {
                    return true;
                }
            }
        }
        false
    }

    async fn ask(self: Arc<Self>, address: String) -> io::Result<Option<ClusterIdentity>> {
        let endpoint = Endpoint::from_shared(concur_tls::url(&address)).map_err(io::Error::other)?;
        let channel =
            endpoint.connect_with_connector(self.dialer.connector()).await.map_err(|error| io::Error::other(root_cause(&error)))?;
        fetch_identity(channel).await
    }
}

impl Service<Uri> for CheckedConnector {
    type Response = <Connector as Service<Uri>>::Response;
    type Error = io::Error;
    type Future = <Connector as Service<Uri>>::Future;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        self.connect_count.fetch_add(1, Ordering::Relaxed);
        let (connection, verification) = (self.check.dialer.connector().call(uri), self.check.clone().verify(self.address.clone()));
        Box::pin(async move { Ok(tokio::try_join!(connection, verification)?.0) })
    }
}

pub(crate) async fn fetch_identity(channel: Channel) -> io::Result<Option<ClusterIdentity>> {
    let mut request = Request::new(LocateRequest { namespace: PRIMARY_ALIAS.into() });
    request.metadata_mut().insert_bin(ClusterIdentity::METADATA_KEY, MetadataValue::from_bytes(&[1]));
    match DirectoryClient::new(channel).locate(request).await {
        Ok(response) => {
            Ok(response.metadata().get_bin(ClusterIdentity::METADATA_KEY).and_then(|value| Wire::from_bytes(&value.to_bytes().ok()?).ok()))
        }
        Err(status) if status.source().is_some() => Err(io::Error::other(root_cause_message(&status))),
        Err(_) => Ok(None),
    }
}
