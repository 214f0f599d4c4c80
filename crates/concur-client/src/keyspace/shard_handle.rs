//! The [`Store`]s of a keyspace's shards.
//!
//! A store from [`Keyspace::shard`](crate::Keyspace::shard) knows the routes, so that its locks, caches and services can move to the
//! shard that a growth gives their names. Its plain calls cannot: a range may have keys in several children. In any other store, these
//! methods run a request once.

use super::router::{Router, no_route, try_join_all};
use crate::{Client, ClientError, Store};
use bytes::Bytes;
use concur_kv::keyspace::ShardRange;
use concur_kv::{HistoryBound, HistoryError, HistoryQuery, KvError, RangeQuery};
use concur_kv_api::backend::SingleStore;
use std::sync::Arc;

/// A login may cost a member a password hash, so hundreds at once could all time out.
const PARALLEL_LOGINS_MAX: usize = 8;

impl Router {
    /// The clients of these shards, logged in.
    pub(crate) async fn stores(&self, shards: Vec<String>) -> Result<Vec<Store>, ClientError> {
        let clients = shards.iter().map(|shard| self.client(shard)).collect::<Result<Vec<_>, _>>()?;
        let mut anonymous = clients.clone();
        anonymous.retain(|client| self.options.login.is_some() && client.inner.auth.generation() == 0);
        for chunk in anonymous.chunks(PARALLEL_LOGINS_MAX) {
            let log_in = |client: Client| async move { client.inner.ensure_login(client.deadline()).await };
            try_join_all(chunk.iter().cloned().map(log_in).collect()).await?;
        }
        Ok(clients.into_iter().map(Store::of).collect())
    }

    /// The store of a shard, which can follow a growth.
    pub(super) fn shard_handle(self: &Arc<Self>, client: Client) -> Store {
        let mut store = Store::of(client);
        store.router = Some(self.clone());
        store
    }
}

impl Store {
    /// This store, or the key's present shard if the cached routes have replaced it.
    pub(crate) fn present_shard(&self, key: &[u8]) -> Result<Self, ClientError> {
        let Some(router) = &self.router else { return Ok(self.clone()) };
        let map = router.cached_map();
        if !map.has_replaced(self.client().namespace()) {
            return Ok(self.clone());
        }

        let shard = map.shard_of(key).ok_or_else(no_route)?;
        Ok(router.shard_handle(router.client(shard)?))
    }

    /// Waits until the cached routes have replaced this shard, if that explains its error. Any other error is returned as it is.
    pub(crate) async fn await_replacement(&self, error: ClientError) -> Result<(), ClientError> {
        let Some(router) = &self.router else { return Err(error) };
        Box::pin(router.await_routes(error, |map| map.has_replaced(self.client().namespace()))).await.map(drop)
    }

    /// Runs a request in a key's [present shard](Self::present_shard), and again after each growth that refuses it.
    pub(crate) async fn follow_growth<T, F>(&self, key: &[u8], request: impl Fn(Self) -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        loop {
            let store = self.present_shard(key)?;
            let error = match request(store.clone()).await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            store.await_replacement(error).await?;
        }
    }

    /// Replaces the error of a read at a compacted revision, if the revision is from before a growth created this shard.
    pub(crate) async fn explain_compaction(&self, query: &RangeQuery, error: ClientError) -> ClientError {
        if self.router.is_none() || error != ClientError::Store(KvError::Compacted) {
            return error;
        }

        let bound = HistoryBound::Revision(query.revision);
        let probe = HistoryQuery { key: query.key.clone(), from: bound, to: bound, keys_only: true, ..HistoryQuery::default() };
        match Box::pin(self.run_history(probe)).await {
            Err(refusal @ ClientError::History { error: HistoryError::BeforeGrowth { .. }, .. }) => refusal,
            _ => error,
        }
    }

    /// Runs a request in this store, or else in all shards that have replaced it.
    pub(crate) async fn in_self_or_children<F>(&self, request: impl Fn(Self) -> F) -> Result<(), ClientError>
    where
        F: Future<Output = Result<(), ClientError>>,
    {
        let Err(error) = request(self.clone()).await else { return Ok(()) };
        let Some(router) = &self.router else { return Err(error) };

        let unbounded = Bytes::from_static(&[0]);
        let all_keys = ShardRange { shard: self.client().namespace().into(), key: unbounded.clone(), range_end: unbounded };
        Box::pin(router.repeat_in_children(all_keys, error, |child, _| request(child))).await.map(drop)
    }
}
