//! `ClientFrontend` serves the native API, the etcd API and the admin endpoints on the same listeners, and routes requests by path.
//!
//! A protocol that is not HTTP needs no route here: it implements [`Frontend`] in its own crate, with its own listener.

use crate::options::NodeOptions;
use concur_core::Freshness;
use concur_etcd_api::frontend::EtcdFrontend;
use concur_etcd_api::{AdminService, Etcd, EtcdLimits};
use concur_http::{
    CallFuture, Dispatch, Http2Service, HttpRules, Listeners, RequestBody, RequestMemoryBudget, Responder, ResponseFuture, ServeLimits,
    client_limits,
};
use concur_kv_service::StoreHandle;
use concur_kv_service::auth::Authenticator;
use concur_native_api::{NativeContext, NativeService};
use concur_node::monitor::Monitor;
use concur_node::{AuthSetupError, Frontend, FrontendContext, NodeError, io};
use http::{Request, Response};
use hyper::body::Incoming;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::body::Body;
use tower_service::Service;

/// The HTTP and gRPC frontend of a node. It serves the etcd API if the node's primary group is a key-value store.
#[derive(Debug)]
pub struct ClientFrontend {
    /// The listeners that serve all APIs.
    pub client_listeners: Listeners,
    /// The listeners that serve only metrics and health.
    pub admin_listeners: Listeners,
    /// The default level of native reads, by namespace. Unlisted namespaces use `strong`.
    pub default_read_levels: BTreeMap<String, Freshness>,
    /// The namespaces that are not restricted to particular members or regions. `concur member add` adds a member to these.
    pub unrestricted_namespaces: BTreeSet<String>,
    authenticator: Arc<Authenticator>,
    rules: HttpRules,
    limits: ServeLimits,
    txn_ops_max: usize,
}

impl ClientFrontend {
    /// Creates a frontend that serves clients on these listeners.
    ///
    /// # Errors
    ///
    /// Fails if the authentication options are malformed, or name a key that cannot be read.
    pub fn new(options: &NodeOptions, client_listeners: Listeners) -> Result<Self, NodeError> {
        let authenticator =
            Authenticator::new(&options.auth).map_err(|error| AuthSetupError::from(Box::<dyn Error + Send + Sync>::from(error)))?;
        Ok(Self {
            client_listeners,
            admin_listeners: Listeners::default(),
            default_read_levels: BTreeMap::new(),
            unrestricted_namespaces: BTreeSet::new(),
            authenticator: Arc::new(authenticator),
            rules: options.http.clone(),
            limits: options.serve.clone(),
            txn_ops_max: options.txn_ops_max,
        })
    }

    /// The etcd API and its namespace, if the primary group is a store on this node.
    fn create_etcd_api(&self, FrontendContext { config, groups, identity, monitor, .. }: &FrontendContext<'_>) -> Option<(String, Etcd)> {
        let primary = groups.all().into_iter().find(|group| group.id == config.primary_group)?;
        let limits = EtcdLimits {
            request_bytes_max: config.request_bytes_max,
            request_timeout: config.request_timeout,
            lease_ttl_min_s: concur_kv::ttl_min_s(u64::try_from(config.election_timeout.as_millis()).unwrap_or(u64::MAX)),
            txn_ops_max: self.txn_ops_max,
            ..EtcdLimits::default()
        };
        let etcd = Etcd::new(&primary.name, primary.service::<StoreHandle>()?.clone(), *identity, limits, (*monitor).clone());
        Some((primary.name.clone(), etcd.with_authenticator(self.authenticator.clone())))
    }
}

impl Frontend for ClientFrontend {
    fn start(self: Box<Self>, context: FrontendContext<'_>) -> Result<(), NodeError> {
        let (primary_store, etcd) = self.create_etcd_api(&context).unzip();
        let FrontendContext { config, identity, name, groups, directory, monitor, tasks, close_signal, .. } = context;
        for (listeners, purpose) in [(&self.client_listeners, "clients"), (&self.admin_listeners, "metrics and health checks")] {
            if !listeners.is_empty() {
                tracing::info!(addresses = ?listeners.addresses(), "listening for {purpose}");
            }
        }
        let limits = client_limits(&self.limits, config.shutdown_timeout / 4);
        let admin_router = AdminRouter { etcd: etcd.clone().map(AdminService), monitor: monitor.clone() };
        self.admin_listeners
            .serve(tasks, admin_router, limits.clone(), &Arc::default(), close_signal.clone())
            .map_err(io("cannot listen"))?;
        if self.client_listeners.is_empty() {
            return Ok(());
        }

        let native_context = NativeContext {
            identity,
            primary_store,
            primary_group: config.primary_group,
            directory: directory.clone(),
            name: name.to_owned(),
            region: config.region().to_owned(),
            request_timeout: config.request_timeout,
            request_bytes_max: config.request_bytes_max,
            groups: groups.clone(),
            default_read_levels: self.default_read_levels,
            unrestricted_namespaces: self.unrestricted_namespaces,
            voter_names: config.voter_names(),
        };
        let traffic = etcd.as_ref().map(|etcd| etcd.metrics().traffic.clone()).unwrap_or_default();
        let request_budget = RequestMemoryBudget::new(&self.limits);
        let router = ClientRouter {
            native: NativeService::new(native_context, self.authenticator, request_budget.clone()),
            etcd: etcd.map(|etcd| EtcdFrontend::new(etcd).with_rules(self.rules.clone()).with_request_budget(request_budget)),
            monitor: monitor.clone(),
            rules: Arc::new(self.rules),
        };
        let dispatch = Dispatch::for_clients(router.clone(), self.limits.threads).map_err(io("cannot start the client threads"))?;
        self.client_listeners.with_dispatch(dispatch).serve(tasks, router, limits, &traffic, close_signal).map_err(io("cannot listen"))
    }
}

/// The service of a client listener.
#[derive(Debug, Clone)]
struct ClientRouter {
    native: NativeService,
    /// Also serves the admin endpoints, in etcd's form. Without it, `monitor` serves them.
    etcd: Option<EtcdFrontend>,
    monitor: Monitor,
    rules: Arc<HttpRules>,
}

impl ClientRouter {
    fn route(&self, request: Request<Body>) -> ResponseFuture {
        if NativeService::accepts(&request) {
            return self.native.handle_request(request);
        }
        if let Some(etcd) = &self.etcd {
            return etcd.route(request);
        }
        if request.headers().get("content-type").is_some_and(|value| value.as_bytes().starts_with(b"application/grpc")) {
            let status = tonic::Status::unimplemented("this node does not host the etcd API's namespace; connect to a member that does");
            return Box::pin(std::future::ready(Ok(status.into_http())));
        }
        match self.rules.early_response(&request) {
            Some(response) => Box::pin(std::future::ready(Ok(response))),
            None => self.monitor.handle_request(request),
        }
    }
}

impl Http2Service for ClientRouter {
    fn start_call(&self, request: Request<RequestBody>, responder: Responder) -> Option<CallFuture<'_>> {
        match &self.etcd {
            Some(etcd) if !NativeService::accepts(&request) => etcd.start_call(request, responder),
            _ => {
                responder.spawn(self.route(request.map(Body::new)));
                None
            }
        }
    }
}

impl Service<Request<Incoming>> for ClientRouter {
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

/// The service of a listener that serves only metrics and health.
#[derive(Debug, Clone)]
struct AdminRouter {
    etcd: Option<AdminService>,
    monitor: Monitor,
}

impl Service<Request<Incoming>> for AdminRouter {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> ResponseFuture {
        match &mut self.etcd {
            Some(etcd) => etcd.call(request),
            None => self.monitor.handle_request(request),
        }
    }
}
