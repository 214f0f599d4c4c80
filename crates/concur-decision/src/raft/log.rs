//! The in-memory Raft log.

use super::messages::{Entry, LogPosition, Term};
use std::collections::VecDeque;

/// A log whose first `base` entries are compacted and replaced by the applied state. Terms never decrease along it, and entries below
/// `floor` are removed only by compaction.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Log {
    /// The compacted prefix.
    base: LogPosition,
    entries: VecDeque<Entry>,
    /// The approximate size of the entries.
    bytes: u64,
    /// The entries below this index are applied, and retained only for lagging followers. Never below the base.
    floor: u64,
    /// The approximate size of the entries below `floor`.
    floor_bytes: u64,
}

impl Log {
    /// The index of the first retained entry.
    pub(super) fn base(&self) -> u64 {
        self.base.length
    }

    /// The number of entries, including compacted ones.
    pub(super) fn length(&self) -> u64 {
        self.base.length + self.entries.len() as u64
    }

    /// The approximate size of the retained entries.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The position of the end of the log.
    pub(super) fn end(&self) -> LogPosition {
        LogPosition { term: self.entries.back().map_or(self.base.term, |entry| entry.term), length: self.length() }
    }

    /// The position after `length` entries, unless the last of them is compacted or not yet appended.
    pub(super) fn position_at(&self, length: u64) -> Option<LogPosition> {
        if length == self.base.length {
            return Some(self.base);
        }
        let entry = self.get(length.checked_sub(1)?)?;
        Some(LogPosition { term: entry.term, length })
    }

    /// Whether this log has the prefix that ends at `position`.
    pub(super) fn contains(&self, position: LogPosition) -> bool {
        self.position_at(position.length) == Some(position)
    }

    /// The entry at an index.
    pub(super) fn get(&self, position: u64) -> Option<&Entry> {
        self.entries.get(usize::try_from(position.checked_sub(self.base.length)?).ok()?)
    }

    /// The index of the first retained entry that has the same term as the entry before `length`.
    pub(super) fn start_of_term_before(&self, length: u64) -> u64 {
        let Some(position) = self.position_at(length) else { return self.base.length };
        self.base.length + self.entries.partition_point(|entry| entry.term < position.term) as u64
    }

    /// The entries starting at `position`, up to `bytes_max` but at least one if any exist.
    pub(super) fn entries_from(&self, position: u64, bytes_max: usize) -> Vec<Entry> {
        let skip_count = usize::try_from(position - self.base.length).expect("the position fits into memory");
        let mut bytes = 0;
        let fits_in_message = |entry: &&Entry| {
            let is_first = bytes == 0;
            bytes += entry.value.size_bytes();
            is_first || bytes <= bytes_max
        };
        self.entries.range(skip_count..).take_while(fits_in_message).cloned().collect()
    }

    /// Appends one entry.
    pub(super) fn push(&mut self, entry: Entry) {
        assert!(entry.term >= self.end().term, "terms must not decrease along the log");
        self.bytes += entry.value.size_bytes() as u64;
        self.entries.push_back(entry);
    }

    /// Truncates the log to `length` and returns the removed entries.
    pub(super) fn truncate(&mut self, length: u64) -> Vec<Entry> {
        assert!(length >= self.floor, "applied entries must not be truncated");
        let keep_count = usize::try_from(length - self.base.length).expect("the position fits into memory").min(self.entries.len());
        let truncated_entries: Vec<Entry> = self.entries.drain(keep_count..).collect();
        self.bytes -= truncated_entries.iter().map(|entry| entry.value.size_bytes() as u64).sum::<u64>();
        truncated_entries
    }

    /// Discards all entries and restarts the log at `base`.
    pub(super) fn reset(&mut self, base: LogPosition) {
        *self = Self { base, floor: base.length, ..Self::default() };
    }

    /// Marks the entries below `floor` as no longer needed locally, and drops the oldest of them until the rest fit in `bytes_max`.
    pub(super) fn compact(&mut self, floor: u64, bytes_max: usize) {
        while self.floor < floor.min(self.length()) {
            self.floor_bytes += self.get(self.floor).map_or(0, |entry| entry.value.size_bytes() as u64);
            self.floor += 1;
        }
        while self.floor_bytes > bytes_max as u64
            && self.base.length < self.floor
            && let Some(entry) = self.entries.pop_front()
        {
            let size = entry.value.size_bytes() as u64;
            self.bytes -= size;
            self.floor_bytes -= size;
            self.base = LogPosition { term: entry.term, length: self.base.length + 1 };
        }
    }

    /// The end of the compacted prefix.
    pub(super) fn base_position(&self) -> LogPosition {
        self.base
    }

    /// The term of the last entry.
    pub(super) fn last_term(&self) -> Term {
        self.end().term
    }

    /// The entries starting at `position`.
    pub(super) fn iter_from(&self, position: u64) -> impl Iterator<Item = &Entry> {
        let skip_count = usize::try_from(position.saturating_sub(self.base.length)).expect("the position fits into memory");
        self.entries.iter().skip(skip_count)
    }
}
