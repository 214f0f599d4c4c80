//! The gRPC health service. A node is serving while it knows a leader, is a member and is not stopping.

use std::time::Duration;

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

#[tonic::async_trait]
impl Health for Etcd {
    type WatchStream = ReceiverStream<Result<HealthCheckResponse, Status>>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let response = async {
            match self.serving_status(&request.get_ref().service) {
                ServingStatus::ServiceUnknown => Err(Status::not_found("unknown service")),
                status => Ok(Response::new(HealthCheckResponse { status: status as i32 })),
            }
        };
        self.metrics.record_call(Call::HealthCheck, response).await
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (sender, stream) = mpsc::channel(1);
        let service = request.into_inner().service;
        tokio::spawn(self.clone().send_status_changes(service, sender));
        self.metrics.record_call(Call::HealthWatch, async { Ok(Response::new(ReceiverStream::new(stream))) }).await
    }
}

impl Etcd {
    fn serving_status(&self, service: &str) -> ServingStatus {
        if !service.is_empty() && !service.starts_with("etcdserverpb.") {
            return ServingStatus::ServiceUnknown;
        }
        let state = self.store.serving_state();
        if state.leader() == 0 || state.is_stopping() || state.is_removed() { ServingStatus::NotServing } else { ServingStatus::Serving }
    }

    async fn send_status_changes(self, service: String, sender: mpsc::Sender<Result<HealthCheckResponse, Status>>) {
        let mut interval = tokio::time::interval(POLL_INTERVAL);
        let mut last_status = None;
        loop {
            tokio::select! {
                _ = sender.closed() => return,
                _ = interval.tick() => {}
            }
            let status = self.serving_status(&service);
            if last_status.replace(status) != Some(status) && sender.send(Ok(HealthCheckResponse { status: status as i32 })).await.is_err()
            {
                return;
            }
        }
    }
}
