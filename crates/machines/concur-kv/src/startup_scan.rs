//! Helpers for scanning the stored state at startup. Records are read in place, and only the newest are copied into memory.

use crate::record::{RECORD_OVERHEAD_BYTES, RecordView};
use crate::store_builder::{CacheBoundary, StoreBuilder};
use concur_base::{Corrupt, StoredState};
use std::collections::VecDeque;

/// Like [`StoredState::scan`], with a visitor that may fail.
pub(crate) fn try_scan(
    stored_state: &dyn StoredState,
    start_key: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, Corrupt>,
) -> Result<(), Corrupt> {
    let mut failure = None;
    stored_state.scan(start_key, &mut |key, value| visit(key, value).map_err(|error| failure = Some(error)) == Ok(true))?;
    failure.map_or(Ok(()), Err)
}

/// Finds the last records of a scan that fit into the cache. A value that is not cached at startup is read from the engine on every use,
/// until its key is written again.
pub(crate) struct CacheWindow {
    cache_bytes_max: u64,
    scanned_bytes: u64,
    /// Sampled boundaries after which all records fit, each with its byte offset in the scan and its state key.
    start_candidates: VecDeque<(u64, Vec<u8>, CacheBoundary)>,
}

impl CacheWindow {
    pub(crate) fn new(cache_bytes_max: usize) -> Self {
        Self { cache_bytes_max: cache_bytes_max as u64, scanned_bytes: 0, start_candidates: VecDeque::new() }
    }

    /// Adds the next record, with the last boundary at or before it.
    pub(crate) fn add(&mut self, key: &[u8], record: &[u8], serial: u64, boundary: CacheBoundary) {
        if serial == boundary.serial
            && self.start_candidates.back().is_none_or(|(offset, ..)| self.scanned_bytes - offset > self.cache_bytes_max / 16)
        {
            self.start_candidates.push_back((self.scanned_bytes, key.to_vec(), boundary));
        }
        self.scanned_bytes += record.len() as u64 + RECORD_OVERHEAD_BYTES;
        while self.start_candidates.front().is_some_and(|(offset, ..)| self.scanned_bytes - offset > self.cache_bytes_max) {
            self.start_candidates.pop_front();
        }
    }

    /// Reads the records of the window again, into the cache.
    pub(crate) fn load(self, builder: &mut StoreBuilder, stored_state: &dyn StoredState) -> Result<(), Corrupt> {
        let Some((_, start_key, boundary)) = self.start_candidates.front() else {
            builder.cache_from(builder.kv.store.revision.next());
            return Ok(());
        };
        builder.cache_from(boundary.revision);
        let mut serials = boundary.serial..builder.kv.store.values.record_count();
        try_scan(stored_state, start_key, |_, record| {
            let Some(serial) = serials.next() else { return Ok(false) };
            RecordView::decode(record)?;
            builder.cache_record(serial, record);
            Ok(true)
        })?;
        if serials.is_empty() { Ok(()) } else { Err(Corrupt::new("stored state: it changed during the scan")) }
    }
}
