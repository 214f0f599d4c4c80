//! The in-memory history: a replica's accepted entries.

use super::messages::{Entry, Zxid};
use crate::slots::{EntryLog, LogEntry};

pub(super) type History = EntryLog<Entry>;

impl History {
    /// Whether this history has the prefix that ends at `zxid`, or has compacted that position and can no longer compare it.
    pub(super) fn may_contain(&self, zxid: Zxid) -> bool {
        zxid.length < self.base() || self.contains(zxid)
    }

    /// The last zxid whose epoch and length both do not exceed those of `limit`, unless it is before the base. A history that ends at
    /// `limit` shares no later entry with this one.
    pub(super) fn last_zxid_within(&self, limit: Zxid) -> Option<Zxid> {
        let length = self.partition_point(|entry| entry.epoch <= limit.epoch);
        self.position_at(limit.length.min(length)).filter(|zxid| zxid.epoch <= limit.epoch)
    }
}

impl LogEntry for Entry {
    type Position = Zxid;

    fn position(&self, length: u64) -> Zxid {
        Zxid { epoch: self.epoch, length }
    }

    fn length_at(position: Zxid) -> u64 {
        position.length
    }

    fn size_bytes(&self) -> usize {
        self.value.size_bytes()
    }
}
