//! Leases that are kept alive in the background, and how long their holder may count on them.
//!
//! The holder counts from the moment in which it *sent* a renewal, on a clock that runs while the machine is suspended, so that it gives
//! a lease up no later than the store does. That is a help and no guarantee: a process that stands still learns of nothing. What a lease
//! protects outside the store checks a [fencing token](crate::FencingToken).

use crate::{ClientError, Store};
use concur_kv::{Command, KvError, LeaseId, Reply};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Renewals that fit into a lease's time to live.
const RENEWALS: u32 = 3;
/// How long to wait before a renewal that failed is tried again.
const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// A lease that is kept alive until this is dropped. On a runtime, dropping revokes it at once; elsewhere it expires after its time to live.
#[derive(Debug)]
pub struct Lease {
    store: Store,
    id: LeaseId,
    /// When the holder stops counting on it.
    until: watch::Receiver<Duration>,
    keeper: JoinHandle<()>,
    is_ended: bool,
}

impl Lease {
    /// Grants a lease, and keeps it alive.
    pub(crate) async fn grant(store: &Store, ttl: Duration) -> Result<Self, ClientError> {
        // Whole seconds are what the store counts.
        let ttl_s = i64::try_from(ttl.as_millis().div_ceil(1000).max(1)).unwrap_or(i64::MAX);
        let sent = now();
        let Reply::LeaseGranted { id, ttl_s, .. } = store.execute(Command::LeaseGrant { id: LeaseId(0), ttl_s }).await?.value else {
            return Err(ClientError::Malformed("it belongs to another request"));
        };
        let (tell, until) = watch::channel(end_of(sent, ttl_s));
        let keeper = tokio::spawn(keep(store.clone(), id, tell));
        Ok(Self { store: store.clone(), id, until, keeper, is_ended: false })
    }

    /// Its ID, which attaches keys to it ([`kv::Put::lease`](crate::kv::Put)).
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Whether the client still holds the lease. Once it is lost, it stays lost.
    pub fn is_held(&self) -> bool {
        now() < *self.until.borrow()
    }

    /// Waits until the client no longer holds the lease: it expired or was revoked, or no renewal was answered in time.
    pub async fn lost(&self) {
        let mut until = self.until.clone();
        loop {
            let left = until.borrow_and_update().saturating_sub(now());
            if left.is_zero() {
                return;
            }
            // A timer stands still while the machine is suspended, so none is long.
            let look = tokio::time::sleep(left.min(Duration::from_secs(1)));
            tokio::select! {
                () = look => {}
                changed = until.changed() => if changed.is_err() { tokio::time::sleep(left.min(Duration::from_secs(1))).await },
            }
        }
    }

    /// Revokes the lease, which deletes the keys attached to it.
    pub async fn end(mut self) -> Result<(), ClientError> {
        self.is_ended = true;
        self.keeper.abort();
        revoke(&self.store, self.id).await
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.keeper.abort();
        if let Ok(runtime) = tokio::runtime::Handle::try_current()
            && !self.is_ended
        {
            let (store, id) = (self.store.clone(), self.id);
            runtime.spawn(async move { revoke(&store, id).await });
        }
    }
}

async fn revoke(store: &Store, id: LeaseId) -> Result<(), ClientError> {
    match store.execute(Command::LeaseRevoke { id }).await {
        Ok(_) | Err(ClientError::Store(KvError::LeaseNotFound)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Renews a lease until it is lost.
async fn keep(store: Store, id: LeaseId, until: watch::Sender<Duration>) {
    let mut wait = until.borrow().saturating_sub(now()) / RENEWALS;
    loop {
        tokio::time::sleep(wait).await;
        let sent = now();
        let left = until.borrow().saturating_sub(sent);
        if left.is_zero() {
            return;
        }
        wait = match tokio::time::timeout(left, store.execute(Command::LeaseRenew { ids: vec![id] })).await {
            Ok(Ok(answer)) => match answer.value {
                Reply::LeasesRenewed { ttls_s, .. } if ttls_s.first().is_some_and(|&ttl_s| ttl_s > 0) => {
                    let end = end_of(sent, ttls_s[0]);
                    until.send_replace(end);
                    end.saturating_sub(sent) / RENEWALS
                }
                _ => break,
            },
            Ok(Err(ClientError::Store(KvError::LeaseNotFound))) => break,
            Ok(Err(_)) | Err(_) => AGAIN_AFTER,
        };
    }
    until.send_replace(Duration::ZERO);
}

fn end_of(sent: Duration, ttl_s: i64) -> Duration {
    sent.saturating_add(Duration::from_secs(u64::try_from(ttl_s).unwrap_or(0)))
}

/// A clock that nobody sets, and that runs while the machine is suspended where the system has one.
pub(crate) fn now() -> Duration {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let clock = rustix::time::ClockId::Boottime;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let clock = rustix::time::ClockId::Monotonic;
    let time = rustix::time::clock_gettime(clock);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}
