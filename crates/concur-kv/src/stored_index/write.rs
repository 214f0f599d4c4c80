//! Writing the stored index: which parts are due, and which have become useless.
//!
//! Each version that is written or removed moves the walk on, so far that a round takes about [`tail_versions_max`] such changes. What
//! one call cannot do, the next ones do. Only the first round goes on without changes.

use super::part::{Encoder, PartId, Position};
use crate::store::Store;
use bytes::Bytes;
use concur_core::{Change, Corrupt, StoredImage};
use std::collections::VecDeque;

/// How many parts one call writes at most, which takes about 5 ms, and how many at least during the first round.
const CALL_PARTS_MAX: usize = 20;
const FIRST_ROUND_PARTS: usize = 4;

/// What a store knows of the parts that it has reported.
#[derive(Debug)]
pub(crate) struct IndexWriter {
    /// Those that are not deleted, oldest first, each with the position of its last version.
    parts: VecDeque<(PartId, Position)>,
    next: PartId,
    /// Keys that are yet to be deleted.
    garbage: Vec<Bytes>,
    /// How many versions the walk is behind its pace. A part is written whole, so it may be ahead.
    owed: i64,
    /// The store's count of changes at the last call.
    changes: u64,
    /// Whether the engine had any part at the last call.
    was_stored: bool,
}

fn tail_versions_max(versions: u64, versions_min: u64) -> u64 {
    (versions / 10).max(versions_min).max(1)
}

impl IndexWriter {
    /// A writer that replaces whatever the engine has. `None` while that cannot be listed.
    pub(crate) fn replacing(index: &dyn StoredImage, store: &Store) -> Option<Self> {
        let garbage = keys_of(index).ok()?;
        let next = PartId::first(garbage.iter().rev().find_map(|key| PartId::of(key)).map_or(0, |id| id.round + 1));
        Some(Self { parts: VecDeque::new(), next, garbage, owed: 0, changes: store.values.changes(), was_stored: false })
    }

    /// Goes on with the parts that a store has started from, with a tail of this many versions.
    pub(super) fn resumed(parts: Vec<(PartId, Position)>, tail: u64, store: &Store) -> Self {
        let (versions, next) = (store.values.count(), parts.last().map_or(PartId::first(0), |(id, _)| id.next()));
        let usual = tail_versions_max(versions, store.values.image().index_entries_min());
        let owed = if tail.saturating_sub(usual) > usual / 4 { versions as i64 } else { 0 };
        Self { parts: parts.into(), next, garbage: Vec::new(), owed, changes: store.values.changes(), was_stored: true }
    }

    /// The changes to the stored index that are due. All changes of the store must have been reported.
    pub(crate) fn advance(&mut self, index: &dyn StoredImage, store: &Store) -> Vec<Change> {
        let (versions, versions_min) = (store.values.count(), store.values.image().index_entries_min());
        let changed = store.values.changes() - std::mem::replace(&mut self.changes, store.values.changes());
        if !self.parts.is_empty() && (versions < versions_min / 2 || self.finds_parts_lost(index)) {
            self.garbage.extend(self.parts.drain(..).map(|(id, _)| id.key()));
            (self.next, self.owed, self.was_stored) = (PartId::first(self.next.round + 1), 0, false);
        }
        let mut written = Vec::new();
        if versions >= versions_min || !self.parts.is_empty() {
            let due = changed.saturating_mul(versions).div_ceil(tail_versions_max(versions, versions_min));
            self.owed = self.owed.saturating_add_unsigned(due).min(versions as i64);
            while written.len() < self.parts_due() {
                // The limit only matters to the small stores of tests, which get several parts by it.
                written.push(self.write_part(store, (versions_min / 128).max(4)));
            }
        }
        written.extend(self.garbage.drain(..).map(|key| Change { key, value: None }));
        written
    }

    /// An engine that lags has older parts than it should, or has never had any. One that dropped the index has none, or only newer ones.
    fn finds_parts_lost(&mut self, index: &dyn StoredImage) -> bool {
        let mut first = None;
        let read = index.scan_keys(&[], &mut |key| {
            first = PartId::of(key);
            false
        });
        let (oldest, was_stored) = (self.parts[0].0, self.was_stored);
        self.was_stored |= first.is_some_and(|first| first.round >= oldest.round);
        read.is_ok() && first.map_or(was_stored, |first| first > oldest)
    }

    fn parts_due(&self) -> usize {
        match self.parts.front() {
            _ if self.owed > 0 => CALL_PARTS_MAX,
            Some((oldest, _)) if oldest.round < self.next.round => 0,
            _ => FIRST_ROUND_PARTS,
        }
    }

    fn write_part(&mut self, store: &Store, versions_max: u64) -> Change {
        let start = Position::default();
        let (key, place) = self.parts.back().filter(|(id, _)| !id.ends_round).map_or(&start, |(_, last)| last);
        let mut encoder = Encoder::new(store.revision, versions_max);
        let ends_round = store.keys.walk_after(key, *place, |key, version| {
            let has_room = !encoder.is_full() && encoder.count < versions_max;
            if has_room {
                encoder.add(key, version);
            }
            has_room
        });
        if self.owed > 0 {
            self.owed -= encoder.count as i64;
        }
        let (id, (bytes, last)) = (PartId { ends_round, ..self.next }, encoder.finish());
        while let Some((old, old_last)) = self.parts.front()
            && old.round < id.round
            && (ends_round || (!old.ends_round && *old_last <= last))
        {
            self.garbage.push(old.key());
            self.parts.pop_front();
        }
        self.parts.push_back((id, last));
        self.next = id.next();
        Change { key: id.key(), value: Some(bytes) }
    }
}

/// Every key of a stored index.
pub(super) fn keys_of(index: &dyn StoredImage) -> Result<Vec<Bytes>, Corrupt> {
    let mut keys = Vec::new();
    index.scan_keys(&[], &mut |key| {
        keys.push(Bytes::copy_from_slice(key));
        true
    })?;
    Ok(keys)
}
