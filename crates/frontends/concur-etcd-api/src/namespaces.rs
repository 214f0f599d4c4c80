//! `EtcdNamespaces` routes a request to the etcd API of the namespace that it addresses.
//!
//! On a client listener, the metadata or header `concur-namespace` selects the namespace, and the default is the primary one. A namespace's
//! own port serves only that namespace ([`PortFrontend`]). Each namespace gets its frontend at its first request, and loses it with its group.

use crate::batch::{BATCH_PATH, BatchService};
use crate::frontend::{EtcdFrontend, handle_reflection, is_reflection_path};
use crate::health::HealthService;
use crate::metrics::Metrics;
use crate::private_metrics::with_caller_monitor;
use crate::{Etcd, EtcdLimits, Hosting, SNAPSHOTS_MAX, admin_http, gateway, refuse_unknown_header, unary};
use bytes::Bytes;
use concur_access::{AccessControl, NamespaceCache};
use concur_base::ErrorCause;
use concur_http::overload::{OverloadCause, TOO_MANY_REQUESTS, overload_status};
use concur_http::scheduling::is_overdue;
use concur_http::{
    CallFuture, Http2Service, HttpRules, RequestBody, RequestMemoryBudget, Responder, ResponseFuture, TrafficCounters, is_grpc,
};
use concur_kv_grpc::{not_applied, not_hosted_status, primary_redirection};
use concur_kv_service::StoreHandle;
use concur_node::monitor::Monitor;
use concur_node::{GroupEntry, Identity};
use concur_proto::cause::CauseMetadata;
use concur_proto::concur::batch::v1::batches_server::BatchesServer;
use concur_proto::grpc::health::v1::health_server::HealthServer;
use http::{HeaderMap, HeaderValue, Request, Response};
use hyper::body::Incoming;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, PoisonError, RwLock};
use std::task::{Context, Poll};
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tower_service::Service;

/// The metadata or header that selects a namespace.
pub const NAMESPACE_HEADER: &str = concur_proto::metadata::NAMESPACE;
/// The form in which clients of the JSON gateway send metadata.
const GATEWAY_NAMESPACE_HEADER: &str = "grpc-metadata-concur-namespace";
/// The largest JSON request to the administration service.
const ADMIN_JSON_BYTES_MAX: usize = 64 << 10;

/// The etcd API of all namespaces on a node.
#[derive(Debug)]
pub struct EtcdNamespaces {
    access: Arc<AccessControl>,
    identity: Identity,
    limits: EtcdLimits,
    monitor: Monitor,
    rules: HttpRules,
    request_budget: RequestMemoryBudget,
    traffic: Arc<TrafficCounters>,
    snapshot_permits: Arc<Semaphore>,
    primary: NamespaceCache<Option<Arc<EtcdFrontend>>>,
    by_name: RwLock<BTreeMap<String, Arc<EtcdFrontend>>>,
}

impl EtcdNamespaces {
    /// Creates the API. Other services of the listeners may share `request_budget`.
    pub fn new(
        access: Arc<AccessControl>,
        identity: Identity,
        limits: EtcdLimits,
        monitor: Monitor,
        rules: HttpRules,
        request_budget: RequestMemoryBudget,
    ) -> Self {
        let primary = NamespaceCache::new(&access.namespaces.groups, &access.namespaces.directory);
        let (traffic, by_name, snapshot_permits) = (Arc::default(), RwLock::default(), Arc::new(Semaphore::new(SNAPSHOTS_MAX)));
        Self { access, identity, limits, monitor, rules, request_budget, traffic, snapshot_permits, primary, by_name }
    }

    /// The byte counters of all client listeners.
    pub fn traffic(&self) -> &Arc<TrafficCounters> {
        &self.traffic
    }

    /// Handles any request to a client listener.
    pub fn route(self: &Arc<Self>, request: Request<Body>) -> ResponseFuture {
        if !is_batch(&request) {
            return self.route_to_namespace(request);
        }
        if is_grpc(&request) {
            return self.serve_batch(request.map(|body| Body::new(self.request_budget.wrap_body(body))));
        }

        let namespaces = self.clone();
        let bytes_max = self.limits.message_bytes_max() * 2;
        gateway::with_rules(&self.rules, request, |request| {
            gateway::handle_request(request, self.request_budget.clone(), bytes_max, move |call| namespaces.serve_batch(call))
        })
    }

    fn serve_batch(self: &Arc<Self>, request: Request<Body>) -> ResponseFuture {
        let namespaces = self.clone();
        let service = BatchService { limits: self.limits.clone(), route: Box::new(move |call| namespaces.route_to_namespace(call)) };
        let mut server = BatchesServer::new(service).max_decoding_message_size(self.limits.message_bytes_max()).accept_compressed(Gzip);
        server.call(request)
    }

    fn route_to_namespace(&self, request: Request<Body>) -> ResponseFuture {
        match self.select(request.headers()) {
            Ok(frontend) => frontend.route(request),
            Err(_) if is_node_health_check(&request) => {
                let mut server = HealthServer::new(HealthService::Node(self.monitor.clone())).max_decoding_message_size(1024);
                server.call(request)
            }
            Err(_) if is_grpc(&request) && is_reflection_path(request.uri().path()) => {
                handle_reflection(request.map(|body| Body::new(self.request_budget.wrap_body(body))))
            }
            Err(refusal) if is_grpc(&request) => self.refuse(refusal, Status::into_http),
            Err(refusal) => gateway::with_rules(&self.rules, request, |request| match gateway::is_gateway_path(request.uri().path()) {
                true => self.refuse(refusal, |status| gateway::error_response(&status)),
                false => self.respond_without_store(self.monitor.clone(), request, refusal),
            }),
        }
    }

    /// Handles a JSON request to the administration service, which needs no namespace. `call` serves its gRPC form.
    pub fn serve_admin_api(
        &self,
        request: Request<Body>,
        call: impl FnOnce(Request<Body>) -> ResponseFuture + Send + 'static,
    ) -> ResponseFuture {
        gateway::with_rules(&self.rules, request, |request| {
            gateway::handle_request(request, self.request_budget.clone(), ADMIN_JSON_BYTES_MAX, call)
        })
    }

    /// Handles a request to a typed machine's JSON route. `call` gets its body, and its headers as gRPC metadata.
    pub fn serve_machine<F>(
        &self,
        request: Request<Body>,
        bytes_max: usize,
        call: impl FnOnce(Request<Bytes>) -> F + Send + 'static,
    ) -> ResponseFuture
    where
        F: Future<Output = Result<Response<Bytes>, Status>> + Send + 'static,
    {
        gateway::with_rules(&self.rules, request, |request| {
            gateway::handle_machine_request(request, self.request_budget.clone(), bytes_max, call)
        })
    }

    /// Like [`route`](Self::route), with the fast path for frequent calls.
    pub fn start_call(self: &Arc<Self>, request: Request<RequestBody>, responder: Responder) -> Option<CallFuture<'static>> {
        if is_batch(&request) {
            if is_grpc(&request) && is_overdue(self.limits.timeout(request.headers())) {
                responder.send_error(not_applied(overload_status(OverloadCause::Backlog, TOO_MANY_REQUESTS)));
            } else {
                responder.spawn(self.route(request.map(Body::new)));
            }
            return None;
        }
        match self.select(request.headers()) {
            Ok(frontend) => unary::start_call(frontend, request, responder),
            Err(_) => {
                responder.spawn(self.route(request.map(Body::new)));
                None
            }
        }
    }

    /// Handles a request to a listener that serves only the admin endpoints. In an open cluster, it is never redacted.
    pub fn handle_admin_request<B>(&self, request: Request<B>) -> ResponseFuture {
        if let Some(refusal) = gateway::refuse_unlisted_page(&self.rules, &request) {
            return respond(refusal);
        }

        let monitor = self.monitor.with_redaction(false);
        match self.select(request.headers()) {
            Ok(frontend) => admin_http::handle_request(Etcd { monitor, ..frontend.etcd().clone() }, request),
            Err(refusal) => self.respond_without_store(monitor, request, refusal),
        }
    }

    /// The service of a namespace's own port, if the namespace is a store.
    pub fn port_frontend(&self, group: &Arc<GroupEntry>, port: u16) -> Option<PortFrontend> {
        let etcd = Etcd { advertised_port: Some(port), ..self.frontend_of(group)?.etcd().clone() };
        Some(PortFrontend(self.create_frontend(etcd)))
    }

    /// Drops the frontends of groups that have stopped.
    pub fn release_stopped_groups(&self) {
        let mut by_name = self.by_name.write().unwrap_or_else(PoisonError::into_inner);
        by_name.retain(|name, frontend| self.access.namespaces.groups.get(name).is_some_and(|group| serves(frontend, &group)));
    }

    /// Without a primary store, the node's monitor serves the admin endpoints.
    fn respond_without_store<B>(&self, monitor: Monitor, request: Request<B>, refusal: Refusal) -> ResponseFuture {
        if requested_namespaces(request.headers()).next().is_some() {
            return self.refuse(refusal, |status| gateway::error_response(&status));
        }
        with_caller_monitor(monitor, Some(self.access.clone()), request, |monitor, request| monitor.handle_request(request))
    }

    fn refuse(&self, refusal: Refusal, encode: fn(Status) -> Response<Body>) -> ResponseFuture {
        let access = self.access.clone();
        Box::pin(async move {
            let status = match refusal {
                Refusal::Status(status) => status,
                Refusal::NotHosted(name) => match not_hosted_status(&access.namespaces, &name, "concur: ").await {
                    redirection if redirection.code() == tonic::Code::FailedPrecondition => as_unavailable(&redirection),
                    status => status,
                },
            };
            Ok(encode(not_applied(status)))
        })
    }

    fn select(&self, headers: &HeaderMap) -> Result<Arc<EtcdFrontend>, Refusal> {
        let namespaces = &self.access.namespaces;
        let mut names = requested_namespaces(headers);
        let Some(name) = names.next() else {
            return self.primary.get(|| self.frontend_of(&namespaces.primary()?)).ok_or_else(|| Refusal::Status(self.no_primary_status()));
        };
        if names.any(|other| other != name) {
            let message = format!("concur: the request names different namespaces; send {NAMESPACE_HEADER} once");
            return Err(Refusal::Status(Status::invalid_argument(message)));
        }
        let name = String::from_utf8_lossy(name.as_bytes());
        let Some(group) = namespaces.groups.get(&name) else { return Err(Refusal::NotHosted(name.into_owned())) };
        self.frontend_of(&group).ok_or_else(|| {
            Refusal::Status(Status::unimplemented(format!(
                "concur: namespace `{name}` is not a key-value store, so the etcd API cannot serve it; reach a tree with a ZooKeeper client"
            )))
        })
    }

    fn no_primary_status(&self) -> Status {
        let namespaces = &self.access.namespaces;
        let status = match namespaces.primary() {
            Some(_) => Status::unimplemented("this node does not host the etcd API's namespace: its primary namespace is not a store"),
            None => as_unavailable(&primary_redirection(
                namespaces,
                format!("this node does not host the etcd API's namespace; use one of {}", namespaces.primary_members()),
            )),
        };
        ErrorCause::PrimaryNotHosted.attach(status)
    }

    fn frontend_of(&self, group: &Arc<GroupEntry>) -> Option<Arc<EtcdFrontend>> {
        let find = |by_name: &BTreeMap<String, Arc<EtcdFrontend>>| by_name.get(&group.name).cloned().filter(|found| serves(found, group));
        if let Some(frontend) = find(&self.by_name.read().unwrap_or_else(PoisonError::into_inner)) {
            return Some(frontend);
        }
        let store: &StoreHandle = group.service()?;
        let identity = store.serving_state().identity().unwrap_or(self.identity);
        let mut by_name = self.by_name.write().unwrap_or_else(PoisonError::into_inner);
        let frontend = find(&by_name).unwrap_or_else(|| {
            Arc::new(self.create_frontend(Etcd {
                wait_budget: Default::default(),
                store: store.clone(),
                namespace: group.name.as_str().into(),
                monitor: self.monitor.clone(),
                identity,
                limits: self.limits.clone(),
                metrics: Arc::new(Metrics::new(identity, self.traffic.clone())),
                request_log: group.request_log().clone(),
                snapshot_permits: self.snapshot_permits.clone(),
                authenticator: self.access.authenticator.stores.clone(),
                hosting: Some(Hosting { group: group.clone(), access: self.access.clone() }),
                advertised_port: None,
            }))
        });
        by_name.insert(group.name.clone(), frontend.clone());
        Some(frontend)
    }

    fn create_frontend(&self, etcd: Etcd) -> EtcdFrontend {
        EtcdFrontend::new(etcd).with_rules(self.rules.clone()).with_request_budget(self.request_budget.clone())
    }
}

/// Why no frontend on this node serves a request.
enum Refusal {
    Status(Status),
    /// This namespace does not run here. Whether it exists at all may take a quorum to tell.
    NotHosted(String),
}

/// The service of a namespace's own port. It refuses a request that names another namespace.
#[derive(Debug, Clone)]
pub struct PortFrontend(EtcdFrontend);

impl PortFrontend {
    fn refusal<B>(&self, request: &Request<B>) -> Option<ResponseFuture> {
        if let Some(refusal) = refuse_unknown_header(request) {
            return Some(respond(refusal));
        }

        let namespace = &self.0.etcd().namespace;
        requested_namespaces(request.headers()).find(|name| name.as_bytes() != namespace.as_bytes())?;
        // The sender has not logged in, so it does not learn the name.
        let status =
            not_applied(Status::invalid_argument(format!("concur: this port serves only another namespace; omit {NAMESPACE_HEADER}")));
        Some(respond(if is_grpc(request) { status.into_http() } else { gateway::error_response(&status) }))
    }
}

impl Http2Service for PortFrontend {
    fn start_call(&self, request: Request<RequestBody>, responder: Responder) -> Option<CallFuture<'_>> {
        let Some(refusal) = self.refusal(&request) else { return self.0.start_call(request, responder) };
        responder.spawn(refusal);
        None
    }
}

impl Service<Request<Incoming>> for PortFrontend {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> ResponseFuture {
        self.refusal(&request).unwrap_or_else(|| self.0.route(request.map(Body::new)))
    }
}

fn is_batch<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    if path == BATCH_PATH { is_grpc(request) } else { matches!(path, "/v3/concur/batch" | "/v3beta/concur/batch") && !is_grpc(request) }
}

fn is_node_health_check<B>(request: &Request<B>) -> bool {
    is_grpc(request)
        && request.uri().path().starts_with("/grpc.health.v1.Health/")
        && requested_namespaces(request.headers()).next().is_none()
}

/// A redirection with the code after which etcd's clients retry reads at their other endpoints.
fn as_unavailable(redirection: &Status) -> Status {
    Status::with_metadata(tonic::Code::Unavailable, redirection.message(), redirection.metadata().clone())
}

/// The namespaces that a request names. An empty name counts as none.
fn requested_namespaces(headers: &HeaderMap) -> impl Iterator<Item = &HeaderValue> {
    let headers = headers.iter().filter(|(name, _)| matches!(name.as_str(), NAMESPACE_HEADER | GATEWAY_NAMESPACE_HEADER));
    headers.map(|(_, value)| value).filter(|value| !value.is_empty())
}

/// Whether a frontend belongs to this run of a group.
fn serves(frontend: &EtcdFrontend, group: &Arc<GroupEntry>) -> bool {
    frontend.etcd().hosting.as_ref().is_some_and(|hosting| Arc::ptr_eq(&hosting.group, group))
}

fn respond(response: Response<Body>) -> ResponseFuture {
    Box::pin(std::future::ready(Ok(response)))
}
