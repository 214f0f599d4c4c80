//! The frontend for etcd's v3 API.
//!
//! This crate is internal: only the items that public crates such as `concur` re-export are stable.
//!
//! One [`Etcd`] value implements every service, with one module per service. A request is converted to a store command or query (`convert`)
//! and sent through the [`StoreHandle`]. The result is converted to the response, whose header has the reply's revision and the leader's
//! term. Errors have the codes and texts that etcd's clients compare ([`errors`]).
//!
//! Reads are linearizable unless the request is marked serializable. A transaction without writes is served as a read.
//!
//! Every handler starts with `Etcd::authorize_request`, which identifies the user and checks the call's requirement (`access`). The store
//! cannot be reached without the `RequestContext` that it returns. The store checks key permissions when it applies the command or serves
//! the read.
//!
//! [`EtcdNamespaces`] has one such value for each namespace of a node. `per_key` lists what a namespace that is ordered per key refuses.
//!
//! A downgrade is validated as in etcd and then rejected, because there is no older version to downgrade to.

mod access;
mod admin_http;
mod answer_budget;
mod auth;
mod batch;
mod call_meter;
mod cluster;
mod convert;
mod election;
pub mod errors;
pub mod frontend;
mod gateway;
mod health;
mod history;
mod kv;
mod large_range;
mod lease;
mod lock;
mod lock_service;
mod maintenance;
mod message_reader;
pub mod metrics;
mod namespaces;
mod outcome;
mod page_limit;
mod per_key;
mod private_metrics;
mod read_levels;
mod request_context;
mod request_headers;
mod snapshot;
mod split_txn;
mod transactions;
mod unary;
mod wait_budget;
mod wait_queue;
mod waiting_client;
mod watch;

use concur_access::AccessControl;
use concur_kv_grpc::{CommandTrace, RangeReader, paced};
use concur_kv_service::ETCD_VERSION;
use concur_kv_service::{alarm_name, full_read_footprint};
use concur_node::monitor::Monitor;
use concur_node::requests::RequestLog;
use concur_node::{GroupEntry, Identity};
use concur_proto::cause::CauseMetadata;
pub(crate) use convert::key_value;
pub(crate) use errors::{kv_error_status, oversized_status, rejection_status};
pub use gateway::{GATEWAY_PATHS, is_admin_api_path, is_machine_path};
pub(crate) use large_range::LargeRange;
pub use namespaces::{EtcdNamespaces, NAMESPACE_HEADER, PortFrontend};
pub use request_headers::refuse_unknown_header;
pub use split_txn::SPLIT_TXN_OPS_MAX;
pub(crate) use watch::{serve_watch, wants_revision_info};

use crate::metrics::Metrics;
use answer_budget::{ANSWER_BUDGET, Reservation};
use bytes::Bytes;
use concur_base::{ErrorCause, Footprint, GroupId, Wire};
use concur_http::overload::{OverloadCause, TOO_MANY_REQUESTS, overload_status};
use concur_http::scheduling::connection_id;
use concur_kv::keyspace::{ForeignKey, ShardAssignment};
use concur_kv::{Answer, Command, Oversized, Query, RESPONSE_BYTES_MAX, Reply, Revision};
use concur_kv_service::StoreHandle;
use concur_kv_service::auth::{Authenticator, TokenScope};
use concur_node::handle::{ClientId, Level};
use concur_proto::etcdserverpb::ResponseHeader;
use http::{HeaderMap, HeaderValue};
use request_context::RequestContext;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::metadata::MetadataMap;

/// Limits on requests to etcd's API.
#[derive(Debug, Clone)]
pub struct EtcdLimits {
    /// The largest command. The default is 1.5 MiB, as in etcd.
    pub request_bytes_max: usize,
    /// How much a gRPC message may exceed `request_bytes_max`.
    pub request_overhead_bytes: usize,
    /// The request timeout, unless the client's deadline is shorter.
    pub request_timeout: Duration,
    /// The maximum number of operations in each list of a transaction.
    pub txn_ops_max: usize,
    /// The minimum lease TTL: one and a half election timeouts, rounded up.
    pub lease_ttl_min_s: i64,
    /// The target size of a chunk of a streamed range.
    pub range_chunk_bytes: usize,
}

impl Default for EtcdLimits {
    fn default() -> Self {
        Self {
            request_bytes_max: 3 << 19,
            request_overhead_bytes: 512 << 10,
            request_timeout: Duration::from_secs(7),
            txn_ops_max: concur_kv::TXN_OPS_MAX,
            lease_ttl_min_s: 2,
            range_chunk_bytes: 512 << 10,
        }
    }
}

impl EtcdLimits {
    /// The largest message accepted from a client.
    fn message_bytes_max(&self) -> usize {
        self.request_bytes_max + self.request_overhead_bytes
    }

    /// The timeout of a request with these headers.
    fn timeout(&self, headers: &HeaderMap) -> Duration {
        let client_timeout = find_header(headers, "grpc-timeout").and_then(|value| concur_kv_grpc::parse_timeout(value.as_bytes()));
        client_timeout.unwrap_or(Duration::MAX).min(self.request_timeout)
    }
}

/// etcd's API over one namespace.
#[derive(Debug, Clone)]
pub struct Etcd {
    pub(crate) store: StoreHandle,
    /// The store's namespace.
    pub(crate) namespace: Arc<str>,
    /// The metrics and health of the node and its other namespaces.
    pub(crate) monitor: Monitor,
    /// The ids at startup; see [`Etcd::identity`].
    identity: Identity,
    pub(crate) limits: EtcdLimits,
    pub(crate) metrics: Arc<Metrics>,
    request_log: Arc<RequestLog>,
    /// Limits concurrent snapshot streams.
    snapshot_permits: Arc<Semaphore>,
    pub(crate) wait_budget: wait_budget::WaitBudget,
    pub(crate) authenticator: Arc<Authenticator>,
    /// `None` for a store that no node hosts, which counts as a primary namespace.
    hosting: Option<Hosting>,
    /// The port that member lists show, if this value serves the namespace's own port.
    advertised_port: Option<u16>,
}

/// A namespace's group, and the rules of the node that hosts it.
#[derive(Debug, Clone)]
struct Hosting {
    group: Arc<GroupEntry>,
    access: Arc<AccessControl>,
}

/// The maximum number of concurrent snapshot streams. Each takes a thread, and keeps the engine from reusing its pages.
const SNAPSHOTS_MAX: usize = 2;

impl Etcd {
    /// Creates the API for a store.
    pub fn new(namespace: &str, store: StoreHandle, identity: Identity, limits: EtcdLimits, monitor: Monitor) -> Self {
        Self {
            store,
            namespace: namespace.into(),
            monitor,
            identity,
            limits,
            metrics: Arc::new(Metrics::new(identity, Arc::default())),
            snapshot_permits: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
            request_log: Arc::default(),
            wait_budget: Default::default(),
            authenticator: Arc::default(),
            hosting: None,
            advertised_port: None,
        }
    }

    /// Replaces the default authenticator.
    pub fn with_authenticator(self, authenticator: Arc<Authenticator>) -> Self {
        Self { authenticator, ..self }
    }

    /// The metrics of this API.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The ids of the cluster and of this member.
    pub(crate) fn identity(&self) -> Identity {
        self.store.serving_state().identity().unwrap_or(self.identity)
    }

    fn token_scope(&self) -> TokenScope {
        let unhosted_scope = TokenScope { group: GroupId(0), history: 0, is_primary: true };
        self.hosting.as_ref().map_or(unhosted_scope, |hosting| hosting.access.authenticator.token_scope(&hosting.group))
    }

    fn check_shard(&self, check: impl FnOnce(&ShardAssignment) -> Result<(), ForeignKey>) -> Result<(), Status> {
        self.hosting.as_ref().map_or(Ok(()), |hosting| concur_kv_grpc::check_shard(&hosting.access.namespaces, &hosting.group, check))
    }

    fn is_per_key(&self) -> bool {
        self.store.serving_state().is_per_key()
    }

    /// The largest message accepted from a client.
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.limits.message_bytes_max()
    }

    /// The queue in which this namespace's writes [keep their order](concur_http::scheduling::admit_in_order).
    fn write_queue_id(&self) -> u64 {
        self.hosting.as_ref().map_or(0, |hosting| hosting.group.id.0)
    }

    fn execute(&self, command: Command, context: &RequestContext) -> impl Future<Output = Result<Reply, Status>> + Send {
        self.execute_and_map(command, context, |reply, _| reply)
    }

    /// Executes a command, and passes its reply to `map`, with the epoch in which it was applied.
    fn execute_and_map<T>(
        &self,
        command: Command,
        context: &RequestContext,
        map: impl FnOnce(Reply, concur_base::Epoch) -> T + Send,
    ) -> impl Future<Output = Result<T, Status>> + Send {
        // Encode eagerly, so that the future of every call stays small.
        let (bytes, is_auth_command) = (self.encode(&command, context), matches!(command, Command::Auth(_)));
        let mut trace = CommandTrace::start(|| Some(command.clone()));
        async move {
            let (bytes, started_at) = (bytes?, Instant::now());
            let (reply, confirmation, epoch) = match self.store.execute_with_epoch(ClientId(connection_id()), bytes, context.deadline).await
            {
                Ok(result) => result,
                Err(rejection) => return Err(Box::pin(paced(rejection_status(rejection), context.deadline)).await),
            };
            trace.finish(|| Reply::from_bytes(&reply).ok());
            concur_http::scheduling::record_success(&self.namespace, started_at, context.deadline);
            confirmation.into_iter().for_each(|confirmation| context.record_confirmation(confirmation));
            if is_auth_command {
                Box::pin(self.refresh_auth_cache(context)).await;
            }
            match Reply::from_bytes(&reply) {
                Ok(Reply::Refused(error)) => Err(kv_error_status(error)),
                Ok(reply) => Ok(map(reply, epoch)),
                Err(_) => Err(Oversized::from_reply(&reply)
                    .map(oversized_status)
                    .or_else(|| concur_kv::cross_txn::CrossError::from_reply(&reply).map(concur_kv_grpc::cross_error_status))
                    .unwrap_or_else(|| Status::internal("concur: cannot decode the store's reply"))),
            }
        }
    }

    fn encode(&self, command: &Command, context: &RequestContext) -> Result<Bytes, Status> {
        concur_kv::check(command, self.limits.txn_ops_max).map_err(kv_error_status)?;
        self.check_shard(|shard| shard.check_command(command))?;
        let bytes = command.to_bytes_as(&context.account);
        if bytes.len() > self.limits.request_bytes_max { Err(errors::REQUEST_TOO_LARGE.into()) } else { Ok(bytes) }
    }

    /// Publishes an auth change to all frontends before its client gets the response. The driver publishes only at the end of its loop
    /// iteration, and another thread may receive that client's next request before then.
    async fn refresh_auth_cache(&self, context: &RequestContext) {
        let state = self.store.serving_state().clone();
        // The change is already applied, even if the node rejects this read.
        let _ = self.read(Level::Eventual, full_read_footprint(), context, move |kv| state.auth().update_from(kv.auth())).await;
    }

    async fn query(&self, query: Query, level: Level, context: &RequestContext) -> Result<Answer, Status> {
        self.query_within(query, RESPONSE_BYTES_MAX, level, context).await?.map_err(oversized_status)
    }

    /// Runs a query. Its answer counts towards the budget as long as `context` or [its response](RequestContext::response) exists.
    async fn query_within(
        &self,
        query: Query,
        bytes_max: usize,
        level: Level,
        context: &RequestContext,
    ) -> Result<Result<Answer, Oversized>, Status> {
        let mut trace = CommandTrace::start(|| Some(Command::Read(query.clone())));
        self.check_shard(|shard| shard.check_query(&query))?;
        if level == Level::Strong && self.is_per_key() {
            return Box::pin(self.query_per_key(query, context)).await;
        }
        let query = Arc::new(query);
        let footprint = || match &*query {
            Query::Range(range) => range.footprint(),
            Query::Txn(txn) => txn.footprint(),
            Query::Revalidate { .. } | Query::History(_) => {
                concur_kv::footprint(&Command::Read((*query).clone()), concur_kv::Ordering::Total)
            }
            _ => full_read_footprint(),
        };

        let mut awaited_reservation: Option<Reservation> = None;
        loop {
            let (account, query) = (context.account.clone(), query.clone());
            let serve = move |kv: &concur_kv::Kv| {
                kv.check_query_not_moved(&account, &query)?;
                let reservation = awaited_reservation.unwrap_or_else(|| ANSWER_BUDGET.reserve_available(bytes_max));
                Ok(match kv.serve_query_with_limit(&account, &query, reservation.bytes()) {
                    Ok(answer) => reservation.covers(&answer).then(|| Ok((reservation.shrink_to(&answer), answer))),
                    Err(oversized) => (reservation.bytes() >= bytes_max).then_some(Err(oversized)),
                })
            };
            match self.read(level, footprint(), context, serve).await?.map_err(concur_kv_grpc::cross_error_status)? {
                Some(Ok((_, Answer::Refused(error)))) => return Err(kv_error_status(error)),
                Some(Ok((reservation, answer))) => {
                    context.hold(reservation);
                    trace.finish(|| Some(Reply::Read(answer.clone())));
                    return Ok(Ok(answer));
                }
                Some(Err(oversized)) => return Ok(Err(oversized)),
                // The answer needs more memory than was free.
                None => {}
            }

            let turn = Box::pin(tokio::time::timeout_at(context.deadline.into(), ANSWER_BUDGET.reserve(bytes_max))).await;
            awaited_reservation = Some(turn.map_err(|_| overload_status(OverloadCause::RangeMemory, TOO_MANY_REQUESTS))?);
        }
    }

    async fn read<T, F>(&self, level: Level, footprint: Footprint, context: &RequestContext, read_fn: F) -> Result<T, Status>
    where
        T: Send + 'static,
        F: FnOnce(&concur_kv::Kv) -> T + Send + 'static,
    {
        self.store.read(level, footprint, context.deadline, read_fn).await.map_err(rejection_status)
    }

    fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        let Identity { cluster, member } = self.identity();
        Some(ResponseHeader { cluster_id: cluster, member_id: member, revision: revision.0, raft_term: self.store.serving_state().term() })
    }

    /// The header of a response that does not involve the store.
    fn header_without_revision(&self) -> Option<ResponseHeader> {
        self.header(Revision(0))
    }

    /// Computes a request's deadline from its metadata. Rejects a request that requires a leader while none is known.
    fn deadline(&self, metadata: &MetadataMap) -> Result<Instant, Status> {
        check_client_version(metadata)?;
        if requires_leader(metadata) && self.store.serving_state().leader() == 0 {
            return Err(concur_kv_grpc::not_applied(ErrorCause::NoLeader.attach(errors::NO_LEADER.into())));
        }
        Ok(Instant::now() + self.timeout(metadata.as_ref()))
    }

    fn timeout(&self, headers: &HeaderMap) -> Duration {
        self.limits.timeout(headers)
    }
}

/// The first header with this name. Requests have so few headers that a linear search is faster than hashing the name.
fn find_header<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h HeaderValue> {
    headers.iter().find_map(|(key, value)| (key.as_str() == name).then_some(value))
}

/// Rejects a `client-api-version` that is not UTF-8.
fn check_client_version(metadata: &MetadataMap) -> Result<(), Status> {
    match find_header(metadata.as_ref(), "client-api-version") {
        Some(version) if std::str::from_utf8(version.as_bytes()).is_err() => Err(errors::INVALID_CLIENT_API_VERSION.into()),
        _ => Ok(()),
    }
}

/// Whether a request must fail while no leader is known. Such a stream is ended after a while without a leader.
pub(crate) fn requires_leader(metadata: &MetadataMap) -> bool {
    metadata.as_ref().iter().any(|(name, value)| name.as_str() == "hasleader" && value == "true")
}

/// The status for a reply of the wrong type, which means that the store and this frontend disagree.
fn unexpected_reply() -> Status {
    Status::internal("concur: the store returned an unexpected type of reply")
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_kv::KvError;

    #[test]
    fn store_errors_match_the_etcd_error_table() {
        for error in KvError::ALL {
            let status = kv_error_status(error);
            if status.message().starts_with("etcdserver: ") {
                assert!(
                    errors::ALL.iter().any(|etcd_error| etcd_error.code == status.code() && etcd_error.text == status.message()),
                    "{status:?} is not in the table"
                );
            }
        }
    }
}
