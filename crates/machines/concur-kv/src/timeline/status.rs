//! What a store tells about its timeline and about the size of its history.

use super::author::RevisionInfo;
use crate::{Kv, Revision};

/// The measured memory of an old version in the index.
const OLD_VERSION_MEMORY_BYTES: u64 = 90;

/// A summary of a store's timeline. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimelineStatus {
    /// For how long the store keeps its history, if that is set.
    pub period_ms: Option<u64>,
    /// The earliest time that can be read: that of the oldest revision, or of the timeline's start.
    pub oldest_ms: u64,
    /// The time of the current revision, or of the timeline's start.
    pub newest_ms: u64,
}

/// The versions that are overwritten or deleted, including those that a compaction has yet to remove.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OldVersions {
    /// Their number.
    pub count: u64,
    /// The size that they count towards the quota.
    pub bytes: u64,
    /// An estimate of the memory that they take.
    pub memory_bytes: u64,
}

impl Kv {
    /// A summary of the timeline; `None` until it has started.
    pub fn timeline_status(&self) -> Option<TimelineStatus> {
        let timeline = &self.store.timeline;
        let (_, oldest_ms) = timeline.oldest()?;
        Some(TimelineStatus { period_ms: timeline.period_ms(), oldest_ms, newest_ms: timeline.newest_ms()? })
    }

    /// The time and the author of a revision; `None` if it is compacted, or older than the timeline.
    pub fn revision_info(&self, revision: Revision) -> Option<RevisionInfo> {
        self.store.timeline.info(revision)
    }

    /// The revision to which a compaction may go if the history since `cutoff_ms` must stay. It may be compacted already.
    ///
    /// Times after `now_ms` come from a wrong clock, and are ignored. Revisions that are older than the timeline have the time of its start.
    pub fn last_revision_before(&self, cutoff_ms: u64, now_ms: u64) -> Option<Revision> {
        self.store.timeline.last_revision_before(cutoff_ms, now_ms)
    }

    /// The size of the history.
    pub fn old_versions(&self) -> OldVersions {
        let count = self.store.values.record_count().saturating_sub(self.store.live_key_count);
        let bytes = self.store.used_bytes.saturating_sub(self.store.live_bytes);
        OldVersions { count, bytes, memory_bytes: count * OLD_VERSION_MEMORY_BYTES }
    }
}
