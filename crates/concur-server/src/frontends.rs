//! Assembles a node's frontends and assigns them to its listeners.
//!
//! To add a frontend, create a module beside `etcd` and `native`, and add a route in [`ClientServices`], which dispatches requests by path.

pub(crate) mod listeners;

pub use listeners::Listeners;

use crate::auth::Authenticator;
use crate::etcd::admin_http::AdminService;
use crate::etcd::frontend::EtcdFrontend;
use crate::etcd::{Etcd, EtcdLimits};
use crate::handle::Handle;
use crate::handle::store::StoreHandle;
use crate::identity::Identity;
use crate::metrics::{Labels, Metrics, PeerMetrics};
use crate::native::{Namespace, NativeContext, NativeFrontend, stream_range};
use crate::node::error::io;
use crate::node::{GroupOptions, NodeError, NodeOptions, SyncObserver, SyncTarget};
use crate::serve::{CallFuture, Dispatch, Http2Service, RequestBody, RequestMemoryBudget, Responder, ResponseFuture, text_response};
use crate::watch::WatchStats;
use concur_core::{Freshness, StateMachine};
use concur_proto::concur::v1::concur_server::ConcurServer;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tower_service::Service;

const NATIVE_PATH_PREFIX: &str = "/concur.v1.Concur/";

/// The frontends of one node.
#[derive(Debug, Default)]
pub(crate) struct Frontends {
    pub(crate) client_listeners: Option<Listeners>,
    /// Listeners that serve only metrics and health.
    pub(crate) admin_listeners: Listeners,
    /// The default level of native reads, by namespace.
    pub(crate) default_read_levels: BTreeMap<String, Freshness>,
    /// The namespaces that any member may host.
    pub(crate) unrestricted: BTreeSet<String>,
    etcd: Option<Etcd>,
    etcd_namespace: Option<String>,
    /// Authenticates callers.
    authenticator: Arc<Authenticator>,
    /// Metrics of the peer streams, for `/metrics`.
    pub(crate) peer_metrics: PeerMetrics,
}

/// The parts of a node that its frontends need.
pub(crate) struct FrontendContext<'n, M> {
    pub(crate) options: &'n NodeOptions,
    pub(crate) identity: Identity,
    /// The member's name.
    pub(crate) name: String,
    pub(crate) handles: BTreeMap<String, Handle<M>>,
    pub(crate) stores: BTreeMap<String, StoreHandle>,
}

impl Frontends {
    /// Creates the frontends of a node whose groups are key-value stores.
    pub(crate) fn for_stores(options: &NodeOptions) -> Result<Self, NodeError> {
        Ok(Self { authenticator: Arc::new(Authenticator::new(&options.auth)?), ..Self::default() })
    }

    /// Adds a store to serve. Returns the callback that records its sync latencies.
    pub(crate) fn add_store(
        &mut self,
        options: &NodeOptions,
        group: &GroupOptions,
        identity: Identity,
        store: &StoreHandle,
        watches: Arc<WatchStats>,
    ) -> SyncObserver {
        let labels =
            Labels { namespace: group.name.clone(), strategy: group.strategy.traits.name.into(), region: options.region().to_owned() };
        let mut metrics = Metrics::new(identity, labels);
        metrics.watches = watches;
        let metrics = Arc::new(metrics);
        if group.id == options.etcd_group {
            self.peer_metrics = metrics.peers.clone();
            self.etcd_namespace = Some(group.name.clone());
            let etcd = Etcd::new(store.clone(), identity, etcd_limits(options), metrics.clone());
            self.etcd = Some(etcd.with_authenticator(self.authenticator.clone()));
        }
        Box::new(move |kind, duration| match kind {
            SyncTarget::Log => metrics.observe_wal_sync(duration),
            SyncTarget::Engine => metrics.observe_engine_sync(duration),
        })
    }

    /// Logs the addresses that the node listens on.
    pub(crate) fn log_addresses(&self) {
        if let Some(clients) = &self.client_listeners {
            tracing::info!(addresses = ?clients.addresses(), "listening for clients");
        }
        if !self.admin_listeners.addresses().is_empty() {
            tracing::info!(addresses = ?self.admin_listeners.addresses(), "listening for metrics and health checks");
        }
    }

    /// Starts serving the listeners.
    pub(crate) fn serve<M: StateMachine>(
        mut self,
        context: FrontendContext<'_, M>,
        tasks: &mut JoinSet<()>,
        closed: watch::Receiver<bool>,
    ) -> Result<(), NodeError> {
        let FrontendContext { options, identity, name, handles, stores } = context;
        if let Some(etcd) = &mut self.etcd {
            let others = stores.iter().filter(|(name, _)| Some(*name) != self.etcd_namespace.as_ref());
            etcd.other_stores = others.map(|(_, store)| store.clone()).collect();
        }
        if let Some(etcd) = self.etcd.clone() {
            self.admin_listeners.serve(tasks, AdminService(etcd), listeners::client_limits(options), &Arc::default(), closed.clone())?;
        }
        let Some(clients) = self.client_listeners else { return Ok(()) };
        let config = NativeContext {
            identity,
            etcd_namespace: self.etcd_namespace,
            name,
            region: options.region().to_owned(),
            request_time_max: options.request_time_max,
            request_bytes_max: options.request_bytes_max,
            default_read_levels: self.default_read_levels,
            unrestricted: self.unrestricted,
            remote_namespaces: options.remote_groups(|name| handles.contains_key(name)),
            namespaces: handles.into_iter().map(|(name, handle)| (name, Arc::new(handle) as Arc<dyn Namespace>)).collect(),
            stores,
        };
        let traffic = self.etcd.as_ref().map(|etcd| etcd.metrics.traffic.clone()).unwrap_or_default();
        let native = NativeFrontend::new(config, self.authenticator);
        let services = ClientServices::new(self.etcd, options, native);
        let dispatch = Dispatch::for_clients(services.clone(), options.serve.threads).map_err(io("cannot start the client threads"))?;
        clients.with_dispatch(dispatch).serve(tasks, services, listeners::client_limits(options), &traffic, closed)
    }
}

fn etcd_limits(options: &NodeOptions) -> EtcdLimits {
    let election_ms = u64::try_from(options.election.as_millis()).unwrap_or(u64::MAX);
    EtcdLimits {
        request_bytes_max: options.request_bytes_max,
        request_time_max: options.request_time_max,
        lease_ttl_s_min: concur_kv::ttl_min_s(election_ms),
        txn_ops_max: options.txn_ops_max,
        ..EtcdLimits::default()
    }
}

/// The services of a client listener: the native API, and etcd's API with the admin endpoints if there is a store.
#[derive(Debug, Clone)]
struct ClientServices {
    etcd: Option<EtcdFrontend>,
    native: ConcurServer<NativeFrontend>,
    /// Shared by both APIs.
    request_budget: RequestMemoryBudget,
}

impl ClientServices {
    fn new(etcd: Option<Etcd>, options: &NodeOptions, native: NativeFrontend) -> Self {
        let native = ConcurServer::new(native).max_decoding_message_size(options.request_bytes_max + (512 << 10)).accept_compressed(Gzip);
        let request_budget = RequestMemoryBudget::new(&options.serve);
        let frontend = |etcd| EtcdFrontend::new(etcd).with_rules(options.http.clone()).with_request_budget(request_budget.clone());
        Self { etcd: etcd.map(frontend), native, request_budget }
    }

    fn route(&self, request: Request<Body>) -> ResponseFuture {
        if let Some(call) = request.uri().path().strip_prefix(NATIVE_PATH_PREFIX) {
            // A watch stream sends requests indefinitely, so it is exempt from the budget.
            let (is_streaming, intake) = (call == "Watch", &self.request_budget);
            let response_future =
                self.native.clone().call(request.map(|body| if is_streaming { body } else { Body::new(intake.wrap_body(body)) }));
            return Box::pin(async move { response_future.await.map(stream_range) });
        }
        match &self.etcd {
            Some(frontend) => frontend.route(request),
            None if request.uri().path() == "/livez" => {
                Box::pin(std::future::ready(Ok(text_response(StatusCode::OK, "text/plain", "ok\n"))))
            }
            None => {
                Box::pin(std::future::ready(Ok(text_response(StatusCode::NOT_FOUND, "text/plain", "only the native API is served here\n"))))
            }
        }
    }
}

impl Http2Service for ClientServices {
    fn start_call(&self, request: Request<RequestBody>, responder: Responder) -> Option<CallFuture<'_>> {
        match &self.etcd {
            Some(frontend) if !request.uri().path().starts_with(NATIVE_PATH_PREFIX) => frontend.start_call(request, responder),
            _ => {
                responder.spawn(self.route(request.map(Body::new)));
                None
            }
        }
    }
}

impl Service<Request<Incoming>> for ClientServices {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> ResponseFuture {
        self.route(request.map(Body::new))
    }
}
