//! Loads many keys into a store or a keyspace, with their TTLs.
//!
//! A load reads its keys twice, in batches. The first pass only compares them with the target, so a refusal writes nothing. The second
//! writes each shard's share of a batch in parallel transactions, which compare again. Keys that are already right are left alone, so
//! repeating a load completes it.

use super::function_run::FunctionRun;
use super::view::{RunRecord, Source, TransactionView};
use crate::error::failure_in;
use crate::keyspace::router::refused;
use crate::{ClientError, Keyspace, Store};
use bytes::Bytes;
use concur_kv::cross_txn::TrackedValue;
use concur_kv::{LeaseId, RangeQuery};
use futures_util::stream::{self, StreamExt};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The keys that are in memory at once.
const BATCH_BYTES_MAX: usize = 8 << 20;
/// The size of a transaction with more than one key. It stays well below the limits of a request and of a part.
const TRANSACTION_BYTES_MAX: usize = 256 << 10;
/// A key counts at least this much, which limits the number of small ones.
const ENTRY_BYTES_MIN: usize = 512;
const PARALLEL_TRANSACTIONS_MAX: usize = 16;

/// A key for [`Store::load`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadEntry {
    /// The key.
    pub key: Bytes,
    /// Its value.
    pub value: Bytes,
    /// The time after which it expires, counted from its write.
    pub ttl: Option<Duration>,
}

/// What a load does with a key that exists with another value, or that differs in whether it expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingKeys {
    /// The load fails.
    Refuse,
    /// The load replaces it, unless it belongs to an ordinary lease.
    Overwrite,
}

/// The result of [`Store::load`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loaded {
    /// The number of keys that were written.
    pub written: u64,
    /// The number of keys that the target had already.
    pub unchanged: u64,
}

/// The failure of a load. Repeating the load completes it.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", self.progress())]
#[non_exhaustive]
pub struct LoadError {
    /// What has stopped the load.
    pub cause: ClientError,
    /// The first keys, all of which the target has.
    pub loaded: Loaded,
    /// The number of keys after those that may have been written too. No later key was.
    pub uncertain_count: u64,
}

impl Store {
    /// Writes the keys that `entries` yields, in bounded memory. It calls `entries` twice: to check all keys, and then to write them.
    /// The load as a whole is not atomic. The user must be allowed to read the keys too.
    ///
    /// # Errors
    ///
    /// Fails before its first write if `entries` fails, or if a key exists and may not be overwritten. After a later failure, the
    /// error says which keys are written.
    pub async fn load<I>(&self, entries: impl Fn() -> I, existing: ExistingKeys) -> Result<Loaded, LoadError>
    where
        I: Iterator<Item = io::Result<LoadEntry>>,
    {
        Loader { target: Target::Store(self), existing }.load(entries).await
    }
}

impl Keyspace {
    /// Like [`Store::load`], with the shards in parallel.
    ///
    /// # Errors
    ///
    /// As for [`Store::load`]. It also fails before its first write if no route covers one of the keys.
    pub async fn load<I>(&self, entries: impl Fn() -> I, existing: ExistingKeys) -> Result<Loaded, LoadError>
    where
        I: Iterator<Item = io::Result<LoadEntry>>,
    {
        Loader { target: Target::Keyspace(self), existing }.load(entries).await
    }
}

impl LoadError {
    /// Says which keys are written.
    pub fn progress(&self) -> String {
        match (self.loaded.written + self.loaded.unchanged, self.uncertain_count) {
            (0, 0) => "nothing was changed".into(),
            (0, uncertain) => format!("some of the first {uncertain} keys may be loaded, but no others"),
            (count, 0) => format!("only the first {count} keys are loaded"),
            (count, uncertain) => format!("the first {count} keys are loaded, and perhaps some of the next {uncertain}, but no others"),
        }
    }
}

#[derive(Clone, Copy)]
enum Target<'a> {
    Store(&'a Store),
    Keyspace(&'a Keyspace),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Check,
    Write,
}

struct Loader<'a> {
    target: Target<'a>,
    existing: ExistingKeys,
}

impl Loader<'_> {
    async fn load<I: Iterator<Item = io::Result<LoadEntry>>>(&self, entries: impl Fn() -> I) -> Result<Loaded, LoadError> {
        let checked = self.run_pass(entries(), Pass::Check).await;
        checked.map_err(|error| LoadError { cause: error.cause, loaded: Loaded::default(), uncertain_count: 0 })?;
        self.run_pass(entries(), Pass::Write).await
    }

    async fn run_pass(&self, mut entries: impl Iterator<Item = io::Result<LoadEntry>>, pass: Pass) -> Result<Loaded, LoadError> {
        let mut loaded = Loaded::default();
        loop {
            let batch = next_batch(&mut entries).map_err(|cause| LoadError { cause, loaded, uncertain_count: 0 })?;
            if batch.is_empty() {
                return Ok(loaded);
            }

            let key_count = batch.len() as u64;
            let result = Box::pin(self.run_batch(batch, pass)).await;
            let written = result.map_err(|cause| LoadError { cause, loaded, uncertain_count: key_count })?;
            loaded.written += written;
            loaded.unchanged += key_count - written;
        }
    }

    /// Returns the number of keys that differ in the target.
    async fn run_batch(&self, batch: Vec<LoadEntry>, pass: Pass) -> Result<u64, ClientError> {
        let chunks = self.split_batch(batch).await?;
        let runs = Vec::from_iter(chunks.iter().map(|chunk| self.run_chunk(chunk, pass)));
        let mut results = stream::iter(runs).buffer_unordered(PARALLEL_TRANSACTIONS_MAX);

        let mut written = 0;
        while let Some(result) = results.next().await {
            written += result?;
        }
        Ok(written)
    }

    /// Divides a batch into transactions, each for one shard. No key is in two of them.
    async fn split_batch(&self, mut batch: Vec<LoadEntry>) -> Result<Vec<Vec<LoadEntry>>, ClientError> {
        batch.sort_by(|first, second| first.key.cmp(&second.key));
        if let Some([entry, _]) = batch.array_windows().find(|[first, second]| first.key == second.key && first.value != second.value) {
            return Err(refused(format!("the key `{}` is given twice, with different values", entry.key.escape_ascii())));
        }
        batch.dedup_by(|first, second| first.key == second.key);

        let map = match self.target {
            Target::Store(_) => None,
            Target::Keyspace(keyspace) => Some(keyspace.router.refresh().await?),
        };
        let mut chunks = Vec::new();
        let mut open_chunks = BTreeMap::<&str, (Vec<LoadEntry>, usize)>::new();
        for entry in batch {
            let Some(shard) = map.as_ref().map_or(Some(""), |map| map.shard_of(&entry.key)) else {
                let key = entry.key.escape_ascii();
                return Err(refused(format!("the keyspace has no route for the key `{key}`; `concur keyspace show` lists its prefixes")));
            };
            let (chunk, chunk_bytes) = open_chunks.entry(shard).or_default();
            if !chunk.is_empty() && *chunk_bytes + entry.size_bytes() > TRANSACTION_BYTES_MAX {
                chunks.push(std::mem::take(chunk));
                *chunk_bytes = 0;
            }
            *chunk_bytes += entry.size_bytes();
            chunk.push(entry);
        }
        chunks.extend(open_chunks.into_values().map(|(chunk, _)| chunk));
        Ok(chunks)
    }

    async fn run_chunk(&self, chunk: &[LoadEntry], pass: Pass) -> Result<u64, ClientError> {
        let result = match (self.target, pass) {
            (_, Pass::Check) => return self.check_chunk(chunk).await,
            (Target::Store(store), Pass::Write) => store.run(|txn| self.write_chunk(txn, chunk)).await,
            (Target::Keyspace(keyspace), Pass::Write) => keyspace.run(|txn| self.write_chunk(txn, chunk)).await,
        };
        // Only the server knows its limit on a request's size. A key that may exceed it is alone in its chunk.
        result.map_err(|error| match chunk {
            [entry] if entry.size_bytes() > TRANSACTION_BYTES_MAX && !error.is_transient() => {
                ClientError::Refused(failure_in(format!("the key `{}`", entry.key.escape_ascii()), &error))
            }
            _ => error,
        })
    }

    async fn check_chunk(&self, chunk: &[LoadEntry]) -> Result<u64, ClientError> {
        let (source, deadline) = match self.target {
            Target::Store(store) => (Source::Store(store.client().clone()), store.client().deadline()),
            Target::Keyspace(keyspace) => (Source::Keyspace(keyspace.router.clone()), keyspace.router.deadline()),
        };

        // Nothing commits this view, so the check only reads.
        let record = Arc::new(Mutex::new(Some(RunRecord::default())));
        self.write_chunk(TransactionView { source, deadline, run: FunctionRun::new(BTreeMap::new()), record }, chunk).await
    }

    async fn write_chunk(&self, txn: TransactionView, chunk: &[LoadEntry]) -> Result<u64, ClientError> {
        let values = txn.get_many(Vec::from_iter(chunk.iter().map(|entry| entry.key.clone()))).await?;
        let mut written = 0;
        for (entry, value) in chunk.iter().zip(values) {
            // The view has read the key already, and also knows its lease.
            if value.is_some()
                && let Some((_, present)) = txn.find(RangeQuery::key(&entry.key)).await?.into_values().next()
                && !self.replaces(entry, &present)?
            {
                continue;
            }

            match entry.ttl {
                Some(ttl) => txn.put_with_ttl(&entry.key, &entry.value, ttl).await?,
                None => txn.put(&entry.key, &entry.value).await?,
            }
            written += 1;
        }
        Ok(written)
    }

    /// Whether an existing key must be written. Fails if it must, but may not be.
    fn replaces(&self, entry: &LoadEntry, present: &TrackedValue) -> Result<bool, ClientError> {
        let expires = present.lease != LeaseId::NONE;
        let is_same = present.value == entry.value && expires == entry.ttl.is_some();
        let has_owner = expires && !present.lease.is_private();
        let key = entry.key.escape_ascii();
        match self.existing {
            // The present TTL may be another.
            ExistingKeys::Overwrite if !has_owner => Ok(!is_same || expires),
            _ if is_same => Ok(false),
            // The holder of a lock would go on renewing a lease that no longer keeps its key.
            _ if has_owner => Err(refused(format!("the key `{key}` differs, and belongs to a lease; stop its owner, or delete it"))),
            _ => Err(refused(format!("the key `{key}` exists with another value or expiry; --overwrite replaces such keys"))),
        }
    }
}

impl LoadEntry {
    /// A transaction has the key twice: in its condition and in its put.
    fn size_bytes(&self) -> usize {
        (2 * self.key.len() + self.value.len()).max(ENTRY_BYTES_MIN)
    }
}

fn next_batch(entries: &mut impl Iterator<Item = io::Result<LoadEntry>>) -> Result<Vec<LoadEntry>, ClientError> {
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    while batch_bytes < BATCH_BYTES_MAX
        && let Some(entry) = entries.next()
    {
        let entry = entry.map_err(|error| refused(format!("cannot read the keys: {error}")))?;
        batch_bytes += entry.size_bytes();
        batch.push(entry);
    }
    Ok(batch)
}
