//! [`StoreClient`] reads, writes and compacts one store, through the native API or etcd's.

use crate::admin::connection::Connection;
use crate::admin::connection::connector::Purpose;
use crate::admin::connection::response_metadata::ResponseMetadata;
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::admin::health::alarms::{UNEXPECTED_RESPONSE, read_alarms};
use crate::connection::scope::Scope;
use crate::keyspace::router::refused;
use crate::{ClientError, ReadOptions, Store, Undeleted, WatchCursor};
use bytes::Bytes;
use concur_base::{Level, ReadToken};
use concur_kv::{Command, DeleteRange, DeleteReply, KvError, Put, PutReply, RangeAnswer, RangeQuery, Reply, Revision};
use concur_kv_api::backend::{SingleStore, advance_cursor, at_level};
use std::time::Duration;

/// A client of one store, for tools that must also work against etcd. Applications use a [`Store`], which can repeat writes safely.
///
/// Made from a [`Store`], it uses the native API. Made from a [`Connection`], it uses etcd's.
///
/// # Examples
///
/// ```no_run
/// # async fn example(admin: concur_client::admin::Admin) -> concur_client::admin::Result {
/// use concur_client::admin::{StoreClient, etcd::Target};
///
/// let store = StoreClient::from(admin.connect(Target::Primary).await?);
/// store.compact(None).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct StoreClient {
    pub(super) transport: Transport,
}

#[derive(Debug, Clone)]
pub(super) enum Transport {
    /// The etcd API of one server.
    Etcd(Box<Connection>),
    /// The native API of one namespace, through any member.
    Native(Store),
}

impl From<Connection> for StoreClient {
    fn from(connection: Connection) -> Self {
        Self { transport: Transport::Etcd(Box::new(connection)) }
    }
}

impl From<Store> for StoreClient {
    fn from(store: Store) -> Self {
        Self { transport: Transport::Native(store) }
    }
}

impl StoreClient {
    /// Reads a range. At the levels that use a token, the result is at least as recent as `token`. Without a `level`, the native API
    /// uses the namespace's `reads` setting, and etcd's API uses `strong`.
    ///
    /// With an empty token, a level that needs one is served as `strong`.
    ///
    /// # Errors
    ///
    /// Fails if the store is unreachable or rejects the request, or if the token belongs to another history.
    pub async fn range(&self, level: Option<Level>, token: &ReadToken, query: RangeQuery) -> Result<(RangeAnswer, ResponseMetadata)> {
        let level = if token.is_empty() { level.map(Level::without_token) } else { level };
        match &self.transport {
            Transport::Etcd(connection) => connection.range(level.unwrap_or(Level::Strong), token, query).await,
            Transport::Native(store) => {
                store.client().merge_token(token).map_err(|error| Error::invalid(error.to_string()))?;
                with_keys(store, &query.key, &query.range_end, |store| read(store, level, token, &query)).await
            }
        }
    }

    /// Writes a key.
    ///
    /// # Errors
    ///
    /// Fails if the store is unreachable or rejects the request. After a [transient](Error::is_transient) error, it may still be applied.
    pub async fn put(&self, put: Put) -> Result<(PutReply, ResponseMetadata)> {
        match &self.transport {
            Transport::Etcd(connection) => connection.put(put).await,
            Transport::Native(store) => match with_keys(store, &put.key, &[], |store| write(store, put.clone().into())).await? {
                (Reply::Put(reply), metadata) => Ok((reply, metadata)),
                _ => Err(UNEXPECTED_RESPONSE.into()),
            },
        }
    }

    /// Writes a key that expires after `ttl`, as [`PutCall::ttl`](crate::kv::PutCall::ttl) does.
    ///
    /// # Errors
    ///
    /// As for [`Store::run`]. It needs the native API, so it fails against etcd.
    pub async fn put_with_ttl(&self, key: Bytes, value: Bytes, ttl: Duration) -> Result {
        let store = self.native_store().await?;
        store.client().diagnose(store.put(key, value).ttl(ttl).await).await.map(drop)
    }

    /// Deletes a key or a range.
    ///
    /// # Errors
    ///
    /// As for [`put`](Self::put).
    pub async fn delete_range(&self, delete: DeleteRange) -> Result<(DeleteReply, ResponseMetadata)> {
        match &self.transport {
            Transport::Etcd(connection) => connection.delete_range(delete).await,
            Transport::Native(store) => {
                match with_keys(store, &delete.key, &delete.range_end, |store| write(store, delete.clone().into())).await? {
                    (Reply::DeleteRange(reply), metadata) => Ok((reply, metadata)),
                    _ => Err(UNEXPECTED_RESPONSE.into()),
                }
            }
        }
    }

    /// Restores the keys that were deleted at `revision`, as [`Store::undelete`] does.
    ///
    /// # Errors
    ///
    /// As for [`Store::undelete`]. It needs the native API, so it fails against etcd.
    pub async fn undelete(&self, key: Bytes, range_end: Bytes, revision: Revision) -> Result<Undeleted> {
        let store = self.native_store().await?;
        store.client().diagnose(store.undelete(key, range_end, revision).await).await
    }

    /// Discards the history before `revision`, or before the current revision, and returns that revision. A per-key namespace has no
    /// history: the native API then drops its records of deleted keys, and returns `None`.
    ///
    /// # Errors
    ///
    /// As for [`put`](Self::put). A given `revision` must be neither compacted nor in the future.
    pub async fn compact(&self, revision: Option<Revision>) -> Result<Option<Revision>> {
        match &self.transport {
            Transport::Etcd(connection) => connection.compact(revision).await.map(Some),
            Transport::Native(store) => store.client().diagnose(compact(store, revision).await).await,
        }
    }

    /// The name of the member that served a response. With etcd's API this takes a request, and falls back to the hexadecimal ID.
    pub async fn member_name(&self, metadata: &ResponseMetadata) -> String {
        match (&metadata.stamp, &self.transport) {
            (Some(stamp), _) => stamp.name.clone(),
            (None, Transport::Etcd(connection)) => connection.member_name(metadata.member_id).await,
            (None, Transport::Native(_)) => format!("{:x}", metadata.member_id),
        }
    }

    async fn native_store(&self) -> Result<Store> {
        match &self.transport {
            Transport::Etcd(connection) => open_native_store(connection).await,
            Transport::Native(store) => Ok(store.clone()),
        }
    }
}

impl Admin {
    /// Like [`store`](Self::store), for the primary namespace, whatever its name.
    ///
    /// # Errors
    ///
    /// Fails if no member responds, if the login fails, or against etcd.
    pub async fn primary_store(&self) -> Result<Store> {
        // The search opens the connections that the client will use.
        let mut connector = self.connector.within(Scope::Primary, Purpose::Data);
        connector.check = connector.check.for_data();
        open_native_store(&connector.connect().await.map_err(Error::not_found_as_failure)?).await
    }
}

/// Runs a request for some keys. A single key follows its keyspace's growth.
async fn with_keys<T, F>(store: &Store, key: &[u8], range_end: &[u8], request: impl Fn(Store) -> F) -> Result<T>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let result = if range_end.is_empty() { store.follow_growth(key, request).await } else { request(store.clone()).await };
    store.client().diagnose(result).await
}

async fn read(
    store: Store,
    level: Option<Level>,
    token: &ReadToken,
    query: &RangeQuery,
) -> Result<(RangeAnswer, ResponseMetadata), ClientError> {
    // After a growth, this is another client than the one that has accepted the token.
    store.merge_token(token).map_err(refused)?;
    let mut range = match store.run_range(ReadOptions { level, degrade: false }, query.clone()).await {
        Ok(range) => range,
        Err(error) => return Err(store.explain_compaction(query, error).await),
    };
    // Only the member knows the namespace's own level.
    if token.is_empty() && range.stamp.level.uses_token() {
        range = store.run_range(at_level(Level::Strong), query.clone()).await?;
    }

    // An answer has the current revision, whichever one it has read.
    let read_revision = if query.revision > Revision::CURRENT { query.revision } else { range.value.revision };
    let mut metadata = ResponseMetadata::from_native(&store, range.value.revision, range.stamp);
    advance_cursor(metadata.cursor.insert(WatchCursor::default()), store.namespace_name(), read_revision, store.latest_history());
    Ok((range.value, metadata))
}

/// Applies a put or a deletion.
async fn write(store: Store, command: Command) -> Result<(Reply, ResponseMetadata), ClientError> {
    let (reply, confirmation) = store.execute_confirmed(command).await?;
    let revision = match &reply.value {
        Reply::Put(put) => put.revision,
        Reply::DeleteRange(delete) => delete.revision,
        _ => return Err(UNEXPECTED_RESPONSE),
    };

    let mut metadata = ResponseMetadata::from_native(&store, revision, reply.stamp);
    metadata.unconfirmed = confirmation.map(|confirmation| confirmation.unconfirmed);
    Ok((reply.value, metadata))
}

async fn compact(store: &Store, revision: Option<Revision>) -> Result<Option<Revision>, ClientError> {
    let target = match revision {
        Some(revision) => revision,
        None => read_alarms(store).await?.1,
    };
    match store.execute(Command::Compact { revision: target }).await {
        Err(ClientError::Store(KvError::OrderedPerKey)) if revision.is_none() => store.execute(Command::Forget).await.map(|_| None),
        Err(ClientError::Store(KvError::Compacted)) if revision.is_none() => Ok(Some(target)),
        result => result.map(|_| Some(target)),
    }
}

/// A native client of the namespace whose etcd API a connection reaches.
async fn open_native_store(connection: &Connection) -> Result<Store> {
    let Some(namespace) = connection.namespace_name().await else {
        return Err(Error::failed("this server names no primary namespace; use a node's client port and --namespace"));
    };
    // The connection's server and token spare a second search and login.
    let connector = connection.connector.within(Scope::of(&namespace), Purpose::Data).following(connection);
    Ok(Store::of(connector.open_client()?))
}
