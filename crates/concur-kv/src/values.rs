//! The record cache: the latest records are in memory, and the others are read from the stored state.
//!
//! Records get serial numbers in the order in which they go to the engine. When the cache exceeds its limit, the store probes the stored
//! state for one of the oldest records. If that record is stored, so are all earlier ones, and they are evicted. Without stored state,
//! nothing is evicted.
//!
//! A record that is read back is verified against its hash in the index. A missing or corrupt record stops the node ([`StateLost`]).
//!
//! Records that were read back are not cached here, because the engine and the operating system have caches.

use crate::hash::hash;
use crate::index::Version;
use crate::record::RecordView;
use crate::state_key::{parse_version_id, state_key};
use crate::{KeyValue, Ordering, Record, Revision};
use bytes::Bytes;
use concur_core::internal::shrink_if_sparse;
use concur_core::{Corrupt, StateLost, StoredState};
use std::collections::VecDeque;
use std::sync::Arc;

/// The number of bytes evicted per probe of the stored state.
const EVICTION_BYTES: usize = 128 << 10;
/// A probe reads a whole record, so it evicts this many large ones, up to an eighth of the cache. Probing every other record takes
/// about 5% of a 100 kB put's CPU time.
const EVICTION_RECORDS: usize = 32;

/// A scan continues to the next value of a batch if that is at most this many records ahead. Otherwise a new scan seeks it.
const SCAN_GAP_RECORDS_MAX: u64 = 32;
/// How many bytes of other records the scans of a batch may skip, for each of its values.
const SCAN_SKIP_BYTES: usize = 2 << 10;

/// The records of all versions.
#[derive(Debug)]
pub(crate) struct Values {
    ordering: Ordering,
    /// Sorted by serial number. A removed record leaves a gap, until half of the slots are gaps.
    cache: VecDeque<(u64, Option<Record>)>,
    gap_count: usize,
    pub(crate) cached_bytes: usize,
    next_serial: u64,
    /// How many records were removed since the store was loaded.
    removed_count: u64,
    pub(crate) stored_state: Option<Arc<dyn StoredState>>,
}

/// A handle to a value that is only on disk. It can be read later, on any thread.
#[derive(Debug, Clone)]
pub struct StoredValue {
    stored_state: Arc<dyn StoredState>,
    version_id: (Revision, u64),
    hash: u64,
    bytes: usize,
}

impl Values {
    pub(crate) fn new(ordering: Ordering) -> Self {
        Self { ordering, cache: VecDeque::new(), gap_count: 0, cached_bytes: 0, next_serial: 0, removed_count: 0, stored_state: None }
    }

    pub(crate) fn add(&mut self, record: Record, view: &RecordView<'_>) -> Version {
        let version = Version::from_record(record.bytes(), view, self.allocate_serial());
        self.insert_cached(version.serial, record);
        version
    }

    pub(crate) fn allocate_serial(&mut self) -> u64 {
        self.next_serial += 1;
        self.next_serial - 1
    }

    /// Caches a record. Its serial number must be above all cached ones.
    pub(crate) fn insert_cached(&mut self, serial: u64, record: Record) {
        self.cached_bytes += record.size_bytes() as usize;
        self.cache.push_back((serial, Some(record)));
    }

    /// The number of records, cached or not.
    pub(crate) fn record_count(&self) -> u64 {
        self.next_serial - self.removed_count
    }

    /// The total number of additions and removals.
    pub(crate) fn change_count(&self) -> u64 {
        self.next_serial + self.removed_count
    }

    pub(crate) fn remove(&mut self, version: &Version) {
        self.removed_count += 1;
        if let Some(record) = self.cache_position(version).and_then(|index| self.cache[index].1.take()) {
            self.cached_bytes -= record.size_bytes() as usize;
            self.gap_count += 1;
        }
        if self.gap_count > self.cache.len() / 2 {
            self.cache.retain(|(_, record)| record.is_some());
            self.gap_count = 0;
        }
    }

    /// The position of a version's record in the cache, if it is cached.
    fn cache_position(&self, version: &Version) -> Option<usize> {
        // The guessed index is exact unless earlier gaps were closed.
        let guessed_index = usize::try_from(version.serial.checked_sub(self.cache.front()?.0)?).unwrap_or(usize::MAX);
        if self.cache.get(guessed_index).is_some_and(|(serial, _)| *serial == version.serial) {
            return Some(guessed_index);
        }
        self.cache.binary_search_by_key(&version.serial, |(serial, _)| *serial).ok()
    }

    /// The record of an indexed version.
    pub(crate) fn record(&self, key: &[u8], version: &Version) -> Record {
        if let Some(record) = self.cache_position(version).and_then(|index| self.cache[index].1.as_ref()) {
            return record.clone();
        }
        let read_result = self
            .stored_state()
            .get(&state_key(self.ordering, key, version.id()))
            .and_then(|stored_record| decode_verified(&stored_record.ok_or_else(|| missing_value_error(version.revision))?, version.hash));
        read_result.unwrap_or_else(|error| StateLost(error).stop())
    }

    /// A handle to a version's value, unless it is cached. With per-key ordering a later write would overwrite the value on disk, so the
    /// read cannot be deferred.
    pub(crate) fn defer_read(&self, key: &[u8], version: &Version) -> Option<StoredValue> {
        if self.ordering == Ordering::PerKey || self.cache_position(version).is_some() {
            return None;
        }
        Some(StoredValue {
            stored_state: self.stored_state().clone(),
            version_id: version.id(),
            hash: version.hash,
            bytes: version.value_bytes(key),
        })
    }

    pub(crate) fn stored_state(&self) -> &Arc<dyn StoredState> {
        self.stored_state.as_ref().expect("records are evicted only if there is stored state")
    }

    /// Evicts some of the oldest records, if the cache is over its limit and the engine has stored them. Returns the revision of the last
    /// one.
    pub(crate) fn evict(&mut self) -> Option<Revision> {
        shrink_if_sparse(&mut self.cache);
        let stored_state = self.stored_state.as_ref()?;
        let bytes_max = Some(stored_state.cache_bytes_max()).filter(|&bytes_max| self.cached_bytes > bytes_max)?;
        let (mut evicted_bytes, target_bytes) = (0, EVICTION_BYTES.min(bytes_max));
        let mut records = self.cache.iter().enumerate().filter_map(|(index, (_, record))| Some((index, record.as_ref()?)));
        let (index, last_record) = records.find(|(_, record)| {
            evicted_bytes += record.size_bytes() as usize;
            evicted_bytes >= target_bytes.max(record.bytes().len().saturating_mul(EVICTION_RECORDS).min(bytes_max / 8))
        })?;
        // Records that cannot be read back stay in memory, whatever the reason.
        let stored_record = stored_state.get(&state_key(self.ordering, last_record.key(), last_record.version_id())).ok().flatten();
        if stored_record.as_deref() != Some(last_record.bytes()) {
            return None;
        }
        let revision = last_record.revision();
        self.gap_count -= self.cache.drain(..=index).filter(|(_, record)| record.is_none()).count();
        self.cached_bytes -= evicted_bytes;
        Some(revision)
    }
}

impl StoredValue {
    /// The length of the value.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Reads the value. Returns `None` if a compaction has removed it or a snapshot has replaced the state.
    ///
    /// # Errors
    ///
    /// If the engine fails, or the value does not match its hash.
    pub fn read(&self) -> Result<Option<Bytes>, Corrupt> {
        let Some(stored_record) = self.stored_state.get(&state_key(Ordering::Total, &[], self.version_id))? else { return Ok(None) };
        verify_hash(&stored_record, self.hash)?;
        Ok(Some(stored_record.slice(stored_record.len() - self.bytes..)))
    }

    /// Like [`read`](Self::read) for each value. Values that were written at about the same time share one scan of the stored state,
    /// which saves about 60% of the CPU time of listing them.
    ///
    /// # Errors
    ///
    /// If the engine fails, or a value does not match its hash.
    pub fn read_batch(values: &[&Self]) -> Result<Vec<Option<Bytes>>, Corrupt> {
        let mut order: Vec<_> = values.iter().copied().enumerate().collect();
        order.sort_by_key(|(_, value)| value.version_id);
        let (mut pending, mut skip_budget) = (&order[..], values.len() * SCAN_SKIP_BYTES);
        let (mut buffer, mut spans) = (Vec::with_capacity(values.iter().map(|value| value.bytes).sum()), vec![None; values.len()]);
        while let [(_, first), after_first @ ..] = pending {
            let mut verification = Ok(());
            first.stored_state.scan(&state_key(Ordering::Total, &[], first.version_id), &mut |key, record| {
                let (Some(version_id), [(index, value), rest @ ..]) = (parse_version_id(key), pending) else { return false };
                if version_id == value.version_id {
                    verification = verify_hash(record, value.hash);
                    if verification.is_err() {
                        return false;
                    }
                    spans[*index] = Some(buffer.len()..buffer.len() + value.bytes);
                    buffer.extend_from_slice(&record[record.len() - value.bytes..]);
                    pending = rest;
                } else {
                    skip_budget = skip_budget.saturating_sub(key.len() + record.len());
                }
                // A snapshot may have replaced the stored state between two pages of a range.
                let next = pending.first().filter(|(_, next)| Arc::ptr_eq(&next.stored_state, &first.stored_state));
                next.is_some_and(|(_, next)| should_scan_to(version_id, next.version_id, skip_budget > 0))
            })?;
            verification?;
            if pending.len() > after_first.len() {
                // The first value is no longer stored.
                pending = after_first;
            }
        }
        let buffer = Bytes::from(buffer);
        Ok(spans.into_iter().map(|span| span.map(|span| buffer.slice(span))).collect())
    }
}

/// Whether a scan at the first version probably reaches the second sooner than a seek does.
fn should_scan_to((revision, sub_revision): (Revision, u64), target: (Revision, u64), may_skip: bool) -> bool {
    let (Revision(target_revision), target_sub_revision) = target;
    let records_per_revision = sub_revision.saturating_add(1);
    if !may_skip || target <= (revision, sub_revision) {
        return target == (revision, records_per_revision);
    }
    // The revisions in between are assumed to have as many records as this one has had so far.
    let target_position = target_revision.abs_diff(revision.0).saturating_mul(records_per_revision).saturating_add(target_sub_revision);
    target_position - sub_revision <= SCAN_GAP_RECORDS_MAX
}

/// Reads the values of indexed versions into the pairs at their indexes.
pub(crate) fn load_values(kvs: &mut [KeyValue], stored_values: &[(usize, StoredValue)]) {
    let batch: Vec<_> = stored_values.iter().map(|(_, value)| value).collect();
    let values = StoredValue::read_batch(&batch).unwrap_or_else(|error| StateLost(error).stop());
    for (&(index, _), value) in stored_values.iter().zip(values) {
        kvs[index].value = value.unwrap_or_else(|| StateLost(missing_value_error(kvs[index].mod_revision)).stop());
    }
}

fn missing_value_error(revision: Revision) -> Corrupt {
    Corrupt::new(format!("a value of revision {revision} is missing"))
}

fn decode_verified(bytes: &[u8], expected_hash: u64) -> Result<Record, Corrupt> {
    verify_hash(bytes, expected_hash)?;
    Ok(Record::decode(bytes)?)
}

pub(crate) fn verify_hash(bytes: &[u8], expected_hash: u64) -> Result<(), Corrupt> {
    if hash(bytes) == expected_hash { Ok(()) } else { Err(Corrupt::new("checksum mismatch in a stored value")) }
}
