//! Revalidation, which tells whether an earlier read of a range is still current.

use crate::{Kv, KvError, Ordering, Revision};

/// After more changes than this, the range's keys are examined instead.
const SCANNED_CHANGES_MAX: u64 = 1024;

impl Kv {
    /// Whether it is certain that no key of a range has been written or deleted after a revision.
    pub(crate) fn is_unchanged_since(&self, key: &[u8], range_end: &[u8], revision: Revision) -> Result<bool, KvError> {
        if self.store.ordering == Ordering::PerKey {
            return Err(KvError::OrderedPerKey);
        }
        if key.is_empty() {
            return Err(KvError::EmptyKey);
        }
        if revision == self.store.revision {
            return Ok(true);
        }

        // The index keeps a deleted key until a compaction or an erasure passes its deletion.
        if !(self.store.oldest_readable_revision()..self.store.revision).contains(&revision) {
            return Ok(false);
        }
        Ok(match self.store.recent_changes(revision.next(), SCANNED_CHANGES_MAX) {
            Some(changes) => changes.keys_in(key, range_end).next().is_none(),
            None => self.store.keys.range(key, range_end).all(|(_, versions)| versions.latest.revision <= revision),
        })
    }
}
