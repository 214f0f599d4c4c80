//! [`Store`]: typed commands and queries for a key-value namespace.

pub(crate) mod cache;
pub(crate) mod undelete;

use crate::client::{Client, ReadOptions, Stamped};
use crate::connection::scope::Scope;
use crate::error::{ClientError, invalid_reply_error};
use crate::lease::Lease;
use crate::options::Options;
use crate::retry::attempt::QueryCost;
use crate::retry::random_nonzero;
use crate::transaction::function_run::record_plain_command;
use crate::watch::{Watch, Watcher, prefix_range};
use bytes::Bytes;
use concur_core::{Confirmation, Level, Wire};
use concur_kv::{
    Answer, Command, DeleteRange, DeleteReply, KeyValue, LeaseId, Put, PutReply, Query, RangeAnswer, RangeQuery, Reply, Txn, TxnReply,
};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A client of a key-value namespace.
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), concur_client::ClientError> {
/// use concur_client::{Level, Options, Store};
///
/// let store = Store::open(Options::new(["127.0.0.1:2379"]))?;
/// store.put("greeting", "hello").await?;
/// assert!(store.get("greeting", Level::Strong).await?.value.is_some());
/// store.delete("greeting").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Store {
    client: Client,
}

impl Store {
    /// Creates a client, which connects on its first request. Must be called on a tokio runtime.
    ///
    /// # Errors
    ///
    /// As for [`Client::open`].
    pub fn open(options: Options) -> Result<Self, ClientError> {
        Ok(Self { client: Client::open(options)? })
    }

    /// The underlying client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn of(client: Client) -> Self {
        client.inner.needs_built_in_kind.store(true, Relaxed);
        Self { client }
    }

    pub(crate) fn options(&self) -> &Options {
        &self.client.inner.options
    }

    /// See [`Client::bound`].
    pub(crate) fn bound(&self) -> Self {
        Self { client: self.client.bound() }
    }

    /// A client that shares only the auth token with this one.
    pub(crate) fn open_sibling(&self) -> Result<Self, ClientError> {
        let inner = &self.client.inner;
        let client = Client::open_in(
            Scope::of(&inner.options.namespace),
            inner.members.check.with_own_connections(),
            inner.options.clone(),
            inner.auth.clone(),
        )?;
        client.inner.needs_built_in_kind.store(inner.needs_built_in_kind.load(Relaxed), Relaxed);
        Ok(Self { client })
    }

    /// Writes a key.
    ///
    /// # Errors
    ///
    /// As for [`execute`](Self::execute).
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<Stamped<PutReply>, ClientError> {
        self.put_with(Put { key: key.into(), value: value.into(), ..Put::default() }).await
    }

    /// Writes a key, with all options of a put.
    ///
    /// # Errors
    ///
    /// As for [`execute`](Self::execute).
    pub async fn put_with(&self, put: Put) -> Result<Stamped<PutReply>, ClientError> {
        let Stamped { value, stamp } = self.execute(Command::Put(put)).await?;
        match value {
            Reply::Put(value) => Ok(Stamped { value, stamp }),
            _ => Err(MISMATCHED_REPLY),
        }
    }

    /// Reads a key; `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query).
    pub async fn get(&self, key: impl Into<Bytes>, level: Level) -> Result<Stamped<Option<KeyValue>>, ClientError> {
        let Stamped { value, stamp } = self.range(level, RangeQuery { key: key.into(), ..RangeQuery::default() }).await?;
        Ok(Stamped { value: value.kvs.into_iter().next(), stamp })
    }

    /// Reads all keys with a prefix, in order.
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query).
    pub async fn get_prefix(&self, prefix: impl Into<Bytes>, level: Level) -> Result<Stamped<RangeAnswer>, ClientError> {
        self.range(level, prefix_range(&prefix.into())).await
    }

    /// Reads a range of keys.
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query).
    pub async fn range(&self, level: Level, range: RangeQuery) -> Result<Stamped<RangeAnswer>, ClientError> {
        let Stamped { value, stamp } = self.query(level, Query::Range(range)).await?;
        match value {
            Answer::Range(value) => Ok(Stamped { value, stamp }),
            _ => Err(MISMATCHED_REPLY),
        }
    }

    /// Reads a key with the given options; the defaults use the namespace's level. Also returns the level served.
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query).
    pub async fn get_with(&self, key: impl Into<Bytes>, options: ReadOptions) -> Result<(Stamped<Option<KeyValue>>, Level), ClientError> {
        let (Stamped { value, stamp }, level) = self.range_with(options, RangeQuery { key: key.into(), ..RangeQuery::default() }).await?;
        Ok((Stamped { value: value.kvs.into_iter().next(), stamp }, level))
    }

    /// Reads a range of keys with the given options. Also returns the level served.
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query).
    pub async fn range_with(&self, options: ReadOptions, range: RangeQuery) -> Result<(Stamped<RangeAnswer>, Level), ClientError> {
        let (Stamped { value, stamp }, level) = self.query_with(options, Query::Range(range), None).await?;
        match value {
            Answer::Range(value) => Ok((Stamped { value, stamp }, level)),
            _ => Err(MISMATCHED_REPLY),
        }
    }

    /// Deletes a key.
    ///
    /// # Errors
    ///
    /// As for [`execute`](Self::execute).
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<Stamped<DeleteReply>, ClientError> {
        self.delete_range(DeleteRange { key: key.into(), ..DeleteRange::default() }).await
    }

    /// Deletes all keys with a prefix. All keys are the [range](Self::delete_range) from `\0` to `\0`.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] if the prefix is empty; otherwise as for [`execute`](Self::execute).
    pub async fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<Stamped<DeleteReply>, ClientError> {
        let RangeQuery { key, range_end, .. } = removed_prefix_range(&prefix.into())?;
        self.delete_range(DeleteRange { key, range_end, ..DeleteRange::default() }).await
    }

    /// Deletes a range of keys.
    ///
    /// # Errors
    ///
    /// As for [`execute`](Self::execute).
    pub async fn delete_range(&self, delete: DeleteRange) -> Result<Stamped<DeleteReply>, ClientError> {
        let Stamped { value, stamp } = self.execute(Command::DeleteRange(delete)).await?;
        match value {
            Reply::DeleteRange(value) => Ok(Stamped { value, stamp }),
            _ => Err(MISMATCHED_REPLY),
        }
    }

    /// Runs a transaction: evaluates the comparisons, then applies one of two lists of operations. A transaction without writes is a
    /// linearizable read.
    ///
    /// # Errors
    ///
    /// As for [`execute`](Self::execute). A failed comparison is not an error.
    pub async fn txn(&self, txn: Txn) -> Result<Stamped<TxnReply>, ClientError> {
        if txn.is_read_only() {
            let Stamped { value, stamp } = self.query(Level::Strong, Query::Txn(txn)).await?;
            return match value {
                Answer::Txn(value) => Ok(Stamped { value, stamp }),
                _ => Err(MISMATCHED_REPLY),
            };
        }
        let Stamped { value, stamp } = self.execute(Command::Txn(txn)).await?;
        match value {
            Reply::Txn(value) => Ok(Stamped { value, stamp }),
            _ => Err(MISMATCHED_REPLY),
        }
    }

    /// Watches a key or a range of keys, in a namespace that keeps its history. Returns once the watch is created.
    ///
    /// # Errors
    ///
    /// - [`ClientError::Compacted`] if the start revision has been compacted.
    /// - [`ClientError::Refused`] if the watch is rejected, for example in a namespace ordered per key.
    /// - [`ClientError::NotDone`] if no member accepts the watch within the timeout.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
    /// use concur_client::Watch;
    ///
    /// let mut watcher = store.watch(Watch::prefix("jobs/")).await?;
    /// for change in watcher.next().await? {
    ///     println!("{:?} is {:?} at revision {}", change.key, change.value, change.revision);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn watch(&self, watch: Watch) -> Result<Watcher, ClientError> {
        Watcher::open(self.client.clone(), watch).await
    }

    /// Grants a lease and keeps it alive until the returned [`Lease`] is dropped. If the client dies, the lease expires after `ttl`, which
    /// should be several election timeouts. The TTL is rounded up to whole seconds.
    ///
    /// # Errors
    ///
    /// As for [`execute`](Self::execute).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
    /// use concur_client::kv::Put;
    /// use std::time::Duration;
    ///
    /// let lease = store.lease(Duration::from_secs(10)).await?;
    /// store.put_with(Put { key: "workers/1".into(), value: "idle".into(), lease: lease.id(), ..Put::default() }).await?;
    /// // Revoking the lease deletes the key.
    /// lease.revoke().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, ClientError> {
        Lease::grant(self, ttl).await
    }

    /// Applies any store command. A lease grant without an ID gets a random one.
    ///
    /// # Errors
    ///
    /// [`ClientError::Store`] if the store rejects the command, or any error of [`Client::execute`].
    pub async fn execute(&self, command: Command) -> Result<Stamped<Reply>, ClientError> {
        self.execute_confirmed(command).await.map(|(reply, _)| reply)
    }

    /// Like [`execute`](Self::execute), and also returns which members have not applied the command. The [`Confirmation`] is `None` unless
    /// the namespace's execution is `everywhere`.
    ///
    /// # Errors
    ///
    /// As for [`execute`](Self::execute). A missing confirmation is not an error.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(store: concur_client::Store) -> Result<(), concur_client::ClientError> {
    /// use concur_client::kv::{Command, DeleteRange};
    ///
    /// let revoke = Command::DeleteRange(DeleteRange { key: "tokens/42".into(), ..DeleteRange::default() });
    /// if let (_, Some(confirmation)) = store.execute_confirmed(revoke).await? {
    ///     println!("local reads may still see the token at {:?}", confirmation.unconfirmed);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn execute_confirmed(&self, command: Command) -> Result<(Stamped<Reply>, Option<Confirmation>), ClientError> {
        let command = match command {
            // A collision of random IDs is practically impossible.
            Command::LeaseGrant { id: LeaseId(0), ttl_s } => {
                Command::LeaseGrant { id: LeaseId((random_nonzero() >> 1).max(1) as i64), ttl_s }
            }
            command => command,
        };
        let (encoded, deadline) = (command.to_bytes(), self.client.deadline());
        let execute = || async {
            let (Stamped { value, stamp }, confirmation) = self.client.execute_until(encoded.clone(), deadline).await?;
            match Reply::from_bytes(&value) {
                Ok(Reply::Refused(error)) => Err(error.into()),
                Ok(reply) => Ok((Stamped { value: reply, stamp }, confirmation)),
                Err(malformed) => Err(invalid_reply_error(&value, &malformed)),
            }
        };
        let (reply, confirmation) = self.client.inner.with_login(deadline, execute).await?;
        record_plain_command(self.client.namespace(), &command, &reply.value);
        Ok((reply, confirmation))
    }

    /// Runs any store query.
    ///
    /// # Errors
    ///
    /// [`ClientError::Store`] if the store rejects the query, or any error of [`Client::read_with`].
    pub async fn query(&self, level: Level, query: Query) -> Result<Stamped<Answer>, ClientError> {
        Ok(self.query_with(ReadOptions { level: Some(level), degrade: false }, query, None).await?.0)
    }

    pub(crate) async fn query_with(
        &self,
        options: ReadOptions,
        query: Query,
        bytes_max: Option<usize>,
    ) -> Result<(Stamped<Answer>, Level), ClientError> {
        let (query, deadline) = (query.to_bytes(), self.client.deadline());
        let read = || async {
            let (Stamped { value, stamp }, level) =
                self.client.read_within(options, query.clone(), QueryCost::Bounded, bytes_max, deadline).await?;
            Ok((Stamped { value: decode_answer(&value)?, stamp }, level))
        };
        self.client.inner.with_login(deadline, read).await
    }
}

fn decode_answer(body: &Bytes) -> Result<Answer, ClientError> {
    match Reply::from_bytes(body) {
        Ok(Reply::Read(Answer::Refused(error)) | Reply::Refused(error)) => Err(error.into()),
        Ok(Reply::Read(value)) => Ok(value),
        Ok(_) => Err(MISMATCHED_REPLY),
        Err(malformed) => Err(invalid_reply_error(body, &malformed)),
    }
}

/// The error for a reply of the wrong type.
pub(crate) const MISMATCHED_REPLY: ClientError = ClientError::Malformed("the reply does not match the request");

/// Like [`prefix_range`], for a deletion or an erasure, in which an empty variable must not stand for all keys.
pub(crate) fn removed_prefix_range(prefix: &Bytes) -> Result<RangeQuery, ClientError> {
    if prefix.is_empty() {
        return Err(ClientError::Refused(r#"the prefix is empty; to remove all keys, pass the range from "\0" to "\0""#.into()));
    }
    Ok(prefix_range(prefix))
}
