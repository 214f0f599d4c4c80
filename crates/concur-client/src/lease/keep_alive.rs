//! [`KeepAlive`]: the renewals of one lease.
//!
//! A short lease would end before a request to a paused member times out, and a shorter timeout would fail every renewal in a slow cluster.
//! So a late renewal is *hedged*: another one goes to the next member, and the first reply counts.

use crate::connection::nearest::{NearestMember, Route};
use crate::error::is_history_ended;
use crate::lease::now;
use crate::retry::attempt::{Attempt, AttemptFailure, RetryPlan, with_timeout};
use crate::{Client, ClientError, Options, Store};
use concur_directory::PRIMARY_ALIAS;
use concur_kv::{Command, KvError, LeaseId, Reply};
use concur_kv_api::backend::MISMATCHED_REPLY;
use concur_proto::etcdserverpb::LeaseKeepAliveRequest;
use std::time::Duration;
use tokio::task::JoinSet;
use tonic::Status;

/// The number of renewals per TTL.
const RENEWALS_PER_TTL: u32 = 3;
/// The number of hedged requests that fit in the interval between two renewals.
const HEDGES_PER_INTERVAL: u32 = 3;
/// The TTL that is assumed until a reply has reported it.
const ASSUMED_TTL: Duration = Duration::from_secs(3);
/// The delay before a failed renewal is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Renews a lease while [`next`](Self::next) is called. Unlike a [`Lease`](crate::Lease), it never gives the lease up and never revokes it.
#[derive(Debug, Clone)]
pub struct KeepAlive {
    store: Store,
    id: LeaseId,
    uses_etcd_api: bool,
    ttl: Duration,
    /// The end of the TTL, on which the holder does not rely.
    lock_delay: Duration,
    /// When the last successful renewal was sent.
    renewed_at: Duration,
    due_at: Duration,
}

impl Store {
    /// Keeps an existing lease alive.
    pub fn keep_alive(&self, id: LeaseId) -> KeepAlive {
        KeepAlive::new(self.clone(), id, Duration::ZERO)
    }
}

impl KeepAlive {
    /// Like [`Store::keep_alive`], through etcd's API, which a namespace's own port and etcd itself also serve. An empty
    /// [`Options::namespace`] selects the namespace that etcd's clients get at the endpoints.
    ///
    /// # Errors
    ///
    /// As for [`Store::open`].
    pub fn open_etcd(mut options: Options, id: LeaseId) -> Result<Self, ClientError> {
        if options.namespace.is_empty() {
            options.namespace = PRIMARY_ALIAS.into();
        }
        Ok(Self::through_etcd_api(Store::open(Options { prefer_nearest: false, ..options })?, id))
    }

    /// Waits until a renewal is due, renews the lease at any member, and returns its TTL. The first renewal is due at once. Cancel-safe.
    ///
    /// # Errors
    ///
    /// [`KvError::LeaseNotFound`] if the lease has ended, or as for [`Store::execute`]. Calling again retries.
    pub async fn next(&mut self) -> Result<Duration, ClientError> {
        tokio::time::sleep(self.due_at.saturating_sub(now())).await;
        let (sent_at, ttl_s) = self.renew().await.inspect_err(|_| self.due_at = now() + RETRY_DELAY)?;
        self.record_renewal(sent_at, ttl_s);
        Ok(self.ttl)
    }

    /// Like [`next`](Self::next), but waits through outages: a lease does not expire while its namespace has no quorum. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Those of [`next`](Self::next) that are not [transient](ClientError::is_transient).
    pub async fn next_retrying(&mut self) -> Result<Duration, ClientError> {
        loop {
            match self.next().await {
                Err(error) if error.is_transient() => {}
                result => return result,
            }
        }
    }

    pub(crate) fn new(store: Store, id: LeaseId, lock_delay: Duration) -> Self {
        let ttl = ASSUMED_TTL.saturating_add(lock_delay);
        Self { store, id, uses_etcd_api: false, ttl, lock_delay, renewed_at: Duration::ZERO, due_at: Duration::ZERO }
    }

    pub(crate) fn through_etcd_api(store: Store, id: LeaseId) -> Self {
        Self { uses_etcd_api: true, ..Self::new(store, id, Duration::ZERO) }
    }

    pub(crate) fn record_renewal(&mut self, sent_at: Duration, ttl_s: i64) {
        (self.renewed_at, self.ttl) = (sent_at, Duration::from_secs(u64::try_from(ttl_s).unwrap_or(0)));
        self.due_at = sent_at.saturating_add(self.interval());
    }

    pub(crate) fn is_due(&self) -> bool {
        self.due_at <= now()
    }

    /// The earliest time at which the store may let the lease expire.
    pub(crate) fn expires_at(&self) -> Duration {
        self.renewed_at.saturating_add(self.ttl)
    }

    fn interval(&self) -> Duration {
        self.ttl.saturating_sub(self.lock_delay) / RENEWALS_PER_TTL
    }

    /// Returns the time at which the answered request was sent, and the TTL.
    async fn renew(&self) -> Result<(Duration, i64), ClientError> {
        let (client, mut requests) = (&self.store.client().inner, JoinSet::new());
        loop {
            let member = NearestMember::choose(client, Route::Quorum).unwrap_or_else(|| client.members.current());
            requests.spawn(self.clone().send_renewal());
            let may_hedge = requests.len() < client.members.candidates().len();
            tokio::select! {
                biased;
                Some(result) = requests.join_next() => return result.unwrap_or_else(|error| Err(ClientError::Unknown(error.to_string().into()))),
                () = tokio::time::sleep(self.interval() / HEDGES_PER_INTERVAL), if may_hedge => {}
            }
            client.fail_over(&member);
        }
    }

    async fn send_renewal(self) -> Result<(Duration, i64), ClientError> {
        let sent_at = now();
        let ttl_s = if self.uses_etcd_api {
            renew_through_etcd_api(self.store.client(), self.id).await?
        } else {
            renew_natively(&self.store, self.id).await?
        };
        if ttl_s > 0 { Ok((sent_at, ttl_s)) } else { Err(KvError::LeaseNotFound.into()) }
    }
}

async fn renew_natively(store: &Store, id: LeaseId) -> Result<i64, ClientError> {
    let reply = match store.execute(Command::LeaseRenew { ids: vec![id] }).await {
        Err(error) if is_history_ended(&error) => return Err(KvError::LeaseNotFound.into()),
        result => result?,
    };
    match reply.value {
        Reply::LeasesRenewed { ttls_s, .. } => ttls_s.first().copied().ok_or(MISMATCHED_REPLY),
        _ => Err(MISMATCHED_REPLY),
    }
}

async fn renew_through_etcd_api(client: &Client, id: LeaseId) -> Result<i64, ClientError> {
    let renew = |attempt: Attempt| async move {
        let call = async {
            let request = tokio_stream::once(LeaseKeepAliveRequest { id: id.0 });
            let response = attempt.node.lease_client().await?.lease_keep_alive(request).await?.into_inner().message().await?;
            response.ok_or_else(|| Status::unavailable("the server closed the stream"))
        };
        with_timeout(attempt.timeout(), call).await.map_err(AttemptFailure::Failed)
    };
    Ok(client.inner.run_attempts(RetryPlan::idempotent_write(client.deadline()), renew).await?.ttl)
}
