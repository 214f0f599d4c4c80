//! The front ends of a node: which there are, who serves what on which listener, and what each is given.
//!
//! A new front end is a folder beside `etcd` and `native`, and a line in [`ClientServices`], where requests are told apart by their path.

pub(crate) mod listen;

pub use listen::Listeners;

use crate::auth::Authority;
use crate::etcd::front::Front;
use crate::etcd::pages::Pages;
use crate::etcd::{Etcd, EtcdLimits};
use crate::handle::Handle;
use crate::handle::store::StoreHandle;
use crate::identity::Identity;
use crate::metrics::{Labels, Metrics, PeerMetrics};
use crate::native::{Namespace, Native, Served, stream_range};
use crate::node::error::io;
use crate::node::{GroupOptions, Measure, NodeError, NodeOptions, Synced};
use crate::serve::{Answering, Calling, Direct, Dispatch, Intake, Received, Responder, text};
use crate::watch::Counts;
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

/// What the paths of the native API begin with.
const NATIVE: &str = "/concur.v1.Concur/";

/// The front ends of one node.
#[derive(Debug, Default)]
pub(crate) struct Fronts {
    pub(crate) clients: Option<Listeners>,
    /// Listeners that serve only metrics and health.
    pub(crate) pages: Listeners,
    /// By namespace, the level of native reads that name none.
    pub(crate) reads: BTreeMap<String, Freshness>,
    /// The namespaces that any member may hold.
    pub(crate) unrestricted: BTreeSet<String>,
    etcd: Option<Etcd>,
    etcd_namespace: Option<String>,
    /// Authenticates callers.
    authority: Arc<Authority>,
    /// Metrics of the streams between members, for etcd's page.
    pub(crate) links: PeerMetrics,
}

/// The parts of a node that its front ends get.
pub(crate) struct Given<'n, M> {
    pub(crate) options: &'n NodeOptions,
    pub(crate) identity: Identity,
    /// The member's name.
    pub(crate) name: String,
    pub(crate) handles: BTreeMap<String, Handle<M>>,
    pub(crate) stores: BTreeMap<String, StoreHandle>,
}

impl Fronts {
    /// The front ends of a node whose groups are stores.
    pub(crate) fn of_stores(options: &NodeOptions) -> Result<Self, NodeError> {
        Ok(Self { authority: Arc::new(Authority::new(&options.auth)?), ..Self::default() })
    }

    /// Adds a store to serve. Returns the callback that measures syncs for it.
    pub(crate) fn add(
        &mut self,
        options: &NodeOptions,
        group: &GroupOptions,
        identity: Identity,
        store: &StoreHandle,
        watches: Arc<Counts>,
    ) -> Measure {
        let labels =
            Labels { namespace: group.name.clone(), strategy: group.strategy.traits.name.into(), region: options.region().to_owned() };
        let mut metrics = Metrics::new(identity, labels);
        metrics.watches = watches;
        let metrics = Arc::new(metrics);
        if group.id == options.etcd_group {
            self.links = metrics.peers.clone();
            self.etcd_namespace = Some(group.name.clone());
            let etcd = Etcd::new(store.clone(), identity, etcd_limits(options), metrics.clone());
            self.etcd = Some(etcd.guarded_by(self.authority.clone()));
        }
        Box::new(move |what, took| match what {
            Synced::Log => metrics.wal_synced(took),
            Synced::Engine => metrics.engine_synced(took),
        })
    }

    /// Logs where clients reach the node.
    pub(crate) fn log_addresses(&self) {
        if let Some(clients) = &self.clients {
            tracing::info!(addresses = ?clients.addresses(), "listening for clients");
        }
        if !self.pages.addresses().is_empty() {
            tracing::info!(addresses = ?self.pages.addresses(), "listening for metrics and health checks");
        }
    }

    /// Begins to listen.
    pub(crate) fn serve<M: StateMachine>(
        mut self,
        node: Given<'_, M>,
        listening: &mut JoinSet<()>,
        closed: watch::Receiver<bool>,
    ) -> Result<(), NodeError> {
        let Given { options, identity, name, handles, stores } = node;
        if let Some(etcd) = &mut self.etcd {
            let others = stores.iter().filter(|(name, _)| Some(*name) != self.etcd_namespace.as_ref());
            etcd.other_stores = others.map(|(_, store)| store.clone()).collect();
        }
        if let Some(etcd) = self.etcd.clone() {
            self.pages.serve(listening, Pages(etcd), listen::client_limits(options), &Arc::default(), closed.clone())?;
        }
        let Some(clients) = self.clients else { return Ok(()) };
        let served = Served {
            identity,
            etcd_namespace: self.etcd_namespace,
            name,
            region: options.region().to_owned(),
            request_time_max: options.request_time_max,
            request_bytes_max: options.request_bytes_max,
            reads: self.reads,
            unrestricted: self.unrestricted,
            elsewhere: options.elsewhere(|name| handles.contains_key(name)),
            namespaces: handles.into_iter().map(|(name, handle)| (name, Arc::new(handle) as Arc<dyn Namespace>)).collect(),
            stores,
        };
        let traffic = self.etcd.as_ref().map(|etcd| etcd.metrics.traffic.clone()).unwrap_or_default();
        let native = Native::new(served, self.authority);
        let services = ClientServices::new(self.etcd, options, native);
        let dispatch =
            Dispatch::for_clients(services.clone(), options.serve.threads).map_err(io("cannot start the threads for clients"))?;
        clients.dispatching(dispatch).serve(listening, services, listen::client_limits(options), &traffic, closed)
    }
}

fn etcd_limits(options: &NodeOptions) -> EtcdLimits {
    let election_ms = u64::try_from(options.election.as_millis()).unwrap_or(u64::MAX);
    EtcdLimits {
        request_bytes_max: options.request_bytes_max,
        request_time_max: options.request_time_max,
        lease_ttl_s_min: concur_kv::ttl_least_s(election_ms),
        txn_ops_max: options.txn_ops_max,
        ..EtcdLimits::default()
    }
}

/// Everything that a client listener serves: etcd's API and pages where there is a store for them, and the native API.
#[derive(Debug, Clone)]
struct ClientServices {
    etcd: Option<Front>,
    native: ConcurServer<Native>,
    /// Both have one budget for requests that are not whole yet.
    intake: Intake,
}

impl ClientServices {
    fn new(etcd: Option<Etcd>, options: &NodeOptions, native: Native) -> Self {
        let native = ConcurServer::new(native).max_decoding_message_size(options.request_bytes_max + (512 << 10)).accept_compressed(Gzip);
        let intake = Intake::new(&options.serve);
        let front = |etcd| Front::new(etcd).with_rules(options.http.clone()).with_intake(intake.clone());
        Self { etcd: etcd.map(front), native, intake }
    }

    fn route(&self, request: Request<Body>) -> Answering {
        if let Some(call) = request.uri().path().strip_prefix(NATIVE) {
            // A watch sends requests for as long as it is open.
            let (streams, intake) = (call == "Watch", &self.intake);
            let answering = self.native.clone().call(request.map(|body| if streams { body } else { Body::new(intake.take(body)) }));
            return Box::pin(async move { answering.await.map(stream_range) });
        }
        match &self.etcd {
            Some(front) => front.route(request),
            None if request.uri().path() == "/livez" => Box::pin(std::future::ready(Ok(text(StatusCode::OK, "text/plain", "ok\n")))),
            None => Box::pin(std::future::ready(Ok(text(StatusCode::NOT_FOUND, "text/plain", "only the native API is served here\n")))),
        }
    }
}

impl Direct for ClientServices {
    fn begin(&self, request: Request<Received>, responder: Responder) -> Option<Calling<'_>> {
        match &self.etcd {
            Some(front) if !request.uri().path().starts_with(NATIVE) => front.begin(request, responder),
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
    type Future = Answering;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Answering {
        self.route(request.map(Body::new))
    }
}
