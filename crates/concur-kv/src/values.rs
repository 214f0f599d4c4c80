//! Where records are: the latest in memory, the others in the stored image.
//!
//! Records get serial numbers in the order in which they go to the engine. When memory holds too many, the store looks for one of the
//! oldest in the stored image. If it is there, so are all before it, and they leave memory. Without a stored image all of them stay.
//!
//! A record that is read back is compared with its hash in the index. One that is missing or differs stops the node ([`StateLost`]).
//!
//! Records that were read back are not kept: the engine and the operating system have caches.

use crate::hash::hash;
use crate::index::Version;
use crate::record::image_key;
use crate::{Ordering, Record, Revision};
use bytes::Bytes;
use concur_core::{Corrupt, StateLost, StoredImage};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How many bytes leave memory for one look at the stored image, at most.
const EVICT_BYTES: usize = 128 << 10;

/// The records of all versions.
#[derive(Debug)]
pub(crate) struct Values {
    ordering: Ordering,
    /// By serial number.
    held: BTreeMap<u64, Record>,
    pub(crate) held_bytes: usize,
    serial_next: u64,
    pub(crate) stored: Option<Arc<dyn StoredImage>>,
}

/// A value that is on the disk only, to be read when it is needed, on any thread.
#[derive(Debug, Clone)]
pub struct StoredValue {
    stored: Arc<dyn StoredImage>,
    place: (Revision, u64),
    hash: u64,
    bytes: usize,
}

impl Values {
    pub(crate) fn new(ordering: Ordering) -> Self {
        Self { ordering, held: BTreeMap::new(), held_bytes: 0, serial_next: 0, stored: None }
    }

    pub(crate) fn add(&mut self, record: Record) -> Version {
        let version = Version::of(&record, self.serial_next);
        self.serial_next += 1;
        self.held_bytes += record.size_bytes() as usize;
        self.held.insert(version.serial, record);
        version
    }

    pub(crate) fn remove(&mut self, version: &Version) {
        if let Some(record) = self.held.remove(&version.serial) {
            self.held_bytes -= record.size_bytes() as usize;
        }
    }

    /// The record of a version in the index.
    pub(crate) fn record(&self, key: &[u8], version: &Version) -> Record {
        if let Some(record) = self.held.get(&version.serial) {
            return record.clone();
        }
        let read = self.image().get(&image_key(self.ordering, key, version.place())).and_then(|found| {
            let found = found.ok_or_else(|| Corrupt::new(format!("a value of revision {} is missing", version.revision)))?;
            verified(&found, version.hash)
        });
        read.unwrap_or_else(|why| StateLost(why).stop())
    }

    /// The value of a version, unless it is in memory. With an order per key a later write would replace it on the disk, so it cannot wait.
    pub(crate) fn deferred(&self, key: &[u8], version: &Version) -> Option<StoredValue> {
        if self.ordering == Ordering::PerKey || self.held.contains_key(&version.serial) {
            return None;
        }
        let (revision, sub) = version.place();
        let numbers = [revision.0, sub as i64, version.create.0, version.version, version.lease.0];
        let bytes = Record::value_bytes(version.record_bytes(), numbers, key.len());
        Some(StoredValue { stored: self.image().clone(), place: (revision, sub), hash: version.hash, bytes })
    }

    pub(crate) fn image(&self) -> &Arc<dyn StoredImage> {
        self.stored.as_ref().expect("a record leaves memory only for a stored image")
    }

    /// Drops some of the oldest records, if memory holds too many and the stored image has them. Returns the revision of the last.
    pub(crate) fn evict(&mut self) -> Option<Revision> {
        let stored = self.stored.as_ref().filter(|stored| self.held_bytes > stored.cache_bytes_max())?;
        let (mut bytes, enough) = (0, EVICT_BYTES.min(stored.cache_bytes_max()));
        let (&serial, last) = self.held.iter().find(|(_, record)| {
            bytes += record.size_bytes() as usize;
            bytes >= enough
        })?;
        // What cannot be read back stays in memory, whatever the reason.
        let found = stored.get(&image_key(self.ordering, last.key(), last.version_of())).ok().flatten();
        if found.as_deref() != Some(last.bytes()) {
            return None;
        }
        let revision = last.revision();
        self.held = self.held.split_off(&(serial + 1));
        self.held_bytes -= bytes;
        Some(revision)
    }
}

impl StoredValue {
    /// The length of the value.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Reads it. `None` means that a compaction has removed it since, or that a snapshot has replaced the state.
    pub fn read(&self) -> Result<Option<Bytes>, Corrupt> {
        let Some(found) = self.stored.get(&image_key(Ordering::Total, &[], self.place))? else { return Ok(None) };
        verify(&found, self.hash)?;
        Ok(Some(found.slice(found.len() - self.bytes..)))
    }
}

fn verified(bytes: &[u8], expected: u64) -> Result<Record, Corrupt> {
    verify(bytes, expected)?;
    Ok(Record::from_image(bytes)?)
}

pub(crate) fn verify(bytes: &[u8], expected: u64) -> Result<(), Corrupt> {
    if hash(bytes) == expected { Ok(()) } else { Err(Corrupt::new("a value is not as it was written")) }
}
