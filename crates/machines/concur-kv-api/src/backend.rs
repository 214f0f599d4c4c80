//! What each kind of store implements, and the functions that the implementations share. None of it is public API.
//!
//! A keyspace implements [`Backend`]. A store in one namespace implements [`SingleStore`], from which its backend follows.

use crate::error::history_unsupported;
use crate::{ClientError, Listing, Stamped, TxnResult, Watch, Watcher};
use bytes::Bytes;
use concur_base::{Confirmation, Epoch, Level, Malformed, ReadOptions, Wire};
use concur_kv::cross_txn::CrossError;
use concur_kv::keyspace::{ShardRange, WatchCursor};
use concur_kv::{
    Answer, Command, DeleteReply, HistoryQuery, KvError, OpReply, Oversized, PutReply, Query, RangeAnswer, Reply, Revision, TxnReply,
};
use std::fmt::Debug;
use std::pin::Pin;

pub use crate::calls::{delete, prefix_deletion, put, read, ttl_seconds};
pub use crate::history::{HistoryScan, ShardPage, check_author_is_visible, history, shard_queries};
pub use crate::results::{into_reads, listing, txn_result};
pub use crate::watch::{check_history, start_revision};
pub use crate::watcher::{Batch, Batches, change, next_batch_or_progress};
pub use concur_kv::{DeleteRange, KeyValue, Put, RangeQuery, Txn};

/// The future of a call.
pub type Response<'a, T> = Pin<Box<dyn Future<Output = Result<T, ClientError>> + Send + 'a>>;

/// The error for a reply of the wrong type.
pub const MISMATCHED_REPLY: ClientError = ClientError::Malformed("the reply does not match the request");

/// Carries out the calls of a [`KeyValueStore`](crate::KeyValueStore).
pub trait Backend: Debug + Sync {
    /// Reads one key.
    fn send_get(&self, options: ReadOptions, query: RangeQuery) -> Response<'_, Stamped<Option<KeyValue>>>;

    /// Reads a range.
    fn send_range(&self, options: ReadOptions, query: RangeQuery) -> Response<'_, Listing>;

    /// Writes a key.
    fn send_put(&self, request: Put) -> Response<'_, PutReply>;

    /// Writes a key without a lease that expires after a valid TTL. Returns a revision that includes the write.
    fn send_put_with_ttl(&self, request: Put, ttl_s: i64) -> Response<'_, Revision>;

    /// Deletes a key or a range.
    fn send_delete(&self, request: DeleteRange) -> Response<'_, DeleteReply>;

    /// Runs a transaction.
    fn send_txn(&self, txn: Txn) -> Response<'_, TxnResult>;

    /// Creates a watch. Returns its batches, and the position at which they begin.
    fn send_watch(&self, watch: Watch) -> Response<'_, (Batches, WatchCursor)>;

    /// Each shard's share of a range. A single store has the whole range.
    fn split_range(&self, key: Bytes, range_end: Bytes) -> Response<'_, Vec<ShardRange>>;

    /// Sends history queries to their shards in parallel, as `strong` reads. The pages have the order of the queries.
    fn send_history(&self, queries: Vec<(String, HistoryQuery)>) -> Response<'_, Vec<ShardPage>>;
}

/// A store in one namespace, which takes the state machine's commands and queries.
pub trait SingleStore: Debug + Sync {
    /// The name by which cursors know the store.
    fn namespace_name(&self) -> &str;

    /// The history of the latest response, as a cursor records it.
    fn latest_history(&self) -> Option<Epoch>;

    /// Applies a command. A rejection is an error.
    fn run_command(&self, command: Command) -> impl Future<Output = Result<(Stamped<Reply>, Option<Confirmation>), ClientError>> + Send;

    /// Runs a query. A rejection is an error.
    fn run_query(&self, options: ReadOptions, query: Query) -> impl Future<Output = Result<Stamped<Answer>, ClientError>> + Send;

    /// See [`Backend::send_put_with_ttl`].
    fn run_put_with_ttl(&self, request: Put, ttl_s: i64) -> impl Future<Output = Result<Revision, ClientError>> + Send;

    /// See [`Backend::send_watch`]. The cursor, if any, names this store or nothing.
    fn run_watch(&self, watch: Watch) -> impl Future<Output = Result<(Batches, WatchCursor), ClientError>> + Send;

    /// Reads a range.
    fn run_range(&self, options: ReadOptions, query: RangeQuery) -> impl Future<Output = Result<Stamped<RangeAnswer>, ClientError>> + Send {
        async move {
            match self.run_query(options, Query::Range(query)).await? {
                Stamped { value: Answer::Range(value), stamp } => Ok(Stamped { value, stamp }),
                _ => Err(MISMATCHED_REPLY),
            }
        }
    }

    /// Reads a range at the level `strong`.
    fn run_strong_range(&self, query: RangeQuery) -> impl Future<Output = Result<RangeAnswer, ClientError>> + Send {
        async move { Ok(self.run_range(at_level(Level::Strong), query).await?.value) }
    }

    /// Reads one page of the history, at the level `strong`.
    fn run_history(&self, query: HistoryQuery) -> impl Future<Output = Result<ShardPage, ClientError>> + Send {
        async move {
            let Stamped { value, stamp } = match self.run_query(at_level(Level::Strong), Query::History(Box::new(query))).await {
                // A member of release 0.1.2 cannot decode the query.
                Err(ClientError::Store(KvError::Malformed)) => return Err(history_unsupported(self.namespace_name())),
                result => result?,
            };
            match value {
                Answer::History(page) => {
                    Ok(ShardPage { shard: self.namespace_name().into(), page: *page, stamp, history: self.latest_history() })
                }
                Answer::HistoryRefused(error) => Err(ClientError::History { namespace: self.namespace_name().into(), error }),
                _ => Err(MISMATCHED_REPLY),
            }
        }
    }

    /// Runs a transaction, as a `strong` query if it has no writes.
    fn run_txn(&self, txn: Txn) -> impl Future<Output = Result<Stamped<TxnReply>, ClientError>> + Send {
        async move {
            if txn.is_read_only() {
                let Stamped { value, stamp } = self.run_query(at_level(Level::Strong), Query::Txn(txn)).await?;
                return if let Answer::Txn(value) = value { Ok(Stamped { value, stamp }) } else { Err(MISMATCHED_REPLY) };
            }
            let (Stamped { value, stamp }, _) = self.run_command(Command::Txn(txn)).await?;
            if let Reply::Txn(value) = value { Ok(Stamped { value, stamp }) } else { Err(MISMATCHED_REPLY) }
        }
    }
}

impl<S: SingleStore> Backend for S {
    fn send_get(&self, options: ReadOptions, query: RangeQuery) -> Response<'_, Stamped<Option<KeyValue>>> {
        Box::pin(async move {
            let Stamped { value, stamp } = self.run_range(options, query).await?;
            Ok(Stamped { value: value.kvs.into_iter().next(), stamp })
        })
    }

    fn send_range(&self, options: ReadOptions, query: RangeQuery) -> Response<'_, Listing> {
        Box::pin(async move {
            let past_revision = query.revision;
            let Stamped { value: mut answer, stamp } = self.run_range(options, query).await?;
            // An answer has the current revision, whichever one it has read.
            if past_revision > Revision::CURRENT {
                answer.revision = past_revision;
            }

            let mut cursor = WatchCursor::default();
            advance_cursor(&mut cursor, self.namespace_name(), answer.revision, self.latest_history());
            Ok(listing(answer, stamp.level, cursor))
        })
    }

    fn send_put(&self, request: Put) -> Response<'_, PutReply> {
        Box::pin(async move {
            let reply = self.run_command(Command::Put(request)).await?.0.value;
            if let Reply::Put(reply) = reply { Ok(reply) } else { Err(MISMATCHED_REPLY) }
        })
    }

    fn send_put_with_ttl(&self, request: Put, ttl_s: i64) -> Response<'_, Revision> {
        Box::pin(self.run_put_with_ttl(request, ttl_s))
    }

    fn send_delete(&self, request: DeleteRange) -> Response<'_, DeleteReply> {
        Box::pin(async move {
            let reply = self.run_command(Command::DeleteRange(request)).await?.0.value;
            if let Reply::DeleteRange(reply) = reply { Ok(reply) } else { Err(MISMATCHED_REPLY) }
        })
    }

    fn send_txn(&self, txn: Txn) -> Response<'_, TxnResult> {
        Box::pin(async move {
            let TxnReply { revision, succeeded, replies } = self.run_txn(txn).await?.value;
            Ok(txn_result(succeeded, revision, Some(reads_of(replies))))
        })
    }

    fn send_watch(&self, watch: Watch) -> Response<'_, (Batches, WatchCursor)> {
        Box::pin(async move {
            let name = self.namespace_name();
            if let Some(cursor) = &watch.cursor
                && let Some(other) = cursor.shards().next()
                && cursor.start_revision(name).is_none()
            {
                let message = format!("the cursor belongs to `{other}`, not to `{name}`; read the keys again, and start a new watch");
                return Err(ClientError::Refused(message.into()));
            }
            self.run_watch(watch).await
        })
    }

    fn split_range(&self, key: Bytes, range_end: Bytes) -> Response<'_, Vec<ShardRange>> {
        Box::pin(std::future::ready(Ok(vec![ShardRange { shard: self.namespace_name().into(), key, range_end }])))
    }

    fn send_history(&self, queries: Vec<(String, HistoryQuery)>) -> Response<'_, Vec<ShardPage>> {
        Box::pin(async move {
            let mut pages = Vec::new();
            for (_, query) in queries {
                pages.push(self.run_history(query).await?);
            }
            Ok(pages)
        })
    }
}

/// Opens a watch.
///
/// # Errors
///
/// As for [`KeyValueStore::watch`](crate::KeyValueStore::watch).
pub async fn watch(backend: &dyn Backend, watch: Watch) -> Result<Watcher, ClientError> {
    if watch.revision < Revision::CURRENT {
        return Err(ClientError::Refused(format!("a watch cannot start at the negative revision {}", watch.revision).into()));
    }
    if watch.key.is_empty() && watch.range_end.is_empty() {
        return Err(KvError::EmptyKey.into());
    }
    let reports_outages = watch.reports_outages;
    let (batches, cursor) = backend.send_watch(watch).await?;
    Ok(crate::watcher::new_watcher(batches, cursor, reports_outages))
}

/// The options of a read at exactly this level.
pub fn at_level(level: Level) -> ReadOptions {
    ReadOptions { level: Some(level), degrade: false }
}

/// Records that a read or a watch covers a store up to a revision of a history.
pub fn advance_cursor(cursor: &mut WatchCursor, namespace: &str, revision: Revision, epoch: Option<Epoch>) {
    cursor.advance(namespace, revision);
    if let Some(epoch) = epoch {
        cursor.set_history(namespace, epoch);
    }
}

/// The results of a transaction's reads, including those of its nested transactions.
pub fn reads_of(replies: Vec<OpReply>) -> Vec<RangeAnswer> {
    let mut reads = Vec::new();
    for reply in replies {
        match reply {
            OpReply::Range(answer) => reads.push(answer),
            OpReply::Txn(nested) => reads.extend(reads_of(nested.replies)),
            OpReply::Put(_) | OpReply::DeleteRange(_) => {}
        }
    }
    reads
}

/// Decodes the reply to a command.
///
/// # Errors
///
/// The store's rejection, or [`ClientError::Malformed`].
pub fn decode_reply(body: &Bytes) -> Result<Reply, ClientError> {
    match Reply::from_bytes(body) {
        Ok(Reply::Refused(error)) => Err(error.into()),
        Ok(reply) => Ok(reply),
        Err(malformed) => Err(decode_other_body(body, &malformed)),
    }
}

/// Decodes the answer to a query.
///
/// # Errors
///
/// As for [`decode_reply`].
pub fn decode_answer(body: &Bytes) -> Result<Answer, ClientError> {
    match decode_reply(body)? {
        Reply::Read(Answer::Refused(error)) => Err(error.into()),
        Reply::Read(answer) => Ok(answer),
        _ => Err(MISMATCHED_REPLY),
    }
}

/// The error for a body that is not one of the store's plain replies.
fn decode_other_body(body: &Bytes, malformed: &Malformed) -> ClientError {
    match Oversized::from_reply(body) {
        Some(oversized) => oversized.into(),
        None => CrossError::from_reply(body).map_or(ClientError::Malformed(malformed.what), ClientError::from),
    }
}
