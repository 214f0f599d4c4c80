//! Clients that hold leases and renew them, as lock holders do, on connections of their own.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use concur_proto::etcdserverpb::{LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use serde::Serialize;
use tokio::task::JoinSet;

use concur_bench::BenchError;
use concur_bench::grpc_client::{CallError, Endpoint, RpcMethod, SharedConnection, UnaryClient};

const LEASES_PER_MEMBER: usize = 4;
const LEASE_TTL: Duration = Duration::from_secs(5);
/// etcd's clients renew three times per TTL.
const RENEWALS_PER_TTL: u32 = 3;
const GRANT_TIMEOUT: Duration = Duration::from_secs(30);
const RESOURCE_EXHAUSTED: u16 = 8;
const UNAVAILABLE: u16 = 14;

/// The fate of the leases that were renewed throughout a flood.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct LeaseOutcome {
    /// The number of leases.
    pub(crate) held: usize,
    /// The leases that the cluster reported as expired.
    pub(crate) lost: usize,
    /// The other leases whose last renewal, after the recovery phase, got no reply.
    pub(crate) unconfirmed: usize,
}

pub(super) struct LeaseHolders {
    leases: Vec<Lease>,
    lost_ids: Arc<Mutex<BTreeSet<i64>>>,
}

#[derive(Clone)]
struct Lease {
    id: i64,
    connection: Arc<SharedConnection>,
}

impl LeaseHolders {
    pub(super) async fn grant(endpoints: &[Endpoint]) -> Result<LeaseHolders, BenchError> {
        let mut grants = JoinSet::new();
        for endpoint in endpoints {
            let connection = SharedConnection::new(endpoint.clone(), LEASE_TTL);
            (0..LEASES_PER_MEMBER).for_each(|_| drop(grants.spawn(Lease::grant(connection.clone()))));
        }
        let leases = grants.join_all().await.into_iter().collect::<Result<_, _>>();
        let leases = leases.map_err(|error| BenchError::MeasurementFailed(format!("cannot grant a lease before the flood: {error}")))?;
        Ok(LeaseHolders { leases, lost_ids: Arc::default() })
    }

    /// Renews each lease on schedule, whether or not its previous renewal has a reply.
    pub(super) async fn keep_renewing(&self) -> Infallible {
        let mut ticks = tokio::time::interval(LEASE_TTL / RENEWALS_PER_TTL);
        loop {
            ticks.tick().await;
            self.leases.iter().for_each(|lease| drop(tokio::spawn(lease.clone().renew(self.lost_ids.clone()))));
        }
    }

    /// Renews each lease once more, to learn whether it still exists.
    pub(super) async fn finish(self) -> LeaseOutcome {
        let renewals: JoinSet<_> = self.leases.iter().map(|lease| lease.clone().renew(self.lost_ids.clone())).collect();
        let confirmed_count = renewals.join_all().await.into_iter().filter(|&is_confirmed| is_confirmed).count();
        let (held, lost) = (self.leases.len(), self.lost_ids.lock().expect("the lock is not poisoned").len());
        LeaseOutcome { held, lost, unconfirmed: held.saturating_sub(lost + confirmed_count) }
    }
}

impl Lease {
    async fn grant(connection: Arc<SharedConnection>) -> Result<Lease, CallError> {
        let (mut client, deadline) = (UnaryClient::new(connection.clone(), LEASE_TTL / RENEWALS_PER_TTL), Instant::now() + GRANT_TIMEOUT);
        let request = LeaseGrantRequest { ttl: LEASE_TTL.as_secs() as i64, id: 0 };
        loop {
            match client.call::<LeaseGrantResponse>(RpcMethod::LeaseGrant, &request).await {
                Err(CallError::Timeout | CallError::Status(RESOURCE_EXHAUSTED | UNAVAILABLE)) if Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                result => return result.map(|reply| Lease { id: reply.id, connection }),
            }
        }
    }

    /// Returns whether the cluster confirmed the renewal.
    async fn renew(self, lost_ids: Arc<Mutex<BTreeSet<i64>>>) -> bool {
        let mut client = UnaryClient::new(self.connection, LEASE_TTL);
        let reply = client.call::<LeaseKeepAliveResponse>(RpcMethod::LeaseKeepAlive, &LeaseKeepAliveRequest { id: self.id }).await;
        if reply.as_ref().is_ok_and(|reply| reply.ttl <= 0) {
            lost_ids.lock().expect("the lock is not poisoned").insert(self.id);
        }
        reply.is_ok_and(|reply| reply.ttl > 0)
    }
}
