//! The multi-version store: keys, their versions, and the change log.
//!
//! The [`Index`] has every retained version, and [`Values`] has their records. Revisions are consecutive, so the log is a queue: entry *n*
//! holds the changes of revision `log_start + n`. It goes back only as far as records are cached. The stored state is sorted by revision,
//! so it serves as the log before that.
//!
//! A write goes straight into the index and belongs to the open revision until [`Store::commit_revision`]. A transaction is checked before
//! it writes, so nothing is ever rolled back. With per-key ordering there is no log. Only the newest version of each key is kept, and its
//! revision counts the key's changes. Deleted keys stay as tombstones, so no revision of a key ever repeats.
//!
//! This layer has no leases and rejects nothing.

use crate::count_cursors::CountCursors;
use crate::index::{Index, Version};
use crate::record::RecordView;
use crate::state_key::{RECORD_PREFIX, state_key};
use crate::timeline::Timeline;
use crate::values::{Values, verify_hash};
use crate::{LeaseId, Ordering, Record, Revision};
use concur_base::helpers::shrink_if_sparse;
use concur_base::{Corrupt, StateLost};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::OnceLock;

/// The approximate size of one read of the log from the stored state.
const LOG_READ_BYTES: usize = 128 << 10;
/// With per-key ordering, the size of overwritten records after which they are dropped from the pending changes.
const OVERWRITTEN_BYTES_MAX: u64 = 16 << 20;

/// A revision whose average record size exceeds this leaves an outline in memory when it is evicted.
pub(crate) const OUTLINE_RECORD_BYTES_MIN: usize = 2 << 10;

#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) ordering: Ordering,
    /// The last committed revision; 0 with per-key ordering.
    pub(crate) revision: Revision,
    /// The revision below which the history is discarded.
    pub(crate) compacted_revision: Revision,
    /// The first change that a pending compaction has not processed yet.
    pub(crate) compaction_cursor: Option<(Revision, u64)>,
    /// With per-key ordering, a new key starts above this revision. With total ordering, it is the revision at which the store began after
    /// an [offline restore](crate::successor_state), or 0.
    pub(crate) revision_floor: Revision,
    pub(crate) keys: Index,
    pub(crate) count_cursors: CountCursors,
    pub(crate) values: Values,
    /// The changes of each revision, from `log_start` on.
    pub(crate) log: VecDeque<RevisionRecords>,
    pub(crate) log_start: Revision,
    /// The revisions that erasures have added without a change, until they are compacted.
    pub(crate) empty_revisions: BTreeSet<Revision>,
    pub(crate) timeline: Timeline,
    /// A read-ahead buffer of the log from the compaction cursor on, while that is before `log_start`.
    pub(crate) log_read_ahead: VecDeque<RevisionRecords>,
    /// *Outlines*: the changes of some revisions before `log_start`, without their values. Each command compacts a fixed number of changes,
    /// and reading that many large values would take too long.
    pub(crate) outlines: BTreeMap<Revision, RevisionRecords>,
    /// Blocks of the log before `log_start` that [`Kv::history`](crate::Kv::history) has loaded since the last command.
    pub(crate) history_blocks: OnceLock<Vec<OnceLock<Vec<RevisionRecords>>>>,
    /// The records written since [`Store::begin_command`].
    pub(crate) written_records: Vec<Record>,
    /// Where in `written_records` the open revision starts.
    open_revision_start: usize,
    /// The changes that are not yet in the stored state, in order.
    pub(crate) pending_changes: Vec<PendingChange>,
    /// An upper bound on the size of the overwritten records among them.
    overwritten_bytes: u64,
    /// The sum of the hashes of all records.
    pub(crate) digest: u64,
    /// The sum of the hashes of the live keys' latest records, which no compaction changes.
    pub(crate) live_digest: u64,
    pub(crate) used_bytes: u64,
    /// The part of `used_bytes` that the live keys' latest records take.
    pub(crate) live_bytes: u64,
    /// The number of live keys.
    pub(crate) live_key_count: u64,
    scratch: Vec<u8>,
}

/// A pending change to the stored state.
#[derive(Debug)]
pub(crate) enum PendingChange {
    Put(Record),
    /// Removes the entry with this state key.
    Remove(Vec<u8>),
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

    fn to_outline(&self, scratch: &mut Vec<u8>) -> Self {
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
            compacted_revision: Revision(-1),
            compaction_cursor: None,
            revision_floor: Revision(0),
            keys: Index::new(),
            count_cursors: CountCursors::default(),
            values: Values::new(ordering),
            log: VecDeque::new(),
            log_start: Revision::EMPTY.next(),
            empty_revisions: BTreeSet::new(),
            timeline: Timeline::default(),
            log_read_ahead: VecDeque::new(),
            outlines: BTreeMap::new(),
            history_blocks: OnceLock::new(),
            written_records: Vec::new(),
            open_revision_start: 0,
            pending_changes: Vec::new(),
            overwritten_bytes: 0,
            digest: 0,
            live_digest: 0,
            used_bytes: 0,
            live_bytes: 0,
            live_key_count: 0,
            scratch: Vec::new(),
        }
    }

    /// The first revision whose changes are retained, in memory or on disk.
    pub(crate) fn first_revision(&self) -> Revision {
        self.compaction_cursor.map_or(self.compacted_revision.max(Revision::EMPTY.next()), |(revision, _)| revision)
    }

    /// The oldest revision at which reads and watches are complete.
    pub(crate) fn oldest_readable_revision(&self) -> Revision {
        self.timeline.erased_revision().map_or(self.compacted_revision, |erased_revision| erased_revision.max(self.compacted_revision))
    }

    /// Whether an erasure explains why a revision has no changes. Any other gap in the stored history is damage.
    pub(crate) fn may_be_empty(&self, revision: Revision) -> bool {
        self.empty_revisions.contains(&revision) || self.timeline.marks.is_revision_marked(revision)
    }

    /// Continues at a higher revision, and compacts all earlier ones. The store must have only live versions.
    pub(crate) fn skip_to(&mut self, revision: Revision) {
        self.advance_without_history(revision);
        self.revision_floor = revision;
    }

    /// Like [`skip_to`](Self::skip_to), but the store does not count as restored.
    pub(crate) fn advance_without_history(&mut self, revision: Revision) {
        self.revision = revision;
        self.compacted_revision = revision;
        self.timeline.skip_to(revision);

        self.log_start = revision;
        self.log = [RevisionRecords::new(&[])].into();
        self.outlines.clear();
        self.history_blocks.take();
    }

    /// Starts a command.
    pub(crate) fn begin_command(&mut self) {
        self.written_records.clear();
        self.open_revision_start = 0;
        self.history_blocks.take();
    }

    /// Closes the open revision, if anything was written.
    pub(crate) fn commit_revision(&mut self) -> Revision {
        if self.written_records.len() > self.open_revision_start {
            if self.ordering == Ordering::Total {
                self.revision = self.revision.next();
                self.log.push_back(RevisionRecords::new(&self.written_records[self.open_revision_start..]));
                self.timeline.append(self.revision, self.written_records.len() - self.open_revision_start);
            }
            self.open_revision_start = self.written_records.len();
        }
        self.revision
    }

    /// Adds a revision without changes.
    pub(crate) fn commit_empty_revision(&mut self) {
        self.revision = self.revision.next();
        self.log.push_back(RevisionRecords::new(&[]));
        self.empty_revisions.insert(self.revision);
        self.timeline.append(self.revision, 0);
    }

    pub(crate) fn drop_compacted_empty_revisions(&mut self) {
        self.empty_revisions = self.empty_revisions.split_off(&self.first_revision());
    }

    /// The revision that the open transaction sees.
    pub(crate) fn visible_revision(&self) -> Revision {
        match self.ordering {
            Ordering::Total if self.written_records.len() > self.open_revision_start => self.revision.next(),
            _ => self.revision,
        }
    }

    /// The key's current version, if the key is live.
    pub(crate) fn live_version(&self, key: &[u8]) -> Option<&Version> {
        self.keys.get(key).map(|versions| &versions.latest).filter(|version| !version.is_delete())
    }

    /// The key's current record, if the key is live.
    pub(crate) fn live_record(&self, key: &[u8]) -> Option<Record> {
        self.live_version(key).map(|version| self.values.live_record(key, version))
    }

    /// The record of a version. This may read the disk.
    pub(crate) fn record(&self, (key, version): KeyVersion<'_>) -> Record {
        self.values.record(key, version)
    }

    /// The index entry of a record, unless a compaction or an erasure has removed it.
    pub(crate) fn find_version(&self, record: &Record) -> Option<&Version> {
        self.keys.find_version(record)
    }

    /// The live keys of a range, in order, at a revision or in the current state.
    pub(crate) fn range<'a>(
        &'a self,
        key: &'a [u8],
        range_end: &'a [u8],
        read_revision: Option<Revision>,
    ) -> impl Iterator<Item = KeyVersion<'a>> {
        self.keys.range(key, range_end).filter_map(move |(key, versions)| Some((key, versions.live_at(read_revision)?)))
    }

    /// The number of live keys in a range.
    pub(crate) fn count_keys(&self, key: &[u8], range_end: &[u8], read_revision: Option<Revision>) -> u64 {
        self.count_cursors.count(&self.keys, key, range_end, read_revision)
    }

    /// Writes a version of a key in the open revision. `None` deletes the key, which must be live. Returns the key's previous lease.
    pub(crate) fn write(&mut self, key: &[u8], new_value: Option<(&[u8], LeaseId)>) -> LeaseId {
        let previous_version = self.keys.write(key, self.ordering == Ordering::Total, |latest_version| {
            let live_version = latest_version.filter(|latest_version| !latest_version.is_delete());
            let (revision, sub_revision) = match self.ordering {
                Ordering::Total => (self.revision.next(), (self.written_records.len() - self.open_revision_start) as u64),
                Ordering::PerKey => (latest_version.map_or(self.revision_floor, |latest_version| latest_version.revision).next(), 0),
            };
            let view = match new_value {
                Some((value, lease)) => {
                    let (create_revision, version) =
                        live_version.map_or((revision, 1), |latest_version| (latest_version.create_revision, latest_version.version + 1));
                    self.live_key_count += u64::from(live_version.is_none());
                    RecordView { is_tombstone: false, revision, sub_revision, create_revision, version, lease, key, value }
                }
                None => {
                    concur_base::check_invariant!(live_version.is_some(), "only live keys are deleted");
                    self.live_key_count -= 1;
                    RecordView {
                        is_tombstone: true,
                        revision,
                        sub_revision,
                        create_revision: Revision(0),
                        version: 0,
                        lease: LeaseId::NONE,
                        key,
                        value: &[],
                    }
                }
            };
            let record = Record::new(view, &mut self.scratch);
            self.pending_changes.push(PendingChange::Put(record.clone()));
            self.written_records.push(record.clone());
            let version = self.values.add(record, &view, live_version);
            self.digest = self.digest.wrapping_add(version.hash);
            self.live_digest = self.live_digest.wrapping_add(version.live_hash());
            self.used_bytes += version.size_bytes();
            self.live_bytes += version.live_bytes();
            version
        });
        if previous_version.is_some_and(|version| !version.is_delete()) != new_value.is_some() {
            self.count_cursors.record_change(key, new_value.is_some());
        }
        self.live_digest = self.live_digest.wrapping_sub(previous_version.as_ref().map_or(0, Version::live_hash));
        self.live_bytes -= previous_version.as_ref().map_or(0, Version::live_bytes);
        if let (Some(replaced_version), Ordering::PerKey) = (&previous_version, self.ordering) {
            self.release_version(replaced_version);
            self.drop_overwritten_changes(replaced_version.size_bytes());
        }
        previous_version.map_or(LeaseId::NONE, |previous_version| previous_version.lease)
    }

    /// Adds another store's live record outside any revision. Its key must be absent, and its id above all others.
    pub(crate) fn insert_record(&mut self, record: Record) {
        let view = record.view();
        let version = self.values.add(record.clone(), &view, None);
        self.keys.write(view.key, false, |_| version);
        self.count_cursors.record_change(view.key, true);

        self.digest = self.digest.wrapping_add(version.hash);
        self.live_digest = self.live_digest.wrapping_add(version.hash);
        self.used_bytes += version.size_bytes();
        self.live_bytes += version.size_bytes();
        self.live_key_count += 1;
        self.pending_changes.push(PendingChange::Put(record));
    }

    /// Reverses [`insert_record`](Self::insert_record), and leaves no tombstone. Returns the key's version, if it had one.
    pub(crate) fn remove_key(&mut self, key: &[u8]) -> Option<Version> {
        let version = self.keys.remove(key)?.latest;
        self.count_cursors.record_change(key, false);

        self.live_digest = self.live_digest.wrapping_sub(version.hash);
        self.live_bytes -= version.size_bytes();
        self.live_key_count -= 1;
        self.discard_version(key, &version);
        Some(version)
    }

    /// A short put can copy a large value, and the quota does not count overwritten copies, so one batch could accumulate gigabytes.
    fn drop_overwritten_changes(&mut self, overwritten_bytes: u64) {
        self.overwritten_bytes += overwritten_bytes;
        if self.overwritten_bytes > OVERWRITTEN_BYTES_MAX {
            let mut changes = std::mem::take(&mut self.pending_changes);
            changes.retain(|change| !matches!(change, PendingChange::Put(record) if self.find_version(record).is_none()));
            (self.pending_changes, self.overwritten_bytes) = (changes, 0);
        }
    }

    /// Releases a version that was removed from the index, and deletes it from the stored state.
    pub(crate) fn discard_version(&mut self, key: &[u8], version: &Version) {
        self.release_version(version);
        self.pending_changes.push(PendingChange::Remove(state_key(self.ordering, key, version.id())));
    }

    fn release_version(&mut self, version: &Version) {
        self.digest = self.digest.wrapping_sub(version.hash);
        self.used_bytes -= version.size_bytes();
        self.values.remove(version);
    }

    /// Evicts records, and frees the capacity that earlier commands needed.
    pub(crate) fn trim_cache(&mut self) {
        self.evict_records();
        shrink_if_sparse(&mut self.log);
        self.written_records.shrink_to_fit();
        self.scratch = Vec::new();
    }

    /// Evicts old records from memory once the engine has stored them.
    pub(crate) fn evict_records(&mut self) {
        while let Some(revision) = self.values.evict() {
            self.history_blocks.take();
            // `revision` itself stays in the log: a snapshot that is being installed may hold only some of its records.
            while self.log_start < revision
                && let Some(changes) = self.log.pop_front()
            {
                // Reading a revision also reads the first record of the next one.
                if changes.is_large() || self.log.front().is_some_and(RevisionRecords::is_large) {
                    self.outlines.insert(self.log_start, changes.to_outline(&mut self.scratch));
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
        let (mut stored_records, mut read_bytes, mut last_revision) = (Vec::new(), 0, from);
        self.values.stored_state().scan(&state_key(Ordering::Total, &[], (from, 0)), &mut |key, value| {
            if key.first() != Some(&RECORD_PREFIX) {
                return false;
            }
            let record = Record::decode(value);
            let revision = record.as_ref().map_or(last_revision, Record::revision);
            if revision >= end || (revision > last_revision && read_bytes >= LOG_READ_BYTES) {
                end = end.min(revision);
                return false;
            }
            (last_revision, read_bytes) = (revision, read_bytes + value.len());
            stored_records.push(record);
            true
        })?;
        let mut stored_records = stored_records.into_iter().collect::<Result<Vec<Record>, _>>()?;
        // The stored state lags, and may still have erased versions.
        stored_records.retain(|record| !self.timeline.marks.is_revision_marked(record.revision()) || self.find_version(record).is_some());
        let (mut rest, mut log) = (&stored_records[..], VecDeque::new());
        for revision in (from.0..end.0).map(Revision) {
            let (records, later_records) = rest.split_at(rest.iter().take_while(|record| record.revision() == revision).count());
            self.verify_changes(revision, records)?;
            log.push_back(RevisionRecords::new(records));
            rest = later_records;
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
        let mismatch_error = || Corrupt::new(format!("the stored changes of revision {revision} do not match the index"));
        if records.is_empty() && !is_oldest && revision != self.compacted_revision && !self.may_be_empty(revision) {
            return Err(mismatch_error());
        }
        records.iter().try_for_each(|record| match self.find_version(record) {
            Some(version) => verify_hash(record.bytes(), version.hash),
            None if is_oldest => Ok(()),
            None => Err(mismatch_error()),
        })
    }
}
