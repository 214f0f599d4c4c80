//! The journal is a bounded list of recent changes, from which a member serves watches. It is not replicated state.

use crate::{Acl, Generation, SessionId, Zxid};
use std::collections::VecDeque;
use std::sync::Arc;

/// A change, in the order in which it was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JournalEntry {
    /// The tree's zxid after the command that made the change.
    pub zxid: Zxid,
    /// The change.
    pub event: JournalEvent,
    /// Whether the passing of time caused it, and no command.
    pub is_expiry: bool,
}

/// A kind of change. Events need READ permission, so they carry the ACLs that applied at that time.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields have ZooKeeper's meaning")]
pub enum JournalEvent {
    /// A node was created, which also changed its parent's children.
    Created { path: String, acl: Arc<[Acl]>, parent_acl: Arc<[Acl]>, is_hidden: bool },
    /// A node was deleted, which also changed its parent's children.
    Deleted { path: String, acl: Arc<[Acl]>, parent_acl: Arc<[Acl]>, is_hidden: bool },
    /// A node's data was set.
    DataChanged { path: String, acl: Arc<[Acl]>, is_hidden: bool },
    /// A session has a new connection.
    SessionResumed { session: SessionId, generation: Generation },
    /// A session was closed or has expired. It precedes the deletions of the session's ephemeral nodes.
    SessionEnded { session: SessionId },
}

/// A position between two entries of one tree's journal. Loading a snapshot invalidates all earlier positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct JournalPosition(u64);

/// The latest changes. At either limit, the oldest entries are dropped.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// Each entry, with the size of the path and the ACLs that it keeps alive.
    entries: VecDeque<(JournalEntry, usize)>,
    /// The position before the oldest entry.
    start: u64,
    /// The journal has every entry with a higher zxid.
    complete_after: Zxid,
    bytes: usize,
    /// Whether the new entries are expiries.
    pub(crate) is_expiring: bool,
}

impl Journal {
    pub(crate) const ENTRIES_MAX: usize = 1 << 16;
    const BYTES_MAX: usize = 32 << 20;

    /// An empty journal in which no position of this one is valid, for a tree at `zxid`.
    pub(crate) fn successor(&self, zxid: Zxid) -> Self {
        Self { start: self.end().0 + 1, complete_after: zxid, ..Self::default() }
    }

    pub(crate) fn push(&mut self, zxid: Zxid, event: JournalEvent, bytes: usize) {
        self.bytes += bytes;
        while self.entries.len() >= Self::ENTRIES_MAX || self.bytes > Self::BYTES_MAX {
            let Some((oldest, oldest_bytes)) = self.entries.pop_front() else { break };
            self.bytes -= oldest_bytes;
            self.start += 1;
            self.complete_after = oldest.zxid;
        }
        self.entries.push_back((JournalEntry { zxid, event, is_expiry: self.is_expiring }, bytes));
    }

    pub(crate) fn end(&self) -> JournalPosition {
        JournalPosition(self.start + self.entries.len() as u64)
    }

    pub(crate) fn position_after(&self, zxid: Zxid) -> Option<JournalPosition> {
        (zxid >= self.complete_after)
            .then(|| JournalPosition(self.start + self.entries.partition_point(|(entry, _)| entry.zxid <= zxid) as u64))
    }

    pub(crate) fn since(&self, from: JournalPosition) -> Option<impl Iterator<Item = (JournalPosition, &JournalEntry)>> {
        let skipped = from.0.checked_sub(self.start).filter(|_| from <= self.end())?;
        Some((from.0 + 1..).map(JournalPosition).zip(self.entries.range(skipped as usize..).map(|(entry, _)| entry)))
    }
}
