//! Leases with background keep-alive, and the client's estimate of their expiry.
//!
//! The holder measures the TTL from the moment it *sent* a renewal, on a clock that keeps running while the machine is suspended, so it
//! considers a lease lost no later than the store does. This is best effort: a paused process notices nothing. An external resource that a
//! lease protects must check a [fencing token](crate::FencingToken).
//!
//! A lease belongs to the history of its grant. A restore or a recovery may bring it back, but its holder has lost it and no longer renews it.
//!
//! A growth ends a lease too. The new shards keep it for a whole TTL, so a lock's holder may still use its lock-delay to stop.

pub(crate) mod keep_alive;

use crate::error::is_shard_split;
use crate::{ClientError, KeepAlive, Store};
use concur_kv::{Command, KvError, LeaseId, Reply};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A lease that is kept alive until it is dropped. Dropping it on a tokio runtime revokes it immediately; otherwise it expires after its
/// TTL.
///
/// # Examples
///
/// ```no_run
/// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
/// # async fn work() {}
/// let lease = store.lease(std::time::Duration::from_secs(10)).await?;
/// tokio::select! {
///     () = work() => {}
///     () = lease.lost() => eprintln!("the lease's keys may be gone"),
/// }
/// lease.revoke().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Lease {
    /// It revokes the lease in any history, which frees a restored lock before its TTL has passed.
    store: Store,
    /// It stays in the history of the grant.
    pub(crate) bound_store: Store,
    id: LeaseId,
    /// The epoch of the grant's reply. Every command that names the lease is applied in this epoch or a later one.
    pub(crate) grant_epoch: u64,
    /// When the holder considers the lease expired.
    expiry: watch::Sender<Duration>,
    /// The tasks that move the expiry.
    tasks: JoinSet<()>,
    is_revoked: bool,
}

impl Lease {
    /// Grants a lease, and keeps it alive. Only a lock's lease has a `lock_delay`, which may be zero. It lasts that much longer, is renewed
    /// often enough for `ttl` alone, and is refused if `ttl` is too short for the namespace.
    pub(crate) async fn grant(store: &Store, ttl: Duration, lock_delay: Option<Duration>) -> Result<Self, ClientError> {
        let delay = lock_delay.unwrap_or_default();
        // The store counts TTLs in whole seconds.
        let whole_ttl = Duration::from_secs(u64::try_from(ttl.as_millis().div_ceil(1000).max(1)).unwrap_or(u64::MAX));
        let ttl_s = i64::try_from(whole_ttl.saturating_add(delay).as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
        let sent_at = now();
        let bound_store = store.bound();
        let granting_store = if lock_delay.is_some() { bound_store.for_lock(whole_ttl) } else { bound_store.clone() };
        let grant = granting_store.execute(Command::LeaseGrant { id: LeaseId(0), ttl_s }).await?;
        let Reply::LeaseGranted { id, ttl_s, .. } = grant.value else {
            return Err(ClientError::Malformed("the reply does not match the request"));
        };
        let mut keep_alive = KeepAlive::new(bound_store.clone(), id, delay);
        keep_alive.record_renewal(sent_at, ttl_s);
        if keep_alive.is_due() {
            // A grant that had to fail over may have used up the TTL. After an error, the background task retries.
            let _ = keep_alive.next().await;
        }
        let mut lease = Self {
            store: store.clone(),
            bound_store,
            id,
            grant_epoch: grant.stamp.epoch,
            expiry: watch::Sender::default(),
            tasks: JoinSet::new(),
            is_revoked: false,
        };
        lease.start_renewals(keep_alive);
        Ok(lease)
    }

    /// Holds the lease from the last renewal of `keep_alive` on. This revives a lost lease, so no user may have seen that loss.
    pub(crate) fn start_renewals(&mut self, keep_alive: KeepAlive) {
        (self.expiry, self.tasks) = (watch::Sender::new(keep_alive.expires_at()), JoinSet::new());
        self.tasks.spawn(renew_until_lost(keep_alive, self.expiry.clone()));

        // Any call of the client may learn of a later history long before the next renewal.
        let client = self.bound_store.client();
        if let Some(own_epoch) = client.bound_history().map(|history| history.epoch) {
            let mut history_epoch = client.inner.token_tracker.watch_history();
            self.lose_after(async move {
                let _ = history_epoch.wait_for(|epoch| *epoch > own_epoch).await;
                Duration::ZERO
            });
        }
    }

    /// Counts the lease as lost, and stops its renewals.
    pub(crate) fn abandon(&self) {
        self.expiry.send_replace(Duration::ZERO);
    }

    /// Counts the lease as lost, and stops its renewals, once `event` has completed and the time that it returns has passed.
    pub(crate) fn lose_after(&mut self, event: impl Future<Output = Duration> + Send + 'static) {
        let expiry = self.expiry.clone();
        self.tasks.spawn(async move {
            let delay = event.await;
            expiry.send_modify(|expires_at| *expires_at = now().saturating_add(delay).min(*expires_at));
        });
    }

    /// The lease ID, with which keys are attached to it ([`kv::Put::lease`](crate::kv::Put)).
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Whether the client still holds the lease. Once it is lost, it stays lost.
    pub fn is_held(&self) -> bool {
        now() < *self.expiry.borrow()
    }

    /// Waits until the client no longer holds the lease: it expired or was revoked, no renewal succeeded in time, or the namespace
    /// was restored, recovered or replaced by a growth.
    pub async fn lost(&self) {
        self.wait_until_remaining(Duration::ZERO).await;
    }

    /// The time until the holder must consider the lease expired.
    pub(crate) fn remaining(&self) -> Duration {
        self.expiry.borrow().saturating_sub(now())
    }

    /// Waits until more than `margin` remains, or the lease is lost.
    pub(crate) async fn wait_until_renewed(&self, margin: Duration) {
        let mut expiry = self.expiry.subscribe();
        tokio::select! {
            true = async { expiry.wait_for(|expires_at| expires_at.saturating_sub(now()) > margin).await.is_ok() } => {}
            () = self.lost() => {}
        }
    }

    /// Waits until at most `margin` remains.
    pub(crate) async fn wait_until_remaining(&self, margin: Duration) {
        let mut expiry = self.expiry.subscribe();
        loop {
            let remaining_time = expiry.borrow_and_update().saturating_sub(now()).saturating_sub(margin);
            if remaining_time.is_zero() {
                return;
            }
            // Timers stop while the machine is suspended, so keep each sleep short.
            let _ = tokio::time::timeout(remaining_time.min(Duration::from_secs(1)), expiry.changed()).await;
        }
    }

    /// Revokes the lease, which deletes the keys attached to it.
    ///
    /// # Errors
    ///
    /// As for [`Store::execute`]. A lease that has already expired is not an error.
    pub async fn revoke(mut self) -> Result<(), ClientError> {
        self.tasks.abort_all();
        let result = send_revoke(&self.store, self.id).await;
        // If this future is dropped earlier, the lease is revoked in the background.
        self.is_revoked = true;
        result
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current()
            && !self.is_revoked
        {
            let (store, id) = (self.store.clone(), self.id);
            runtime.spawn(async move { send_revoke(&store, id).await });
        }
    }
}

pub(crate) async fn send_revoke(store: &Store, id: LeaseId) -> Result<(), ClientError> {
    let revoke = |store: Store| async move {
        match store.execute(Command::LeaseRevoke { id }).await {
            Ok(_) | Err(ClientError::Store(KvError::LeaseNotFound)) => Ok(()),
            Err(error) => Err(error),
        }
    };
    // After a growth, the lease would keep a lock from its next holder for a whole TTL.
    store.in_self_or_children(revoke).await
}

async fn renew_until_lost(mut keep_alive: KeepAlive, expiry: watch::Sender<Duration>) {
    let mut changes = expiry.subscribe();
    loop {
        let remaining_time = changes.borrow_and_update().saturating_sub(now());
        if remaining_time.is_zero() {
            return;
        }
        let result = tokio::select! {
            result = keep_alive.next() => result,
            _ = tokio::time::timeout(remaining_time, changes.changed()) => continue,
        };
        expiry.send_modify(|expires_at| match result {
            // The process may have been paused, and reported the loss already.
            Ok(_) if now() < *expires_at => *expires_at = keep_alive.expires_at(),
            Err(ClientError::Store(KvError::LeaseNotFound)) => *expires_at = Duration::ZERO,
            Err(error) if is_shard_split(&error) => *expires_at = now().saturating_add(keep_alive.lock_delay).min(*expires_at),
            _ => {}
        });
    }
}

/// A monotonic clock that, where the platform supports it, keeps running while the machine is suspended.
pub(crate) fn now() -> Duration {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let clock = rustix::time::ClockId::Boottime;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let clock = rustix::time::ClockId::Monotonic;
    let time = rustix::time::clock_gettime(clock);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}
