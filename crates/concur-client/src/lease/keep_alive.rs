//! [`KeepAlive`]: the renewals of one lease.
//!
//! A short lease would end before a request to a paused member times out, and a shorter timeout would fail every renewal in a slow cluster.
//! So a late renewal is *hedged*: it also goes to every member, and the first reply counts. Trying them in turn would not do: while one
//! region takes over from another, half of them are silent, and the others answer only once they have a leader.

use crate::connection::members::NodeChannel;
use crate::connection::nearest::{NearestMember, Route};
use crate::error::is_history_ended;
use crate::lease::now;
use crate::retry::attempt::{Attempt, AttemptFailure, RetryPlan, with_timeout};
use crate::{Client, ClientError, Options, Store};
use concur_base::Wire;
use concur_directory::PRIMARY_ALIAS;
use concur_kv::{Command, KvError, LeaseId, Reply};
use concur_kv_api::backend::{MISMATCHED_REPLY, decode_reply};
use concur_proto::etcdserverpb::LeaseKeepAliveRequest;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// The number of renewals per TTL.
const RENEWALS_PER_TTL: u32 = 3;
/// A renewal is late after this fraction of the interval between two renewals.
const LATE_FRACTION: u32 = 3;
/// The hedges at one node are at least this fraction of that interval apart.
const HEDGE_PAUSE_FRACTION: u32 = 10;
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
    pub(super) lock_delay: Duration,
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
        let client = &self.store.client().inner;
        let member = NearestMember::choose(client, Route::Quorum).unwrap_or_else(|| client.members.current());
        let (sent_at, ttl_s) = tokio::select! {
            biased;
            result = Box::pin(self.send_renewal()) => result?,
            (node, renewal) = self.hedge() => {
                if node.address != member.address {
                    client.fail_over(&member);
                    client.members.switch_to(&node.address, &client.options);
                }
                renewal
            }
        };
        if ttl_s > 0 { Ok((sent_at, ttl_s)) } else { Err(KvError::LeaseNotFound.into()) }
    }

    async fn send_renewal(&self) -> Result<(Duration, i64), ClientError> {
        let sent_at = now();
        let ttl_s = if self.uses_etcd_api {
            renew_through_etcd_api(self.store.client(), self.id).await?
        } else {
            renew_natively(&self.store, self.id).await?
        };
        Ok((sent_at, ttl_s))
    }

    /// Once the renewal is late, keeps a request open at every candidate. Returns the first that succeeds, and leaves errors to the renewal.
    async fn hedge(&self) -> (Arc<NodeChannel>, (Duration, i64)) {
        // The delay counts from the first attempt, so that a retry does not interrupt the hedges.
        let first_attempt_at = if self.renewed_at.is_zero() { now() } else { self.renewed_at + self.interval() };
        tokio::time::sleep((first_attempt_at + self.interval() / LATE_FRACTION).saturating_sub(now())).await;

        let mut requests = FuturesUnordered::new();
        let mut hedged_addresses = BTreeSet::new();
        loop {
            // The renewal may find further members meanwhile.
            let candidates = self.store.client().inner.members.candidates();
            let has_choice = candidates.len() > 1;
            for node in candidates {
                if has_choice && hedged_addresses.insert(node.address.clone()) {
                    requests.push(self.renew_at(node));
                }
            }

            tokio::select! {
                Some(success) = requests.next() => return success,
                () = tokio::time::sleep(self.interval() / HEDGE_PAUSE_FRACTION) => {}
            }
        }
    }

    /// Repeats the renewal at one node until it succeeds. A member without a leader holds the request until it has one.
    async fn renew_at(&self, node: Arc<NodeChannel>) -> (Arc<NodeChannel>, (Duration, i64)) {
        loop {
            let sent_at = now();
            if let Some(ttl_s) = self.send_hedge(&node).await {
                return (node, (sent_at, ttl_s));
            }
            tokio::time::sleep((sent_at + self.interval() / HEDGE_PAUSE_FRACTION).saturating_sub(now())).await;
        }
    }

    async fn send_hedge(&self, node: &Arc<NodeChannel>) -> Option<i64> {
        if self.uses_etcd_api {
            return send_etcd_renewal(node, self.id).await.ok();
        }
        let command = Command::LeaseRenew { ids: vec![self.id] }.to_bytes();
        let reply = self.store.client().execute_once_at(node, command).await?;
        renewed_ttl_s(decode_reply(&reply).ok()?).ok()
    }
}

async fn renew_natively(store: &Store, id: LeaseId) -> Result<i64, ClientError> {
    match store.execute(Command::LeaseRenew { ids: vec![id] }).await {
        Err(error) if is_history_ended(&error) => Err(KvError::LeaseNotFound.into()),
        result => renewed_ttl_s(result?.value),
    }
}

fn renewed_ttl_s(reply: Reply) -> Result<i64, ClientError> {
    match reply {
        Reply::LeasesRenewed { ttls_s, .. } => ttls_s.first().copied().ok_or(MISMATCHED_REPLY),
        _ => Err(MISMATCHED_REPLY),
    }
}

async fn renew_through_etcd_api(client: &Client, id: LeaseId) -> Result<i64, ClientError> {
    let renew = |attempt: Attempt| async move {
        with_timeout(attempt.timeout(), send_etcd_renewal(&attempt.node, id)).await.map_err(AttemptFailure::Failed)
    };
    client.inner.run_attempts(RetryPlan::idempotent_write(client.deadline()), renew).await
}

async fn send_etcd_renewal(node: &NodeChannel, id: LeaseId) -> Result<i64, Status> {
    let request = tokio_stream::once(LeaseKeepAliveRequest { id: id.0 });
    let response = node.lease_client().await?.lease_keep_alive(request).await?.into_inner().message().await?;
    Ok(response.ok_or_else(|| Status::unavailable("the server closed the stream"))?.ttl)
}
