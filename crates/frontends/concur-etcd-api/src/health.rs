//! The gRPC health service. A node is serving while it knows a leader, is a member and is not stopping.

use std::time::Duration;

use concur_node::monitor::Monitor;
use concur_proto::grpc::health::v1::health_check_response::ServingStatus;
use concur_proto::grpc::health::v1::health_server::Health;
use concur_proto::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::Etcd;
use crate::metrics::Call;

/// How often a health watch polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

type StatusStream = ReceiverStream<Result<HealthCheckResponse, Status>>;

/// The subject of a health check.
#[derive(Debug, Clone)]
pub(crate) enum HealthService {
    Store(Box<Etcd>),
    /// A node without a primary store.
    Node(Monitor),
}

concur_kv_grpc::grpc_service!(
    impl Health for HealthService {
        type WatchStream = StatusStream;

        async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
            let response = match self.serving_status(&request.get_ref().service).await {
                ServingStatus::ServiceUnknown => Err(Status::not_found("unknown service")),
                status => Ok(Response::new(HealthCheckResponse { status: status as i32 })),
            };
            self.record(Call::HealthCheck, response)
        }

        async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<StatusStream>, Status> {
            let (sender, stream) = mpsc::channel(1);
            let service = request.into_inner().service;
            tokio::spawn(self.clone().send_status_changes(service, sender));
            self.record(Call::HealthWatch, Ok(Response::new(ReceiverStream::new(stream))))
        }
    }
);

impl HealthService {
    fn record<T>(&self, call: Call, response: Result<T, Status>) -> Result<T, Status> {
        if let Self::Store(etcd) = self {
            etcd.metrics.record_start(call);
            etcd.metrics.record_response(call, std::time::Duration::ZERO, response.as_ref().err().map_or(tonic::Code::Ok, Status::code));
        }
        response
    }

    async fn serving_status(&self, service: &str) -> ServingStatus {
        if !service.is_empty() && !service.starts_with("etcdserverpb.") {
            return ServingStatus::ServiceUnknown;
        }
        let is_serving = match self {
            Self::Store(etcd) => {
                let state = etcd.store.serving_state();
                state.leader() != 0 && !state.is_stopping() && !state.is_removed() && !state.is_diverged()
            }
            // etcd's services stand for the primary namespace.
            Self::Node(monitor) => service.is_empty() && monitor.is_serving().await,
        };
        if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing }
    }

    async fn send_status_changes(self, service: String, sender: mpsc::Sender<Result<HealthCheckResponse, Status>>) {
        let mut interval = tokio::time::interval(POLL_INTERVAL);
        let mut last_status = None;
        loop {
            tokio::select! {
                _ = sender.closed() => return,
                _ = interval.tick() => {}
            }
            let status = self.serving_status(&service).await;
            if last_status.replace(status) != Some(status) && sender.send(Ok(HealthCheckResponse { status: status as i32 })).await.is_err()
            {
                return;
            }
        }
    }
}
