//! `ErasureQueue` holds the erasures whose scrubs the directory has not confirmed as ordered, and decides when they are purged.

use super::ErasureRequest;
use crate::Revision;
use crate::erasure::ErasedRange;
use crate::hash::hash;
use crate::timeline::{TIMELINE_PREFIX, erased_revision_of};
use bytes::Bytes;
use concur_base::{Change, Corrupt, Wire, wire_struct};
use std::collections::{BTreeMap, BTreeSet};

/// The state key of the queue's counters. Followed by a number, it is the key of an erasure.
pub(crate) const QUEUE_PREFIX: u8 = b'e';

/// At either limit, the queue refuses further erasures. Its entries do not count towards the quota, so a full store can erase.
const ERASURES_MAX: usize = 65_536;
const RANGES_BYTES_MAX: usize = 16 << 20;
/// The longest that one command postpones a purge.
const POSTPONEMENT_MS_MAX: u64 = 3_600_000;

/// A store's erasures with a deadline, in the order of their numbers.
#[derive(Debug, Default)]
pub struct ErasureQueue {
    erasures: BTreeMap<u64, QueuedErasure>,
    status: QueueStatus,
    /// The time until which a backup's cut keeps purges back.
    postponed_ms: u64,
    /// The numbers of the entries that differ from the stored state.
    changed_numbers: BTreeSet<u64>,
}

/// A summary of an [`ErasureQueue`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueueStatus {
    /// The number of the last erasure that was queued. The first has 1.
    pub last_number: u64,
    /// The number of the last purged erasure.
    pub purged_number: u64,
    /// Whether any purged one is not released yet.
    pub has_purged: bool,
    /// When the next purge is due, in milliseconds since 1970.
    pub purge_at_ms: Option<u64>,
    /// The latest time that the dates of the unpurged erasures claim to have passed; 0 if there is none.
    pub latest_ms: u64,
}

/// An erasure whose keys are deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueuedErasure {
    /// Its position among the store's erasures.
    pub number: u64,
    /// Its request. The purge clears the range.
    pub request: ErasureRequest,
    /// The logged time of the deletion.
    pub queued_ms: u64,
    /// The empty revision that follows its deletes; 0 with per-key ordering.
    pub revision: Revision,
    /// The number of keys that it has deleted.
    pub key_count: u64,
    /// The number of keys that it has spared.
    pub spared_count: u64,
}

impl QueuedErasure {
    /// The time by which the keys must have left all files.
    pub fn deadline_ms(&self) -> u64 {
        self.after_quarters(4)
    }

    /// The time at which nodes begin to scrub for it.
    pub fn scrub_at_ms(&self) -> u64 {
        self.after_quarters(3)
    }

    fn purge_at_ms(&self, postponed_ms: u64) -> u64 {
        postponed_ms.clamp(self.after_quarters(2), self.scrub_at_ms())
    }

    fn latest_ms(&self, postponed_ms: u64) -> u64 {
        self.queued_ms.max(postponed_ms.saturating_sub(POSTPONEMENT_MS_MAX))
    }

    fn after_quarters(&self, quarters: u64) -> u64 {
        self.queued_ms.saturating_add(self.request.within_ms.saturating_mul(quarters) / 4)
    }
}

impl ErasureQueue {
    /// Its summary.
    pub fn status(&self) -> QueueStatus {
        self.status
    }

    /// The erasures after this number.
    pub fn after(&self, number: u64) -> impl DoubleEndedIterator<Item = &QueuedErasure> + Clone {
        self.erasures.range(number.saturating_add(1)..).map(|(_, erasure)| erasure)
    }

    /// The erasures that wait for their purge.
    pub fn unpurged(&self) -> impl DoubleEndedIterator<Item = &QueuedErasure> + Clone {
        self.after(self.status.purged_number)
    }

    /// The number up to which the leader must purge now, if a purge is due.
    pub fn due_purge(&self, now_ms: u64) -> Option<u64> {
        if now_ms < self.status.purge_at_ms? {
            return None;
        }
        let last_due = self.unpurged().rfind(|erasure| erasure.after_quarters(1) <= now_ms)?;
        Some(last_due.number)
    }

    pub(super) fn find(&self, id: u64) -> Option<&QueuedErasure> {
        self.erasures.values().rfind(|erasure| erasure.request.id == id)
    }

    pub(super) fn has_room(&self) -> bool {
        let ranges_bytes: usize = self.unpurged().map(|erasure| erasure.request.key.len() + erasure.request.range_end.len()).sum();
        self.erasures.len() < ERASURES_MAX && ranges_bytes < RANGES_BYTES_MAX
    }

    /// Appends an erasure, which must have the next number.
    pub(super) fn push(&mut self, erasure: QueuedErasure) {
        self.status.last_number = erasure.number;
        self.changed_numbers.insert(erasure.number);
        self.insert(erasure);
    }

    fn insert(&mut self, erasure: QueuedErasure) {
        if erasure.number <= self.status.purged_number {
            self.status.has_purged = true;
        } else {
            let purge_at_ms = erasure.purge_at_ms(self.postponed_ms);
            self.status.purge_at_ms = Some(self.status.purge_at_ms.map_or(purge_at_ms, |time_ms| time_ms.min(purge_at_ms)));
            self.status.latest_ms = self.status.latest_ms.max(erasure.latest_ms(self.postponed_ms));
        }
        self.erasures.insert(erasure.number, erasure);
    }

    /// Marks the erasures up to `number` as purged, and takes their ranges.
    pub(crate) fn mark_purged(&mut self, number: u64) -> Vec<ErasedRange> {
        let mut ranges = Vec::new();
        let unpurged = self.erasures.range_mut(self.status.purged_number.saturating_add(1)..).map(|(_, erasure)| erasure);
        for erasure in unpurged.take_while(|erasure| erasure.number <= number) {
            let key = std::mem::take(&mut erasure.request.key);
            let range_end = std::mem::take(&mut erasure.request.range_end);
            ranges.push(ErasedRange { key, range_end, revision: erasure.revision });
            self.changed_numbers.insert(erasure.number);
            self.status.purged_number = erasure.number;
            self.status.has_purged = true;
        }
        self.schedule_purge();
        ranges
    }

    pub(super) fn postpone(&mut self, until_ms: u64) {
        let Some(waiting_number) = self.unpurged().next().map(|erasure| erasure.number) else { return };

        self.postponed_ms = self.postponed_ms.max(until_ms);
        self.schedule_purge();
        // The counters are stored together with any changed erasure.
        self.changed_numbers.insert(waiting_number);
    }

    pub(super) fn redate(&mut self, now_ms: u64) {
        for (&number, erasure) in self.erasures.range_mut(self.status.purged_number.saturating_add(1)..) {
            // The counters are stored together with any changed erasure.
            self.postponed_ms = self.postponed_ms.min(now_ms.saturating_add(POSTPONEMENT_MS_MAX));
            erasure.queued_ms = erasure.queued_ms.min(now_ms);
            self.changed_numbers.insert(number);
        }
        self.schedule_purge();
    }

    fn schedule_purge(&mut self) {
        self.status.latest_ms = self.unpurged().map(|erasure| erasure.latest_ms(self.postponed_ms)).max().unwrap_or(0);
        self.status.purge_at_ms = self.unpurged().map(|erasure| erasure.purge_at_ms(self.postponed_ms)).min();
    }

    pub(super) fn release(&mut self, number: u64) {
        let number = number.min(self.status.purged_number);
        while let Some(entry) = self.erasures.first_entry().filter(|entry| *entry.key() <= number) {
            self.changed_numbers.insert(entry.remove().number);
        }
        self.status.has_purged = self.erasures.keys().next().is_some_and(|&first| first <= self.status.purged_number);
    }

    pub(crate) fn take_changes(&mut self, changes: &mut Vec<Change>) {
        if self.changed_numbers.is_empty() {
            return;
        }
        changes.extend(self.counters_entry().map(|(key, value)| Change { key, value: Some(value) }));
        for number in std::mem::take(&mut self.changed_numbers) {
            changes.push(Change { key: erasure_key(number), value: self.erasures.get(&number).map(Wire::to_bytes) });
        }
    }

    /// The state entries, in key order. There are none before the first erasure, because earlier releases reject them.
    pub(crate) fn state_entries(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let erasures = self.erasures.values().map(|erasure| (erasure_key(erasure.number), erasure.to_bytes()));
        self.counters_entry().into_iter().chain(erasures)
    }

    fn counters_entry(&self) -> Option<(Bytes, Bytes)> {
        let QueueStatus { last_number, purged_number, .. } = self.status;
        (last_number > 0).then(|| (Bytes::from_static(&[QUEUE_PREFIX]), (last_number, purged_number, self.postponed_ms).to_bytes()))
    }

    /// Loads the next state entry.
    pub(crate) fn load_entry(&mut self, key: &[u8], value: &Bytes) -> Result<(), Corrupt> {
        if key == [QUEUE_PREFIX] {
            (self.status.last_number, self.status.purged_number, self.postponed_ms) = Wire::from_bytes(value)?;
            return Ok(());
        }
        let erasure = QueuedErasure::from_bytes(value)?;
        if *key != erasure_key(erasure.number) || erasure.number > self.status.last_number {
            return Err(Corrupt::new("stored state: a queued erasure does not match its key"));
        }
        self.insert(erasure);
        Ok(())
    }

    pub(crate) fn digest(&self) -> u64 {
        self.state_entries().map(|entry| hash(&entry.to_bytes())).fold(0, u64::wrapping_add)
    }
}

/// If a state entry belongs to the queue or the timeline, the revision to which a copy without them must compact its history.
///
/// # Errors
///
/// If the entry is malformed.
pub fn queued_revision(key: &[u8], value: &Bytes) -> Result<Option<Revision>, Corrupt> {
    Ok(match key {
        [TIMELINE_PREFIX] => Some(erased_revision_of(value)?.unwrap_or_default()),
        [QUEUE_PREFIX] | [TIMELINE_PREFIX, ..] => Some(Revision(0)),
        [QUEUE_PREFIX, ..] => Some(QueuedErasure::from_bytes(value)?.revision),
        _ => None,
    })
}

fn erasure_key(number: u64) -> Bytes {
    [&[QUEUE_PREFIX][..], &number.to_be_bytes()].concat().into()
}

wire_struct!(QueuedErasure { number, request, queued_ms, revision, key_count, spared_count });
