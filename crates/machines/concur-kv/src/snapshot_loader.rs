//! `SnapshotLoader` loads a store from the chunks of a snapshot while the engine stores the same chunks.
//!
//! Values stay in their receive buffers until the engine has stored them. Only those that are still unstored at the end are copied.

use crate::state_key::{PER_KEY_RECORD_PREFIX, RECORD_PREFIX};
use crate::store_builder::{CacheBoundary, StoreBuilder};
use crate::{Config, Kv};
use bytes::Bytes;
use concur_base::{Corrupt, EncodedEntries, Loader, StoredState};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// A store that is being loaded from a snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotLoader {
    builder: StoreBuilder,
    /// The engine has stored the records before this boundary.
    stored_boundary: CacheBoundary,
    /// The chunks with records after that boundary, each with the serial numbers of its records.
    unstored_chunks: VecDeque<(Range<u64>, EncodedEntries)>,
    /// The last entry of each chunk, and the boundary that the engine has passed once it has stored that entry.
    probes: VecDeque<((Bytes, Bytes), CacheBoundary)>,
}

impl SnapshotLoader {
    pub(crate) fn new(config: Config) -> Self {
        Self {
            builder: StoreBuilder::new(config),
            stored_boundary: CacheBoundary::default(),
            unstored_chunks: VecDeque::new(),
            probes: VecDeque::new(),
        }
    }

    fn release_stored_chunks(&mut self) {
        // Entries that cannot be read back stay in memory, whatever the reason.
        while let Some(stored_state) = &self.builder.kv.store.values.stored_state
            && let Some(((key, value), boundary)) = self.probes.front()
            && stored_state.get(key).is_ok_and(|stored_value| stored_value.as_ref() == Some(value))
        {
            self.unstored_chunks.retain(|(serials, _)| serials.end > boundary.serial);
            self.stored_boundary = *boundary;
            self.probes.pop_front();
        }
    }
}

impl Loader<Kv> for SnapshotLoader {
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.add_encoded(entries.into_iter().collect())
    }

    fn add_encoded(&mut self, entries: EncodedEntries) -> Result<(), Corrupt> {
        self.release_stored_chunks();
        let (mut last_entry, mut serials) = (None, None);
        for (key, value) in entries.iter() {
            if let Some(serial) = self.builder.add_entry(key, value)? {
                serials.get_or_insert(serial..serial).end = serial + 1;
            }
            last_entry = Some((key, value));
        }
        self.probes
            .extend(last_entry.map(|(key, value)| ((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)), self.builder.boundary)));
        self.unstored_chunks.extend(serials.map(|serials| (serials, entries)));
        Ok(())
    }

    fn stored_in(&mut self, stored_state: Arc<dyn StoredState>) {
        self.builder.kv.store.values.stored_state = Some(stored_state);
    }

    fn finish(mut self: Box<Self>, machine: &mut Kv) -> Result<(), Corrupt> {
        self.release_stored_chunks();
        self.builder.cache_from(self.stored_boundary.revision);
        for (serials, entries) in self.unstored_chunks {
            let records = entries.iter().filter(|(key, _)| matches!(key[0], PER_KEY_RECORD_PREFIX | RECORD_PREFIX));
            for (serial, (_, record)) in serials.zip(records).filter(|(serial, _)| *serial >= self.stored_boundary.serial) {
                self.builder.cache_record(serial, record);
            }
        }
        machine.replace_state(self.builder.finish()?);
        Ok(())
    }
}
