//! The client's connections, and the choice of the current member.
//!
//! The client rotates through its *candidates*: the members that the cluster's directory last named, and then the other configured
//! endpoints. The endpoints always stay candidates, so an outdated answer of the directory cannot cut the client off. After a failure, a
//! [`Search`] skips the candidates that are silent or have no quorum.

use crate::access::auth_state::AuthState;
use crate::connection::address::is_same_address;
use crate::connection::cluster_check::ClusterCheck;
use crate::connection::headers::RequestHeaders;
use crate::connection::pipeline::Call;
use crate::connection::pool::{OpenConnection, SharedConnection};
use crate::connection::scope::Scope;
use crate::connection::search::Search;
use crate::{ClientError, Options};
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::txn::v1::transactions_client::TransactionsClient;
use concur_proto::concur::v1 as pb;
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::directory_client::DirectoryClient;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use concur_proto::metadata::{NAMESPACE_ID, NOT_APPLIED};
use concur_tls::{ConnectCause, ConnectFailure, EndpointInternals, InProcessEndpoint};
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::OwnedSemaphorePermit;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

/// The metadata key with which a read requests the namespace's level, and with which the response reports the level served.
pub(crate) const LEVEL_METADATA_KEY: &str = "concur-level";

const UNCONFIRMED: u64 = u64::MAX;

type AuthenticatedChannel = InterceptedService<Channel, RequestHeaders>;

/// A gRPC client of one member.
pub(crate) type MemberClient = ConcurClient<AuthenticatedChannel>;
/// A gRPC client of one node's administration service.
pub(crate) type AdminServiceClient = AdminClient<AuthenticatedChannel>;

/// A watch's place on a connection.
pub(crate) type WatchPermit = (Arc<SharedConnection>, OwnedSemaphorePermit);

/// One client's channel to one node.
#[derive(Debug)]
pub(crate) struct NodeChannel {
    pub(crate) address: String,
    /// Whether the node is known to mark every request that it rejects.
    pub(crate) marks_outcomes: AtomicBool,
    pub(crate) scope: Scope,
    /// The connection's `connect_count` when the node confirmed that it is within the scope, or [`UNCONFIRMED`] if it has failed since.
    confirmed_connection: AtomicU64,
    /// Since when the node has rejected every call as overloaded.
    busy_since: Mutex<Option<Instant>>,
    connection: Arc<SharedConnection>,
    connect_timeout: Duration,
    headers: RequestHeaders,
    response_bytes_max: usize,
    /// The member in this process, if the client has left it for this node.
    left_endpoint: Option<InProcessEndpoint>,
}

impl NodeChannel {
    fn new(
        endpoint: &str,
        scope: &Scope,
        headers: &RequestHeaders,
        check: &Arc<ClusterCheck>,
        options: &Options,
    ) -> Result<Arc<Self>, ClientError> {
        let address = concur_tls::address(endpoint);
        let invalid_endpoint = |error: &dyn std::fmt::Display| ClientError::Options(format!("`{endpoint}` is not an endpoint: {error}"));
        if concur_tls::host_port(&address).contains("://") {
            return Err(invalid_endpoint(&"expected host:port, http://host:port or https://host:port"));
        }
        Endpoint::from_shared(concur_tls::url(&address)).map_err(|error| invalid_endpoint(&error))?;

        let connection = check.connection(&address, 0);
        let left_endpoint = options.local_endpoint().filter(|_| address != InProcessEndpoint::ADDRESS).cloned();
        Ok(Arc::new(Self {
            address,
            marks_outcomes: AtomicBool::new(false),
            scope: scope.clone(),
            confirmed_connection: AtomicU64::new(UNCONFIRMED),
            busy_since: Mutex::default(),
            connection,
            connect_timeout: check.distance.attempt_time_max(options),
            headers: headers.clone(),
            response_bytes_max: options.answer_bytes_max,
            left_endpoint,
        }))
    }

    /// The channel without the client's credentials. The first call connects.
    pub(crate) async fn anonymous_channel(&self) -> Result<Channel, Status> {
        Ok(self.open(&self.connection).await?.checked.channel.clone())
    }

    async fn open<'c>(&self, connection: &'c Arc<SharedConnection>) -> Result<&'c OpenConnection, Status> {
        if let Some(open) = connection.if_open() {
            return Ok(open);
        }
        // Boxed, so that the future of every request stays small.
        Box::pin(connection.open(self.connect_timeout, None)).await.map_err(connect_status)
    }

    /// Sends a command or a read. A retry is unary, so that a load balancer can choose another member for it.
    pub(crate) async fn call(self: &Arc<Self>, request: impl Fn() -> Request<Call>, is_retry: bool) -> Result<pb::CallResult, Status> {
        if !self.is_within_scope() {
            self.confirm_scope().await?;
        }
        // Boxed, so that the future of every request stays small.
        let unary = || Box::pin(self.clone().call_unary(request()));
        if is_retry {
            return unary().await;
        }
        let pipeline = &self.open(&self.connection).await?.pipeline;
        let (mut metadata, _, call) = request().into_parts();
        self.headers.add_to(&mut metadata);
        pipeline.call(metadata, call, self.response_bytes_max, unary).await
    }

    async fn call_unary(self: Arc<Self>, request: Request<Call>) -> Result<pb::CallResult, Status> {
        let (mut member, (metadata, extensions, call)) = (self.member_client().await?, request.into_parts());
        let response = match call {
            Call::Execute(call) => {
                member.execute(Request::from_parts(metadata, extensions, call)).await?.map(|reply| (reply.reply, reply.stamp))
            }
            Call::Read(call) => {
                member.read(Request::from_parts(metadata, extensions, call)).await?.map(|reply| (reply.answer, reply.stamp))
            }
        };
        let (metadata, (payload, stamp), _) = response.into_parts();
        let level = metadata.get(LEVEL_METADATA_KEY).and_then(|text| text.to_str().ok()).unwrap_or_default().into();
        Ok(pb::CallResult { payload, stamp, namespace_id: namespace_id_of(&metadata), level })
    }

    /// A client for one watch, on the first connection that has room for it.
    pub(crate) async fn watch_client(&self, check: &Arc<ClusterCheck>) -> Result<(MemberClient, WatchPermit), Status> {
        let mut index = 0;
        let (connection, permit) = loop {
            let connection = check.connection(&self.address, index);
            match connection.watch_permits.clone().try_acquire_owned() {
                Ok(permit) => break (connection, permit),
                Err(_) => index += 1,
            }
        };
        if index == 0 {
            return Ok((self.member_client().await?, (connection, permit)));
        }
        self.check_residency()?;
        // A load balancer may have connected it to another node.
        let channel = self.open(&connection).await?.checked.channel.clone();
        Box::pin(self.scope.probe(&channel, &self.address)).await?;
        let client = ConcurClient::new(InterceptedService::new(channel, self.headers.clone()));
        Ok((client.max_decoding_message_size(self.response_bytes_max), (connection, permit)))
    }

    /// A client for the calls that may carry keys, which only a member may receive.
    pub(crate) async fn member_client(&self) -> Result<MemberClient, Status> {
        if !self.is_within_scope() {
            self.confirm_scope().await?;
        }
        self.node_client().await
    }

    /// A client for the calls without keys.
    pub(crate) async fn node_client(&self) -> Result<MemberClient, Status> {
        Ok(ConcurClient::new(self.channel(self.headers.clone()).await?).max_decoding_message_size(self.response_bytes_max))
    }

    pub(crate) async fn admin_client(&self) -> Result<AdminServiceClient, Status> {
        Ok(AdminClient::new(self.namespace_channel().await?).max_decoding_message_size(self.response_bytes_max))
    }

    pub(crate) async fn lease_client(&self) -> Result<LeaseClient<AuthenticatedChannel>, Status> {
        Ok(LeaseClient::new(self.namespace_channel().await?))
    }

    pub(crate) async fn transactions_client(&self) -> Result<TransactionsClient<AuthenticatedChannel>, Status> {
        Ok(TransactionsClient::new(self.namespace_channel().await?))
    }

    pub(crate) async fn directory_client(&self) -> Result<DirectoryClient<AuthenticatedChannel>, Status> {
        Ok(DirectoryClient::new(self.namespace_channel().await?).max_decoding_message_size(self.response_bytes_max))
    }

    /// Records a rejection for overload, and returns for how long the node has accepted no call.
    pub(crate) fn record_overload(&self) -> Duration {
        self.busy_since.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(Instant::now).elapsed()
    }

    pub(crate) fn clear_overload(&self) {
        *self.busy_since.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    fn is_within_scope(&self) -> bool {
        let is_confirmed = self.confirmed_connection.load(Ordering::Relaxed) == self.connect_count();
        is_confirmed && self.check_residency().is_ok()
    }

    fn connect_count(&self) -> u64 {
        self.connection.connector.connect_count.load(Ordering::Relaxed)
    }

    /// Keeps a member's own client from carrying a namespace's data out of its regions. The rule may change between any two calls.
    fn check_residency(&self) -> Result<(), Status> {
        let member = self.left_endpoint.as_ref().and_then(InProcessEndpoint::member);
        let Some((member, namespace)) = member.zip(self.scope.namespace()) else { return Ok(()) };
        let Err(error) = member.check_residency(namespace) else { return Ok(()) };

        let code = if error.kind() == ErrorKind::PermissionDenied { Code::InvalidArgument } else { Code::Unavailable };
        let mut status = Status::new(code, error.to_string());
        status.metadata_mut().insert(NOT_APPLIED, MetadataValue::from_static("true"));
        Err(status)
    }

    /// Checks that the node may receive the client's keys and credentials.
    pub(crate) async fn confirm_scope(&self) -> Result<(), Status> {
        self.check_residency()?;
        let probe = || async { self.scope.probe(&self.anonymous_channel().await?, &self.address).await };
        // Boxed, so that the future of every request stays small.
        if self.scope != Scope::Cluster
            && let Err(mut status) = Box::pin(probe()).await
        {
            status.metadata_mut().insert(NOT_APPLIED, MetadataValue::from_static("true"));
            return Err(status);
        }
        self.confirmed_connection.store(self.connect_count(), Ordering::Relaxed);
        Ok(())
    }

    /// The channel for the calls that take their namespace from the metadata.
    async fn namespace_channel(&self) -> Result<AuthenticatedChannel, Status> {
        self.check_residency()?;
        let namespace = self.scope.header().map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.channel(self.headers.with_namespace(namespace)).await
    }

    async fn channel(&self, headers: RequestHeaders) -> Result<AuthenticatedChannel, Status> {
        if !self.is_within_scope() && headers.has_credentials() {
            self.confirm_scope().await?;
        }
        Ok(InterceptedService::new(self.anonymous_channel().await?, headers))
    }
}

/// The status of a call that was never sent, as a channel reports it when it fails to reconnect.
fn connect_status(mut failure: ConnectFailure) -> Status {
    if failure.cause == ConnectCause::Timeout {
        failure = ConnectFailure::new(ConnectCause::Timeout, "the connection timed out");
    }
    Status::from_error(Box::new(tonic::ConnectError(Box::new(failure))))
}

/// The id of the namespace that sent a response.
pub(crate) fn namespace_id_of(metadata: &MetadataMap) -> Option<u64> {
    metadata.get(NAMESPACE_ID)?.to_str().ok()?.parse().ok()
}

/// The channels to the candidates.
#[derive(Debug)]
pub(crate) struct MemberChannels {
    endpoints: Vec<Arc<NodeChannel>>,
    rotation: Mutex<Rotation>,
    scope: Scope,
    interceptor: RequestHeaders,
    pub(crate) check: Arc<ClusterCheck>,
}

#[derive(Debug)]
struct Rotation {
    candidates: Vec<Arc<NodeChannel>>,
    current: usize,
    /// The addresses that the directory last named.
    located_addresses: Vec<String>,
}

impl MemberChannels {
    pub(crate) fn new(scope: Scope, options: &Options, auth: Arc<AuthState>, check: Arc<ClusterCheck>) -> Result<Self, ClientError> {
        if options.endpoints.is_empty() {
            return Err(ClientError::Options("`endpoints` is empty: specify at least one member".into()));
        }
        let mut interceptor = RequestHeaders::new(options, auth, None)?;
        interceptor.renews_login = options.login.is_some();
        let endpoints: Vec<_> = options
            .endpoints
            .iter()
            .map(|endpoint| NodeChannel::new(endpoint, &scope, &interceptor, &check, options))
            .collect::<Result<_, _>>()?;
        let rotation = Mutex::new(Rotation { candidates: endpoints.clone(), current: 0, located_addresses: Vec::new() });
        Ok(Self { endpoints, rotation, scope, interceptor, check })
    }

    pub(crate) fn candidates(&self) -> Vec<Arc<NodeChannel>> {
        self.lock().candidates.clone()
    }

    pub(crate) fn current(&self) -> Arc<NodeChannel> {
        let rotation = self.lock();
        rotation.candidates[rotation.current].clone()
    }

    /// Switches to the next candidate, unless a concurrent request has already switched away from this one.
    pub(crate) fn fail_over(&self, node: &Arc<NodeChannel>) {
        node.confirmed_connection.store(UNCONFIRMED, Ordering::Relaxed);
        if let Some(open) = node.connection.if_open() {
            open.pipeline.retire_stream();
        }
        node.clear_overload();
        let mut rotation = self.lock();
        if Arc::ptr_eq(&rotation.candidates[rotation.current], node) {
            rotation.current = (rotation.current + 1) % rotation.candidates.len();
        }
    }

    /// A search among the candidates, from the current one; `None` if there is no other.
    pub(crate) fn search<'a>(&'a self, options: &'a Options) -> Option<Search<'a>> {
        let rotation = self.lock();
        let mut addresses: Vec<_> = rotation.candidates.iter().map(|node| node.address.clone()).collect();
        addresses.rotate_left(rotation.current);
        let has_choice = addresses.len() > 1 || !self.check.balancers().is_empty();
        has_choice.then(|| Search::among(addresses, &self.scope, options, &self.check))
    }

    /// Makes the node at an address the current one, and a candidate if it is none.
    pub(crate) fn switch_to(&self, address: &str, options: &Options) {
        let mut rotation = self.lock();
        let open_node = || NodeChannel::new(address, &self.scope, &self.interceptor, &self.check, options);
        if let Some(index) = rotation.candidates.iter().position(|node| node.address == address) {
            rotation.current = index;
            if rotation.candidates[index].connection.is_retired()
                && let Ok(node) = open_node()
            {
                rotation.candidates[index] = node;
            }
        } else if let Ok(node) = open_node() {
            rotation.current = rotation.candidates.len();
            rotation.candidates.push(node);
        }
    }

    /// Makes a namespace's voters the first candidates, and switches to one, unless they are the known ones.
    pub(crate) fn set_members(&self, members: &[pb::MemberLocation], options: &Options) {
        let mut addresses = self.usable_addresses(options, members.iter().filter(|member| member.is_voter));
        addresses.sort_unstable();
        let mut rotation = self.lock();
        if rotation.located_addresses == addresses {
            return;
        }
        let (mut candidates, other_endpoints): (Vec<_>, Vec<_>) =
            self.endpoints.iter().cloned().partition(|endpoint| addresses.contains(&endpoint.address));
        for address in addresses.iter().filter(|address| self.endpoints.iter().all(|endpoint| endpoint.address != **address)) {
            let known_node = rotation.candidates.iter().find(|node| node.address == *address).cloned();
            candidates.extend(known_node.or_else(|| NodeChannel::new(address, &self.scope, &self.interceptor, &self.check, options).ok()));
        }
        if concur_directory::keyspace_of_shard(&options.namespace).is_some() {
            self.spread_load(&mut candidates, members);
        }
        candidates.sort_by_cached_key(|node| self.check.failures.failed_at(&node.address));
        candidates.extend(other_endpoints);
        *rotation = Rotation { candidates, current: 0, located_addresses: addresses };
    }

    /// Puts a random voter first, or else one node would serve all shards of a keyspace. A voter among the endpoints sets the region.
    fn spread_load(&self, voters: &mut [Arc<NodeChannel>], members: &[pb::MemberLocation]) {
        let region_of = |node: &Arc<NodeChannel>| {
            Some(&members.iter().find(|member| is_same_address(&concur_tls::address(&member.client_url), &node.address))?.region)
        };
        let region = voters.first().filter(|first| self.endpoints.iter().any(|endpoint| Arc::ptr_eq(endpoint, first))).and_then(region_of);
        let nearby = (0..voters.len()).filter(|&index| region.is_none() || region_of(&voters[index]) == region);
        if let Some(index) = nearby.min_by_key(|_| crate::retry::random_nonzero()) {
            voters[..=index].rotate_right(1);
        }
    }

    /// The candidates, and channels to the other members. `known_node` keeps its connection.
    pub(crate) fn with_located(
        &self,
        members: &[pb::MemberLocation],
        known_node: Option<Arc<NodeChannel>>,
        options: &Options,
    ) -> Vec<Arc<NodeChannel>> {
        let mut nodes = self.candidates();
        for address in self.usable_addresses(options, members.iter().take(concur_base::REPLICAS_MAX)) {
            if nodes.iter().all(|node| node.address != address) {
                let known_node = known_node.clone().filter(|node| node.address == address);
                nodes.extend(known_node.or_else(|| NodeChannel::new(&address, &self.scope, &self.interceptor, &self.check, options).ok()));
            }
        }
        nodes
    }

    fn usable_addresses<'m>(&self, options: &Options, members: impl Iterator<Item = &'m pb::MemberLocation>) -> Vec<String> {
        members
            .filter(|member| options.may_dial(&member.client_url))
            .map(|member| self.check.address_of(&member.name, &member.client_url))
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, Rotation> {
        self.rotation.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates_after(endpoints: &[&str], member_urls: &[&str]) -> Vec<String> {
        let options = Options::new(endpoints.iter().copied());
        let location = |url: &&str| pb::MemberLocation { client_url: (*url).into(), is_voter: true, ..Default::default() };
        let channels = MemberChannels::new(Scope::Cluster, &options, Arc::default(), ClusterCheck::new(&options)).unwrap();
        channels.set_members(&member_urls.iter().map(location).collect::<Vec<_>>(), &options);
        channels.candidates().iter().map(|node| node.address.clone()).collect()
    }

    #[tokio::test]
    async fn members_come_first_and_endpoints_stay() {
        let candidates = candidates_after(&["127.0.0.1:1", "127.0.0.1:3"], &["http://127.0.0.1:2", "http://127.0.0.1:3", ""]);
        assert_eq!(candidates, ["127.0.0.1:3", "127.0.0.1:2", "127.0.0.1:1"]);
    }

    #[tokio::test]
    async fn endpoint_names_a_member_in_any_case() {
        let candidates = candidates_after(&["LOCALHOST:3"], &["http://localhost:2", "http://localhost:3"]);
        assert_eq!(candidates, ["LOCALHOST:3", "localhost:2"]);
    }

    #[tokio::test]
    async fn shards_use_all_voters_in_the_endpoints_region() {
        let options = Options { namespace: "players.5f3a09c1.007".into(), ..Options::new(["127.0.0.1:1"]) };
        let members = [(1, "a"), (2, "b"), (3, "a")].map(|(port, region)| pb::MemberLocation {
            client_url: format!("http://127.0.0.1:{port}"),
            region: region.into(),
            is_voter: true,
            ..Default::default()
        });
        let choose = |_| {
            let channels = MemberChannels::new(Scope::Cluster, &options, Arc::default(), ClusterCheck::new(&options)).unwrap();
            channels.set_members(&members, &options);
            channels.current().address.clone()
        };
        assert_eq!(Vec::from_iter(std::collections::BTreeSet::from_iter((0..64).map(choose))), ["127.0.0.1:1", "127.0.0.1:3"]);
    }

    #[tokio::test]
    async fn tls_client_ignores_members_without_tls() {
        let candidates = candidates_after(&["https://127.0.0.1:1"], &["http://127.0.0.1:2", "https://127.0.0.1:3"]);
        assert_eq!(candidates, ["https://127.0.0.1:3", "https://127.0.0.1:1"]);
    }
}
