//! The multi-version store: keys, their versions, and the change log.
//!
//! The [`Index`] has every retained version, and [`Values`] has their records. Revisions are consecutive, so the log is a queue: entry *n*
//! holds the changes of revision `log_start + n`. It goes back only as far as records are cached. The stored state is sorted by revision,
//! so it serves as the log before that.
//!
//! A write goes straight into the index and belongs to the open revision until [`Store::commit`]. A transaction is checked before it
//! writes, so nothing is ever rolled back. With per-key ordering there is no log. Only the newest version of each key is kept, and its
//! revision counts the key's changes. Deleted keys stay as tombstones, so no revision of a key ever repeats.
//!
//! This layer has no leases and rejects nothing.

use crate::index::{Index, Version};
use crate::record::RecordView;
use crate::state_key::{RECORD_PREFIX, state_key};
use crate::values::{Values, verify};
use crate::{LeaseId, Ordering, Record, Revision};
use concur_core::{Corrupt, StateLost};
use std::collections::{BTreeMap, VecDeque};
use std::sync::OnceLock;

/// The approximate size of one read of the log from the stored state.
const LOG_READ_BYTES: usize = 128 << 10;
/// A revision whose average record size exceeds this leaves an outline in memory when it is evicted.
pub(crate) const OUTLINE_RECORD_BYTES_MIN: usize = 2 << 10;

#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) ordering: Ordering,
    /// The last committed revision; 0 with per-key ordering.
    pub(crate) revision: Revision,
    /// The oldest readable revision.
    pub(crate) compacted: Revision,
    /// The first change that a pending compaction has not processed yet.
    pub(crate) compaction_cursor: Option<(Revision, u64)>,
    /// With per-key ordering, a new key starts above this revision.
    pub(crate) revision_floor: Revision,
    pub(crate) keys: Index,
    pub(crate) values: Values,
    /// The changes of each revision, from `log_start` on.
    pub(crate) log: VecDeque<RevisionRecords>,
    pub(crate) log_start: Revision,
    /// A read-ahead buffer of the log from the compaction cursor on, while that is before `log_start`.
    pub(crate) read_log: VecDeque<RevisionRecords>,
    /// *Outlines*: the changes of some revisions before `log_start`, without their values. Each command compacts a fixed number of changes,
    /// and reading that many large values would take too long.
    pub(crate) outlines: BTreeMap<Revision, RevisionRecords>,
    /// Blocks of the log before `log_start` that [`Kv::history`](crate::Kv::history) has loaded since the last command.
    pub(crate) history_blocks: OnceLock<Vec<OnceLock<Vec<RevisionRecords>>>>,
    /// The records written since [`Store::begin`].
    pub(crate) written: Vec<Record>,
    /// Where in `written` the open revision starts.
    open_start: usize,
    /// The changes that are not yet in the stored state, in order.
    pub(crate) dirty: Vec<PendingChange>,
    /// The sum of the hashes of all records.
    pub(crate) digest: u64,
    pub(crate) used_bytes: u64,
    /// The number of live keys.
    pub(crate) live: u64,
    scratch: Vec<u8>,
}

/// A pending change to the stored state.
#[derive(Debug)]
pub(crate) enum PendingChange {
    Put(Record),
    /// Removes the entry with this state key.
    Removed(Vec<u8>),
}

/// A key, and one of its versions.
pub(crate) type KeyVersion<'a> = (&'a [u8], &'a Version);

/// The records that one revision wrote.
#[derive(Debug, Clone)]
pub(crate) enum RevisionRecords {
    One(Record),
    Many(Box<[Record]>),
}

impl RevisionRecords {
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
        self.records().iter().map(|record| record.bytes().len()).sum::<usize>() > OUTLINE_RECORD_BYTES_MIN * self.records().len()
    }

    fn outline(&self, scratch: &mut Vec<u8>) -> Self {
        Self::new(&self.records().iter().map(|record| Record::new(RecordView { value: &[], ..record.view() }, scratch)).collect::<Vec<_>>())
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
            compaction_cursor: None,
            revision_floor: Revision(0),
            keys: Index::new(),
            values: Values::new(ordering),
            log: VecDeque::new(),
            log_start: Revision::EMPTY.next(),
            read_log: VecDeque::new(),
            outlines: BTreeMap::new(),
            history_blocks: OnceLock::new(),
            written: Vec::new(),
            open_start: 0,
            dirty: Vec::new(),
            digest: 0,
            used_bytes: 0,
            live: 0,
            scratch: Vec::new(),
        }
    }

    /// The first revision whose changes are retained, in memory or on disk.
    pub(crate) fn first_revision(&self) -> Revision {
        self.compaction_cursor.map_or(self.compacted.max(Revision::EMPTY.next()), |(revision, _)| revision)
    }

    /// Starts a command.
    pub(crate) fn begin(&mut self) {
        self.written.clear();
        self.open_start = 0;
        self.history_blocks.take();
    }

    /// Closes the open revision, if anything was written.
    pub(crate) fn commit(&mut self) -> Revision {
        if self.written.len() > self.open_start {
            if self.ordering == Ordering::Total {
                self.revision = self.revision.next();
                self.log.push_back(RevisionRecords::new(&self.written[self.open_start..]));
            }
            self.open_start = self.written.len();
        }
        self.revision
    }

    /// The revision that the open transaction sees.
    pub(crate) fn visible_revision(&self) -> Revision {
        match self.ordering {
            Ordering::Total if self.written.len() > self.open_start => self.revision.next(),
            _ => self.revision,
        }
    }

    /// The key's current version, if the key is live.
    pub(crate) fn live(&self, key: &[u8]) -> Option<&Version> {
        self.keys.get(key).map(|versions| &versions.latest).filter(|version| !version.is_delete())
    }

    /// The key's current record, if the key is live.
    pub(crate) fn live_record(&self, key: &[u8]) -> Option<Record> {
        self.live(key).map(|version| self.record((key, version)))
    }

    /// The record of a version. This may read the disk.
    pub(crate) fn record(&self, (key, version): KeyVersion<'_>) -> Record {
        self.values.record(key, version)
    }

    /// The index entry of a record, unless a compaction has removed it.
    pub(crate) fn find_version(&self, record: &Record) -> Option<&Version> {
        self.keys.get(record.key())?.find(record.version_id())
    }

    /// The live keys of a range, in order, at a revision or in the current state.
    pub(crate) fn range<'a>(&'a self, key: &'a [u8], range_end: &'a [u8], at: Option<Revision>) -> impl Iterator<Item = KeyVersion<'a>> {
        self.keys.range(key, range_end).filter_map(move |(key, versions)| {
            let version = at.map_or(Some(&versions.latest), |revision| versions.at(revision))?;
            (!version.is_delete()).then_some((key, version))
        })
    }

    /// The number of live keys in a range.
    pub(crate) fn count(&self, key: &[u8], range_end: &[u8], at: Option<Revision>) -> u64 {
        self.range(key, range_end, at).count() as u64
    }

    /// Writes a version of a key in the open revision. `None` deletes the key, which must be live. Returns the key's previous lease.
    pub(crate) fn write(&mut self, key: &[u8], new: Option<(&[u8], LeaseId)>) -> LeaseId {
        let previous = self.keys.write(key, self.ordering == Ordering::Total, |last| {
            let existing = last.filter(|last| !last.is_delete());
            let (revision, sub) = match self.ordering {
                Ordering::Total => (self.revision.next(), (self.written.len() - self.open_start) as u64),
                Ordering::PerKey => (last.map_or(self.revision_floor, |last| last.revision).next(), 0),
            };
            let view = match new {
                Some((value, lease)) => {
                    let (create_revision, version) = existing.map_or((revision, 1), |last| (last.create_revision, last.version + 1));
                    self.live += u64::from(existing.is_none());
                    RecordView { deleted: false, revision, sub, create_revision, version, lease, key, value }
                }
                None => {
                    debug_assert!(existing.is_some(), "only live keys are deleted");
                    self.live -= 1;
                    RecordView {
                        deleted: true,
                        revision,
                        sub,
                        create_revision: Revision(0),
                        version: 0,
                        lease: LeaseId::NONE,
                        key,
                        value: &[],
                    }
                }
            };
            let record = Record::new(view, &mut self.scratch);
            self.dirty.push(PendingChange::Put(record.clone()));
            self.written.push(record.clone());
            let version = self.values.add(record, &view);
            self.digest = self.digest.wrapping_add(version.hash);
            self.used_bytes += version.size_bytes();
            version
        });
        if let (Some(replaced), Ordering::PerKey) = (&previous, self.ordering) {
            self.release_version(replaced);
        }
        previous.map_or(LeaseId::NONE, |previous| previous.lease)
    }

    /// Releases a version that was removed from the index, and deletes it from the stored state.
    pub(crate) fn discard(&mut self, key: &[u8], version: &Version) {
        self.release_version(version);
        self.dirty.push(PendingChange::Removed(state_key(self.ordering, key, version.id())));
    }

    fn release_version(&mut self, version: &Version) {
        self.digest = self.digest.wrapping_sub(version.hash);
        self.used_bytes -= version.size_bytes();
        self.values.remove(version);
    }

    /// Evicts old records from memory once the engine has stored them.
    pub(crate) fn evict(&mut self) {
        while let Some(revision) = self.values.evict() {
            self.history_blocks.take();
            // `revision` itself stays in the log: a snapshot that is being installed may hold only part of it.
            while self.log_start < revision
                && let Some(changes) = self.log.pop_front()
            {
                // Reading a revision also reads the first record of the next one.
                if changes.is_large() || self.log.front().is_some_and(RevisionRecords::is_large) {
                    self.outlines.insert(self.log_start, changes.outline(&mut self.scratch));
                }
                self.log_start = self.log_start.next();
            }
        }
    }

    /// Reads the log from the stored state, starting at `from`: at least one revision, and none from `end` on. `end` is at most
    /// `log_start`.
    pub(crate) fn read_log(&self, from: Revision, end: Revision) -> VecDeque<RevisionRecords> {
        self.try_read_log(from, end).unwrap_or_else(|error| StateLost(error).stop())
    }

    fn try_read_log(&self, from: Revision, mut end: Revision) -> Result<VecDeque<RevisionRecords>, Corrupt> {
        let (mut read, mut bytes, mut last) = (Vec::new(), 0, from);
        self.values.stored_state().scan(&state_key(Ordering::Total, &[], (from, 0)), &mut |key, value| {
            if key.first() != Some(&RECORD_PREFIX) {
                return false;
            }
            let record = Record::decode(value);
            let revision = record.as_ref().map_or(last, Record::revision);
            if revision >= end || (revision > last && bytes >= LOG_READ_BYTES) {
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
            log.push_back(RevisionRecords::new(records));
            rest = later;
        }
        if rest.is_empty() && !log.is_empty() {
            Ok(log)
        } else {
            Err(Corrupt::new(format!("the changes after revision {from} are out of order")))
        }
    }

    fn verify_changes(&self, revision: Revision, records: &[Record]) -> Result<(), Corrupt> {
        // Only the oldest revision may have lost changes to a compaction. The stored state lags and may still have them.
        let is_oldest = revision == self.first_revision();
        let mismatch = || Corrupt::new(format!("the stored changes of revision {revision} do not match the index"));
        if records.is_empty() && !is_oldest && revision != self.compacted {
            return Err(mismatch());
        }
        records.iter().try_for_each(|record| match self.find_version(record) {
            Some(version) => verify(record.bytes(), version.hash),
            None if is_oldest => Ok(()),
            None => Err(mismatch()),
        })
    }
}
