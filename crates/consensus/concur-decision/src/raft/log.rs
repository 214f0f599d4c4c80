//! The in-memory Raft log.

use super::messages::{Entry, LogPosition};
use crate::slots::{EntryLog, LogEntry};

pub(super) type Log = EntryLog<Entry>;

impl Log {
    /// The index of the first retained entry that has the same term as the entry before `length`.
    pub(super) fn start_of_term_before(&self, length: u64) -> u64 {
        self.position_at(length).map_or(self.base(), |position| self.partition_point(|entry| entry.term < position.term))
    }
}

impl LogEntry for Entry {
    type Position = LogPosition;

    fn position(&self, length: u64) -> LogPosition {
        LogPosition { term: self.term, length }
    }

    fn length_at(position: LogPosition) -> u64 {
        position.length
    }

    fn size_bytes(&self) -> usize {
        self.value.size_bytes()
    }
}
