//! [`Keyspace`]: one name over many stores.

mod locks;
mod names;
mod pages;
pub(crate) mod router;
mod txn;
mod watcher;

pub use pages::Pages;
pub use txn::KeyspaceTxnReply;
pub use watcher::{KeyspaceWatcher, ShardChange};

use crate::connection::cluster_check::ClusterCheck;
use crate::error::failure_in;
use crate::retry::outage::retry_if_lazy;
use crate::store::removed_prefix_range;
use crate::watch::prefix_range;
use crate::{ClientError, Level, Options, Stamped, Store, Watch};
use bytes::Bytes;
use concur_kv::keyspace::WatchCursor;
use concur_kv::{DeleteRange, DeleteReply, KeyValue, Op, Put, PutReply, RangeAnswer, RangeQuery, Txn};
use router::{Router, try_join_all};
use std::sync::Arc;

/// A client of a keyspace, which routes each key to a *shard*: by its prefix, and then by a hash of its `{tag}` or of the whole key.
///
/// It logs in to a shard when it first needs it. Keys, range bounds and credentials go only to the members of the shards concerned.
/// Revisions compare only within a shard, so the revision of a merged result is 0. Clones share all state.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), concur_client::ClientError> {
/// use concur_client::{Keyspace, Level, Options};
///
/// let players = Keyspace::open("players", Options::new(["127.0.0.1:2379"]))?;
/// players.put("eu/{ada}/score", "7").await?;
/// for entry in players.get_prefix("eu/", Level::Strong).await?.kvs {
///     println!("{:?} is {:?}", entry.key, entry.value);
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Keyspace {
    pub(crate) router: Arc<Router>,
}

impl Keyspace {
    /// Creates a client, which fetches the routes on its first request. The endpoints may be any nodes, [`Options::namespace`] is ignored,
    /// and the timeout and the limits apply to each shard's requests. Must be called on a tokio runtime.
    ///
    /// # Errors
    ///
    /// As for [`Client::open`](crate::Client::open).
    pub fn open(name: &str, options: Options) -> Result<Self, ClientError> {
        Ok(Self { router: Router::new(name, ClusterCheck::new(&options), options)? })
    }

    /// The shard of a key, for leases, caches, recipes and unrestricted transactions. Use it only for keys with the same route and tag.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] if the keyspace does not exist or has no route for the key, and [`ClientError::NotDone`] if no node answers.
    /// A [lazy](Options::lazy) client waits instead.
    pub async fn shard(&self, key: impl Into<Bytes>) -> Result<Store, ClientError> {
        let key: Bytes = key.into();
        let find_shard = || self.router.with_shard(&key, |client| std::future::ready(Ok(Store::of(client))));
        retry_if_lazy(&self.router.options, None, find_shard).await
    }

    /// Reads a key; `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// As for [`shard`](Self::shard) and [`Store::query`].
    pub async fn get(&self, key: impl Into<Bytes>, level: Level) -> Result<Stamped<Option<KeyValue>>, ClientError> {
        let key = &key.into();
        self.router.with_shard(key, |client| async move { Store::of(client).get(key.clone(), level).await }).await
    }

    /// Writes a key.
    ///
    /// # Errors
    ///
    /// As for [`shard`](Self::shard) and [`Store::execute`].
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<Stamped<PutReply>, ClientError> {
        self.put_with(Put { key: key.into(), value: value.into(), ..Put::default() }).await
    }

    /// Writes a key, with all options of a put. A lease must come from the key's [`shard`](Self::shard).
    ///
    /// # Errors
    ///
    /// As for [`put`](Self::put).
    pub async fn put_with(&self, put: Put) -> Result<Stamped<PutReply>, ClientError> {
        self.router.with_shard(&put.key, |client| async { Store::of(client).put_with(put.clone()).await }).await
    }

    /// Deletes a key.
    ///
    /// # Errors
    ///
    /// As for [`put`](Self::put).
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<Stamped<DeleteReply>, ClientError> {
        let key = key.into();
        self.router.with_shard(&key, |client| async { Store::of(client).delete(key.clone()).await }).await
    }

    /// Reads all keys with a prefix, like [`range`](Self::range).
    ///
    /// # Errors
    ///
    /// As for that method.
    pub async fn get_prefix(&self, prefix: impl Into<Bytes>, level: Level) -> Result<RangeAnswer, ClientError> {
        self.range(level, prefix_range(&prefix.into())).await
    }

    /// Reads a range in key order. A `strong` read is atomic. At a weaker level, each shard is read at its own instant.
    ///
    /// Across shards, a second round of requests confirms a `strong` read. If the range has changed meanwhile,
    /// [`range_atomic`](Self::range_atomic) repeats the read.
    ///
    /// # Errors
    ///
    /// As for [`pages`](Self::pages), and at the level `strong` as for [`txn`](Self::txn).
    pub async fn range(&self, level: Level, range: RangeQuery) -> Result<RangeAnswer, ClientError> {
        let pages = self.pages(level, range.clone(), u32::MAX).await?;
        if level == Level::Strong && !pages.is_snapshot(&range).await? {
            return self.range_atomic(range).await;
        }
        pages.collect().await
    }

    /// Reads a range in pages of roughly `page_keys` keys. Each shard is read at its own instant, and keeps it for all pages.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get). [`ClientError::Refused`] if the query names a revision, or sorts by anything but the key.
    pub async fn pages(&self, level: Level, range: RangeQuery, page_keys: u32) -> Result<Pages, ClientError> {
        concur_kv::check_range(&range)?;
        self.router.with_map(&[(&range.key, &range.range_end)], |map| Pages::open(&self.router, map, level, &range, page_keys)).await
    }

    /// Reads a range at one instant, always with locks. It locks the shards only to fix their revisions, and then reads in pages.
    ///
    /// # Errors
    ///
    /// As for [`txn`](Self::txn).
    pub async fn range_atomic(&self, range: RangeQuery) -> Result<RangeAnswer, ClientError> {
        self.txn(Txn { success: vec![Op::Range(range)], ..Txn::default() }).await?.into_read()
    }

    /// Deletes all keys with a prefix, atomically.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] if the prefix is empty; otherwise as for [`txn`](Self::txn).
    pub async fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<DeleteReply, ClientError> {
        let RangeQuery { key, range_end, .. } = removed_prefix_range(&prefix.into())?;
        self.delete_range(DeleteRange { key, range_end, prev_kv: false }).await
    }

    /// Deletes a range at one instant, as a [transaction](Self::txn) that also reads it.
    ///
    /// # Errors
    ///
    /// As for [`txn`](Self::txn).
    pub async fn delete_range(&self, delete: DeleteRange) -> Result<DeleteReply, ClientError> {
        let DeleteRange { key, range_end, prev_kv } = delete.clone();
        let read = RangeQuery { key, range_end, count_only: !prev_kv, ..RangeQuery::default() };
        let success = vec![Op::Range(read), Op::DeleteRange(DeleteRange { prev_kv: false, ..delete })];
        let previous = self.txn(Txn { success, ..Txn::default() }).await?.into_read()?;
        Ok(DeleteReply { deleted: previous.count, prev_kvs: previous.kvs, ..DeleteReply::default() })
    }

    /// Deletes a range in each shard separately, without the limits of a transaction.
    ///
    /// # Errors
    ///
    /// As for [`put`](Self::put). Other shards may have deleted their keys, so the failure of one among several is [`ClientError::Unknown`].
    pub async fn delete_range_per_shard(&self, delete: DeleteRange) -> Result<DeleteReply, ClientError> {
        // The request cannot be repeated if a cached route turns out to be removed.
        self.router.refresh().await?;
        let map = self.router.with_confirmed_map(&[(&delete.key, &delete.range_end)], |map| async { Ok(map) }).await?;
        let ranges = router::split(&map, &delete.key, &delete.range_end)?;

        let (stores, prev_kv) = (self.router.stores(ranges.iter().map(|range| range.shard.clone()).collect()).await?, delete.prev_kv);
        let has_others = stores.len() > 1;
        let calls = stores.into_iter().zip(ranges).map(|(store, range)| async move {
            match store.delete_range(DeleteRange { key: range.key, range_end: range.range_end, prev_kv }).await {
                Err(error) if has_others => Err(ClientError::Unknown(failure_in(format!("shard {}", range.shard), &error))),
                result => result,
            }
        });
        let mut total = DeleteReply::default();
        for reply in try_join_all(calls.collect()).await? {
            total.deleted += reply.value.deleted;
            total.prev_kvs.extend(reply.value.prev_kvs);
        }
        total.prev_kvs.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(total)
    }

    /// Runs a strictly serializable transaction: conditions, and in `success` the reads and then the writes.
    ///
    /// Within one shard it is a single command. Across shards it is a [`Transaction`](crate::Transaction), whose home is the shard of the
    /// first put, or else the one with leased keys. It may then span 256 shards and delete 4,096 keys in each. If it writes, only one shard
    /// may have keys with ordinary leases.
    ///
    /// # Errors
    ///
    /// As for [`put`](Self::put); a conflict that lasts until the timeout is [`ClientError::NotDone`]. A failure branch, nesting and
    /// `prev_kv` are refused even within one shard, so that success does not depend on the hashes. A false condition is not an error.
    pub async fn txn(&self, txn: Txn) -> Result<KeyspaceTxnReply, ClientError> {
        Box::pin(txn::run(&self.router, &txn)).await
    }

    /// Watches a key or a range from now on, including routes that are added later. Returns once every shard has created its watch.
    ///
    /// # Errors
    ///
    /// As for [`shard`](Self::shard) and [`Store::watch`]. [`Watch::revision`] must be 0.
    pub async fn watch(&self, watch: Watch) -> Result<KeyspaceWatcher, ClientError> {
        KeyspaceWatcher::open(self.router.clone(), watch, None).await
    }

    /// Continues after the [cursor](KeyspaceWatcher::cursor) of a watch of the same keys, or [that of a read](Pages::cursor).
    ///
    /// # Errors
    ///
    /// As for [`watch`](Self::watch), and [`ClientError::Refused`] if the cursor names a shard that the keyspace lacks, or is
    /// from before a restore.
    pub async fn resume_watch(&self, watch: Watch, cursor: WatchCursor) -> Result<KeyspaceWatcher, ClientError> {
        KeyspaceWatcher::open(self.router.clone(), watch, Some(cursor)).await
    }
}
