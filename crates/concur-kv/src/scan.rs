//! Scanning a stored image at a start. Records are read where the engine has them, and only the last ones are copied into memory.

use crate::load::{Boundary, Loading};
use crate::record::{RECORD_OVERHEAD_BYTES, View};
use concur_core::{Corrupt, StoredImage};
use std::collections::VecDeque;

/// Like [`StoredImage::scan`], with a visitor that may fail.
pub(crate) fn try_scan(
    image: &dyn StoredImage,
    from: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, Corrupt>,
) -> Result<(), Corrupt> {
    let mut failure = None;
    image.scan(from, &mut |key, value| visit(key, value).map_err(|why| failure = Some(why)) == Ok(true))?;
    failure.map_or(Ok(()), Err)
}

/// Finds the last records of a scan that fit into the cache. A value that is not in memory after the start is read from the engine at
/// every use, until its key is written again.
pub(crate) struct Recent {
    cache_bytes_max: u64,
    bytes: u64,
    /// Some boundaries from which on all records fit: how many bytes came before each, and its key in the image.
    starts: VecDeque<(u64, Vec<u8>, Boundary)>,
}

impl Recent {
    pub(crate) fn new(cache_bytes_max: usize) -> Self {
        Self { cache_bytes_max: cache_bytes_max as u64, bytes: 0, starts: VecDeque::new() }
    }

    /// Notes the next record, and the last boundary at or before it.
    pub(crate) fn add(&mut self, key: &[u8], record: &[u8], serial: u64, boundary: Boundary) {
        if serial == boundary.serial && self.starts.back().is_none_or(|(before, ..)| self.bytes - before > self.cache_bytes_max / 16) {
            self.starts.push_back((self.bytes, key.to_vec(), boundary));
        }
        self.bytes += record.len() as u64 + RECORD_OVERHEAD_BYTES;
        while self.starts.front().is_some_and(|(before, ..)| self.bytes - before > self.cache_bytes_max) {
            self.starts.pop_front();
        }
    }

    /// Reads those records again, into memory.
    pub(crate) fn hold(self, loading: &mut Loading, image: &dyn StoredImage) -> Result<(), Corrupt> {
        let Some((_, from, boundary)) = self.starts.front() else {
            loading.hold_from(loading.kv.store.revision.next());
            return Ok(());
        };
        loading.hold_from(boundary.revision);
        let mut serials = boundary.serial..loading.kv.store.values.count();
        try_scan(image, from, |_, record| {
            let Some(serial) = serials.next() else { return Ok(false) };
            View::read(record)?;
            loading.hold(serial, record);
            Ok(true)
        })?;
        if serials.is_empty() { Ok(()) } else { Err(Corrupt::new("image: it changed while it was read")) }
    }
}
