//! `QueuedRanges` tells which keys the queued erasures cover, so that the history shows nothing that their purge will remove.

use crate::Revision;
use crate::purge::{ErasureQueue, ErasureRequest, QueuedErasure};
use std::collections::BTreeMap;

/// A sweep over the unpurged erasures in key order.
pub(super) struct QueuedRanges<'a> {
    /// The erasures that start after the last key. The next one is at the end.
    upcoming: Vec<&'a QueuedErasure>,
    /// The others by revision, including some that have ended.
    started: BTreeMap<Revision, &'a ErasureRequest>,
}

impl<'a> QueuedRanges<'a> {
    pub(super) fn new(queue: &'a ErasureQueue, key: &[u8], range_end: &[u8]) -> Self {
        let mut upcoming: Vec<_> = queue.unpurged().filter(|erasure| erasure.request.overlaps(key, range_end)).collect();
        upcoming.sort_unstable_by(|a, b| b.request.key.cmp(&a.request.key));
        Self { upcoming, started: BTreeMap::new() }
    }

    /// The revision of the last erasure that covers a key. The keys of successive calls must increase.
    pub(super) fn last_revision(&mut self, key: &[u8]) -> Option<Revision> {
        while let Some(erasure) = self.upcoming.pop_if(|erasure| erasure.request.key[..] <= *key) {
            self.started.insert(erasure.revision, &erasure.request);
        }

        loop {
            let last_entry = self.started.last_entry()?;
            if last_entry.get().overlaps(key, &[]) {
                return Some(*last_entry.key());
            }
            last_entry.remove();
        }
    }
}
