//! The `History` query, which lists the versions of a range between two times or revisions, and its answer.

use crate::cross_txn::TxnId;
use crate::{KeyValue, Revision, RevisionInfo};
use bytes::Bytes;
use concur_base::{ErrorCause, wire_enum, wire_struct};

/// The most transactions that one [`HistoryQuery`] looks up.
pub const HISTORY_TRANSACTIONS_MAX: usize = 4096;

/// Reads one page of the history of a key or a range: each key's version at `from`, and its changes after `from` and up to `to`.
///
/// Unlike a watch, it reads below the revision of an erasure. Erased versions are absent, also while they wait for their purge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryQuery {
    /// The key, or the start of the range; never empty, unless the query looks up transactions.
    pub key: Bytes,
    /// The end of the range, as in [`RangeQuery::range_end`](crate::RangeQuery::range_end).
    pub range_end: Bytes,
    /// The first bound. If it is after `to`, it is lowered to `to`.
    pub from: HistoryBound,
    /// The second bound.
    pub to: HistoryBound,
    /// Omit the values.
    pub keys_only: bool,
    /// Omit the keys that have no change between the bounds.
    pub changed_only: bool,
    /// The most versions in the page. With 0, or above 4,096, the limit is 4,096.
    pub limit: u32,
    /// If there are any, the query ignores the range, and finds the revisions of these transactions between the bounds.
    pub transactions: Vec<TxnId>,
    /// The [cursor](HistoryPage::cursor) of the previous page; empty for the first.
    pub cursor: Bytes,
}

/// A point in a store's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryBound {
    /// The oldest revision that is not compacted.
    Oldest,
    /// The current revision.
    Latest,
    /// This revision, which needs no timeline.
    Revision(Revision),
    /// The revision that was current at this time, in milliseconds since 1970.
    TimeMs(u64),
}

/// One page of the answer to a [`HistoryQuery`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HistoryPage {
    /// The current revision.
    pub revision: Revision,
    /// The revision of the first bound, which is the same in all pages.
    pub from: Revision,
    /// The revision of the second bound, which is the same in all pages.
    pub to: Revision,
    /// The time at which the retained timeline begins; `None` if the store has none.
    pub oldest_ms: Option<u64>,
    /// Whether the timeline reaches back to the empty store.
    pub is_complete: bool,
    /// Whether any key of the store was erased after the first bound.
    pub has_later_erasure: bool,
    /// Whether the reader may see the names of authors. Otherwise they are [unknown](crate::Author::Unknown).
    pub shows_names: bool,
    /// The keys, in order. The last one may continue in the next page.
    pub keys: Vec<KeyHistory>,
    /// The revisions of this page's versions, unless they have no time, or those of the transactions. They are sorted.
    pub revisions: Vec<RevisionInfo>,
    /// In the first page, the requested transactions whose writes this store has prepared and not yet resolved.
    pub prepared: Vec<TxnId>,
    /// Continues the same query; empty after the last page. A page without keys may have a cursor too.
    pub cursor: Bytes,
}

/// The versions of one key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyHistory {
    /// The key.
    pub key: Bytes,
    /// Its version at the first bound; `None` if it did not exist, or if the key continues from the previous page.
    pub base: Option<KeyValue>,
    /// Its later versions, oldest first. A deletion has the version 0.
    pub changes: Vec<KeyValue>,
    /// Whether its state at the first bound is unknown, because an erasure has left it live and removed its earlier versions.
    pub has_erased_versions: bool,
}

/// The reason why a bound of a [`HistoryQuery`] has no revision.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HistoryError {
    /// The bound is a time, and the timeline has not started.
    #[error("the namespace records no times yet; it begins once every node is upgraded. Name a revision instead")]
    NoTimeline,
    /// The bound is a time before the retained timeline.
    #[error("the namespace's history does not reach back to that time; name a later one")]
    TooOld {
        /// The earliest time that can be read, in milliseconds since 1970.
        oldest_ms: u64,
    },
    /// The bound is a compacted revision.
    #[error("the namespace's history is compacted, and begins at revision {oldest}; name that revision or a later one")]
    Compacted {
        /// The oldest revision that can be read.
        oldest: Revision,
    },
    /// The timeline passes the bound's time more than once, and a key of the range has changed in between.
    #[error("that time is ambiguous, because a node's clock was wrong; name a revision from {first} to {last} instead")]
    AmbiguousTime {
        /// The revision at which the timeline first passed the time.
        first: Revision,
        /// The revision at which it last passed the time.
        last: Revision,
    },
    /// The store is a shard that a growth has created, and the bound is before that.
    #[error("that point is before the keyspace grew, and the new shards have no history from before the growth; name a later one")]
    BeforeGrowth {
        /// The earliest time that can be read, in milliseconds since 1970, if the shard records times.
        oldest_ms: Option<u64>,
    },
}

concur_base::debug_as_display!(HistoryError);

impl Default for HistoryQuery {
    fn default() -> Self {
        Self {
            key: Bytes::new(),
            range_end: Bytes::new(),
            from: HistoryBound::Oldest,
            to: HistoryBound::Latest,
            keys_only: false,
            changed_only: false,
            limit: 0,
            transactions: Vec::new(),
            cursor: Bytes::new(),
        }
    }
}

impl HistoryQuery {
    /// Whether the query looks up transactions instead of reading its range.
    pub fn is_lookup(&self) -> bool {
        !self.transactions.is_empty()
    }

    /// Whether the next write to its range may change the answer.
    pub(crate) fn reads_current_keys(&self) -> bool {
        !self.is_lookup() && self.cursor.is_empty() && matches!(self.to, HistoryBound::Latest | HistoryBound::TimeMs(_))
    }
}

impl HistoryPage {
    pub(crate) fn hide_names(&mut self) {
        self.shows_names = false;
        for info in &mut self.revisions {
            info.author = std::mem::take(&mut info.author).without_name();
        }
    }
}

impl HistoryError {
    /// The cause by which clients tell the error from others.
    pub fn cause(self) -> ErrorCause {
        match self {
            Self::NoTimeline => ErrorCause::NoTimeline,
            Self::TooOld { .. } | Self::Compacted { .. } | Self::BeforeGrowth { .. } => ErrorCause::Compacted,
            Self::AmbiguousTime { .. } => ErrorCause::AmbiguousTime,
        }
    }

    /// The error's gRPC status code.
    pub fn grpc_code(self) -> i32 {
        const FAILED_PRECONDITION: i32 = 9;
        const OUT_OF_RANGE: i32 = 11;
        match self {
            Self::NoTimeline | Self::AmbiguousTime { .. } => FAILED_PRECONDITION,
            Self::TooOld { .. } | Self::Compacted { .. } | Self::BeforeGrowth { .. } => OUT_OF_RANGE,
        }
    }

    /// The earliest time that can be read, in milliseconds since 1970, if the error names it.
    pub fn oldest_ms(self) -> Option<u64> {
        match self {
            Self::TooOld { oldest_ms } => Some(oldest_ms),
            Self::BeforeGrowth { oldest_ms } => oldest_ms,
            Self::NoTimeline | Self::Compacted { .. } | Self::AmbiguousTime { .. } => None,
        }
    }
}

wire_struct!(HistoryQuery { key, range_end, from, to, keys_only, changed_only, limit, transactions, cursor });
wire_enum!(HistoryBound { 0 => Oldest, 1 => Latest, 2 => Revision(revision), 3 => TimeMs(time_ms) });
wire_struct!(HistoryPage { revision, from, to, oldest_ms, is_complete, has_later_erasure, shows_names, keys, revisions, prepared, cursor });
wire_struct!(KeyHistory { key, base, changes, has_erased_versions });
wire_enum!(HistoryError {
    0 => NoTimeline,
    1 => TooOld { oldest_ms },
    2 => Compacted { oldest },
    3 => AmbiguousTime { first, last },
    4 => BeforeGrowth { oldest_ms },
});
