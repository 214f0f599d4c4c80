//! [`Keyspace`]: one name over many stores.

mod backend;
mod growth;
mod locks;
mod names;
mod pages;
pub(crate) mod router;
mod shard_handle;
mod shard_watch;
mod txn;
mod watcher;

pub use pages::Pages;

use crate::connection::cluster_check::ClusterCheck;
use crate::error::failure_in;
use crate::retry::outage::retry_if_lazy;
use crate::{ClientError, Level, Options, ReadOptions, Store};
use bytes::Bytes;
use concur_kv::keyspace::{ShardRange, WatchCursor};
use concur_kv::{DeleteRange, DeleteReply, RangeAnswer, RangeQuery, Txn};
use concur_kv_api::Listing;
use concur_kv_api::backend::{Backend, MISMATCHED_REPLY, at_level, into_reads, listing};
use router::{Router, try_join_all};
use std::sync::Arc;

/// A client of a keyspace, which routes each key to a *shard*: by its prefix, and then by a hash of its `{tag}` or of the whole key.
///
/// It has the calls of every [`KeyValueStore`](crate::KeyValueStore). It logs in to a shard when it first needs it. Keys, range bounds and credentials go only to
/// the members of the shards concerned. Clones share all state.
///
/// - Revisions compare only within a shard, so the revision of a merged result is 0.
/// - A `strong` range is atomic, which takes a second round of requests across shards. At a weaker level, each shard is read at its own
///   instant.
/// - A transaction across shards, and a deletion of a range, is a [`Transaction`](crate::Transaction). Its home is the shard of the first
///   put, or else the one with leased keys. It may span 256 shards, and delete 4,096 keys in each. If it writes, only one shard may have keys
///   with ordinary leases. A conflict that lasts until the timeout is [`ClientError::NotDone`].
/// - A watch includes the routes that are added later. It fails if a new route refuses it for about two minutes.
/// - When a route grows to more shards, calls wait and are repeated, and watches continue. Locks and leases are lost once.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), concur_client::ClientError> {
/// use concur_client::{Keyspace, Options};
///
/// let players = Keyspace::open("players", Options::new(["127.0.0.1:2379"]))?;
/// players.put("eu/{ada}/score", "7").await?;
/// for entry in players.get_prefix("eu/").await? {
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
    /// When its route grows, its caches, services, observers and waits for locks move to the new shard. Its other calls then fail with
    /// the [cause](ClientError::error_cause) `shard_split`, so call this method again for each use. That costs no request.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] if the keyspace does not exist or has no route for the key, and [`ClientError::NotDone`] if no node answers.
    /// A [lazy](Options::lazy) client waits instead.
    pub async fn shard(&self, key: impl AsRef<[u8]>) -> Result<Store, ClientError> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let find_shard = || self.router.with_shard(&key, |client| std::future::ready(Ok(self.router.shard_handle(client))));
        retry_if_lazy(&self.router.options, None, find_shard).await
    }

    concur_kv_api::store_calls!(pub);

    /// Reads a range in pages of at most `page_keys` keys. Each shard is read at its own instant, and keeps it for all pages. After the
    /// first round of requests, it reads ahead by up to about 16 MiB.
    ///
    /// # Errors
    ///
    /// As for [`shard`](Self::shard) and [`Store::query`]. [`ClientError::Refused`] if the query names a revision, or sorts by anything but
    /// the key.
    pub async fn pages(&self, level: Level, range: RangeQuery, page_keys: u32) -> Result<Pages, ClientError> {
        self.open_pages(at_level(level), &range, page_keys).await
    }

    /// Reads a range at one instant, always with locks. It locks the shards only to fix their revisions, and then reads in pages. If the
    /// keys keep changing, that is faster than a `strong` [`range`](Self::range), which first tries without locks.
    ///
    /// # Errors
    ///
    /// As for [`txn`](Self::txn).
    pub async fn range_atomic(&self, range: RangeQuery) -> Result<Listing, ClientError> {
        let (answer, cursor) = self.read_in_txn(Txn::default().then([range])).await?;
        Ok(listing(answer, Level::Strong, cursor))
    }

    /// Deletes a range in each shard separately, without the limits of a transaction.
    ///
    /// # Errors
    ///
    /// As for [`Store::execute`]. Other shards may have deleted their keys, so the failure of one among several is [`ClientError::Unknown`].
    pub async fn delete_range_per_shard(&self, delete: DeleteRange) -> Result<DeleteReply, ClientError> {
        // The request cannot be repeated if a cached route turns out to be removed.
        self.router.refresh().await?;
        let map = self.router.with_confirmed_map(&[(&delete.key, &delete.range_end)], |map| async { Ok(map) }).await?;
        let ranges = router::split(&map, &delete.key, &delete.range_end)?;

        let (stores, prev_kv) = (self.router.stores(ranges.iter().map(|range| range.shard.clone()).collect()).await?, delete.prev_kv);
        let has_others = stores.len() > 1;
        let calls = stores.into_iter().zip(ranges).map(|(store, share)| self.clone().delete_share(store, share, prev_kv, has_others));
        let mut total = DeleteReply::default();
        for reply in try_join_all(calls.collect()).await?.into_iter().flatten() {
            total.deleted += reply.deleted;
            total.prev_kvs.extend(reply.prev_kvs);
        }
        total.prev_kvs.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(total)
    }

    /// Deletes one shard's share, there or in its children. Only a share that was refused is repeated, so none is applied twice.
    async fn delete_share(self, store: Store, share: ShardRange, prev_kv: bool, has_others: bool) -> Result<Vec<DeleteReply>, ClientError> {
        let delete = |store: Store, share: ShardRange| async move {
            store.send_delete(DeleteRange { key: share.key, range_end: share.range_end, prev_kv }).await
        };
        let result = match delete(store, share.clone()).await {
            Ok(reply) => Ok(vec![reply]),
            Err(error) => self.router.repeat_in_children(share.clone(), error, delete).await,
        };

        let has_others = has_others || self.router.cached_map().split(&share.key, &share.range_end).len() > 1;
        match result {
            Err(error) if has_others => Err(ClientError::Unknown(failure_in(format!("shard {}", share.shard), &error))),
            result => result,
        }
    }

    async fn open_pages(&self, options: ReadOptions, range: &RangeQuery, page_keys: u32) -> Result<Pages, ClientError> {
        concur_kv::check_range(range)?;
        self.router.with_map(&[(&range.key, &range.range_end)], |map| Pages::open(&self.router, map, options, range, page_keys)).await
    }

    /// Runs a transaction with one read, and returns that.
    async fn read_in_txn(&self, txn: Txn) -> Result<(RangeAnswer, WatchCursor), ClientError> {
        let (result, cursor) = Box::pin(txn::run(&self.router, &txn)).await?;
        Ok((into_reads(result)?.pop().ok_or(MISMATCHED_REPLY)?, cursor))
    }
}
