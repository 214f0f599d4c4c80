//! [`HistoryFilter`] selects changes by their keys, times and author.

use crate::ClientError;
use crate::backend::Backend;
use bytes::Bytes;
use concur_base::ErrorCause;
use concur_kv::keyspace::{ShardRange, WatchCursor};
use concur_kv::{Author, HistoryBound, HistoryPage, HistoryQuery, RangeQuery, Revision};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How far a time from a member's clock may be ahead of this machine's. A later one has the wrong zone or date.
const CLOCK_LEAD_MAX: Duration = Duration::from_mins(1);

/// A point in the history. The calls also accept its three contents directly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HistoryPoint {
    /// The last revision at or before this time, by the members' clocks. Each shard finds its own, so they share no instant.
    Time(SystemTime),
    /// A revision of one store or shard.
    Revision(Revision),
    /// The position of a [`Listing`](crate::Listing) or a [`Watcher`](crate::Watcher) that has covered the same keys.
    Cursor(WatchCursor),
}

/// The changes that [`history`](crate::KeyValueStore::history) lists, or that a revert undoes.
///
/// # Examples
///
/// ```
/// # use concur_kv_api::{ClientError, HistoryFilter, KeyValueStore};
/// use std::time::{Duration, SystemTime};
///
/// async fn print_recent_changes(store: &impl KeyValueStore) -> Result<(), ClientError> {
///     let hour_ago = SystemTime::now() - Duration::from_hours(1);
///     let mut pages = store.history(HistoryFilter::prefix("app/").since(hour_ago));
///     while let Some(changes) = pages.next().await? {
///         for change in changes {
///             println!("{} changed {:?} at {:?}", change.author, change.key, change.time);
///         }
///     }
///     Ok(())
/// }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct HistoryFilter {
    /// The key, or the first of the range. It is empty for the empty prefix.
    pub key: Bytes,
    /// The end of the range, as in [`RangeQuery::range_end`].
    pub range_end: Bytes,
    /// The point after which the changes start; `None` for the oldest that is retained.
    pub since: Option<HistoryPoint>,
    /// The point up to which they extend; `None` for the present.
    pub until: Option<HistoryPoint>,
    /// Their author; `None` for all.
    pub author: Option<Author>,
}

impl HistoryFilter {
    /// Selects the changes of one key.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self::of(RangeQuery::key(key))
    }

    /// Selects the changes of all keys with a prefix. A revert refuses an empty one: all keys are the range from `"\0"` to `"\0"`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self { key: Bytes::copy_from_slice(prefix.as_ref()), ..Self::of(RangeQuery::prefix(prefix)) }
    }

    /// Selects the changes of the keys from `start` to just before `end`. The end `"\0"` sets no bound.
    pub fn range(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        Self { key: Bytes::copy_from_slice(start.as_ref()), ..Self::of(RangeQuery::range(start, end)) }
    }

    /// Selects only the changes after this point.
    pub fn since(self, point: impl Into<HistoryPoint>) -> Self {
        Self { since: Some(point.into()), ..self }
    }

    /// Selects only the changes up to this point.
    pub fn until(self, point: impl Into<HistoryPoint>) -> Self {
        Self { until: Some(point.into()), ..self }
    }

    /// Selects only the changes of this author. It needs an operator with the role `admin`, or a user with the role `root`.
    pub fn by(self, author: Author) -> Self {
        Self { author: Some(author), ..self }
    }

    fn is_reversed(&self) -> bool {
        match (&self.since, &self.until) {
            (Some(HistoryPoint::Time(since)), Some(HistoryPoint::Time(until))) => since > until,
            (Some(HistoryPoint::Revision(since)), Some(HistoryPoint::Revision(until))) => since > until,
            _ => false,
        }
    }

    fn of(RangeQuery { key, range_end, .. }: RangeQuery) -> Self {
        Self { key, range_end, since: None, until: None, author: None }
    }
}

impl HistoryPoint {
    /// The point in one of `shard_count` shards.
    fn to_bound(&self, shard: &str, shard_count: usize) -> Result<HistoryBound, ClientError> {
        let reason = match self {
            Self::Time(time) => {
                let time_ms = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
                return Ok(HistoryBound::TimeMs(time_ms.try_into().unwrap_or(u64::MAX)));
            }
            Self::Revision(_) if shard_count > 1 => "each shard of a keyspace has its own revisions; name a time or a cursor".into(),
            Self::Revision(revision) if *revision < Revision::EMPTY => format!("there is no revision {revision}; the first is 1"),
            Self::Revision(revision) => return Ok(HistoryBound::Revision(*revision)),
            Self::Cursor(cursor) => match last_revision(cursor, shard) {
                Some(revision) => return Ok(HistoryBound::Revision(revision)),
                None => format!(
                    "the cursor does not cover `{shard}`; use the cursor of a read or a watch of the same keys. \
                     If the keyspace has grown since, its new shards have no history from before the growth"
                ),
            },
        };
        Err(ClientError::Refused(reason.into()))
    }
}

impl From<SystemTime> for HistoryPoint {
    fn from(time: SystemTime) -> Self {
        Self::Time(time)
    }
}

impl From<Revision> for HistoryPoint {
    fn from(revision: Revision) -> Self {
        Self::Revision(revision)
    }
}

impl From<WatchCursor> for HistoryPoint {
    fn from(cursor: WatchCursor) -> Self {
        Self::Cursor(cursor)
    }
}

/// The last revision of which a cursor has passed some change.
fn last_revision(cursor: &WatchCursor, shard: &str) -> Option<Revision> {
    let start = cursor.start_revision(shard)?;
    let is_undelivered = cursor.clone().accept(shard, start, 0);
    Some(if is_undelivered { Revision(start.0 - 1).max(Revision::EMPTY) } else { start })
}

/// A filter's query for the changed keys in each shard. It ignores the author.
///
/// # Errors
///
/// [`ClientError::Refused`] if `since` is in the future, if the points are reversed or do not apply to these shards, or an error of the keyspace's routes.
pub async fn shard_queries(backend: &dyn Backend, filter: &HistoryFilter) -> Result<Vec<(String, HistoryQuery)>, ClientError> {
    if matches!(filter.since, Some(HistoryPoint::Time(time)) if time > SystemTime::now() + CLOCK_LEAD_MAX) {
        return Err(ClientError::Refused("the time is in the future; check its date and its zone".into()));
    }
    if filter.is_reversed() {
        return Err(ClientError::Refused("the selection ends before it starts; check the order of its two points".into()));
    }

    // Keys cannot be empty, so the smallest is a single zero byte.
    let starts_at_first_key = filter.key.is_empty() && !filter.range_end.is_empty();
    let key = if starts_at_first_key { Bytes::from_static(&[0]) } else { filter.key.clone() };
    let shares = backend.split_range(key, filter.range_end.clone()).await?;

    let shard_count = shares.len();
    let mut queries = Vec::new();
    for ShardRange { shard, key, range_end } in shares {
        let to_bound = |point: &Option<HistoryPoint>| point.as_ref().map(|point| point.to_bound(&shard, shard_count)).transpose();
        let from = to_bound(&filter.since)?.unwrap_or(HistoryBound::Oldest);
        let to = to_bound(&filter.until)?.unwrap_or(HistoryBound::Latest);
        queries.push((shard, HistoryQuery { key, range_end, from, to, changed_only: true, ..HistoryQuery::default() }));
    }
    Ok(queries)
}

/// Fails if a page hides the names by which an author would be selected.
///
/// # Errors
///
/// [`ClientError::Refused`], because the permission is denied.
pub fn check_author_is_visible(author: Option<&Author>, page: &HistoryPage) -> Result<(), ClientError> {
    if author.is_none() || page.shows_names {
        return Ok(());
    }
    let message = "only an operator with the role `admin`, or a user with the role `root`, may select changes by their author";
    Err(ClientError::Refused(crate::Failure::new(ErrorCause::PermissionDenied, message)))
}
