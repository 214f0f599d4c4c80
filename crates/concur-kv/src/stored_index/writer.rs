//! The stored index writer, which decides when to write new parts and delete obsolete ones.
//!
//! Each written or removed version advances the scan, at a rate that completes a round in about [`tail_versions_max`] changes. Work that
//! exceeds one call's limit carries over to the next calls. Only the first round advances while the store is idle.

use super::part::{PartEncoder, PartId, ScanPosition};
use crate::store::Store;
use bytes::Bytes;
use concur_core::{Change, Corrupt, StoredState};
use std::collections::VecDeque;

/// The maximum number of parts per call, which takes about 5 ms, and the minimum during the first round.
const PARTS_PER_CALL_MAX: usize = 20;
const FIRST_ROUND_PARTS: usize = 4;

/// Tracks the parts that a store has handed to the engine.
#[derive(Debug)]
pub(crate) struct IndexWriter {
    /// The live parts, oldest first, each with the position of its last version.
    parts: VecDeque<(PartId, ScanPosition)>,
    next_id: PartId,
    /// The keys of parts that await deletion.
    obsolete_keys: Vec<Bytes>,
    /// How many versions the scan is behind schedule. Parts are written whole, so this may be negative.
    backlog: i64,
    /// The store's change count at the last call.
    last_change_count: u64,
    /// Whether the engine had any part at the last call.
    was_stored: bool,
}

fn tail_versions_max(versions: u64, versions_min: u64) -> u64 {
    (versions / 10).max(versions_min).max(1)
}

impl IndexWriter {
    /// Creates a writer that replaces any existing parts. Returns `None` if they cannot be listed.
    pub(crate) fn replacing(index: &dyn StoredState, store: &Store) -> Option<Self> {
        let obsolete_keys = list_keys(index).ok()?;
        let next_id = PartId::first(obsolete_keys.iter().rev().find_map(|key| PartId::from_key(key)).map_or(0, |id| id.round + 1));
        Some(Self {
            parts: VecDeque::new(),
            next_id,
            obsolete_keys,
            backlog: 0,
            last_change_count: store.values.change_count(),
            was_stored: false,
        })
    }

    /// Continues from the parts that the store started from. `tail` is the number of versions in the tail.
    pub(super) fn resumed(parts: Vec<(PartId, ScanPosition)>, tail: u64, store: &Store) -> Self {
        let (versions, next_id) = (store.values.count(), parts.last().map_or(PartId::first(0), |(id, _)| id.next()));
        let expected_tail = tail_versions_max(versions, store.values.stored_state().index_entries_min());
        let backlog = if tail.saturating_sub(expected_tail) > expected_tail / 4 { versions as i64 } else { 0 };
        Self {
            parts: parts.into(),
            next_id,
            obsolete_keys: Vec::new(),
            backlog,
            last_change_count: store.values.change_count(),
            was_stored: true,
        }
    }

    /// Returns the changes to the stored index that are due. All changes of the store must have been handed to the engine.
    pub(crate) fn advance(&mut self, index: &dyn StoredState, store: &Store) -> Vec<Change> {
        let (versions, versions_min) = (store.values.count(), store.values.stored_state().index_entries_min());
        let changed = store.values.change_count() - std::mem::replace(&mut self.last_change_count, store.values.change_count());
        if !self.parts.is_empty() && (versions < versions_min / 2 || self.detect_lost_parts(index)) {
            self.obsolete_keys.extend(self.parts.drain(..).map(|(id, _)| id.key()));
            (self.next_id, self.backlog, self.was_stored) = (PartId::first(self.next_id.round + 1), 0, false);
        }
        let mut written = Vec::new();
        if versions >= versions_min || !self.parts.is_empty() {
            let due = changed.saturating_mul(versions).div_ceil(tail_versions_max(versions, versions_min));
            self.backlog = self.backlog.saturating_add_unsigned(due).min(versions as i64);
            while written.len() < self.parts_due() {
                // The limit matters only for the small stores in tests, which it splits into several parts.
                written.push(self.write_part(store, (versions_min / 128).max(4)));
            }
        }
        written.extend(self.obsolete_keys.drain(..).map(|key| Change { key, value: None }));
        written
    }

    /// A lagging engine has older parts than expected, or has never had any. An engine that dropped the index has none, or only newer ones.
    fn detect_lost_parts(&mut self, index: &dyn StoredState) -> bool {
        let mut first = None;
        let read = index.scan_keys(&[], &mut |key| {
            first = PartId::from_key(key);
            false
        });
        let (oldest, was_stored) = (self.parts[0].0, self.was_stored);
        self.was_stored |= first.is_some_and(|first| first.round >= oldest.round);
        read.is_ok() && first.map_or(was_stored, |first| first > oldest)
    }

    fn parts_due(&self) -> usize {
        match self.parts.front() {
            _ if self.backlog > 0 => PARTS_PER_CALL_MAX,
            Some((oldest, _)) if oldest.round < self.next_id.round => 0,
            _ => FIRST_ROUND_PARTS,
        }
    }

    fn write_part(&mut self, store: &Store, versions_max: u64) -> Change {
        let start = ScanPosition::default();
        let (key, version_id) = self.parts.back().filter(|(id, _)| !id.ends_round).map_or(&start, |(_, last)| last);
        let mut encoder = PartEncoder::new(store.revision, versions_max);
        let ends_round = store.keys.scan_after(key, *version_id, |key, version| {
            let has_capacity = !encoder.is_full() && encoder.count < versions_max;
            if has_capacity {
                encoder.add(key, version);
            }
            has_capacity
        });
        if self.backlog > 0 {
            self.backlog -= encoder.count as i64;
        }
        let (id, (bytes, last)) = (PartId { ends_round, ..self.next_id }, encoder.finish());
        while let Some((old, old_last)) = self.parts.front()
            && old.round < id.round
            && (ends_round || (!old.ends_round && *old_last <= last))
        {
            self.obsolete_keys.push(old.key());
            self.parts.pop_front();
        }
        self.parts.push_back((id, last));
        self.next_id = id.next();
        Change { key: id.key(), value: Some(bytes) }
    }
}

/// Every key of a stored index.
pub(super) fn list_keys(index: &dyn StoredState) -> Result<Vec<Bytes>, Corrupt> {
    let mut keys = Vec::new();
    index.scan_keys(&[], &mut |key| {
        keys.push(Bytes::copy_from_slice(key));
        true
    })?;
    Ok(keys)
}
