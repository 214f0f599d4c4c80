//! The change history, which watches read.
//!
//! A watch that starts at an uncompacted revision reads the log: [`Kv::changes_between`] iterates over it by revision, first on disk and
//! then in memory. [`Kv::applied`] returns the changes of the last command, which is all the history that exists with per-key ordering. The
//! watch hub tracks the watchers and orders their responses.
//!
//! A [`HistoryQuery`] reads the same history by key, from the index.

mod cursor;
mod page;
mod query;
mod queued;

pub use query::{HISTORY_TRANSACTIONS_MAX, HistoryBound, HistoryError, HistoryPage, HistoryQuery, KeyHistory};

use crate::index::Version;
use crate::store::{RevisionRecords, Store};
use crate::{KeyValue, Kv, KvError, Ordering, Record, Revision};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::OnceLock;

/// How many revisions [`Kv::history`] reads from disk at once.
const HISTORY_BLOCK_REVISIONS: usize = 256;

/// The changes of one revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionChanges<'a> {
    /// The revision.
    pub revision: Revision,
    /// The records that it wrote, in order.
    pub records: &'a [Record],
}

impl Kv {
    /// The changes of the last command. If it revoked several leases, they may have several revisions.
    pub fn applied(&self) -> &[Record] {
        &self.store.written_records
    }

    /// The changes of each existing revision in `from..=to`.
    ///
    /// # Errors
    ///
    /// [`KvError::Compacted`] if `from` is compacted, or [`KvError::OrderedPerKey`] with per-key ordering.
    pub fn changes_between(&self, from: Revision, to: Revision) -> Result<impl Iterator<Item = (Revision, Cow<'_, [Record]>)>, KvError> {
        Ok(self.store.iter_changes(self.revision_range(from, to)?))
    }

    /// Like [`changes_between`](Self::changes_between), but records read from disk stay in memory until the next command.
    ///
    /// # Errors
    ///
    /// As [`changes_between`](Self::changes_between).
    pub fn history(&self, from: Revision, to: Revision) -> Result<impl Iterator<Item = RevisionChanges<'_>>, KvError> {
        let records = |revision| self.store.cached_changes(revision).unwrap_or_else(|| self.store.load_changes(revision));
        Ok(self.revision_range(from, to)?.map(Revision).map(move |revision| RevisionChanges { revision, records: records(revision) }))
    }

    fn revision_range(&self, from: Revision, to: Revision) -> Result<Range<i64>, KvError> {
        if self.store.ordering == Ordering::PerKey {
            return Err(KvError::OrderedPerKey);
        }
        if from < self.store.oldest_readable_revision() {
            return Err(KvError::Compacted);
        }
        Ok(from.max(self.store.first_revision()).0..to.min(self.store.revision).next().0)
    }

    /// The version of the key before this change; `None` if the key did not exist or that version is compacted.
    pub fn previous(&self, record: &Record) -> Option<KeyValue> {
        self.previous_version(record).map(|version| self.store.record((record.key(), version)).key_value())
    }

    /// The size of the record that [`previous`](Self::previous) would read.
    pub fn previous_bytes(&self, record: &Record) -> usize {
        self.previous_version(record).map_or(0, Version::record_bytes)
    }

    fn previous_version(&self, record: &Record) -> Option<&Version> {
        let previous_revision = Revision(record.revision().0 - 1);
        if self.store.ordering == Ordering::PerKey || record.is_create() || previous_revision < self.store.oldest_readable_revision() {
            return None;
        }
        self.store.keys.get(record.key())?.at_revision(previous_revision).filter(|version| !version.is_delete())
    }
}

impl Store {
    fn iter_changes(&self, revisions: Range<i64>) -> impl Iterator<Item = (Revision, Cow<'_, [Record]>)> {
        let mut read_ahead = VecDeque::new();
        revisions.map(Revision).map(move |revision| {
            if let Some(records) = self.cached_changes(revision) {
                return (revision, records.into());
            }
            if read_ahead.is_empty() {
                read_ahead = self.read_log(revision, self.log_start);
            }
            (revision, read_ahead.pop_front().expect("at least one revision is read").records().to_vec().into())
        })
    }

    /// The changes of a revision, if they are in memory.
    fn cached_changes(&self, revision: Revision) -> Option<&[Record]> {
        usize::try_from(revision.0 - self.log_start.0).ok().map(|offset| self.log[offset].records())
    }

    /// The changes of a revision that is only on disk.
    fn load_changes(&self, revision: Revision) -> &[Record] {
        let first_revision = self.first_revision().0;
        let blocks = self
            .history_blocks
            .get_or_init(|| vec![OnceLock::new(); ((self.log_start.0 - first_revision) as usize).div_ceil(HISTORY_BLOCK_REVISIONS)]);
        let (block, offset) = (
            (revision.0 - first_revision) as usize / HISTORY_BLOCK_REVISIONS,
            (revision.0 - first_revision) as usize % HISTORY_BLOCK_REVISIONS,
        );
        let load_block = || {
            self.iter_changes(revision.0 - offset as i64..self.log_start.0)
                .take(HISTORY_BLOCK_REVISIONS)
                .map(|(_, records)| RevisionRecords::new(&records))
                .collect()
        };
        blocks[block].get_or_init(load_block)[offset].records()
    }
}
