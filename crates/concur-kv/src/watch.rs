//! The history, for watches.
//!
//! A watch that starts at a revision that is not compacted reads the log: [`Kv::changes_between`] walks it revision by revision, on the disk
//! and then in memory. [`Kv::applied`] has the changes of the last command, which is all that a namespace ordered per key has. The watch hub knows who
//! watches what, and in which order responses leave.

use crate::index::Version;
use crate::store::{Changes, Store};
use crate::{KeyValue, Kv, KvError, Ordering, Record, Revision};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::OnceLock;

/// How many revisions [`Kv::history`] reads from the disk at once.
const LENT_REVISIONS: usize = 256;

/// What one revision changed, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionChanges<'a> {
    /// The revision.
    pub revision: Revision,
    /// What it changed.
    pub records: &'a [Record],
}

impl Kv {
    /// The changes of the last command. If it revoked several leases, they may have several revisions.
    pub fn applied(&self) -> &[Record] {
        &self.store.written
    }

    /// The changes of each revision from `from` to `to`, both included, as far as they exist.
    pub fn changes_between(&self, from: Revision, to: Revision) -> Result<impl Iterator<Item = (Revision, Cow<'_, [Record]>)>, KvError> {
        Ok(self.store.walk(self.revisions(from, to)?))
    }

    /// Like [`changes_between`](Self::changes_between), but what it reads from the disk stays in memory until the next command.
    pub fn history(&self, from: Revision, to: Revision) -> Result<impl Iterator<Item = RevisionChanges<'_>>, KvError> {
        let records = |revision| self.store.logged(revision).unwrap_or_else(|| self.store.lend(revision));
        Ok(self.revisions(from, to)?.map(Revision).map(move |revision| RevisionChanges { revision, records: records(revision) }))
    }

    fn revisions(&self, from: Revision, to: Revision) -> Result<Range<i64>, KvError> {
        if self.store.ordering == Ordering::PerKey {
            return Err(KvError::OrderedPerKey);
        }
        if from < self.store.compacted {
            return Err(KvError::Compacted);
        }
        Ok(from.max(self.store.log_first()).0..to.min(self.store.revision).next().0)
    }

    /// The version of the key before this change; `None` if the key did not exist or that version is compacted.
    pub fn previous(&self, record: &Record) -> Option<KeyValue> {
        self.previous_version(record).map(|version| self.store.record((record.key(), version)).key_value())
    }

    /// The size of what [`previous`](Self::previous) would read.
    pub fn previous_bytes(&self, record: &Record) -> usize {
        self.previous_version(record).map_or(0, Version::record_bytes)
    }

    fn previous_version(&self, record: &Record) -> Option<&Version> {
        let before = Revision(record.revision().0 - 1);
        if self.store.ordering == Ordering::PerKey || record.is_create() || before < self.store.compacted {
            return None;
        }
        self.store.keys.get(record.key())?.at(before).filter(|version| !version.is_delete())
    }
}

impl Store {
    fn walk(&self, revisions: Range<i64>) -> impl Iterator<Item = (Revision, Cow<'_, [Record]>)> {
        let mut read = VecDeque::new();
        revisions.map(Revision).map(move |revision| {
            if let Some(records) = self.logged(revision) {
                return (revision, records.into());
            }
            if read.is_empty() {
                read = self.reread(revision, self.log_start);
            }
            (revision, read.pop_front().expect("one revision at least is read").records().to_vec().into())
        })
    }

    /// The changes of a revision, if they are in memory.
    fn logged(&self, revision: Revision) -> Option<&[Record]> {
        usize::try_from(revision.0 - self.log_start.0).ok().map(|at| self.log[at].records())
    }

    /// The changes of a revision that is on the disk only.
    fn lend(&self, revision: Revision) -> &[Record] {
        let first = self.log_first().0;
        let blocks = self.lent.get_or_init(|| vec![OnceLock::new(); ((self.log_start.0 - first) as usize).div_ceil(LENT_REVISIONS)]);
        let (block, at) = ((revision.0 - first) as usize / LENT_REVISIONS, (revision.0 - first) as usize % LENT_REVISIONS);
        let read = || self.walk(revision.0 - at as i64..self.log_start.0).take(LENT_REVISIONS).map(|(_, all)| Changes::new(&all)).collect();
        blocks[block].get_or_init(read)[at].records()
    }
}
