//! [`TransactionView`] routes and records the reads and writes of a transaction function.

use super::ticket::Ticket;
use crate::error::{lock_lost, may_be_replaced};
use crate::keyspace::router::{Router, refused, split};
use crate::transaction::function_run::FunctionRun;
use crate::{Client, ClientError, Lock, Store};
use bytes::Bytes;
use concur_kv::cross_txn::{StoreId, TrackedPart, TrackedValue};
use concur_kv::keyspace::KeyspaceMap;
use concur_kv::{LeaseId, Put, RangeAnswer, RangeQuery, Txn};
use concur_kv_api::backend::{SingleStore, ttl_seconds};
use futures_util::future::try_join_all;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The keys of a store or a keyspace, as one run of a [transaction function](Store::run) sees them.
///
/// Reads include the function's own writes, which stay in memory until it returns. After a failed read or write, the run commits nothing.
#[derive(Debug, Clone)]
pub struct TransactionView {
    pub(super) source: Source,
    pub(super) deadline: Instant,
    pub(super) run: Arc<FunctionRun>,
    /// `None` after the run.
    pub(super) record: Arc<Mutex<Option<RunRecord>>>,
}

#[derive(Debug, Clone)]
pub(crate) enum Source {
    Store(Client),
    Keyspace(Arc<Router>),
}

/// The keys that a read has found, each with its store.
pub(super) type Found = BTreeMap<Bytes, (Client, TrackedValue)>;

/// The reads and writes of one run.
#[derive(Debug, Default)]
pub(super) struct RunRecord {
    pub(super) parts: BTreeMap<String, (Client, Ticket, TrackedPart)>,
    pub(super) read_count: usize,
    pub(super) first_written: Option<StoreId>,
    pub(super) required_locks: Option<RequiredLocks>,
    /// The ranges to which a new route would add keys.
    pub(super) wide_ranges: Vec<(Arc<Router>, Arc<KeyspaceMap>, Bytes, Bytes)>,
    pub(super) error: Option<ClientError>,
}

/// The locks that a run requires. Their store is the home.
#[derive(Debug)]
pub(super) struct RequiredLocks {
    pub(super) store: Store,
    pub(super) store_id: StoreId,
    /// A read that succeeds while all are held.
    pub(super) check: Txn,
}

/// A lock ends with its shard.
pub(super) fn lock_lost_if_replaced(error: ClientError) -> ClientError {
    if may_be_replaced(&error) { lock_lost() } else { error }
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
    /// As for [`Store::query`]. [`ClientError::Refused`] below feature level 6, and after the run.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, ClientError> {
        Ok(self.range(key, Bytes::new(), 0).await?.into_values().next())
    }

    /// Reads several values, with one request for up to 128 keys of one store.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get).
    pub async fn get_many(&self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Result<Vec<Option<Bytes>>, ClientError> {
        let keys = Vec::from_iter(keys.into_iter().map(|key| Bytes::copy_from_slice(key.as_ref())));
        match Box::pin(self.prefetch(&keys)).await {
            // The single reads fetch the routes again.
            Err(error) if may_be_replaced(&error) => {}
            result => self.note_error(result)?,
        }
        try_join_all(Vec::from_iter(keys.into_iter().map(|key| self.get(key)))).await
    }

    /// Reads all keys with a prefix.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get).
    pub async fn get_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<BTreeMap<Bytes, Bytes>, ClientError> {
        let RangeQuery { key, range_end, .. } = RangeQuery::prefix(prefix);
        self.range(key, range_end, 0).await
    }

    /// Reads the first `limit` keys of a range, or all with a limit of 0. The bounds are those of a [`RangeQuery`].
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get).
    pub async fn range(
        &self,
        key: impl AsRef<[u8]>,
        range_end: impl AsRef<[u8]>,
        limit: u32,
    ) -> Result<BTreeMap<Bytes, Bytes>, ClientError> {
        let range = RangeQuery { limit: limit.into(), ..RangeQuery::range(key, range_end) };
        Ok(self.find(range).await?.into_iter().map(|(key, (_, tracked))| (key, tracked.value)).collect())
    }

    /// Writes a key at the commit.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get), because the first use of a store needs an answer from it.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), ClientError> {
        self.put_leased(key, value, LeaseId::NONE).await
    }

    /// Writes a key with a lease of its store. A function that writes may touch keys with ordinary leases in only one store.
    ///
    /// The key's own [private lease](super::TransactionEntry::lease) keeps its expiry, in any store.
    ///
    /// # Errors
    ///
    /// As for [`put`](Self::put).
    pub async fn put_leased(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: LeaseId) -> Result<(), ClientError> {
        let put = Put { lease, ..Put::new(key, value) };
        self.write(&put.key.clone(), |part| part.put(put)).await
    }

    /// Writes a key that expires `ttl` after the commit, rounded up to whole seconds. A later write replaces or ends the expiry.
    ///
    /// # Errors
    ///
    /// As for [`put`](Self::put). [`ClientError::Refused`] if `ttl` is zero or above 9,000,000,000 s. The commit needs feature level 7.
    pub async fn put_with_ttl(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration) -> Result<(), ClientError> {
        let ttl_s = self.note_error(ttl_seconds(ttl))?;
        let put = Put::new(key, value);
        self.write(&put.key.clone(), |part| part.put_with_ttl(put, ttl_s)).await
    }

    /// Makes the transaction commit only while a lock or a leadership is held. The lock's store becomes the home.
    ///
    /// If the lock is lost, `run` writes nothing and fails without a retry; see [`ClientError::is_lock_lost`].
    ///
    /// # Errors
    ///
    /// As for [`put`](Self::put). [`ClientError::Refused`] if the function already requires a lock of another store.
    pub async fn require(&self, lock: &Lock) -> Result<(), ClientError> {
        let enlisted = self.enlist(lock.store().client().clone()).await;
        let (client, ticket) = self.note_error(enlisted.map_err(lock_lost_if_replaced))?;
        // A restore brings the lock's keys back, so its guard may hold in a later history.
        if lock.bound_store().client().bound_history().is_some_and(|history| ticket.id.home.history > history.epoch) {
            return self.note_error(Err(lock_lost()));
        }

        let guard = lock.sequencer().guard();
        self.note_error(self.with_part(&client, ticket, |part| part.require(guard.clone())))?;

        let added = self.with_record(|record| {
            let new_locks = || RequiredLocks { store: lock.store().clone(), store_id: ticket.id.home, check: Txn::default() };
            let required = record.required_locks.get_or_insert_with(new_locks);
            if required.store.client().namespace() != client.namespace() {
                return Err(refused("a function can require locks in only one namespace or shard"));
            }
            required.check.compare.extend(guard);
            Ok(())
        })?;
        self.note_error(added)
    }

    /// Deletes a key at the commit.
    ///
    /// # Errors
    ///
    /// As for [`put`](Self::put).
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<(), ClientError> {
        let key = Bytes::copy_from_slice(key.as_ref());
        self.write(&key.clone(), |part| part.delete(key)).await
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Option<RunRecord>> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads a range. Of the query's options, only `limit` and `keys_only` apply.
    pub(super) async fn find(&self, range: RangeQuery) -> Result<Found, ClientError> {
        let result = match &self.source {
            Source::Store(client) => self.read(client.clone(), range.clone()).await,
            Source::Keyspace(router) => {
                Box::pin(router.with_confirmed_map(&[(&range.key, &range.range_end)], |map| self.read_shards(router, map, &range))).await
            }
        };
        let found = self.note_error(result)?;
        Ok(if range.limit == 0 { found } else { found.into_iter().take(range.limit as usize).collect() })
    }

    pub(super) async fn write(&self, key: &Bytes, write: impl FnOnce(&mut TrackedPart)) -> Result<(), ClientError> {
        let enlisted = match &self.source {
            Source::Store(client) => self.enlist(client.clone()).await,
            Source::Keyspace(router) => Box::pin(router.with_shard(key, |client| self.enlist(client))).await,
        };
        let (client, ticket) = self.note_error(enlisted)?;

        self.with_record(|record| record.first_written = record.first_written.or(Some(ticket.id.home)))?;
        self.note_error(self.with_part(&client, ticket, write))
    }

    async fn read_shards(&self, router: &Arc<Router>, map: Arc<KeyspaceMap>, range: &RangeQuery) -> Result<Found, ClientError> {
        let RangeQuery { key, range_end, .. } = range;
        let shares = split(&map, key, range_end)?;
        let stores = router.stores(shares.iter().map(|share| share.shard.clone()).collect()).await?;
        let reads = stores.into_iter().zip(shares).map(|(store, share)| {
            self.read(store.client().clone(), RangeQuery { key: share.key, range_end: share.range_end, ..range.clone() })
        });
        let entries = try_join_all(Vec::from_iter(reads)).await?;

        if !map.covers(key, range_end) {
            self.with_record(|record| record.wide_ranges.push((router.clone(), map, key.clone(), range_end.clone())))?;
        }
        Ok(entries.into_iter().flatten().collect())
    }

    pub(super) async fn read(&self, client: Client, range: RangeQuery) -> Result<Found, ClientError> {
        let RangeQuery { key, range_end, limit, keys_only, .. } = range;
        let (client, ticket) = self.enlist(client).await?;
        if range_end.is_empty()
            && let Some(known) = self.with_part(&client, ticket, |part| part.get_with_lease(&key))?
        {
            return Ok(known.map(|tracked| (key, (client, tracked))).into_iter().collect());
        }

        // The part remembers the value of a single key for later reads.
        let keys_only = keys_only && !range_end.is_empty();
        let query = RangeQuery { keys_only, ..self.with_part(&client, ticket, |part| part.query(key, range_end, limit as u32))? };
        let answer = Store::of(client.clone()).run_strong_range(query.clone()).await.map_err(|error| client.with_name(error))?;
        self.with_record(|record| record.read_count += 1)?;
        self.record_answer(&client, ticket, &query, answer)
    }

    pub(super) fn record_answer(
        &self,
        client: &Client,
        ticket: Ticket,
        query: &RangeQuery,
        answer: RangeAnswer,
    ) -> Result<Found, ClientError> {
        let (visible, keys) = self.with_part(client, ticket, |part| (part.record_with_leases(query, answer), part.latest_read()))?;
        self.run.record_read(client.namespace(), keys);
        Ok(visible.into_iter().map(|(key, tracked)| (key, (client.clone(), tracked))).collect())
    }

    pub(super) async fn enlist(&self, client: Client) -> Result<(Client, Ticket), ClientError> {
        let ticket = Box::pin(client.ticket(Duration::MAX, true, self.deadline)).await.map_err(|error| client.with_name(error))?;
        if !ticket.has_snapshots {
            *client.cached_ticket() = None;
            return Err(refused(format!("namespace {}: `run` needs feature level 6; upgrade every member first", client.namespace())));
        }
        Ok((client, ticket))
    }

    pub(super) fn with_part<T>(
        &self,
        client: &Client,
        ticket: Ticket,
        access: impl FnOnce(&mut TrackedPart) -> T,
    ) -> Result<T, ClientError> {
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

    pub(super) fn with_record<T>(&self, access: impl FnOnce(&mut RunRecord) -> T) -> Result<T, ClientError> {
        self.lock().as_mut().map(access).ok_or_else(|| refused("the transaction's function has returned; use its view only within it"))
    }

    pub(super) fn note_error<T>(&self, result: Result<T, ClientError>) -> Result<T, ClientError> {
        result.or_else(|error| self.with_record(|record| Err(record.error.get_or_insert(error).clone()))?)
    }
}
