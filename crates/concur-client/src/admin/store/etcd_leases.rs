//! The calls of etcd's Lease service. To keep a lease alive, see [`Admin::keep_alive_etcd`](crate::admin::Admin::keep_alive_etcd).

use crate::admin::connection::{Connection, RequestKind, client};
use crate::admin::error::Result;
use concur_kv::LeaseId;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::lease_client::LeaseClient;
use std::time::Duration;
use tonic::{Response, Status};

impl Connection {
    /// Grants a lease for `ttl_s` seconds. Without an `id`, the cluster chooses one.
    ///
    /// # Errors
    ///
    /// As for [`call_with_failover`](Self::call_with_failover), and if the lease exists.
    pub async fn grant_lease(&self, id: Option<LeaseId>, ttl_s: i64) -> Result<pb::LeaseGrantResponse> {
        let request = pb::LeaseGrantRequest { ttl: ttl_s, id: id.map_or(0, |id| id.0) };
        let send = |member: Connection| async move { client!(LeaseClient, member).lease_grant(request).await };
        Ok(self.call_with_failover(RequestKind::Write, send).await?.into_inner())
    }

    /// Revokes a lease, and deletes its keys.
    ///
    /// # Errors
    ///
    /// As for [`call_with_failover`](Self::call_with_failover), and if the lease does not exist.
    pub async fn revoke_lease(&self, id: LeaseId) -> Result {
        let request = pb::LeaseRevokeRequest { id: id.0 };
        let send = |member: Connection| async move { client!(LeaseClient, member).lease_revoke(request).await };
        self.call_with_failover(RequestKind::Write, send).await?;
        Ok(())
    }

    /// Renews a lease once, and returns its time to live; `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// As for [`call`](Self::call).
    pub async fn renew_lease(&self, id: LeaseId) -> Result<Option<Duration>> {
        let renewal = async {
            let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id: id.0 });
            let mut responses = client!(LeaseClient, self).lease_keep_alive(requests).await?.into_inner();
            let response = responses.message().await?;
            response.map(Response::new).ok_or_else(|| Status::unavailable("the server closed the stream"))
        };
        let ttl_s = self.call(RequestKind::Write, renewal).await?.ttl;
        Ok((ttl_s > 0).then(|| Duration::from_secs(ttl_s.unsigned_abs())))
    }

    /// Returns a lease's remaining time and, if `with_keys` is set, its keys; `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// As for [`call_with_failover`](Self::call_with_failover).
    pub async fn lease_time_to_live(&self, id: LeaseId, with_keys: bool) -> Result<Option<pb::LeaseTimeToLiveResponse>> {
        let request = pb::LeaseTimeToLiveRequest { id: id.0, keys: with_keys };
        let send = |member: Connection| async move { client!(LeaseClient, member).lease_time_to_live(request).await };
        let response = self.call_with_failover(RequestKind::Read, send).await?.into_inner();
        Ok((response.ttl >= 0).then_some(response))
    }

    /// Lists all leases.
    ///
    /// # Errors
    ///
    /// As for [`call_with_failover`](Self::call_with_failover).
    pub async fn leases(&self) -> Result<Vec<LeaseId>> {
        let send = |member: Connection| async move { client!(LeaseClient, member).lease_leases(pb::LeaseLeasesRequest {}).await };
        let response = self.call_with_failover(RequestKind::Read, send).await?.into_inner();
        Ok(response.leases.iter().map(|lease| LeaseId(lease.id)).collect())
    }
}
