//! Compaction: dropping the history below a revision.
//!
//! Readers see the effect at once. Memory and disk are freed gradually: each later command removes a little, so dropping millions of
//! versions delays nobody. What is removed when depends only on the commands, so all replicas agree.
//!
//! A version is removed if a newer one of its key is at or below the compacted revision, and a tombstone if it is below. A tombstone *at*
//! the compacted revision stays, because a watch that starts there must see the delete.

use crate::store::Store;
use crate::{Kv, KvError, Ordering, Record, Revision};

/// How many changes of the log the compaction itself looks at.
const AT_ONCE: usize = 4096;
/// How many each command after it looks at.
pub(crate) const A_COMMAND: usize = 32;

impl Kv {
    pub(crate) fn compact(&mut self, revision: Revision) -> Result<Revision, KvError> {
        if self.store.ordering == Ordering::PerKey {
            return Err(KvError::OrderedPerKey);
        }
        if revision <= self.store.compacted {
            return Err(KvError::Compacted);
        }
        if revision > self.store.revision {
            return Err(KvError::FutureRevision);
        }
        self.store.compact(revision);
        self.store.remove_compacted(AT_ONCE);
        self.meta_dirty = true;
        Ok(self.store.revision)
    }

    /// Removes a little of what was compacted.
    pub(crate) fn compact_on(&mut self, changes_max: usize) {
        if self.store.cursor.is_some() {
            self.store.remove_compacted(changes_max);
            self.meta_dirty = true;
        }
    }

    /// For an order per key: drops the tombstones of deleted keys, which conflicts with everything. A key created later starts above every
    /// dropped version, so no version ever repeats.
    pub(crate) fn forget_deleted(&mut self) -> Result<Revision, KvError> {
        if self.store.ordering == Ordering::Total {
            return Err(KvError::OrderedTotally);
        }
        let deleted = self.store.keys.iter().filter(|(_, versions)| versions.latest.is_delete());
        let gone: Vec<_> = deleted.map(|(key, versions)| (key.to_vec(), versions.latest)).collect();
        for (key, version) in gone {
            self.store.keys.remove(&key);
            self.store.floor = self.store.floor.max(version.revision);
            self.store.discard(&key, &version);
        }
        self.meta_dirty = true;
        Ok(self.store.revision)
    }
}

impl Store {
    fn compact(&mut self, revision: Revision) {
        let first = self.log_first();
        self.compacted = revision;
        // An unfinished compaction goes on from where it had got to.
        self.cursor = Some((first, 0)).filter(|_| first <= revision);
    }

    /// Looks at up to `changes_max` changes at or below the compacted revision and removes the versions that they replaced. Log
    /// entries below the compacted revision go with them.
    pub(crate) fn remove_compacted(&mut self, changes_max: usize) {
        for _ in 0..changes_max {
            let Some((revision, sub)) = self.cursor else { return };
            if revision < self.log_start && self.reread.is_empty() {
                self.reread = match self.outlines.first_key_value() {
                    Some((&first, outline)) if first == revision => [outline.clone()].into(),
                    later => self.reread(revision, later.map_or(self.log_start, |(&first, _)| first)),
                };
            }
            let records = self.reread.front().or(self.log.front()).map_or(&[][..], |changes| changes.records());
            // A second compaction begins this revision again. What the first has removed of it is missing after a restart, and must count as
            // little without one.
            let at = records.partition_point(|record| record.version_of().1 < sub);
            if let Some(record) = records[at..].iter().find(|record| self.version_of(record).is_some()).cloned() {
                self.cursor = Some((revision, record.version_of().1 + 1));
                self.remove_before(&record);
            } else if revision < self.compacted {
                self.outlines.remove(&revision);
                if self.reread.pop_front().is_none() {
                    self.log.pop_front();
                    self.log_start = revision.next();
                }
                self.cursor = Some((revision.next(), 0));
            } else {
                self.cursor = None;
                self.reread.clear();
            }
        }
    }

    fn remove_before(&mut self, record: &Record) {
        let (revision, sub) = record.version_of();
        let below = revision < self.compacted;
        let bound = (revision, if below { sub } else { 0 });
        let key = record.key();
        while let Some(replaced) = self.keys.get_mut(key).and_then(|versions| versions.pop_before(bound)) {
            self.discard(key, &replaced);
        }
        if below && record.is_delete() {
            let gone = match self.keys.get_mut(key).and_then(|versions| versions.pop_before((revision, sub + 1))) {
                Some(version) => Some(version),
                None => self.keys.remove(key).map(|versions| versions.latest),
            };
            if let Some(gone) = gone {
                assert_eq!(gone.place(), (revision, sub), "the tombstone is the oldest version left");
                self.discard(key, &gone);
            }
        }
    }
}
