//! The calls of a [`TransactionView`] that build on its reads and writes: entries with their lifetimes, range deletions, and moves.

use super::view::{Found, TransactionView};
use crate::keyspace::router::refused;
use crate::{Client, ClientError, Level, Store};
use bytes::Bytes;
use concur_kv::DeleteRange;
use concur_kv::cross_txn::PART_ENTRIES_MAX;
use concur_kv::{Answer, LeaseId, Query, RangeQuery};
use concur_kv_api::backend::{MISMATCHED_REPLY, prefix_deletion};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::time::Duration;

const PARALLEL_LEASE_READS_MAX: usize = 64;

/// A key's value and expiry, as a transaction function sees them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionEntry {
    /// The value.
    pub value: Bytes,
    /// The lease, which [is private](LeaseId::is_private) if the key was written with a TTL. The function's own such write has none yet.
    pub lease: LeaseId,
    /// The remaining lifetime, in whole seconds and at least one. `None` if the key does not expire.
    pub ttl: Option<Duration>,
}

impl TransactionView {
    /// Like [`get`](Self::get), with the key's lease and remaining lifetime.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get).
    pub async fn entry(&self, key: impl AsRef<[u8]>) -> Result<Option<TransactionEntry>, ClientError> {
        let found = self.find(RangeQuery::key(key)).await?;
        Ok(self.with_lifetimes(found).await?.into_values().next())
    }

    /// Like [`get_prefix`](Self::get_prefix), with the keys' leases and remaining lifetimes. Each lease costs one more read.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get).
    pub async fn entries(&self, prefix: impl AsRef<[u8]>) -> Result<BTreeMap<Bytes, TransactionEntry>, ClientError> {
        let found = self.find(RangeQuery::prefix(prefix)).await?;
        self.with_lifetimes(found).await
    }

    /// Deletes all keys with a prefix at the commit, and returns their number.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] if the prefix is empty; otherwise as for [`delete_range`](Self::delete_range).
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<usize, ClientError> {
        let DeleteRange { key, range_end, .. } = prefix_deletion(prefix.as_ref())?;
        self.delete_range(key, range_end).await
    }

    /// Reads the keys of a range, deletes each at the commit, and returns their number.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get). [`ClientError::Refused`] if the range has more than 4,096 keys; the function may then continue.
    pub async fn delete_range(&self, key: impl AsRef<[u8]>, range_end: impl AsRef<[u8]>) -> Result<usize, ClientError> {
        let range = RangeQuery { keys_only: true, ..RangeQuery::range(key, range_end) };
        let found = self.find_for_writing(range).await?;
        for key in found.keys() {
            self.delete(key.clone()).await?;
        }
        Ok(found.len())
    }

    /// Moves all keys from one prefix to another at the commit, and returns their number. A key with a TTL keeps its remaining lifetime.
    ///
    /// # Errors
    ///
    /// As for [`delete_range`](Self::delete_range). [`ClientError::Refused`] if the prefixes overlap, the target has a key, or a key of the
    /// source has an ordinary lease. Nothing is moved then.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(users: concur_client::Keyspace) -> Result<(), concur_client::ClientError> {
    /// let count = users.run(|txn| async move { txn.move_prefix("us/{bob}/", "eu/{bob}/").await }).await?;
    /// println!("moved {count} keys");
    /// # Ok(()) }
    /// ```
    pub async fn move_prefix(&self, source: impl AsRef<[u8]>, target: impl AsRef<[u8]>) -> Result<usize, ClientError> {
        self.move_keys(source.as_ref(), target.as_ref(), |lease| lease == LeaseId::NONE || lease.is_private()).await
    }

    /// Like [`move_prefix`](Self::move_prefix), but a key with an ordinary lease gets that lease's remaining lifetime as its TTL. Renewing
    /// the lease then no longer keeps the key.
    ///
    /// # Errors
    ///
    /// The other errors of [`move_prefix`](Self::move_prefix).
    pub async fn move_prefix_converting_leases(&self, source: impl AsRef<[u8]>, target: impl AsRef<[u8]>) -> Result<usize, ClientError> {
        self.move_keys(source.as_ref(), target.as_ref(), |_| true).await
    }

    /// Its refusals depend on reads that may be stale. They are therefore the function's own errors, which count only once validated.
    async fn move_keys(&self, source: &[u8], target: &[u8], may_move: fn(LeaseId) -> bool) -> Result<usize, ClientError> {
        if source.starts_with(target) || target.starts_with(source) {
            return Err(refused("the source and the target of a move overlap; neither prefix may begin with the other"));
        }
        if !self.find(RangeQuery { limit: 1, keys_only: true, ..RangeQuery::prefix(target) }).await?.is_empty() {
            return Err(refused("the target prefix is not empty; delete its keys first, or choose another"));
        }
        let found = self.find_for_writing(RangeQuery::prefix(source)).await?;
        if !found.values().all(|(_, tracked)| may_move(tracked.lease)) {
            return Err(refused(
                "a key of the source has an ordinary lease, which cannot move; use `move_prefix_converting_leases` to give it a TTL instead",
            ));
        }

        let entries = self.with_lifetimes(found).await?;
        let count = entries.len();
        for (key, TransactionEntry { value, ttl, .. }) in entries {
            let new_key = [target, &key[source.len()..]].concat();
            match ttl {
                Some(ttl) => self.put_with_ttl(new_key, value, ttl).await?,
                None => self.put(new_key, value).await?,
            }
            self.delete(key).await?;
        }
        Ok(count)
    }

    /// Reads a range, unless it has more keys than a part can write.
    async fn find_for_writing(&self, range: RangeQuery) -> Result<Found, ClientError> {
        let found = self.find(RangeQuery { limit: PART_ENTRIES_MAX as i64 + 1, ..range }).await?;
        if found.len() > PART_ENTRIES_MAX {
            return Err(refused("a function can move or delete at most 4,096 keys at once; use a smaller range"));
        }
        Ok(found)
    }

    async fn with_lifetimes(&self, found: Found) -> Result<BTreeMap<Bytes, TransactionEntry>, ClientError> {
        let mut reads = BTreeMap::new();
        for (client, tracked) in found.values().filter(|(_, tracked)| tracked.lease != LeaseId::NONE) {
            reads.insert((client.namespace().to_owned(), tracked.lease), remaining_seconds(client.clone(), tracked.lease));
        }
        let (leases, reads): (Vec<_>, Vec<_>) = reads.into_iter().unzip();
        let seconds: Result<Vec<i64>, _> = stream::iter(reads).buffered(PARALLEL_LEASE_READS_MAX).try_collect().await;
        let seconds: BTreeMap<_, _> = leases.into_iter().zip(self.note_error(seconds)?).collect();

        let mut entries = BTreeMap::new();
        for (key, (client, tracked)) in found {
            let ttl_s = tracked.ttl_s.or_else(|| seconds.get(&(client.namespace().to_owned(), tracked.lease)).copied());
            let ttl = ttl_s.map(|ttl_s| Duration::from_secs(ttl_s.max(1).unsigned_abs()));
            entries.insert(key, TransactionEntry { value: tracked.value, lease: tracked.lease, ttl });
        }
        Ok(entries)
    }
}

/// -1 if the lease has ended.
async fn remaining_seconds(client: Client, id: LeaseId) -> Result<i64, ClientError> {
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let answer = Store::of(client.clone()).query(Level::Strong, Query::LeaseTimeToLive { id, keys: false, now_ms }).await;
    match answer.map_err(|error| client.with_name(error))?.value {
        Answer::Lease(lease) => Ok(lease.ttl_s),
        _ => Err(MISMATCHED_REPLY),
    }
}
