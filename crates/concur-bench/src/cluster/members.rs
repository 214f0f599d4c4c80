//! Members of a running cluster, added and removed through etcd's API.

use std::time::{Duration, Instant};

use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_proto::etcdserverpb::{MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest};
use tonic::Status;
use tonic::transport::{Channel, Endpoint as Dial};

use super::{ANSWER_WITHIN, ASK_EVERY};
use crate::BenchError;
use crate::wire::Endpoint;

/// The client that requests membership changes.
pub(super) struct Members(ClusterClient<Channel>);

impl Members {
    pub(super) fn through(server: &Endpoint) -> Result<Self, BenchError> {
        let dial = Dial::from_shared(format!("http://{server}")).map_err(|error| BenchError::Failed(error.to_string()))?;
        Ok(Self(ClusterClient::new(dial.timeout(ANSWER_WITHIN * 5).connect_lazy())))
    }

    /// Adds a member that does not vote yet; returns its id.
    pub(super) async fn add(&mut self, peer_url: &str, within: Duration) -> Result<u64, BenchError> {
        let request = MemberAddRequest { peer_ur_ls: vec![peer_url.into()], is_learner: true };
        let added = insist(within, "add a member", async || self.0.member_add(request.clone()).await).await?;
        added.into_inner().member.map(|member| member.id).ok_or_else(|| BenchError::Failed("a member was added without an id".into()))
    }

    /// Promotes a learner once it has caught up.
    pub(super) async fn promote(&mut self, id: u64, within: Duration) -> Result<(), BenchError> {
        insist(within, "give a member its vote", async || self.0.member_promote(MemberPromoteRequest { id }).await).await.map(drop)
    }

    pub(super) async fn remove(&mut self, id: u64, within: Duration) -> Result<(), BenchError> {
        insist(within, "remove a member", async || self.0.member_remove(MemberRemoveRequest { id }).await).await.map(drop)
    }
}

/// Retries until the cluster accepts: it may refuse a change until the other members have learnt of the previous one.
async fn insist<T>(within: Duration, what: &str, mut ask: impl AsyncFnMut() -> Result<T, Status>) -> Result<T, BenchError> {
    let until = Instant::now() + within;
    loop {
        match ask().await {
            Ok(answer) => return Ok(answer),
            Err(status) if Instant::now() > until => {
                return Err(BenchError::Failed(format!("the cluster did not {what} within {} s: {}", within.as_secs(), status.message())));
            }
            Err(_) => tokio::time::sleep(ASK_EVERY).await,
        }
    }
}
