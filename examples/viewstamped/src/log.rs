//! The log from its compaction point (the base) on. The applied state replaces the earlier entries.

use super::{Entry, LogPosition};
use std::collections::VecDeque;

/// A log whose first entries may be compacted. Positions are counted from the start of the epoch.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Log {
    base: LogPosition,
    entries: VecDeque<Entry>,
    bytes: u64,
}

impl Log {
    /// The position of the first retained entry, if any.
    pub(super) fn base(&self) -> u64 {
        self.base.length
    }

    /// The end of the compacted prefix.
    pub(super) fn base_position(&self) -> LogPosition {
        self.base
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
        LogPosition { view: self.entries.back().map_or(self.base.view, |entry| entry.view), length: self.length() }
    }

    /// The position after `length` entries, unless the last of them is compacted or not yet appended.
    pub(super) fn position_at(&self, length: u64) -> Option<LogPosition> {
        if length == self.base.length {
            return Some(self.base);
        }
        Some(LogPosition { view: self.get(length.checked_sub(1)?)?.view, length })
    }

    /// Whether this log has the prefix that ends at `position`.
    pub(super) fn contains(&self, position: LogPosition) -> bool {
        self.position_at(position.length) == Some(position)
    }

    /// The entry at a position.
    pub(super) fn get(&self, position: u64) -> Option<&Entry> {
        self.entries.get(usize::try_from(position.checked_sub(self.base.length)?).ok()?)
    }

    /// The entries starting at `position`.
    pub(super) fn iter_from(&self, position: u64) -> impl Iterator<Item = &Entry> {
        let skip_count = usize::try_from(position.saturating_sub(self.base.length)).expect("the position fits into memory");
        self.entries.iter().skip(skip_count)
    }

    /// The entries starting at `position`, up to `bytes_max` but at least one if any exist.
    pub(super) fn entries_from(&self, position: u64, bytes_max: usize) -> Vec<Entry> {
        let mut bytes = 0;
        let fits_in_message = |entry: &&Entry| {
            let is_first = bytes == 0;
            bytes += entry.value.size_bytes();
            is_first || bytes <= bytes_max
        };
        self.iter_from(position).take_while(fits_in_message).cloned().collect()
    }

    pub(super) fn push(&mut self, entry: Entry) {
        assert!(entry.view >= self.end().view, "views must not decrease along the log");
        self.bytes += entry.value.size_bytes() as u64;
        self.entries.push_back(entry);
    }

    /// Truncates the log to `length` and returns the removed entries.
    pub(super) fn truncate(&mut self, length: u64) -> Vec<Entry> {
        assert!(length >= self.base.length, "compacted entries are applied and must not be truncated");
        let keep_count = usize::try_from(length - self.base.length).expect("the position fits into memory").min(self.entries.len());
        let truncated_entries: Vec<Entry> = self.entries.drain(keep_count..).collect();
        self.bytes -= truncated_entries.iter().map(|entry| entry.value.size_bytes() as u64).sum::<u64>();
        truncated_entries
    }

    /// Drops all entries; the log begins at `base`.
    pub(super) fn reset(&mut self, base: LogPosition) {
        *self = Self { base, ..Self::default() };
    }

    /// Drops the oldest entries below `floor`, which only lagging replicas need, until the log fits in `bytes_max`.
    pub(super) fn compact(&mut self, floor: u64, bytes_max: usize) {
        while self.base.length < floor
            && self.bytes > bytes_max as u64
            && let Some(entry) = self.entries.pop_front()
        {
            self.bytes -= entry.value.size_bytes() as u64;
            self.base = LogPosition { view: entry.view, length: self.base.length + 1 };
        }
    }
}
