//! Compaction, which discards the history below a revision.
//!
//! Readers see the effect at once. Memory and disk space are freed incrementally: each later command removes a few versions, so discarding
//! millions of them causes no pause. The progress depends only on the commands, so all replicas agree on it.
//!
//! A version is removed if a newer version of its key is at or below the compacted revision. A tombstone is removed if it is below that
//! revision. A tombstone *at* the compacted revision stays, because a watch that starts there must see the delete.

use crate::index::Version;
use crate::store::Store;
use crate::{Kv, KvError, Ordering, Record, Revision};

/// How many changes the compact command itself processes.
const INITIAL_CHANGES_MAX: usize = 4096;
/// How many changes each later command processes.
pub(crate) const CHANGES_PER_COMMAND: usize = 32;

impl Kv {
    /// Compacts as far as a growth allows, so that a full store can still free space. Fails unless that is as far as requested.
    pub(crate) fn compact_within_limit(&mut self, revision: Revision) -> Result<Revision, KvError> {
        let Some(limit) = self.compaction_limit().filter(|&limit| limit < revision && revision <= self.store.revision) else {
            return self.compact(revision);
        };
        if limit > self.store.compacted_revision {
            self.compact(limit)?;
        }
        Err(KvError::ShardGrowing)
    }

    pub(crate) fn compact(&mut self, revision: Revision) -> Result<Revision, KvError> {
        if self.store.ordering == Ordering::PerKey {
            return Err(KvError::OrderedPerKey);
        }
        if revision <= self.store.compacted_revision {
            return Err(KvError::Compacted);
        }
        if revision > self.store.revision {
            return Err(KvError::FutureRevision);
        }
        self.store.compact(revision);
        self.store.remove_compacted_versions(INITIAL_CHANGES_MAX);
        self.is_summary_dirty = true;
        Ok(self.store.revision)
    }

    /// Advances a pending compaction by up to `changes_max` changes.
    pub(crate) fn continue_compaction(&mut self, changes_max: usize) {
        if self.store.compaction_cursor.is_some() {
            self.store.remove_compacted_versions(changes_max);
            self.is_summary_dirty = true;
        }
    }

    /// The number of deleted keys that the store still tracks.
    pub fn tombstone_count(&self) -> u64 {
        (self.store.keys.len() as u64).saturating_sub(self.store.live_key_count)
    }

    /// Purges the tombstones of a store with per-key ordering. This conflicts with every other command. A key created later starts above
    /// every purged revision, so no revision of a key ever repeats.
    pub(crate) fn purge_tombstones(&mut self) -> Result<Revision, KvError> {
        if self.store.ordering == Ordering::Total {
            return Err(KvError::OrderedTotally);
        }
        self.purge_tombstones_from(&[], usize::MAX);
        Ok(self.store.revision)
    }

    /// Purges the tombstones among `keys_max` keys, starting at `from`. Returns the next key, if there is one.
    pub(crate) fn purge_tombstones_from(&mut self, from: &[u8], keys_max: usize) -> Option<Vec<u8>> {
        let mut keys = self.store.keys.range(from, &[0]);
        let deleted_keys = keys.by_ref().take(keys_max).filter(|(_, versions)| versions.latest.is_delete());
        let tombstones: Vec<_> = deleted_keys.map(|(key, versions)| (key.to_vec(), versions.latest)).collect();
        let next_key = keys.map(|(key, _)| key.to_vec()).next();
        for (key, version) in tombstones {
            self.store.keys.remove(&key);
            self.store.revision_floor = self.store.revision_floor.max(version.revision);
            self.store.discard_version(&key, &version);
        }
        self.is_summary_dirty = true;
        next_key
    }
}

impl Store {
    pub(crate) fn compact(&mut self, revision: Revision) {
        let first_revision = self.first_revision();
        self.compacted_revision = revision;
        self.timeline.compact(revision);
        // An unfinished compaction resumes at the revision that it had reached.
        self.compaction_cursor = (first_revision <= revision).then_some((first_revision, 0));
    }

    /// Processes up to `changes_max` changes at or below the compacted revision and removes the versions that they superseded. Log entries
    /// below the compacted revision are removed too.
    pub(crate) fn remove_compacted_versions(&mut self, changes_max: usize) {
        for _ in 0..changes_max {
            let Some((revision, sub_revision)) = self.compaction_cursor else { return };
            if revision < self.log_start && self.log_read_ahead.is_empty() {
                self.log_read_ahead = match self.outlines.first_key_value() {
                    Some((&first_revision, outline)) if first_revision == revision => [outline.clone()].into(),
                    next_outline => self.read_log(revision, next_outline.map_or(self.log_start, |(&first_revision, _)| first_revision)),
                };
            }
            let records = self.log_read_ahead.front().or(self.log.front()).map_or(&[][..], |changes| changes.records());
            // A second compaction restarts this revision. Versions that the first one removed are absent after a restart, so they must not
            // count towards `changes_max` without a restart either.
            let start = records.partition_point(|record| record.version_id().1 < sub_revision);
            if let Some(record) = records[start..].iter().find(|record| self.find_version(record).is_some()).cloned() {
                self.compaction_cursor = Some((revision, record.version_id().1 + 1));
                self.remove_superseded_versions(&record);
            } else if revision < self.compacted_revision {
                self.outlines.remove(&revision);
                if self.log_read_ahead.pop_front().is_none() {
                    self.log.pop_front();
                    self.log_start = revision.next();
                }
                self.compaction_cursor = Some((revision.next(), 0));
            } else {
                self.compaction_cursor = None;
                self.log_read_ahead.clear();
                self.timeline.marks.drop_before(revision);
            }
        }
    }

    fn remove_superseded_versions(&mut self, record: &Record) {
        let (revision, sub_revision) = record.version_id();
        let is_below_compacted = revision < self.compacted_revision;
        let bound = (revision, if is_below_compacted { sub_revision } else { 0 });
        let key = record.key();
        while let Some(superseded_version) = self.keys.get_mut(key).and_then(|versions| versions.pop_before(bound)) {
            self.discard_version(key, &superseded_version);
        }
        if is_below_compacted
            && record.is_delete()
            && let Some(tombstone) = self.pop_tombstone(key, (revision, sub_revision))
        {
            self.discard_version(key, &tombstone);
        }
    }

    /// Takes a key's oldest version, which must be this tombstone, out of the index. The key goes too if it has no later version.
    pub(crate) fn pop_tombstone(&mut self, key: &[u8], (revision, sub_revision): (Revision, u64)) -> Option<Version> {
        let tombstone = match self.keys.get_mut(key)?.pop_before((revision, sub_revision + 1)) {
            Some(version) => version,
            None => self.keys.remove(key)?.latest,
        };
        assert_eq!(tombstone.id(), (revision, sub_revision), "the tombstone is the oldest version left");
        Some(tombstone)
    }
}
