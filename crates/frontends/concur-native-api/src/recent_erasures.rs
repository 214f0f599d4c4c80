//! `RecentErasures` tells a repeated erasure from one that reuses its id for other keys. The audit log cannot: it must not learn the keys.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, PoisonError};

const ERASURES_MAX: usize = 4096;

/// The ranges of the latest erasures that this process has carried out. It keeps only keyed hashes, so no erased key stays in memory.
#[derive(Default)]
pub(crate) struct RecentErasures {
    hasher: RandomState,
    /// The id of each erasure and the hash of its range, oldest first.
    entries: Mutex<VecDeque<(u64, u64)>>,
}

impl RecentErasures {
    pub(crate) fn record(&self, id: u64, key: &[u8], range_end: &[u8]) {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        if entries.len() == ERASURES_MAX {
            entries.pop_front();
        }
        entries.push_back((id, self.hasher.hash_one((key, range_end))));
    }

    /// Whether an erasure had this range; `None` if its id is unknown here.
    pub(crate) fn has_range(&self, id: u64, key: &[u8], range_end: &[u8]) -> Option<bool> {
        let entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let (_, hash) = entries.iter().rfind(|(known_id, _)| *known_id == id)?;
        Some(*hash == self.hasher.hash_one((key, range_end)))
    }
}
