//! [`Watch`] says which keys a watch follows, and where it starts.

use crate::ClientError;
use crate::error::position_outdated;
use bytes::Bytes;
use concur_base::Epoch;
use concur_kv::keyspace::WatchCursor;
use concur_kv::{RangeQuery, Revision};

/// The keys and the options of a watch. It starts with the next change, unless [`after`](Self::after) or
/// [`starting_at`](Self::starting_at) says otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct Watch {
    /// The key, or the first of the range.
    pub key: Bytes,
    /// The end of the range, as in [`RangeQuery::range_end`].
    pub range_end: Bytes,
    /// The revision to start at; 0 for the next one. A cursor overrides it.
    pub revision: Revision,
    /// The position after which to start.
    pub cursor: Option<WatchCursor>,
    /// Whether changes include the previous value.
    pub previous: bool,
    /// Whether the watcher yields an error during an outage.
    pub reports_outages: bool,
}

impl Watch {
    /// Watches one key. To continue exactly [`after`](Self::after) a read, read the key as a listing: `range(key, "")`.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self::of(RangeQuery::key(key))
    }

    /// Watches all keys with a prefix.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::of(RangeQuery::prefix(prefix))
    }

    /// Watches the keys from `start` to just before `end`. The end `"\0"` sets no bound.
    pub fn range(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        Self::of(RangeQuery::range(start, end))
    }

    /// Delivers exactly the changes after a [`Listing`](crate::Listing), or after the [cursor](crate::Watcher::cursor) of an earlier
    /// watch. That listing or watch must have covered the same keys.
    pub fn after(self, position: impl AsRef<WatchCursor>) -> Self {
        Self { revision: Revision::CURRENT, cursor: Some(position.as_ref().clone()), ..self }
    }

    /// Starts with the changes of this revision. A keyspace refuses it, because each shard has its own revisions. If the
    /// revision is in the future, the store refuses the watcher's cursor until it has reached that revision.
    pub fn starting_at(self, revision: Revision) -> Self {
        Self { revision, cursor: None, ..self }
    }

    /// Includes the previous value in each change, unless that value [has been compacted](crate::Change::is_previous_compacted).
    pub fn with_previous(self) -> Self {
        Self { previous: true, ..self }
    }

    /// Yields a [transient](ClientError::is_transient) error whenever a client finds no member for the watch in time. The watch then
    /// continues. Without this option, it waits in silence. So does a member's own store, whose watch does not need a quorum.
    pub fn report_outages(self) -> Self {
        Self { reports_outages: true, ..self }
    }

    fn of(RangeQuery { key, range_end, .. }: RangeQuery) -> Self {
        Self { key, range_end, revision: Revision::CURRENT, cursor: None, previous: false, reports_outages: false }
    }
}

/// The revision at which a watch starts in a store or a shard. A shard that the cursor lacks is newer than it, and starts at its beginning.
pub fn start_revision(watch: &Watch, namespace: &str) -> Revision {
    match &watch.cursor {
        Some(cursor) => cursor.start_revision(namespace).unwrap_or(Revision::EMPTY),
        None => watch.revision,
    }
}

/// Fails if a store has answered from another history than that of a cursor or an earlier page. Earlier releases may name none.
///
/// # Errors
///
/// [`ClientError::Refused`] if both histories are known, and differ.
pub fn check_history(namespace: &str, expected: Option<Epoch>, actual: Option<Epoch>) -> Result<(), ClientError> {
    if expected.zip(actual).is_some_and(|(expected, actual)| expected != actual) {
        return Err(position_outdated(namespace));
    }
    Ok(())
}
