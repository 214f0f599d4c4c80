//! Receiving: a store is loaded from the parts of a snapshot, while the engine stores the same parts.
//!
//! The values stay in the buffers that they came in until the stored image has them. Only those that it lacks at the end are copied.

use crate::image_key::{KEY, RECORD};
use crate::load::{Boundary, Loading};
use crate::{Config, Kv};
use bytes::Bytes;
use concur_core::{Corrupt, EncodedEntries, Loader, StoredImage};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// A store whose image is coming in parts.
#[derive(Debug)]
pub(crate) struct Receiving {
    loading: Loading,
    /// The stored image has the records before this boundary.
    stored: Boundary,
    /// The parts that have records after it, each with the serial numbers of its records.
    unstored: VecDeque<(Range<u64>, EncodedEntries)>,
    /// The last entry of each part, and the last boundary that the stored image has passed if it has that entry.
    probes: VecDeque<((Bytes, Bytes), Boundary)>,
}

impl Receiving {
    pub(crate) fn new(config: Config) -> Self {
        Self { loading: Loading::new(config), stored: Boundary::default(), unstored: VecDeque::new(), probes: VecDeque::new() }
    }

    fn drop_stored(&mut self) {
        // What cannot be read back stays in memory, whatever the reason.
        while let Some(image) = &self.loading.kv.store.values.stored
            && let Some(((key, value), boundary)) = self.probes.front()
            && image.get(key).is_ok_and(|found| found.as_ref() == Some(value))
        {
            self.unstored.retain(|(serials, _)| serials.end > boundary.serial);
            self.stored = *boundary;
            self.probes.pop_front();
        }
    }
}

impl Loader<Kv> for Receiving {
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.add_encoded(entries.into_iter().collect())
    }

    fn add_encoded(&mut self, entries: EncodedEntries) -> Result<(), Corrupt> {
        self.drop_stored();
        let (mut last, mut serials) = (None, None);
        for (key, value) in entries.iter() {
            if let Some(serial) = self.loading.take(key, value)? {
                serials.get_or_insert(serial..serial).end = serial + 1;
            }
            last = Some((key, value));
        }
        self.probes.extend(last.map(|(key, value)| ((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)), self.loading.boundary)));
        self.unstored.extend(serials.map(|serials| (serials, entries)));
        Ok(())
    }

    fn stored_in(&mut self, image: Arc<dyn StoredImage>) {
        self.loading.kv.store.values.stored = Some(image);
    }

    fn finish(mut self: Box<Self>, machine: &mut Kv) -> Result<(), Corrupt> {
        self.drop_stored();
        self.loading.hold_from(self.stored.revision);
        for (serials, entries) in self.unstored {
            let records = entries.iter().filter(|(key, _)| matches!(key[0], KEY | RECORD));
            for (serial, (_, record)) in serials.zip(records).filter(|(serial, _)| *serial >= self.stored.serial) {
                self.loading.hold(serial, record);
            }
        }
        machine.replace(self.loading.end()?);
        Ok(())
    }
}
