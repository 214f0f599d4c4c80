//! [`TransactionView`] routes and records the reads and writes of a transaction function.

use super::ticket::Ticket;
use crate::keyspace::router::{Router, refused, split};
use crate::watch::prefix_range;
use crate::{Client, ClientError, Level, Store};
use bytes::Bytes;
use concur_kv::cross_txn::{StoreId, TrackedPart};
use concur_kv::keyspace::KeyspaceMap;
use concur_kv::{LeaseId, Put, RangeQuery};
use futures_util::future::try_join_all;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The keys of a store or a keyspace, as one run of a [transaction function](Store::run) sees them.
///
/// Reads include the function's own writes, which stay in memory until it returns. After any error of a method, the run commits nothing.
#[derive(Debug, Clone)]
pub struct TransactionView {
    pub(super) source: Source,
    pub(super) deadline: Instant,
    /// `None` after the run.
    pub(super) record: Arc<Mutex<Option<RunRecord>>>,
}

#[derive(Debug, Clone)]
pub(super) enum Source {
    Store(Client),
    Keyspace(Arc<Router>),
}

/// The reads and writes of one run.
#[derive(Debug, Default)]
pub(super) struct RunRecord {
    pub(super) parts: BTreeMap<String, (Client, Ticket, TrackedPart)>,
    pub(super) read_count: usize,
    pub(super) first_written: Option<StoreId>,
    /// The ranges to which a new route would add keys.
    pub(super) wide_ranges: Vec<(Arc<Router>, Arc<KeyspaceMap>, Bytes, Bytes)>,
    pub(super) error: Option<ClientError>,
}

impl TransactionView {
    /// The view of another store in the same transaction. The stores that a function uses must share a scope.
    #[must_use]
    pub fn store(&self, store: &Store) -> Self {
        Self { source: Source::Store(store.client().clone()), ..self.clone() }
    }

    /// Reads a value; `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// As for [`Store::get`]. [`ClientError::Refused`] below feature level 6, and after the run.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, ClientError> {
        Ok(self.range(key, Bytes::new(), 0).await?.into_values().next())
    }

    /// Reads several values in parallel.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get).
    pub async fn get_many(&self, keys: impl IntoIterator<Item = impl Into<Bytes>>) -> Result<Vec<Option<Bytes>>, ClientError> {
        let reads = Vec::from_iter(keys.into_iter().map(|key| self.get(key.into())));
        try_join_all(reads).await
    }

    /// Reads all keys with a prefix.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get).
    pub async fn get_prefix(&self, prefix: impl Into<Bytes>) -> Result<BTreeMap<Bytes, Bytes>, ClientError> {
        let RangeQuery { key, range_end, .. } = prefix_range(&prefix.into());
        self.range(key, range_end, 0).await
    }

    /// Reads the first `limit` keys of a range, or all with a limit of 0. The bounds are those of a [`RangeQuery`].
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get).
    pub async fn range(
        &self,
        key: impl Into<Bytes>,
        range_end: impl Into<Bytes>,
        limit: u32,
    ) -> Result<BTreeMap<Bytes, Bytes>, ClientError> {
        let (key, range_end) = (key.into(), range_end.into());
        let result = match &self.source {
            Source::Store(client) => self.read(client.clone(), key, range_end, limit).await,
            Source::Keyspace(router) => {
                Box::pin(router.with_confirmed_map(&[(&key, &range_end)], |map| self.read_shards(router, map, &key, &range_end, limit)))
                    .await
            }
        };
        let entries = self.note_error(result)?;
        Ok(if limit == 0 { entries } else { entries.into_iter().take(limit as usize).collect() })
    }

    /// Writes a key at the commit.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get), because the first use of a store needs an answer from it.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), ClientError> {
        self.put_leased(key, value, LeaseId::NONE).await
    }

    /// Writes a key with a lease of its store. A function that writes may touch leased keys in only one store.
    ///
    /// # Errors
    ///
    /// As for [`put`](Self::put).
    pub async fn put_leased(&self, key: impl Into<Bytes>, value: impl Into<Bytes>, lease: LeaseId) -> Result<(), ClientError> {
        let put = Put { key: key.into(), value: value.into(), lease, ..Put::default() };
        self.write(&put.key.clone(), |part| part.put(put)).await
    }

    /// Deletes a key at the commit.
    ///
    /// # Errors
    ///
    /// As for [`put`](Self::put).
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<(), ClientError> {
        let key = key.into();
        self.write(&key.clone(), |part| part.delete(key)).await
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Option<RunRecord>> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn write(&self, key: &Bytes, write: impl FnOnce(&mut TrackedPart)) -> Result<(), ClientError> {
        let enlisted = match &self.source {
            Source::Store(client) => self.enlist(client.clone()).await,
            Source::Keyspace(router) => Box::pin(router.with_shard(key, |client| self.enlist(client))).await,
        };
        let (client, ticket) = self.note_error(enlisted)?;

        self.with_record(|record| record.first_written = record.first_written.or(Some(ticket.id.home)))?;
        self.note_error(self.with_part(&client, ticket, write))
    }

    async fn read_shards(
        &self,
        router: &Arc<Router>,
        map: Arc<KeyspaceMap>,
        key: &Bytes,
        range_end: &Bytes,
        limit: u32,
    ) -> Result<BTreeMap<Bytes, Bytes>, ClientError> {
        let shares = split(&map, key, range_end)?;
        let stores = router.stores(shares.iter().map(|share| share.shard.clone()).collect()).await?;
        let reads =
            stores.into_iter().zip(shares).map(|(store, share)| self.read(store.client().clone(), share.key, share.range_end, limit));
        let entries = try_join_all(Vec::from_iter(reads)).await?;

        if !map.covers(key, range_end) {
            self.with_record(|record| record.wide_ranges.push((router.clone(), map, key.clone(), range_end.clone())))?;
        }
        Ok(entries.into_iter().flatten().collect())
    }

    async fn read(&self, client: Client, key: Bytes, range_end: Bytes, limit: u32) -> Result<BTreeMap<Bytes, Bytes>, ClientError> {
        let (client, ticket) = self.enlist(client).await?;
        if range_end.is_empty()
            && let Some(known) = self.with_part(&client, ticket, |part| part.get(&key))?
        {
            return Ok(known.map(|value| (key, value)).into_iter().collect());
        }

        let query = self.with_part(&client, ticket, |part| part.query(key, range_end, limit))?;
        let answer = Store::of(client.clone()).range(Level::Strong, query.clone()).await.map_err(|error| client.with_name(error))?;
        self.with_record(|record| record.read_count += 1)?;
        self.with_part(&client, ticket, |part| part.record(&query, answer.value))
    }

    async fn enlist(&self, client: Client) -> Result<(Client, Ticket), ClientError> {
        let ticket = Box::pin(client.ticket(Duration::MAX, true, self.deadline)).await.map_err(|error| client.with_name(error))?;
        if !ticket.has_snapshots {
            *client.cached_ticket() = None;
            return Err(refused(format!("namespace {}: `run` needs feature level 6; upgrade every member first", client.namespace())));
        }
        Ok((client, ticket))
    }

    fn with_part<T>(&self, client: &Client, ticket: Ticket, access: impl FnOnce(&mut TrackedPart) -> T) -> Result<T, ClientError> {
        self.with_record(|record| {
            let new_part = || (client.clone(), ticket, TrackedPart::new(ticket.id.home, ticket.ordering));
            let (first_client, _, part) = record.parts.entry(client.namespace().into()).or_insert_with(new_part);
            // The other client may have another cluster or another user.
            if !Arc::ptr_eq(&first_client.inner, &client.inner) {
                return Err(refused(format!("the function uses two clients of the namespace {}; clone one instead", client.namespace())));
            }
            Ok(access(part))
        })?
    }

    fn with_record<T>(&self, access: impl FnOnce(&mut RunRecord) -> T) -> Result<T, ClientError> {
        self.lock().as_mut().map(access).ok_or_else(|| refused("the transaction's function has returned; use its view only within it"))
    }

    fn note_error<T>(&self, result: Result<T, ClientError>) -> Result<T, ClientError> {
        result.or_else(|error| self.with_record(|record| Err(record.error.get_or_insert(error).clone()))?)
    }
}
