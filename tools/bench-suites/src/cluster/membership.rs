//! Membership changes on a running cluster, through etcd's API.

use std::time::{Duration, Instant};

use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_proto::etcdserverpb::{MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest};
use tonic::Status;
use tonic::transport::{Channel, Endpoint as TonicEndpoint};

use super::{POLL_INTERVAL, REQUEST_TIMEOUT};
use concur_bench::BenchError;
use concur_bench::grpc_client::Endpoint;

/// The client that requests membership changes.
pub(super) struct MembershipClient(ClusterClient<Channel>);

impl MembershipClient {
    pub(super) fn connect(server: &Endpoint) -> Result<Self, BenchError> {
        let endpoint =
            TonicEndpoint::from_shared(format!("http://{server}")).map_err(|error| BenchError::MeasurementFailed(error.to_string()))?;
        Ok(Self(ClusterClient::new(endpoint.timeout(REQUEST_TIMEOUT * 5).connect_lazy())))
    }

    /// Adds a learner and returns its ID.
    pub(super) async fn add_learner(&mut self, peer_url: &str, timeout: Duration) -> Result<u64, BenchError> {
        let request = MemberAddRequest { peer_ur_ls: vec![peer_url.into()], is_learner: true };
        let response = retry_until_accepted(timeout, "add a member", async || self.0.member_add(request.clone()).await).await?;
        response
            .into_inner()
            .member
            .map(|member| member.id)
            .ok_or_else(|| BenchError::MeasurementFailed("the MemberAdd response has no member ID".into()))
    }

    /// Promotes a learner once it has caught up.
    pub(super) async fn promote_learner(&mut self, id: u64, timeout: Duration) -> Result<(), BenchError> {
        retry_until_accepted(timeout, "promote a learner", async || self.0.member_promote(MemberPromoteRequest { id }).await)
            .await
            .map(drop)
    }

    pub(super) async fn remove_member(&mut self, id: u64, timeout: Duration) -> Result<(), BenchError> {
        retry_until_accepted(timeout, "remove a member", async || self.0.member_remove(MemberRemoveRequest { id }).await).await.map(drop)
    }
}

/// Retries until the cluster accepts the change. It may reject one until the other members have applied the previous one.
async fn retry_until_accepted<T>(
    timeout: Duration,
    description: &str,
    mut request: impl AsyncFnMut() -> Result<T, Status>,
) -> Result<T, BenchError> {
    let deadline = Instant::now() + timeout;
    loop {
        match request().await {
            Ok(response) => return Ok(response),
            Err(status) if Instant::now() > deadline => {
                return Err(BenchError::MeasurementFailed(format!(
                    "the cluster did not {description} within {} s: {}",
                    timeout.as_secs(),
                    status.message()
                )));
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
