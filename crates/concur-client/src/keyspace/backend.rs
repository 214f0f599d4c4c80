//! Carries out the calls that a [`Keyspace`] shares with the other kinds of store.

use super::router::{name_shard, split, try_join_history};
use super::{Keyspace, txn, watcher};
use crate::transaction::function::put_with_ttl;
use crate::transaction::view::Source;
use crate::{Client, ClientError, Level, ReadOptions, Stamped, Store, Watch};
use bytes::Bytes;
use concur_kv::keyspace::{KeyspaceMap, ShardRange, WatchCursor};
use concur_kv::{DeleteRange, DeleteReply, HistoryQuery, KeyValue, Put, PutReply, RangeQuery, Revision, Txn};
use concur_kv_api::backend::{Backend, Batches, Response, ShardPage, SingleStore};
use concur_kv_api::{KeyValueStore, Listing, TxnResult};
use std::sync::Arc;

impl KeyValueStore for Keyspace {}

impl Backend for Keyspace {
    fn send_get(&self, options: ReadOptions, query: RangeQuery) -> Response<'_, Stamped<Option<KeyValue>>> {
        Box::pin(async move {
            let query = &query;
            let get = |client: Client| async move {
                let store = self.router.shard_handle(client);
                match store.send_get(options, query.clone()).await {
                    Err(error) => Err(store.explain_compaction(query, error).await),
                    result => result,
                }
            };
            self.router.with_shard(&query.key, get).await
        })
    }

    fn send_range(&self, options: ReadOptions, query: RangeQuery) -> Response<'_, Listing> {
        Box::pin(self.read_range(options, query))
    }

    fn send_put(&self, put: Put) -> Response<'_, PutReply> {
        Box::pin(async move { self.router.with_shard(&put.key, |client| async { Store::of(client).send_put(put.clone()).await }).await })
    }

    fn send_put_with_ttl(&self, put: Put, ttl_s: i64) -> Response<'_, Revision> {
        Box::pin(put_with_ttl(Source::Keyspace(self.router.clone()), self.router.deadline(), put, ttl_s))
    }

    fn send_delete(&self, delete: DeleteRange) -> Response<'_, DeleteReply> {
        if !delete.range_end.is_empty() {
            return Box::pin(self.delete_atomically(delete));
        }
        Box::pin(async move {
            self.router.with_shard(&delete.key, |client| async { Store::of(client).send_delete(delete.clone()).await }).await
        })
    }

    fn send_txn(&self, txn: Txn) -> Response<'_, TxnResult> {
        Box::pin(async move { Ok(txn::run(&self.router, &txn).await?.0) })
    }

    fn send_watch(&self, watch: Watch) -> Response<'_, (Batches, WatchCursor)> {
        Box::pin(watcher::open(&self.router, watch))
    }

    fn split_range(&self, key: Bytes, range_end: Bytes) -> Response<'_, Vec<ShardRange>> {
        Box::pin(async move {
            // The queries cannot move to other shards, so they must not begin with routes from before a growth.
            self.router.refresh().await?;
            let split_by = |map: Arc<KeyspaceMap>| std::future::ready(split(&map, &key, &range_end));
            self.router.with_confirmed_map(&[(&key, &range_end)], split_by).await
        })
    }

    fn send_history(&self, queries: Vec<(String, HistoryQuery)>) -> Response<'_, Vec<ShardPage>> {
        Box::pin(async move {
            let stores = self.router.stores(queries.iter().map(|(shard, _)| shard.clone()).collect()).await?;
            let read = |(store, (shard, query)): (Store, (String, HistoryQuery))| async move {
                store.run_history(query).await.map_err(|error| name_shard(&shard, error))
            };
            try_join_history(stores.into_iter().zip(queries).map(read).collect()).await
        })
    }
}

impl Keyspace {
    async fn read_range(&self, options: ReadOptions, range: RangeQuery) -> Result<Listing, ClientError> {
        let pages = self.open_pages(options, &range, u32::MAX).await?;
        if pages.level() != Level::Strong {
            return pages.collect().await;
        }

        let atomic_listing = match pages.is_snapshot(&range).await {
            Ok(true) => return pages.collect().await,
            Ok(false) => self.range_atomic(range).await,
            Err(error) => Err(error),
        };
        match atomic_listing {
            Err(error) if options.degrade && error.is_transient() => {
                let mut listing = pages.collect().await?;
                listing.level = Level::Eventual;
                Ok(listing)
            }
            result => result,
        }
    }

    /// Deletes a range at one instant, as a transaction that also reads it.
    async fn delete_atomically(&self, delete: DeleteRange) -> Result<DeleteReply, ClientError> {
        let read = RangeQuery { count_only: !delete.prev_kv, ..RangeQuery::range(&delete.key, &delete.range_end) };
        let (previous, _) = self.read_in_txn(Txn::default().then([read]).then([DeleteRange { prev_kv: false, ..delete }])).await?;
        Ok(DeleteReply { deleted: previous.count, prev_kvs: previous.kvs, ..DeleteReply::default() })
    }
}
