//! Where records are: the latest in memory, the others in the stored image.
//!
//! Records get serial numbers in the order in which they go to the engine. When memory holds too many, the store looks for one of the
//! oldest in the stored image. If it is there, so are all before it, and they leave memory. Without a stored image all of them stay.
//!
//! A record that is read back is compared with its hash in the index. One that is missing or differs stops the node ([`StateLost`]).
//!
//! Records that were read back are not kept: the engine and the operating system have caches.

use crate::hash::hash;
use crate::image_key::image_key;
use crate::index::Version;
use crate::record::View;
use crate::{Ordering, Record, Revision};
use bytes::Bytes;
use concur_core::{Corrupt, StateLost, StoredImage};
use std::collections::VecDeque;
use std::sync::Arc;

/// How many bytes leave memory for one look at the stored image, at most.
const EVICT_BYTES: usize = 128 << 10;

/// The records of all versions.
#[derive(Debug)]
pub(crate) struct Values {
    ordering: Ordering,
    /// In order of serial number. A removed record leaves a gap, until half of all are gaps.
    held: VecDeque<(u64, Option<Record>)>,
    gaps: usize,
    pub(crate) held_bytes: usize,
    serial_next: u64,
    /// How many records were removed since the store was loaded.
    removed: u64,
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
        Self { ordering, held: VecDeque::new(), gaps: 0, held_bytes: 0, serial_next: 0, removed: 0, stored: None }
    }

    pub(crate) fn add(&mut self, record: Record, view: &View<'_>) -> Version {
        let version = Version::of(record.bytes(), view, self.number());
        self.hold(version.serial, record);
        version
    }

    /// Takes the next serial number.
    pub(crate) fn number(&mut self) -> u64 {
        self.serial_next += 1;
        self.serial_next - 1
    }

    /// Keeps a record in memory. Its number is above that of all others there.
    pub(crate) fn hold(&mut self, serial: u64, record: Record) {
        self.held_bytes += record.size_bytes() as usize;
        self.held.push_back((serial, Some(record)));
    }

    /// How many records there are, in memory or not.
    pub(crate) fn count(&self) -> u64 {
        self.serial_next - self.removed
    }

    /// A counter of the records that were added or removed.
    pub(crate) fn changes(&self) -> u64 {
        self.serial_next + self.removed
    }

    pub(crate) fn remove(&mut self, version: &Version) {
        self.removed += 1;
        if let Some(record) = self.place(version).and_then(|at| self.held[at].1.take()) {
            self.held_bytes -= record.size_bytes() as usize;
            self.gaps += 1;
        }
        if self.gaps > self.held.len() / 2 {
            self.held.retain(|(_, record)| record.is_some());
            self.gaps = 0;
        }
    }

    /// Where the record of a version is in memory, if it is.
    fn place(&self, version: &Version) -> Option<usize> {
        // That is exact unless gaps before it were closed.
        let guess = usize::try_from(version.serial.checked_sub(self.held.front()?.0)?).unwrap_or(usize::MAX);
        if self.held.get(guess).is_some_and(|(serial, _)| *serial == version.serial) {
            return Some(guess);
        }
        self.held.binary_search_by_key(&version.serial, |(serial, _)| *serial).ok()
    }

    /// The record of a version in the index.
    pub(crate) fn record(&self, key: &[u8], version: &Version) -> Record {
        if let Some(record) = self.place(version).and_then(|at| self.held[at].1.as_ref()) {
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
        if self.ordering == Ordering::PerKey || self.place(version).is_some() {
            return None;
        }
        Some(StoredValue { stored: self.image().clone(), place: version.place(), hash: version.hash, bytes: version.value_bytes(key) })
    }

    pub(crate) fn image(&self) -> &Arc<dyn StoredImage> {
        self.stored.as_ref().expect("a record leaves memory only for a stored image")
    }

    /// Drops some of the oldest records, if memory holds too many and the stored image has them. Returns the revision of the last.
    pub(crate) fn evict(&mut self) -> Option<Revision> {
        let stored = self.stored.as_ref().filter(|stored| self.held_bytes > stored.cache_bytes_max())?;
        let (mut bytes, enough) = (0, EVICT_BYTES.min(stored.cache_bytes_max()));
        let mut records = self.held.iter().enumerate().filter_map(|(at, (_, record))| Some((at, record.as_ref()?)));
        let (at, last) = records.find(|(_, record)| {
            bytes += record.size_bytes() as usize;
            bytes >= enough
        })?;
        // What cannot be read back stays in memory, whatever the reason.
        let found = stored.get(&image_key(self.ordering, last.key(), last.version_of())).ok().flatten();
        if found.as_deref() != Some(last.bytes()) {
            return None;
        }
        let revision = last.revision();
        self.gaps -= self.held.drain(..=at).filter(|(_, record)| record.is_none()).count();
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
