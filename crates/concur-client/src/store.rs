//! A key-value namespace: typed commands and queries.

use crate::client::{Client, Options, ReadOptions, Stamped};
use crate::error::ClientError;
use crate::lease::Lease;
use crate::retry::random;
use crate::watch::{Watch, Watching};
use bytes::Bytes;
use concur_core::{Freshness, Level, Wire};
use concur_kv::{
    Answer, Command, DeleteRange, DeleteReply, KeyValue, LeaseId, Put, PutReply, Query, RangeAnswer, RangeQuery, Reply, Txn, TxnReply,
};
use std::time::Duration;

/// A client of a key-value namespace.
#[derive(Debug, Clone)]
pub struct Store {
    client: Client,
}

impl Store {
    /// Creates a client, which connects with its first request. Must be called on a tokio runtime.
    pub fn open(options: Options) -> Result<Self, ClientError> {
        Ok(Self { client: Client::open(options)? })
    }

    /// The client beneath.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Writes a key.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<Stamped<PutReply>, ClientError> {
        self.put_with(Put { key: key.into(), value: value.into(), ..Put::default() }).await
    }

    /// Writes a key, with all options of a put.
    pub async fn put_with(&self, put: Put) -> Result<Stamped<PutReply>, ClientError> {
        let Stamped { value, stamp } = self.execute(Command::Put(put)).await?;
        match value {
            Reply::Put(value) => Ok(Stamped { value, stamp }),
            _ => Err(OTHER),
        }
    }

    /// Reads a key; `None` if it does not exist.
    pub async fn get(&self, key: impl Into<Bytes>, level: impl Into<Freshness>) -> Result<Stamped<Option<KeyValue>>, ClientError> {
        let Stamped { value, stamp } = self.range(level, RangeQuery { key: key.into(), ..RangeQuery::default() }).await?;
        Ok(Stamped { value: value.kvs.into_iter().next(), stamp })
    }

    /// Reads a range of keys.
    pub async fn range(&self, level: impl Into<Freshness>, range: RangeQuery) -> Result<Stamped<RangeAnswer>, ClientError> {
        let Stamped { value, stamp } = self.ask(level, Query::Range(range)).await?;
        match value {
            Answer::Range(value) => Ok(Stamped { value, stamp }),
            _ => Err(OTHER),
        }
    }

    /// Reads a key as `options` say; with the default ones, at the namespace's level. Returns the level served too.
    pub async fn get_with(
        &self,
        key: impl Into<Bytes>,
        options: ReadOptions,
    ) -> Result<(Stamped<Option<KeyValue>>, Freshness), ClientError> {
        let (Stamped { value, stamp }, level) = self.range_with(options, RangeQuery { key: key.into(), ..RangeQuery::default() }).await?;
        Ok((Stamped { value: value.kvs.into_iter().next(), stamp }, level))
    }

    /// Reads a range of keys as `options` say. Returns the level served too.
    pub async fn range_with(&self, options: ReadOptions, range: RangeQuery) -> Result<(Stamped<RangeAnswer>, Freshness), ClientError> {
        let (Stamped { value, stamp }, level) = self.client.read_with(options, Query::Range(range).to_bytes()).await?;
        match answer(&value)? {
            Answer::Range(value) => Ok((Stamped { value, stamp }, level)),
            _ => Err(OTHER),
        }
    }

    /// Deletes a key.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<Stamped<DeleteReply>, ClientError> {
        self.delete_range(DeleteRange { key: key.into(), ..DeleteRange::default() }).await
    }

    /// Deletes a range of keys.
    pub async fn delete_range(&self, delete: DeleteRange) -> Result<Stamped<DeleteReply>, ClientError> {
        let Stamped { value, stamp } = self.execute(Command::DeleteRange(delete)).await?;
        match value {
            Reply::DeleteRange(value) => Ok(Stamped { value, stamp }),
            _ => Err(OTHER),
        }
    }

    /// Runs a transaction: compares, then applies one of two lists of operations. One without writes is a linearizable read.
    pub async fn txn(&self, txn: Txn) -> Result<Stamped<TxnReply>, ClientError> {
        if txn.is_read_only() {
            let Stamped { value, stamp } = self.ask(Level::Strong, Query::Txn(txn)).await?;
            return match value {
                Answer::Txn(value) => Ok(Stamped { value, stamp }),
                _ => Err(OTHER),
            };
        }
        let Stamped { value, stamp } = self.execute(Command::Txn(txn)).await?;
        match value {
            Reply::Txn(value) => Ok(Stamped { value, stamp }),
            _ => Err(OTHER),
        }
    }

    /// Watches a key or a range of keys, in a namespace that keeps its history. Returns once the watch is created.
    pub async fn watch(&self, watch: Watch) -> Result<Watching, ClientError> {
        Watching::open(self.client.clone(), watch).await
    }

    /// Grants a lease and keeps it alive until the returned [`Lease`] is dropped. If the client dies, the lease expires after `ttl`, which should
    /// be several election timeouts. Parts of a second are rounded up.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, ClientError> {
        Lease::grant(self, ttl).await
    }

    /// Applies any command of the store. A lease without an ID gets one.
    pub async fn execute(&self, command: Command) -> Result<Stamped<Reply>, ClientError> {
        let command = match command {
            // One that is drawn at random and taken is as good as impossible.
            Command::LeaseGrant { id: LeaseId(0), ttl_s } => Command::LeaseGrant { id: LeaseId((random() >> 1).max(1) as i64), ttl_s },
            command => command,
        };
        let Stamped { value, stamp } = self.client.execute(command.to_bytes()).await?;
        match Reply::from_bytes(&value) {
            Ok(Reply::Refused(error)) => Err(error.into()),
            Ok(reply) => Ok(Stamped { value: reply, stamp }),
            Err(malformed) => Err(ClientError::of_reply(&value, &malformed)),
        }
    }

    /// Answers any query of the store.
    pub async fn ask(&self, level: impl Into<Freshness>, query: Query) -> Result<Stamped<Answer>, ClientError> {
        let Stamped { value, stamp } = self.client.read(level, query.to_bytes()).await?;
        Ok(Stamped { value: answer(&value)?, stamp })
    }
}

fn answer(body: &Bytes) -> Result<Answer, ClientError> {
    match Reply::from_bytes(body) {
        Ok(Reply::Read(Answer::Refused(error)) | Reply::Refused(error)) => Err(error.into()),
        Ok(Reply::Read(value)) => Ok(value),
        Ok(_) => Err(OTHER),
        Err(malformed) => Err(ClientError::of_reply(body, &malformed)),
    }
}

/// The store answered with the reply to something else.
const OTHER: ClientError = ClientError::Malformed("it belongs to another request");
