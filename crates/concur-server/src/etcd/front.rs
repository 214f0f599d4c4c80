//! Sends each request to the service that its path names.
//!
//! A [`Front`] is what [`serve`](crate::serve::serve) is given: gRPC calls go to the services of etcd's API and to the health check and to
//! reflection, JSON under `/v3/` to the gateway, everything else to the pages of `pages`. `unary` takes the frequent calls before that. Its
//! clones share all that it holds. [`HttpRules`] names the allowed origins and hosts. Calls that come while the node is starting wait until
//! it is ready, as etcd takes none before.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use concur_proto::etcdserverpb::auth_server::AuthServer;
use concur_proto::etcdserverpb::cluster_server::ClusterServer;
use concur_proto::etcdserverpb::kv_server::KvServer;
use concur_proto::etcdserverpb::lease_server::LeaseServer;
use concur_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use concur_proto::grpc::health::v1::health_server::HealthServer;
use concur_proto::v3electionpb::election_server::ElectionServer;
use concur_proto::v3lockpb::lock_server::LockServer;
use http::{Request, Response};
use hyper::body::Incoming;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::{Code, Status};
use tower_service::Service;

use super::{gateway, pages};
use crate::etcd::errors::of_a_message;
use crate::etcd::{Etcd, Large, serve_watch};
use crate::http_rules::HttpRules;
use crate::serve::{Answering, Dispatch, Intake, ServeLimits, Socket, is_grpc, serve_with};

/// Everything that a client listener serves.
#[derive(Debug, Clone)]
pub struct Front {
    services: Arc<Services>,
    rules: Arc<HttpRules>,
    intake: Intake,
}

#[derive(Debug)]
struct Services {
    etcd: Etcd,
    kv: KvServer<Etcd>,
    lease: LeaseServer<Etcd>,
    cluster: ClusterServer<Etcd>,
    maintenance: MaintenanceServer<Etcd>,
    auth: AuthServer<Etcd>,
    lock: LockServer<Etcd>,
    election: ElectionServer<Etcd>,
    health: HealthServer<Etcd>,
}

impl Front {
    /// Serves one namespace as etcd does.
    pub fn new(etcd: Etcd) -> Self {
        let max = etcd.message_bytes_max();
        let services = Services {
            kv: KvServer::new(etcd.clone()).max_decoding_message_size(max).accept_compressed(Gzip),
            lease: LeaseServer::new(etcd.clone()).max_decoding_message_size(max).accept_compressed(Gzip),
            cluster: ClusterServer::new(etcd.clone()).max_decoding_message_size(max).accept_compressed(Gzip),
            maintenance: MaintenanceServer::new(etcd.clone()).max_decoding_message_size(max).accept_compressed(Gzip),
            auth: AuthServer::new(etcd.clone()).max_decoding_message_size(max).accept_compressed(Gzip),
            lock: LockServer::new(etcd.clone()).max_decoding_message_size(max).accept_compressed(Gzip),
            election: ElectionServer::new(etcd.clone()).max_decoding_message_size(max).accept_compressed(Gzip),
            health: HealthServer::new(etcd.clone()).max_decoding_message_size(max).accept_compressed(Gzip),
            etcd,
        };
        Self { services: Arc::new(services), rules: Arc::default(), intake: Intake::default() }
    }

    /// With rules for plain HTTP.
    #[must_use]
    pub fn with_rules(mut self, rules: HttpRules) -> Self {
        self.rules = Arc::new(rules);
        self
    }

    /// With a budget for requests that are not whole yet, which others may share.
    #[must_use]
    pub fn with_intake(mut self, intake: Intake) -> Self {
        self.intake = intake;
        self
    }

    /// Serves a socket as a node serves its clients: like [`serve`](crate::serve::serve), but on [`ServeLimits::threads`] threads, and the
    /// frequent calls cost less.
    pub async fn serve(self, socket: Socket, limits: ServeLimits, stop: watch::Receiver<bool>) -> std::io::Result<usize> {
        serve_with(socket, Dispatch::for_clients(self.clone(), limits.threads)?, self, limits, stop).await
    }

    pub(super) fn etcd(&self) -> &Etcd {
        &self.services.etcd
    }

    /// The budget for requests that are not whole yet.
    pub(crate) fn intake(&self) -> &Intake {
        &self.intake
    }

    /// The largest message taken from a client.
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.services.etcd.message_bytes_max()
    }

    /// Answers any request.
    pub(crate) fn route(&self, request: Request<Body>) -> Answering {
        if is_grpc(&request) {
            // These streams send requests for as long as they are open.
            let streams = ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"].contains(&request.uri().path());
            return self.rpc(request.map(|body| if streams { body } else { Body::new(self.intake.take(body)) }));
        }
        if let Some(answer) = self.rules.at_once(&request) {
            return Box::pin(std::future::ready(Ok(answer)));
        }
        let origin = self.rules.allowed(&request);
        let answering = match request.uri().path() {
            path if gateway::serves(path) => gateway::answer(self.clone(), request),
            _ => pages::answer(self.services.etcd.clone(), request),
        };
        match origin {
            None => answering,
            Some(origin) => Box::pin(async move { answering.await.map(|answer| HttpRules::allow(answer, origin)) }),
        }
    }

    /// Answers a call of gRPC.
    fn rpc(&self, request: Request<Body>) -> Answering {
        let answering = self.service(request);
        Box::pin(async move {
            let mut answer = worded(answering).await?;
            match answer.extensions_mut().remove::<Large>().map(Large::into_grpc) {
                None => Ok(answer),
                Some(Ok(slices)) => Ok(answer.map(|_| slices)),
                Some(Err(status)) => Ok(status.into_http()),
            }
        })
    }

    /// Answers a call of gRPC, or one that was translated from JSON. An answer that is [`Large`] is left for the caller to encode.
    pub(crate) fn answer(&self, request: Request<Body>) -> Answering {
        Box::pin(worded(self.service(request)))
    }

    fn service(&self, request: Request<Body>) -> Answering {
        let services = &self.services;
        let pulse = services.etcd.store.pulse();
        if pulse.holds_clients() {
            let (front, pulse) = (self.clone(), pulse.clone());
            return Box::pin(async move {
                pulse.served().await;
                front.service(request).await
            });
        }
        let path = request.uri().path();
        match path.strip_prefix('/').and_then(|path| path.split_once('/')).map(|(service, _)| service) {
            Some("etcdserverpb.KV") => services.kv.clone().call(request),
            Some("etcdserverpb.Lease") => services.lease.clone().call(request),
            Some("etcdserverpb.Watch") if path == "/etcdserverpb.Watch/Watch" => serve_watch(services.etcd.clone(), request),
            Some("etcdserverpb.Maintenance") => services.maintenance.clone().call(request),
            Some("etcdserverpb.Cluster") => services.cluster.clone().call(request),
            Some("etcdserverpb.Auth") => services.auth.clone().call(request),
            Some("v3lockpb.Lock") => services.lock.clone().call(request),
            Some("v3electionpb.Election") => services.election.clone().call(request),
            Some("grpc.health.v1.Health") => services.health.clone().call(request),
            Some("grpc.reflection.v1.ServerReflection" | "grpc.reflection.v1alpha.ServerReflection") => reflect(request),
            _ => {
                let status = Status::unimplemented(format!("unknown service or method {path}"));
                Box::pin(std::future::ready(Ok(status.into_http())))
            }
        }
    }
}

/// An answer whose refusals have etcd's words: a message too large or too deep is refused below the services, before there is a call.
async fn worded(answering: Answering) -> Result<Response<Body>, Infallible> {
    let answer = answering.await?;
    match Status::from_header_map(answer.headers()) {
        Some(status) if matches!(status.code(), Code::OutOfRange | Code::Internal | Code::ResourceExhausted) => {
            Ok(of_a_message(status).into_http())
        }
        _ => Ok(answer),
    }
}

/// Tells which services there are, and how their messages look.
fn reflect(request: Request<Body>) -> Answering {
    let builder = || tonic_reflection::server::Builder::configure().register_encoded_file_descriptor_set(concur_proto::DESCRIPTORS);
    Box::pin(async move {
        if request.uri().path().starts_with("/grpc.reflection.v1alpha.") {
            return match builder().build_v1alpha() {
                Ok(mut service) => service.call(request).await,
                Err(error) => Ok(Status::internal(error.to_string()).into_http()),
            };
        }
        match builder().build_v1() {
            Ok(mut service) => service.call(request).await,
            Err(error) => Ok(Status::internal(error.to_string()).into_http()),
        }
    })
}

impl Service<Request<Incoming>> for Front {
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
