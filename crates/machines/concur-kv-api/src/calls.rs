//! The builders that a store's calls return. Each takes its options, and sends its request when it is awaited.

use crate::backend::{Backend, MISMATCHED_REPLY, Response};
use crate::history::read_at;
use crate::{ClientError, HistoryPoint, Listing, Stamped};
use concur_base::{Level, ReadOptions};
use concur_kv::{DeleteRange, DeleteReply, KeyValue, LEASE_TTL_MAX_S, LeaseId, Put, PutReply, RangeQuery, Revision, SortOrder};
use std::marker::PhantomData;
use std::time::Duration;

/// A read of a key or of a range, which returns a `T` when it is awaited.
#[derive(Debug)]
#[must_use = "a call does nothing until it is awaited"]
pub struct ReadCall<'a, T> {
    backend: &'a dyn Backend,
    query: RangeQuery,
    options: ReadOptions,
    point: Option<HistoryPoint>,
    result: PhantomData<fn() -> T>,
}

impl<T> ReadCall<'_, T> {
    /// Reads at this level instead of `strong`.
    pub fn level(mut self, level: Level) -> Self {
        self.options.level = Some(level);
        self
    }

    /// Reads at the level of the namespace's `reads` setting.
    pub fn namespace_level(mut self) -> Self {
        self.options.level = None;
        self
    }

    /// Allows a fallback to `eventual` if the level cannot be served in time. [`stamped`](Self::stamped) and [`Listing::level`] report
    /// the level that was served.
    pub fn degrade(mut self) -> Self {
        self.options.degrade = true;
        self
    }

    /// Reads the state at a past revision. A keyspace refuses this for a range, because each shard has its own revisions.
    pub fn at_revision(mut self, revision: Revision) -> Self {
        self.query.revision = revision;
        self.point = None;
        self
    }

    /// Reads the state at a past time, revision or cursor. Unlike [`at_revision`](Self::at_revision), it also reaches the history
    /// before the erasure of other keys. It is refused if a live key of the range has had its history erased.
    ///
    /// A keyspace's shards share no instant, so a range across shards takes a time only with a [`level`](Self::level) below `strong`.
    pub fn at(mut self, point: impl Into<HistoryPoint>) -> Self {
        self.point = Some(point.into());
        self
    }
}

impl<'a> ReadCall<'a, Option<KeyValue>> {
    /// Sends the read, and also returns the level and the member that served it.
    ///
    /// # Errors
    ///
    /// The same as without the stamp.
    pub fn stamped(self) -> impl Future<Output = Result<Stamped<Option<KeyValue>>, ClientError>> + Send + 'a {
        self.send()
    }

    fn send(self) -> Response<'a, Stamped<Option<KeyValue>>> {
        let Self { backend, query, options, point, .. } = self;
        let Some(point) = point else { return backend.send_get(options, query) };
        Box::pin(async move {
            let (listing, stamp) = read_at(backend, options.level, query, point).await?;
            Ok(Stamped { value: listing.into_iter().next(), stamp: stamp.ok_or(MISMATCHED_REPLY)? })
        })
    }
}

impl ReadCall<'_, Listing> {
    /// Returns at most this many keys; 0 sets no limit. [`Listing::count`] still counts all.
    pub fn limit(mut self, limit: usize) -> Self {
        self.query.limit = i64::try_from(limit).unwrap_or(0);
        self
    }

    /// Returns the last key first.
    pub fn descending(mut self) -> Self {
        self.query.sort_order = SortOrder::Descend;
        self
    }

    /// Leaves the values empty.
    pub fn keys_only(mut self) -> Self {
        self.query.keys_only = true;
        self
    }

    /// Returns no keys, only their [count](Listing::count).
    pub fn count_only(mut self) -> Self {
        self.query.count_only = true;
        self
    }
}

impl<'a> IntoFuture for ReadCall<'a, Option<KeyValue>> {
    type Output = Result<Option<KeyValue>, ClientError>;
    type IntoFuture = Response<'a, Option<KeyValue>>;

    fn into_future(self) -> Self::IntoFuture {
        let response = self.stamped();
        Box::pin(async { Ok(response.await?.value) })
    }
}

impl<'a> IntoFuture for ReadCall<'a, Listing> {
    type Output = Result<Listing, ClientError>;
    type IntoFuture = Response<'a, Listing>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { backend, query, options, point, .. } = self;
        let Some(point) = point else { return backend.send_range(options, query) };
        Box::pin(async move { Ok(read_at(backend, options.level, query, point).await?.0) })
    }
}

/// A write of one key, which returns a [`PutReply`] when it is awaited.
#[derive(Debug)]
#[must_use = "a call does nothing until it is awaited"]
pub struct PutCall<'a> {
    backend: &'a dyn Backend,
    put: Put,
    ttl: Option<Duration>,
}

impl PutCall<'_> {
    /// Makes the key expire this long after the write, rounded up to whole seconds. It excludes the other options. A member's own
    /// store does not retry, so it fails with `NotDone` while a transaction across namespaces holds the key.
    ///
    /// The reply's revision includes the write, and is a later one if the request had to be sent again. It is 0 in a namespace
    /// that is ordered per key.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Ties the key to a lease, so that it is deleted when the lease ends. In a keyspace, the lease must come from the key's shard.
    pub fn lease(mut self, lease: LeaseId) -> Self {
        self.put.lease = lease;
        self
    }

    /// Also returns the version that the write replaces, in [`PutReply::prev_kv`].
    pub fn with_previous(mut self) -> Self {
        self.put.prev_kv = true;
        self
    }
}

impl<'a> IntoFuture for PutCall<'a> {
    type Output = Result<PutReply, ClientError>;
    type IntoFuture = Response<'a, PutReply>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { backend, put, ttl } = self;
        let Some(ttl) = ttl else { return backend.send_put(put) };
        Box::pin(async move {
            if put.lease != LeaseId::NONE || put.prev_kv {
                return Err(ClientError::Refused("a put with `ttl` can have neither `lease` nor `with_previous`".into()));
            }
            let revision = backend.send_put_with_ttl(put, ttl_seconds(ttl)?).await?;
            Ok(PutReply { revision, prev_kv: None })
        })
    }
}

/// A deletion of a key or of a range, which returns a [`DeleteReply`] when it is awaited.
#[derive(Debug)]
#[must_use = "a call does nothing until it is awaited"]
pub struct DeleteCall<'a> {
    backend: &'a dyn Backend,
    delete: Result<DeleteRange, ClientError>,
}

impl DeleteCall<'_> {
    /// Also returns the deleted keys and values, in [`DeleteReply::prev_kvs`].
    pub fn with_previous(mut self) -> Self {
        if let Ok(delete) = &mut self.delete {
            delete.prev_kv = true;
        }
        self
    }
}

impl<'a> IntoFuture for DeleteCall<'a> {
    type Output = Result<DeleteReply, ClientError>;
    type IntoFuture = Response<'a, DeleteReply>;

    fn into_future(self) -> Self::IntoFuture {
        match self.delete {
            Ok(delete) => self.backend.send_delete(delete),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }
}

/// Begins a `strong` read.
pub fn read<T>(backend: &dyn Backend, query: RangeQuery) -> ReadCall<'_, T> {
    ReadCall { backend, query, options: crate::backend::at_level(Level::Strong), point: None, result: PhantomData }
}

/// Begins a write.
pub fn put(backend: &dyn Backend, put: Put) -> PutCall<'_> {
    PutCall { backend, put, ttl: None }
}

/// Begins a deletion. An error is reported when the call is awaited.
pub fn delete(backend: &dyn Backend, delete: Result<DeleteRange, ClientError>) -> DeleteCall<'_> {
    DeleteCall { backend, delete }
}

/// The deletion of a prefix, in which an empty variable must not stand for all keys.
///
/// # Errors
///
/// [`ClientError::Refused`] if the prefix is empty.
pub fn prefix_deletion(prefix: &[u8]) -> Result<DeleteRange, ClientError> {
    if prefix.is_empty() {
        return Err(ClientError::Refused(r#"the prefix is empty; to remove all keys, pass the range from "\0" to "\0""#.into()));
    }
    Ok(DeleteRange::prefix(prefix))
}

/// A TTL in whole seconds, rounded up.
///
/// # Errors
///
/// [`ClientError::Refused`] if it is zero, or above the maximum of a lease.
pub fn ttl_seconds(ttl: Duration) -> Result<i64, ClientError> {
    match i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)) {
        Ok(ttl_s @ 1..=LEASE_TTL_MAX_S) => Ok(ttl_s),
        _ => Err(ClientError::Refused(format!("the TTL is {ttl:?}, but must be above zero and at most {LEASE_TTL_MAX_S} s").into())),
    }
}
