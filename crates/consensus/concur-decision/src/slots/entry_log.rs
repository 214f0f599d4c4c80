//! `EntryLog` is the in-memory log of a protocol whose followers copy a prefix of the leader's log, without holes.

use concur_base::helpers::shrink_if_sparse;
use std::collections::VecDeque;
use std::ops::Range;

/// An entry, which records the term or epoch of the leader that appended it.
pub(crate) trait LogEntry: Clone {
    /// Identifies a prefix by the term of its last entry and by its length, and is ordered in that way.
    type Position: Copy + Ord;

    /// The position of a prefix of `length` entries that ends with this one.
    fn position(&self, length: u64) -> Self::Position;
    fn length_at(position: Self::Position) -> u64;
    fn size_bytes(&self) -> usize;
}

/// A log whose first entries are compacted and replaced by the applied state. Terms never decrease along it, and entries below `floor` are
/// removed only by compaction.
#[derive(Debug, Clone, Hash)]
pub(crate) struct EntryLog<E: LogEntry> {
    /// The end of the compacted prefix.
    base: E::Position,
    entries: VecDeque<E>,
    /// The approximate size of the entries.
    bytes: u64,
    /// The entries below this index are applied, and retained only for lagging followers. Never below the base.
    floor: u64,
    /// The approximate size of the entries below `floor`.
    floor_bytes: u64,
}

impl<E: LogEntry> EntryLog<E> {
    /// An empty log that continues from `base`.
    pub(crate) fn new(base: E::Position) -> Self {
        Self { base, entries: VecDeque::new(), bytes: 0, floor: E::length_at(base), floor_bytes: 0 }
    }

    /// The index of the first retained entry.
    pub(crate) fn base(&self) -> u64 {
        E::length_at(self.base)
    }

    /// The end of the compacted prefix.
    pub(crate) fn base_position(&self) -> E::Position {
        self.base
    }

    /// The number of entries, including compacted ones.
    pub(crate) fn length(&self) -> u64 {
        self.base() + self.entries.len() as u64
    }

    /// The approximate size of the retained entries.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The position of the end of the log.
    pub(crate) fn end(&self) -> E::Position {
        self.entries.back().map_or(self.base, |entry| entry.position(self.length()))
    }

    /// The position that ends the first `length` entries, unless it is before the base or after the end.
    pub(crate) fn position_at(&self, length: u64) -> Option<E::Position> {
        if length == self.base() {
            return Some(self.base);
        }
        Some(self.get(length.checked_sub(1)?)?.position(length))
    }

    /// Whether this log has the prefix that ends at `position`.
    pub(crate) fn contains(&self, position: E::Position) -> bool {
        self.position_at(E::length_at(position)) == Some(position)
    }

    /// The index of the first retained entry that fails `predicate`, which must hold for a prefix.
    pub(crate) fn partition_point(&self, predicate: impl FnMut(&E) -> bool) -> u64 {
        self.base() + self.entries.partition_point(predicate) as u64
    }

    /// The entry at an index.
    pub(crate) fn get(&self, index: u64) -> Option<&E> {
        self.entries.get(usize::try_from(index.checked_sub(self.base())?).ok()?)
    }

    /// The retained entries from `index` on.
    pub(crate) fn iter_from(&self, index: u64) -> impl Iterator<Item = &E> {
        self.entries.range(self.offset_of(index)..)
    }

    /// The first retained entries of `indexes`, up to `bytes_max` but at least one if any exist.
    pub(crate) fn entries_in(&self, indexes: Range<u64>, bytes_max: usize) -> Vec<E> {
        let mut bytes = 0;
        let fits_in_message = |entry: &&E| {
            let is_first = bytes == 0;
            bytes += entry.size_bytes();
            is_first || bytes <= bytes_max
        };
        self.entries.range(self.offset_of(indexes.start)..self.offset_of(indexes.end)).take_while(fits_in_message).cloned().collect()
    }

    /// Appends one entry.
    pub(crate) fn push(&mut self, entry: E) {
        assert!(entry.position(self.length() + 1) > self.end(), "terms must not decrease along the log");
        self.bytes += entry.size_bytes() as u64;
        self.entries.push_back(entry);
    }

    /// Truncates the log to `length` and returns the removed entries.
    pub(crate) fn truncate(&mut self, length: u64) -> Vec<E> {
        assert!(length >= self.floor, "applied entries must not be truncated");
        let truncated_entries: Vec<E> = self.entries.drain(self.offset_of(length)..).collect();
        self.bytes -= truncated_entries.iter().map(|entry| entry.size_bytes() as u64).sum::<u64>();
        truncated_entries
    }

    /// Discards all entries and restarts the log at `base`.
    pub(crate) fn reset(&mut self, base: E::Position) {
        *self = Self::new(base);
    }

    /// The entries that a checkpoint keeps. No later record refers to the others, because they are decided.
    pub(crate) fn for_checkpoint(&self) -> Self {
        let mut log = self.clone();
        log.compact(self.floor, super::CHECKPOINT_RETAINED_BYTES_MAX);
        log
    }

    /// Marks the entries below `floor` as no longer needed locally, and drops the oldest of them until the rest fit in `bytes_max`.
    pub(crate) fn compact(&mut self, floor: u64, bytes_max: usize) {
        while self.floor < floor.min(self.length()) {
            self.floor_bytes += self.get(self.floor).map_or(0, |entry| entry.size_bytes() as u64);
            self.floor += 1;
        }
        while self.floor_bytes > bytes_max as u64
            && self.base() < self.floor
            && let Some(entry) = self.entries.pop_front()
        {
            let size = entry.size_bytes() as u64;
            self.bytes -= size;
            self.floor_bytes -= size;
            self.base = entry.position(self.base() + 1);
        }
        shrink_if_sparse(&mut self.entries);
    }

    /// The offset in `entries` of an index, clamped to the retained range.
    fn offset_of(&self, index: u64) -> usize {
        (index.clamp(self.base(), self.length()) - self.base()) as usize
    }
}
