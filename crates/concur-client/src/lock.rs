//! A distributed lock, implemented as a key attached to its holder's lease.
//!
//! A paused process cannot know that it has lost its lock, so a lock alone does not protect a resource. Each holder has a [`FencingToken`]:
//! the resource remembers the largest token that it has seen, and rejects requests with a smaller one.

use crate::lease::Lease;
use crate::{ClientError, Level, Store, Watch};
use bytes::Bytes;
use concur_kv::{Compare, LeaseId, Op, OpReply, Put, RangeQuery, Relation, Target, Txn};
use std::fmt;
use std::time::Duration;

/// The interval at which a waiting client polls the lock, unless its watch fires first.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The token that a lock's holder presents to the protected resource. Every later holder of the same lock has a larger token. This also
/// holds across a restore from a snapshot, for up to a thousand reconfigurations after the snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FencingToken {
    /// The epoch in which the lock was held.
    pub epoch: u64,
    /// The revision at which the lock was acquired.
    pub revision: u64,
}

impl FencingToken {
    /// The token as a single number, with the same ordering.
    pub fn number(self) -> u128 {
        u128::from(self.epoch) << 64 | u128::from(self.revision)
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.revision)
    }
}

/// A lock that is held until it is dropped or its lease is lost.
#[derive(Debug)]
pub struct Lock {
    lease: Lease,
    token: FencingToken,
}

impl Lock {
    /// The fencing token, which each request to the protected resource must carry.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// Whether the client still holds the lock; see [`Lease::is_held`].
    pub fn is_held(&self) -> bool {
        self.lease.is_held()
    }

    /// Waits until the client no longer holds the lock; see [`Lease::lost`].
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Releases the lock for the next waiting client.
    ///
    /// # Errors
    ///
    /// As for [`Lease::revoke`].
    pub async fn release(self) -> Result<(), ClientError> {
        self.lease.revoke().await
    }
}

impl Store {
    /// Waits until the lock `key` is free, and acquires it. If this client dies, others can acquire it after `ttl`.
    ///
    /// # Errors
    ///
    /// Any error of [`Store::lease`], [`Store::txn`] or [`Store::get`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
    /// # async fn write_report(_: concur_client::FencingToken) {}
    /// let lock = store.lock("locks/report", std::time::Duration::from_secs(10)).await?;
    /// // The resource must reject a token that is smaller than the largest it has received.
    /// write_report(lock.token()).await;
    /// lock.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn lock(&self, key: impl Into<Bytes>, ttl: Duration) -> Result<Lock, ClientError> {
        let key = key.into();
        loop {
            let lease = Lease::grant(self, ttl).await?;
            while lease.is_held() {
                match self.try_acquire(&key, lease.id()).await? {
                    Ok(token) => return Ok(Lock { lease, token }),
                    Err(revision) => self.wait_for_change(&key, revision).await,
                }
            }
        }
    }

    /// Acquires the lock `key` if it is free; returns `None` if it is held.
    ///
    /// # Errors
    ///
    /// As for [`lock`](Self::lock).
    pub async fn try_lock(&self, key: impl Into<Bytes>, ttl: Duration) -> Result<Option<Lock>, ClientError> {
        let lease = Lease::grant(self, ttl).await?;
        match self.try_acquire(&key.into(), lease.id()).await? {
            Ok(token) => Ok(Some(Lock { lease, token })),
            Err(_) => Ok(None),
        }
    }

    /// Tries to acquire a lock with a lease. On failure, returns the store revision at which another client held it.
    async fn try_acquire(&self, key: &Bytes, lease: LeaseId) -> Result<Result<FencingToken, u64>, ClientError> {
        let is_free = Compare { key: key.clone(), range_end: Bytes::new(), relation: Relation::Equal, target: Target::Version(0) };
        let put = Op::Put(Put { key: key.clone(), lease, ..Put::default() });
        let read_holder = Op::Range(RangeQuery { key: key.clone(), ..RangeQuery::default() });
        let txn = self.txn(Txn { compare: vec![is_free], success: vec![put], failure: vec![read_holder] }).await?.value;
        if let (false, Some(OpReply::Range(range))) = (txn.succeeded, txn.replies.first())
            && range.kvs.first().is_none_or(|kv| kv.lease != lease)
        {
            return Ok(Err(revision_to_u64(txn.revision.0)));
        }
        // An epoch read while the lock is held is at least that of every earlier holder, and at most that of every later one.
        let read = self.get(key.clone(), Level::Strong).await?;
        match read.value {
            Some(kv) if kv.lease == lease => Ok(Ok(FencingToken { epoch: read.stamp.epoch, revision: revision_to_u64(kv.mod_revision.0) })),
            _ => Ok(Err(revision_to_u64(txn.revision.0))),
        }
    }

    /// Waits until a key changes after a revision, for at most the poll interval.
    async fn wait_for_change(&self, key: &Bytes, revision: u64) {
        let change = async {
            let watcher = self.watch(Watch { key: key.clone(), revision: revision + 1, ..Watch::default() }).await;
            if let Ok(mut watcher) = watcher
                && watcher.next().await.is_ok()
            {
                return;
            }
            // Fall back to polling if the watch fails: in a namespace ordered per key, or after a compaction.
            std::future::pending().await
        };
        let _ = tokio::time::timeout(POLL_INTERVAL, change).await;
    }
}

fn revision_to_u64(revision: i64) -> u64 {
    u64::try_from(revision).unwrap_or(0)
}
