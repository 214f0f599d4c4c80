//! Receiving: a store is loaded from the parts of a snapshot, while the engine stores the same parts.
//!
//! The values stay in the buffers that they came in until the stored image has them. Only those that it lacks at the end are copied.

use crate::load::{Boundary, Loading};
use crate::{Config, Kv};
use bytes::Bytes;
use concur_core::{Corrupt, Loader, StoredImage};
use std::collections::VecDeque;
use std::sync::Arc;

/// A store whose image is coming in parts.
#[derive(Debug)]
pub(crate) struct Receiving {
    loading: Loading,
    /// The stored image has the records before this boundary.
    stored: Boundary,
    /// The records after it.
    unstored: VecDeque<Bytes>,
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
            self.unstored.drain(..(boundary.serial - self.stored.serial) as usize);
            self.stored = *boundary;
            self.probes.pop_front();
        }
    }
}

impl Loader<Kv> for Receiving {
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.drop_stored();
        let last = entries.last().cloned();
        for (key, value) in entries {
            if self.loading.take(&key, &value)?.is_some() {
                self.unstored.push_back(value);
            }
        }
        self.probes.extend(last.map(|last| (last, self.loading.boundary)));
        Ok(())
    }

    fn stored_in(&mut self, image: Arc<dyn StoredImage>) {
        self.loading.kv.store.values.stored = Some(image);
    }

    fn finish(mut self: Box<Self>, machine: &mut Kv) -> Result<(), Corrupt> {
        self.drop_stored();
        self.loading.hold_from(self.stored.revision);
        for (serial, record) in (self.stored.serial..).zip(self.unstored) {
            self.loading.hold(serial, &record);
        }
        machine.replace(self.loading.end()?);
        Ok(())
    }
}
