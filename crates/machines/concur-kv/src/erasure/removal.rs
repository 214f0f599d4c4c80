//! `Removal` takes the versions of erased keys out of a store with a timeline, and leaves the history of all other keys.
//!
//! A key loses its versions up to the erasure's revision, except the one that is live there. Every read and watch from that revision on
//! therefore stays complete. The work runs in slices:
//!
//! 1. A pending compaction is finished, because it holds changes in memory that may name an erased key.
//! 2. The versions leave the index, the cache and the stored state.
//! 3. Each affected revision is marked, and its changes in memory are filtered.

use crate::Revision;
use crate::index::Version;
use crate::store::{RevisionRecords, Store};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The keys whose versions an erasure removes.
#[derive(Debug, Clone)]
pub(crate) struct ErasedRange {
    pub(crate) key: Bytes,
    pub(crate) range_end: Bytes,
    /// The empty revision that follows the erasure's deletes.
    pub(crate) revision: Revision,
}

/// The remaining work of an erasure or a purge.
#[derive(Debug)]
pub(crate) struct Removal {
    /// The last range is in progress, and starts at the next key.
    ranges: Vec<ErasedRange>,
    /// The number of removed changes of each revision that is not marked yet.
    erased_counts: BTreeMap<Revision, u64>,
}

impl Removal {
    /// Raises the store's erased revision beyond the ranges.
    pub(crate) fn begin(ranges: Vec<ErasedRange>, store: &mut Store) -> Self {
        let mut erased_counts = BTreeMap::new();
        for range in &ranges {
            store.timeline.raise_erased_revision(range.revision);
            // The queue no longer vouches for the empty revision, so that needs a mark too.
            erased_counts.insert(range.revision, 0);
        }
        Self { ranges, erased_counts }
    }

    /// Processes about `changes_max` changes. Returns whether the removal is complete.
    pub(crate) fn advance(&mut self, store: &mut Store, changes_max: usize) -> bool {
        if store.compaction_cursor.is_some() {
            store.remove_compacted_versions(changes_max);
        } else if !self.ranges.is_empty() {
            for _ in 0..changes_max {
                self.remove_next_version(store);
            }
        } else {
            self.mark_revisions(store, changes_max);
        }
        self.ranges.is_empty() && self.erased_counts.is_empty()
    }

    /// Removes one version, or else moves on to the next key or range.
    fn remove_next_version(&mut self, store: &mut Store) {
        let Some(range) = self.ranges.last_mut() else { return };
        let next_key = store.keys.range(&range.key, &range.range_end).next().map(|(key, _)| key.to_vec());
        let Some(mut key) = next_key else {
            self.ranges.pop();
            return;
        };

        match store.pop_erased_version(&key, range.revision) {
            Some(version) => {
                store.discard_version(&key, &version);
                *self.erased_counts.entry(version.revision).or_default() += 1;
            }
            None if range.range_end.is_empty() => {
                self.ranges.pop();
                return;
            }
            None => key.push(0),
        }
        range.key = key.into();
    }

    fn mark_revisions(&mut self, store: &mut Store, changes_max: usize) {
        let mut marked_counts = BTreeMap::new();
        let mut change_count = 0;
        while change_count < changes_max
            && let Some((revision, erased_count)) = self.erased_counts.pop_first()
        {
            change_count += 1;
            // An older version may have outlived the compaction of its revision, because it was live then.
            if revision >= store.compacted_revision {
                store.timeline.marks.mark_revision(revision);
                change_count += store.filter_cached_changes(revision);
                marked_counts.insert(revision, erased_count);
            }
        }
        store.timeline.subtract_changes(&marked_counts);
    }
}

impl Store {
    /// Takes a key's oldest version out of the index, if an erasure at this revision removes it.
    fn pop_erased_version(&mut self, key: &[u8], erasure_revision: Revision) -> Option<Version> {
        let versions = self.keys.get_mut(key)?;
        let last_version = *versions.at_revision(erasure_revision)?;

        match versions.pop_before(last_version.id()) {
            Some(version) => {
                if !last_version.is_delete() && last_version.revision > self.compacted_revision {
                    self.timeline.marks.mark_survivor(last_version.id());
                }
                Some(version)
            }
            None if last_version.is_delete() => self.pop_tombstone(key, last_version.id()),
            None => None,
        }
    }

    /// Drops the removed changes of a revision from the log and the outlines. Returns how many changes it has examined.
    fn filter_cached_changes(&mut self, revision: Revision) -> usize {
        let Self { keys, log, log_start, outlines, .. } = self;
        let changes = match usize::try_from(revision.0 - log_start.0) {
            Ok(offset) => log.get_mut(offset),
            Err(_) => outlines.get_mut(&revision),
        };
        let Some(changes) = changes else { return 0 };

        let examined_count = changes.records().len();
        let kept_records: Vec<_> = changes.records().iter().filter(|record| keys.find_version(record).is_some()).cloned().collect();
        *changes = RevisionRecords::new(&kept_records);
        examined_count
    }
}
