//! Helpers for scanning the stored state at startup. Records are read in place, and only the newest are copied into memory.

use crate::record::{RECORD_OVERHEAD_BYTES, RecordView};
use crate::store_builder::{Boundary, StoreBuilder};
use concur_core::{Corrupt, StoredState};
use std::collections::VecDeque;

/// Like [`StoredState::scan`], with a visitor that may fail.
pub(crate) fn try_scan(
    stored: &dyn StoredState,
    from: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, Corrupt>,
) -> Result<(), Corrupt> {
    let mut failure = None;
    stored.scan(from, &mut |key, value| visit(key, value).map_err(|error| failure = Some(error)) == Ok(true))?;
    failure.map_or(Ok(()), Err)
}

/// Finds the last records of a scan that fit into the cache. A value that is not cached at startup is read from the engine on every use,
/// until its key is written again.
pub(crate) struct CacheWindow {
    cache_bytes_max: u64,
    scanned_bytes: u64,
    /// Sampled boundaries after which all records fit, each with its byte offset in the scan and its state key.
    starts: VecDeque<(u64, Vec<u8>, Boundary)>,
}

impl CacheWindow {
    pub(crate) fn new(cache_bytes_max: usize) -> Self {
        Self { cache_bytes_max: cache_bytes_max as u64, scanned_bytes: 0, starts: VecDeque::new() }
    }

    /// Adds the next record, with the last boundary at or before it.
    pub(crate) fn add(&mut self, key: &[u8], record: &[u8], serial: u64, boundary: Boundary) {
        if serial == boundary.serial
            && self.starts.back().is_none_or(|(offset, ..)| self.scanned_bytes - offset > self.cache_bytes_max / 16)
        {
            self.starts.push_back((self.scanned_bytes, key.to_vec(), boundary));
        }
        self.scanned_bytes += record.len() as u64 + RECORD_OVERHEAD_BYTES;
        while self.starts.front().is_some_and(|(offset, ..)| self.scanned_bytes - offset > self.cache_bytes_max) {
            self.starts.pop_front();
        }
    }

    /// Reads the records of the window again, into the cache.
    pub(crate) fn load(self, builder: &mut StoreBuilder, stored: &dyn StoredState) -> Result<(), Corrupt> {
        let Some((_, from, boundary)) = self.starts.front() else {
            builder.cache_from(builder.kv.store.revision.next());
            return Ok(());
        };
        builder.cache_from(boundary.revision);
        let mut serials = boundary.serial..builder.kv.store.values.count();
        try_scan(stored, from, |_, record| {
            let Some(serial) = serials.next() else { return Ok(false) };
            RecordView::decode(record)?;
            builder.cache_record(serial, record);
            Ok(true)
        })?;
        if serials.is_empty() { Ok(()) } else { Err(Corrupt::new("stored state: it changed during the scan")) }
    }
}
