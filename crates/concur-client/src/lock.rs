//! A lock that one client at a time holds, by a key that stands for as long as its holder's lease.
//!
//! Nothing tells a process that stood still that its lock is gone, so no lock alone protects a resource. Whoever holds it has a
//! [`FencingToken`]: the resource keeps the largest that it has seen and refuses what comes with a smaller one.

use crate::lease::Lease;
use crate::{ClientError, Level, Store, Watch};
use bytes::Bytes;
use concur_kv::{Compare, LeaseId, Op, OpReply, Put, RangeQuery, Relation, Target, Txn};
use std::fmt;
use std::time::Duration;

/// How long a waiting client looks at the lock again after, if nobody tells it before.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// What the holder of a lock shows to whatever the lock protects. Every later holder of the same lock has a larger one, also where the
/// store was restored from a snapshot since: up to a thousand reconfigurations after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FencingToken {
    /// The epoch in which the lock was held.
    pub epoch: u64,
    /// The revision at which it was taken.
    pub revision: u64,
}

impl FencingToken {
    /// The token as one number, in the same order.
    pub fn number(self) -> u128 {
        u128::from(self.epoch) << 64 | u128::from(self.revision)
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.revision)
    }
}

/// A lock that is held until this is dropped, or its lease is lost.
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

    /// Releases the lock for the next client that waits.
    pub async fn release(self) -> Result<(), ClientError> {
        self.lease.end().await
    }
}

impl Store {
    /// Waits until the lock `key` is free, and acquires it. If this client dies, others can acquire it after `ttl`.
    pub async fn lock(&self, key: impl Into<Bytes>, ttl: Duration) -> Result<Lock, ClientError> {
        let key = key.into();
        loop {
            let lease = Lease::grant(self, ttl).await?;
            while lease.is_held() {
                match self.take(&key, lease.id()).await? {
                    Ok(token) => return Ok(Lock { lease, token }),
                    Err(revision) => self.wait_for_a_change(&key, revision).await,
                }
            }
        }
    }

    /// Acquires the lock `key` if it is free.
    pub async fn try_lock(&self, key: impl Into<Bytes>, ttl: Duration) -> Result<Option<Lock>, ClientError> {
        let lease = Lease::grant(self, ttl).await?;
        match self.take(&key.into(), lease.id()).await? {
            Ok(token) => Ok(Some(Lock { lease, token })),
            Err(_) => Ok(None),
        }
    }

    /// Takes a lock with a lease; without success the answer is the store's revision at which somebody else held it.
    async fn take(&self, key: &Bytes, lease: LeaseId) -> Result<Result<FencingToken, u64>, ClientError> {
        let free = Compare { key: key.clone(), range_end: Bytes::new(), relation: Relation::Equal, target: Target::Version(0) };
        let put = Op::Put(Put { key: key.clone(), lease, ..Put::default() });
        let holder = Op::Range(RangeQuery { key: key.clone(), ..RangeQuery::default() });
        let txn = self.txn(Txn { compare: vec![free], success: vec![put], failure: vec![holder] }).await?.value;
        if let (false, Some(OpReply::Range(found))) = (txn.succeeded, txn.replies.first())
            && found.kvs.first().is_none_or(|kv| kv.lease != lease)
        {
            return Ok(Err(unsigned(txn.revision.0)));
        }
        // Read while it is held, an epoch is no earlier than that of any holder before, and no later than that of any behind.
        let read = self.get(key.clone(), Level::Strong).await?;
        match read.value {
            Some(kv) if kv.lease == lease => Ok(Ok(FencingToken { epoch: read.stamp.epoch, revision: unsigned(kv.mod_revision.0) })),
            _ => Ok(Err(unsigned(txn.revision.0))),
        }
    }

    /// Waits until a key changed after a revision, or for a moment.
    async fn wait_for_a_change(&self, key: &Bytes, revision: u64) {
        let change = async {
            let watching = self.watch(Watch { key: key.clone(), revision: revision + 1, ..Watch::default() }).await;
            if let Ok(mut watching) = watching
                && watching.next().await.is_ok()
            {
                return;
            }
            // Polling remains where a watch fails: in a namespace ordered per key, or after a compaction.
            std::future::pending().await
        };
        let _ = tokio::time::timeout(LOOK_INTERVAL, change).await;
    }
}

fn unsigned(revision: i64) -> u64 {
    u64::try_from(revision).unwrap_or(0)
}
