//! The stored index writer, which decides when to write new parts and delete obsolete ones.
//!
//! Each written or removed version advances the scan, at a rate that completes a round in about [`tail_versions_max`] changes. Work that
//! exceeds one call's limit carries over to the next calls. Only the first round advances while the store is idle.

use super::part::{PartEncoder, PartId, ScanPosition};
use crate::store::Store;
use bytes::Bytes;
use concur_base::{Change, Corrupt, StoredState};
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
    backlog_versions: i64,
    /// The store's change count at the last call.
    last_change_count: u64,
    /// Whether the engine had any part at the last call.
    has_stored_parts: bool,
}

fn tail_versions_max(version_count: u64, versions_min: u64) -> u64 {
    (version_count / 10).max(versions_min).max(1)
}

impl IndexWriter {
    /// Creates a writer that replaces any existing parts. Returns `None` if they cannot be listed.
    pub(crate) fn new_replacing(index: &dyn StoredState, store: &Store) -> Option<Self> {
        let obsolete_keys = list_keys(index).ok()?;
        let next_id = PartId::first(obsolete_keys.iter().rev().find_map(|key| PartId::from_key(key)).map_or(0, |id| id.round + 1));
        Some(Self {
            parts: VecDeque::new(),
            next_id,
            obsolete_keys,
            backlog_versions: 0,
            last_change_count: store.values.change_count(),
            has_stored_parts: false,
        })
    }

    /// Continues from the parts that the store started from. `tail_count` is the number of versions in the tail.
    pub(super) fn resume(parts: Vec<(PartId, ScanPosition)>, tail_count: u64, store: &Store) -> Self {
        let (version_count, next_id) = (store.values.record_count(), parts.last().map_or(PartId::first(0), |(id, _)| id.next()));
        let expected_tail = tail_versions_max(version_count, store.values.stored_state().index_entries_min());
        let backlog_versions = if tail_count.saturating_sub(expected_tail) > expected_tail / 4 { version_count as i64 } else { 0 };
        Self {
            parts: parts.into(),
            next_id,
            obsolete_keys: Vec::new(),
            backlog_versions,
            last_change_count: store.values.change_count(),
            has_stored_parts: true,
        }
    }

    /// Returns the changes to the stored index that are due. All changes of the store must have been handed to the engine.
    pub(crate) fn advance(&mut self, index: &dyn StoredState, store: &Store) -> Vec<Change> {
        let (version_count, versions_min) = (store.values.record_count(), store.values.stored_state().index_entries_min());
        let change_count = store.values.change_count() - std::mem::replace(&mut self.last_change_count, store.values.change_count());
        if !self.parts.is_empty() && (version_count < versions_min / 2 || self.detect_lost_parts(index)) {
            self.discard_parts();
        }
        let mut changes = Vec::new();
        if version_count >= versions_min || !self.parts.is_empty() {
            let due_versions = change_count.saturating_mul(version_count).div_ceil(tail_versions_max(version_count, versions_min));
            self.backlog_versions = self.backlog_versions.saturating_add_unsigned(due_versions).min(version_count as i64);
            while changes.len() < self.due_part_count() {
                // The limit matters only for the small stores in tests, which it splits into several parts.
                changes.push(self.write_part(store, (versions_min / 128).max(4)));
            }
        }
        changes.extend(self.obsolete_keys.drain(..).map(|key| Change { key, value: None }));
        changes
    }

    /// Deletes all parts with the next changes, and starts a new round.
    pub(crate) fn discard_parts(&mut self) {
        self.obsolete_keys.extend(self.parts.drain(..).map(|(id, _)| id.key()));
        (self.next_id, self.backlog_versions, self.has_stored_parts) = (PartId::first(self.next_id.round + 1), 0, false);
    }

    /// Whether the engine has dropped the index, in which case it has no parts, or only newer ones than expected. An engine that merely
    /// lags has older parts than expected, or has never had any.
    fn detect_lost_parts(&mut self, index: &dyn StoredState) -> bool {
        let mut first_stored_id = None;
        let scan_result = index.scan_keys(&[], &mut |key| {
            first_stored_id = PartId::from_key(key);
            false
        });
        let (oldest_id, was_stored) = (self.parts[0].0, self.has_stored_parts);
        self.has_stored_parts |= first_stored_id.is_some_and(|first_stored_id| first_stored_id.round >= oldest_id.round);
        scan_result.is_ok() && first_stored_id.map_or(was_stored, |first_stored_id| first_stored_id > oldest_id)
    }

    fn due_part_count(&self) -> usize {
        match self.parts.front() {
            _ if self.backlog_versions > 0 => PARTS_PER_CALL_MAX,
            Some((oldest_id, _)) if oldest_id.round < self.next_id.round => 0,
            _ => FIRST_ROUND_PARTS,
        }
    }

    fn write_part(&mut self, store: &Store, versions_max: u64) -> Change {
        let start = ScanPosition::default();
        let (key, version_id) = self.parts.back().filter(|(id, _)| !id.is_last_in_round).map_or(&start, |(_, last_position)| last_position);
        let mut encoder = PartEncoder::new(store.revision, versions_max);
        let is_last_in_round = store.keys.scan_after(key, *version_id, |key, version| {
            let has_capacity = !encoder.is_full() && encoder.version_count < versions_max;
            if has_capacity {
                encoder.add(key, version);
            }
            has_capacity
        });
        if self.backlog_versions > 0 {
            self.backlog_versions -= encoder.version_count as i64;
        }
        let (id, (bytes, last_position)) = (PartId { is_last_in_round, ..self.next_id }, encoder.finish());
        while let Some((old_id, old_last_position)) = self.parts.front()
            && old_id.round < id.round
            && (is_last_in_round || (!old_id.is_last_in_round && *old_last_position <= last_position))
        {
            self.obsolete_keys.push(old_id.key());
            self.parts.pop_front();
        }
        self.parts.push_back((id, last_position));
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
