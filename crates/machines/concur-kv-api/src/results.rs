//! The results of a store's calls, where they have more than the state machine's replies.

use crate::ClientError;
use crate::error::write_applied;
use concur_base::Level;
use concur_kv::keyspace::WatchCursor;
use concur_kv::{KeyValue, RangeAnswer, Revision};
use std::ops::Deref;

/// The keys of a range, in order. It dereferences to a slice of them, and a loop over it yields each [`KeyValue`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listing {
    /// The keys and their values.
    pub kvs: Vec<KeyValue>,
    /// The number of keys in the range, regardless of a limit.
    pub count: u64,
    /// Whether a limit has left keys out.
    pub more: bool,
    /// The revision that was read. It is 0 in a keyspace, whose shards each have their own.
    pub revision: Revision,
    /// The level that was served.
    pub level: Level,
    /// The position of the read, for [`Watch::after`](crate::Watch::after).
    pub cursor: WatchCursor,
}

impl Deref for Listing {
    type Target = [KeyValue];

    fn deref(&self) -> &[KeyValue] {
        &self.kvs
    }
}

impl IntoIterator for Listing {
    type Item = KeyValue;
    type IntoIter = std::vec::IntoIter<KeyValue>;

    fn into_iter(self) -> Self::IntoIter {
        self.kvs.into_iter()
    }
}

impl<'a> IntoIterator for &'a Listing {
    type Item = &'a KeyValue;
    type IntoIter = std::slice::Iter<'a, KeyValue>;

    fn into_iter(self) -> Self::IntoIter {
        self.kvs.iter()
    }
}

impl AsRef<WatchCursor> for Listing {
    fn as_ref(&self) -> &WatchCursor {
        &self.cursor
    }
}

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "a false condition is no error, so check `succeeded`"]
pub struct TxnResult {
    /// Whether the conditions held.
    pub succeeded: bool,
    /// The store's revision afterwards. It is 0 in a keyspace, whose shards each have their own.
    pub revision: Revision,
    /// The shards that have not confirmed their parts. Reads below `strong` may not see those yet.
    pub pending: Vec<String>,
    reads: Option<Vec<RangeAnswer>>,
}

impl TxnResult {
    /// The result of each read in the branch that ran, in order. Writes have no entry.
    ///
    /// # Errors
    ///
    /// Only in a keyspace, if the transaction has written and its reply was lost or too large. The transaction is applied nonetheless.
    pub fn reads(&self) -> Result<&[RangeAnswer], ClientError> {
        self.reads.as_deref().ok_or_else(lost_reads)
    }
}

/// A *stamp*: the metadata of a response, which describes its freshness and the member that served it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamp {
    /// The level that was served.
    pub level: Level,
    /// The namespace.
    pub namespace: String,
    /// The epoch of the configuration in which it was served.
    pub epoch: u64,
    /// The number of commands that the responding member had applied.
    pub position: u64,
    /// The ID of the responding member.
    pub node: u64,
    /// The member's name.
    pub name: String,
    /// Its region, or empty.
    pub region: String,
}

/// A response and its freshness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamped<T> {
    /// The response.
    pub value: T,
    /// Its freshness.
    pub stamp: Stamp,
}

/// Completes the answer to a range.
pub fn listing(RangeAnswer { revision, kvs, more, count }: RangeAnswer, level: Level, cursor: WatchCursor) -> Listing {
    Listing { kvs, count, more, revision, level, cursor }
}

/// The result of a transaction without pending parts. `reads` is `None` if they were lost.
pub fn txn_result(succeeded: bool, revision: Revision, reads: Option<Vec<RangeAnswer>>) -> TxnResult {
    TxnResult { succeeded, revision, pending: Vec::new(), reads }
}

/// Like [`TxnResult::reads`], without a copy.
///
/// # Errors
///
/// As for that method.
pub fn into_reads(result: TxnResult) -> Result<Vec<RangeAnswer>, ClientError> {
    result.reads.ok_or_else(lost_reads)
}

fn lost_reads() -> ClientError {
    write_applied("the write was applied, but its reply was lost or too large")
}
