//! Erasure, which deletes keys and leaves no trace of them in the replicated state.
//!
//! A watch that starts at the oldest readable revision gets its tombstones, and a tombstone has the key's name. So the deletes take one
//! revision, and an empty revision follows, below which reads and watches fail as compacted. A store with a timeline then
//! [removes](removal) the versions of the erased keys. One without compacts its whole history, as earlier releases do. With per-key
//! ordering there is no history, and all tombstones are purged. Each removal is complete when the command is.
//!
//! The replica then replaces the session replies that have an erased key, and the store deletes its stored index and writes it again.

mod removal;

pub(crate) use removal::{ErasedRange, Removal};

use crate::budget::Budget;
use crate::command::{Command, DeleteRange, Op};
use crate::count_cursors::CountCursors;
use crate::footprint::key_span;
use crate::incremental_apply::SLICE_KEYS_MAX;
use crate::job::{Job, Step};
use crate::last_erasure::ErasedRanges;
use crate::reply::Reply;
use crate::stored_index::IndexWriter;
use crate::{Kv, Ordering, Record, Revision};
use bytes::Bytes;
use concur_base::Footprint;
use concur_base::helpers::prefix_end;

/// What a store has of the keys that an erasure names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErasureMatch {
    /// It has a version of some key, which is live or in the history.
    Versions,
    /// It has none. The files may still have keys that were deleted and compacted.
    Nothing,
    /// It has none of a single key that ends in `/`, but live keys begin with it.
    PrefixAsKey,
}

impl Job {
    pub(crate) fn for_erasure(key: &Bytes, range_end: &Bytes) -> Self {
        let (key, range_end) = (key.clone(), range_end.clone());
        let delete = DeleteRange { key: key.clone(), range_end: range_end.clone(), prev_kv: false };
        Self {
            command: Command::Erase { key, range_end },
            branch_path: Vec::new(),
            steps: [Step::Op(Op::DeleteRange(delete)), Step::BeginErasure].into(),
            replies: Vec::new(),
            expired_lease_ids: Vec::new(),
        }
    }
}

impl Kv {
    /// What an erasure of a key or a range would find.
    pub fn match_erasure(&self, key: &[u8], range_end: &[u8]) -> ErasureMatch {
        if self.store.keys.range(key, range_end).next().is_some() {
            return ErasureMatch::Versions;
        }

        let looks_like_prefix = range_end.is_empty() && key.ends_with(b"/");
        if looks_like_prefix && self.store.range(key, &prefix_end(key), None).next().is_some() {
            ErasureMatch::PrefixAsKey
        } else {
            ErasureMatch::Nothing
        }
    }

    /// The deletes of `revision`, if the last erasure made them and no compaction has followed. They are not in the history, so only
    /// watchers that have caught up can get them. An erasure of more than 4096 keys keeps none.
    pub fn erased_changes(&self, revision: Revision) -> Option<&[Record]> {
        let tombstones = &self.last_erasure.tombstones;
        (tombstones.first()?.revision() == revision && revision.next() == self.compacted()).then_some(tombstones)
    }

    /// Whether an erasure has followed a revision that is not compacted, even if it still waits for its purge.
    pub(crate) fn has_erasure_after(&self, revision: Revision) -> bool {
        let queued_revision = self.erasure_queue.unpurged().next_back().map(|erasure| erasure.revision);
        self.store.timeline.erased_revision().max(queued_revision) > Some(revision)
    }

    /// Applies an erasure in one call.
    pub(crate) fn erase(&mut self, key: &Bytes, range_end: &Bytes, budget: &mut Budget) -> Reply {
        let mut job = Job::for_erasure(key, range_end);
        loop {
            if let Some(reply) = self.advance_job(&mut job, budget) {
                return reply;
            }
        }
    }

    /// Follows the deletes of an erasure. Returns the step that removes the history.
    pub(crate) fn begin_erasure(&mut self, command: &Command) -> Step {
        self.store.commit_revision();
        // The queue may name an erased key, and readers lose the revisions of its erasures anyway. So those are purged too.
        let mut ranges = self.erasure_queue.mark_purged(u64::MAX);
        if let Command::Erase { key, range_end } = command {
            ranges.push(ErasedRange { key: key.clone(), range_end: range_end.clone(), revision: self.store.revision.next() });
        }
        self.forget_ranges(&ranges);
        if self.store.ordering == Ordering::PerKey {
            return Step::PurgeTombstones(Vec::new());
        }
        let tombstones = &self.store.written_records;
        self.last_erasure.tombstones = if tombstones.len() <= SLICE_KEYS_MAX { tombstones.clone() } else { Vec::new() };
        self.store.commit_empty_revision();
        if self.store.timeline.is_started() {
            return Step::RemoveVersions(Removal::begin(ranges, &mut self.store));
        }
        self.store.compact(self.store.revision);
        Step::FinishCompaction
    }

    /// Drops what may name the keys of these ranges outside the history: the stored index, cursors, reservations and session replies.
    pub(crate) fn forget_ranges(&mut self, ranges: &[ErasedRange]) {
        let ranges: Vec<_> = ranges.iter().map(|range| (range.key.clone(), range.range_end.clone())).collect();
        self.is_summary_dirty = true;
        self.store.count_cursors = CountCursors::default();
        self.index_writer.iter_mut().for_each(IndexWriter::discard_parts);

        let writes = ranges.iter().map(|(key, range_end)| key_span(key, range_end)).collect();
        let mut keys = Footprint::Spans { reads: Vec::new(), writes };
        keys.normalise();
        self.cross.drop_reservations(&keys);
        self.last_erasure.ranges = Some(ErasedRanges::new(ranges));
    }
}
