//! `LiveCache` holds stored records that are still the latest of their keys. It evicts by the CLOCK algorithm, so records that are read
//! outlast those that were only written.

use crate::{Ordering, Record, Revision};
use std::collections::BTreeMap;

/// Identifies a record, and sorts older ones first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CacheKey((Revision, u64));

impl CacheKey {
    /// Version ids are unique only in total order. Serial numbers are not unique there, because a stored index has none.
    pub(crate) fn new(ordering: Ordering, version_id: (Revision, u64), serial: u64) -> Self {
        Self(if ordering == Ordering::Total { version_id } else { (Revision(0), serial) })
    }
}

#[derive(Debug, Default)]
pub(crate) struct LiveCache {
    entries: BTreeMap<CacheKey, Entry>,
    /// The key from which the next eviction searches.
    hand: CacheKey,
    pub(crate) size_bytes: usize,
}

#[derive(Debug)]
struct Entry {
    record: Record,
    /// Whether the record was read since the hand last passed it.
    was_read: bool,
}

impl LiveCache {
    pub(crate) fn get(&mut self, key: CacheKey) -> Option<Record> {
        let entry = self.entries.get_mut(&key)?;
        entry.was_read = true;
        Some(entry.record.clone())
    }

    pub(crate) fn insert(&mut self, key: CacheKey, record: Record, was_read: bool) {
        self.entries.entry(key).or_insert_with(|| {
            self.size_bytes += record.size_bytes() as usize;
            Entry { record, was_read }
        });
    }

    pub(crate) fn remove(&mut self, key: CacheKey) {
        if let Some(entry) = self.entries.remove(&key) {
            self.size_bytes -= entry.record.size_bytes() as usize;
        }
    }

    pub(crate) fn shrink_to(&mut self, bytes_max: usize) {
        while self.size_bytes > bytes_max {
            let mut candidates = self.entries.range_mut(self.hand..);
            let victim = candidates.find_map(|(&key, entry)| (!std::mem::take(&mut entry.was_read)).then_some(key));

            self.hand = victim.unwrap_or_default();
            if let Some(key) = victim {
                self.remove(key);
            }
        }
    }
}
