//! `ErasureMarks` records where erasures have removed versions from the history. The marks name revisions and versions, never keys.

use crate::Revision;
use std::collections::{BTreeMap, BTreeSet};

/// Identifies the bits of 64 revisions: their number divided by 64, and a plane. Plane 0 marks the revisions themselves, and plane
/// *n* + 1 their versions with sub-revision *n*.
pub(super) type WordId = (i64, u64);

#[derive(Debug, Default)]
pub(crate) struct ErasureMarks {
    pub(super) words: BTreeMap<WordId, u64>,
    /// The words that differ from the stored state.
    pub(super) dirty_words: BTreeSet<WordId>,
}

impl ErasureMarks {
    /// Marks a revision that has lost changes, or that an erasure added without any. Only such a revision may be empty.
    pub(crate) fn mark_revision(&mut self, revision: Revision) {
        self.set(revision, 0);
    }

    pub(crate) fn is_revision_marked(&self, revision: Revision) -> bool {
        self.get(revision, 0)
    }

    /// Marks a version that stayed live while the earlier versions of its key were erased.
    pub(crate) fn mark_survivor(&mut self, (revision, sub_revision): (Revision, u64)) {
        self.set(revision, sub_revision + 1);
    }

    pub(crate) fn is_survivor(&self, (revision, sub_revision): (Revision, u64)) -> bool {
        self.get(revision, sub_revision + 1)
    }

    /// Drops the words whose revisions are all below this one.
    pub(crate) fn drop_before(&mut self, revision: Revision) {
        let later_words = self.words.split_off(&(revision.0 >> 6, 0));
        let dropped_words = std::mem::replace(&mut self.words, later_words);
        self.dirty_words.extend(dropped_words.into_keys());
    }

    fn set(&mut self, revision: Revision, plane: u64) {
        let id = (revision.0 >> 6, plane);
        *self.words.entry(id).or_default() |= 1 << (revision.0 & 63);
        self.dirty_words.insert(id);
    }

    fn get(&self, revision: Revision, plane: u64) -> bool {
        self.words.get(&(revision.0 >> 6, plane)).is_some_and(|bits| bits & (1 << (revision.0 & 63)) != 0)
    }
}
