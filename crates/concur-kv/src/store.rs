//! Keys, their versions, and the log of changes.
//!
//! The [`Index`] has every version that is kept, and [`Values`] their records. Revisions are consecutive, so the log is a queue: entry *n*
//! holds the changes of revision `log_start + n`. It reaches as far back as records are in memory. The stored image has them in order of
//! revision, so it serves as the log before that.
//!
//! A write goes straight into the index and belongs to the open revision until [`Store::commit`]. A transaction is checked before it
//! writes, so nothing is ever undone. With an order per key there is no log, and only the newest version of each key, whose revision counts
//! the key's changes. Deleted keys stay as tombstones, so no version ever repeats.
//!
//! The store has no leases and refuses nothing.

use crate::image_key::{RECORD, image_key};
use crate::index::{Index, Version};
use crate::record::View;
use crate::values::{Values, verify};
use crate::{LeaseId, Ordering, Record, Revision};
use concur_core::{Corrupt, StateLost};
use std::collections::{BTreeMap, VecDeque};
use std::sync::OnceLock;

/// About how much of the log is read from the stored image at once.
const REREAD_BYTES: usize = 128 << 10;
/// From this average size of its records on, a revision leaves an outline in memory.
pub(crate) const OUTLINED_BYTES: usize = 2 << 10;

#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) ordering: Ordering,
    /// The last committed revision. Ordered per key: 0.
    pub(crate) revision: Revision,
    /// The oldest revision that can be read.
    pub(crate) compacted: Revision,
    /// How far the removal of compacted versions has got: the first change not examined yet.
    pub(crate) cursor: Option<(Revision, u64)>,
    /// With an order per key: a new key starts above this version.
    pub(crate) floor: Revision,
    pub(crate) keys: Index,
    pub(crate) values: Values,
    /// What each revision changed, from `log_start` on.
    pub(crate) log: VecDeque<Changes>,
    pub(crate) log_start: Revision,
    /// The log from the cursor on, where that is before `log_start`.
    pub(crate) reread: VecDeque<Changes>,
    /// The changes of some revisions before `log_start`, without their values. A command compacts a fixed number of changes, and could not
    /// read as many large values in time.
    pub(crate) outlines: BTreeMap<Revision, Changes>,
    /// The log before `log_start`, in blocks, as far as [`Kv::history`](crate::Kv::history) has lent it out since the last command.
    pub(crate) lent: OnceLock<Vec<OnceLock<Vec<Changes>>>>,
    /// What was written since [`Store::begin`].
    pub(crate) written: Vec<Record>,
    /// Where in `written` the open revision starts.
    open: usize,
    /// The changes that the durable image lacks, in order.
    pub(crate) dirty: Vec<Dirty>,
    /// The sum of the hashes of all records.
    pub(crate) digest: u64,
    pub(crate) used_bytes: u64,
    /// How many keys exist.
    pub(crate) live: u64,
    scratch: Vec<u8>,
}

/// A change of the durable image.
#[derive(Debug)]
pub(crate) enum Dirty {
    Kept(Record),
    /// The entry under this key of the image.
    Removed(Vec<u8>),
}

/// A key, and one of its versions.
pub(crate) type Found<'a> = (&'a [u8], &'a Version);

/// What one revision changed.
#[derive(Debug, Clone)]
pub(crate) enum Changes {
    One(Record),
    Many(Box<[Record]>),
}

impl Changes {
    pub(crate) fn new(records: &[Record]) -> Self {
        match records {
            [record] => Self::One(record.clone()),
            records => Self::Many(records.into()),
        }
    }

    pub(crate) fn records(&self) -> &[Record] {
        match self {
            Self::One(record) => std::slice::from_ref(record),
            Self::Many(records) => records,
        }
    }

    fn is_large(&self) -> bool {
        self.records().iter().map(|record| record.bytes().len()).sum::<usize>() > OUTLINED_BYTES * self.records().len()
    }

    fn outline(&self, scratch: &mut Vec<u8>) -> Self {
        Self::new(&self.records().iter().map(|record| Record::new(View { value: &[], ..record.view() }, scratch)).collect::<Vec<_>>())
    }
}

impl Store {
    pub(crate) fn new(ordering: Ordering) -> Self {
        let revision = match ordering {
            Ordering::Total => Revision::EMPTY,
            Ordering::PerKey => Revision(0),
        };
        Self {
            ordering,
            revision,
            compacted: Revision(-1),
            cursor: None,
            floor: Revision(0),
            keys: Index::new(),
            values: Values::new(ordering),
            log: VecDeque::new(),
            log_start: Revision::EMPTY.next(),
            reread: VecDeque::new(),
            outlines: BTreeMap::new(),
            lent: OnceLock::new(),
            written: Vec::new(),
            open: 0,
            dirty: Vec::new(),
            digest: 0,
            used_bytes: 0,
            live: 0,
            scratch: Vec::new(),
        }
    }

    /// The first revision whose changes are kept, in memory or not.
    pub(crate) fn log_first(&self) -> Revision {
        self.cursor.map_or(self.compacted.max(Revision::EMPTY.next()), |(revision, _)| revision)
    }

    /// Starts a command.
    pub(crate) fn begin(&mut self) {
        self.written.clear();
        self.open = 0;
        self.lent.take();
    }

    /// Closes the open revision, if anything was written.
    pub(crate) fn commit(&mut self) -> Revision {
        if self.written.len() > self.open {
            if self.ordering == Ordering::Total {
                self.revision = self.revision.next();
                self.log.push_back(Changes::new(&self.written[self.open..]));
            }
            self.open = self.written.len();
        }
        self.revision
    }

    /// The revision as the open transaction sees it.
    pub(crate) fn seen(&self) -> Revision {
        match self.ordering {
            Ordering::Total if self.written.len() > self.open => self.revision.next(),
            _ => self.revision,
        }
    }

    /// The key's version, if it exists.
    pub(crate) fn live(&self, key: &[u8]) -> Option<&Version> {
        self.keys.get(key).map(|versions| &versions.latest).filter(|version| !version.is_delete())
    }

    /// The key's record, if it exists.
    pub(crate) fn live_record(&self, key: &[u8]) -> Option<Record> {
        self.live(key).map(|version| self.record((key, version)))
    }

    /// The record of a version. This may read the disk.
    pub(crate) fn record(&self, (key, version): Found<'_>) -> Record {
        self.values.record(key, version)
    }

    /// The version that a record stands for, unless a compaction has removed it.
    pub(crate) fn version_of(&self, record: &Record) -> Option<&Version> {
        self.keys.get(record.key())?.made_by(record.version_of())
    }

    /// The keys of a range that exist, in order; at a revision, or as they are.
    pub(crate) fn range<'a>(&'a self, key: &'a [u8], range_end: &'a [u8], at: Option<Revision>) -> impl Iterator<Item = Found<'a>> {
        self.keys.range(key, range_end).filter_map(move |(key, versions)| {
            let version = at.map_or(Some(&versions.latest), |revision| versions.at(revision))?;
            (!version.is_delete()).then_some((key, version))
        })
    }

    /// How many keys of a range exist.
    pub(crate) fn count(&self, key: &[u8], range_end: &[u8], at: Option<Revision>) -> u64 {
        self.range(key, range_end, at).count() as u64
    }

    /// Writes a version of a key in the open revision, or deletes the key, which must exist. Returns the lease that it had before.
    pub(crate) fn write(&mut self, key: &[u8], new: Option<(&[u8], LeaseId)>) -> LeaseId {
        let before = self.keys.write(key, self.ordering == Ordering::Total, |last| {
            let existing = last.filter(|last| !last.is_delete());
            let (revision, sub) = match self.ordering {
                Ordering::Total => (self.revision.next(), (self.written.len() - self.open) as u64),
                Ordering::PerKey => (last.map_or(self.floor, |last| last.revision).next(), 0),
            };
            let view = match new {
                Some((value, lease)) => {
                    let (create, version) = existing.map_or((revision, 1), |last| (last.create, last.version + 1));
                    self.live += u64::from(existing.is_none());
                    View { deleted: false, revision, sub, create, version, lease, key, value }
                }
                None => {
                    debug_assert!(existing.is_some(), "only what exists is deleted");
                    self.live -= 1;
                    View { deleted: true, revision, sub, create: Revision(0), version: 0, lease: LeaseId::NONE, key, value: &[] }
                }
            };
            let record = Record::new(view, &mut self.scratch);
            self.dirty.push(Dirty::Kept(record.clone()));
            self.written.push(record.clone());
            let version = self.values.add(record, &view);
            self.digest = self.digest.wrapping_add(version.hash);
            self.used_bytes += version.size_bytes();
            version
        });
        if let (Some(replaced), Ordering::PerKey) = (&before, self.ordering) {
            self.forget(replaced);
        }
        before.map_or(LeaseId::NONE, |before| before.lease)
    }

    /// Removes what is left of a version that was taken out of the index.
    pub(crate) fn discard(&mut self, key: &[u8], version: &Version) {
        self.forget(version);
        self.dirty.push(Dirty::Removed(image_key(self.ordering, key, version.place())));
    }

    fn forget(&mut self, version: &Version) {
        self.digest = self.digest.wrapping_sub(version.hash);
        self.used_bytes -= version.size_bytes();
        self.values.remove(version);
    }

    /// Drops old records from memory, as far as the stored image has them.
    pub(crate) fn evict(&mut self) {
        while let Some(revision) = self.values.evict() {
            self.lent.take();
            // Of that revision itself a snapshot that is being installed may hold only a part.
            while self.log_start < revision
                && let Some(changes) = self.log.pop_front()
            {
                // Reading a revision ends at the first record of the next.
                if changes.is_large() || self.log.front().is_some_and(Changes::is_large) {
                    self.outlines.insert(self.log_start, changes.outline(&mut self.scratch));
                }
                self.log_start = self.log_start.next();
            }
        }
    }

    /// The log from a revision on, out of the stored image: one revision at least, and none from `end` on, which is at most `log_start`.
    pub(crate) fn reread(&self, from: Revision, end: Revision) -> VecDeque<Changes> {
        self.try_reread(from, end).unwrap_or_else(|why| StateLost(why).stop())
    }

    fn try_reread(&self, from: Revision, mut end: Revision) -> Result<VecDeque<Changes>, Corrupt> {
        let (mut read, mut bytes, mut last) = (Vec::new(), 0, from);
        self.values.image().scan(&image_key(Ordering::Total, &[], (from, 0)), &mut |key, value| {
            if key.first() != Some(&RECORD) {
                return false;
            }
            let record = Record::from_image(value);
            let revision = record.as_ref().map_or(last, Record::revision);
            if revision >= end || (revision > last && bytes >= REREAD_BYTES) {
                end = end.min(revision);
                return false;
            }
            (last, bytes) = (revision, bytes + value.len());
            read.push(record);
            true
        })?;
        let read = read.into_iter().collect::<Result<Vec<Record>, _>>()?;
        let (mut rest, mut log) = (&read[..], VecDeque::new());
        for revision in (from.0..end.0).map(Revision) {
            let (records, later) = rest.split_at(rest.iter().take_while(|record| record.revision() == revision).count());
            self.verify_changes(revision, records)?;
            log.push_back(Changes::new(records));
            rest = later;
        }
        if rest.is_empty() && !log.is_empty() {
            Ok(log)
        } else {
            Err(Corrupt::new(format!("the changes after revision {from} are out of order")))
        }
    }

    fn verify_changes(&self, revision: Revision, records: &[Record]) -> Result<(), Corrupt> {
        // Only the oldest revision may have lost changes to a compaction; the stored image lags, and may still have those.
        let is_oldest = revision == self.log_first();
        let differs = || Corrupt::new(format!("the changes of revision {revision} are not as they were written"));
        if records.is_empty() && !is_oldest && revision != self.compacted {
            return Err(differs());
        }
        records.iter().try_for_each(|record| match self.version_of(record) {
            Some(version) => verify(record.bytes(), version.hash),
            None if is_oldest => Ok(()),
            None => Err(differs()),
        })
    }
}
