//! The stored state: the store's durable form, a map of byte keys to byte values.
//!
//! | key | value |
//! | --- | --- |
//! | `a`, … | users and roles, see [`crate::Auth`] |
//! | `c`, … | transactions across stores, see [`crate::cross_txn`] |
//! | `e`, … | the erasures with a deadline, see [`crate::purge`] |
//! | `h`, … | the timeline, and the marks of erasures |
//! | `k`, key | the key's newest version (per-key ordering) |
//! | `l`, lease id | the lease's TTL, deadline and renewal count |
//! | `m` | the summary: ordering, revision, compacted revision, limits, alarms |
//! | `r`, revision, sub-revision | one version of one key (total ordering) |
//!
//! Numbers in keys are big-endian, so byte order is numerical order and the engine only appends. The keys of a lease are derived from the
//! versions. [`changes`](Kv::changes) returns the delta since the last call, with the latest change of a key last. Applying the delta to
//! the previous stored state gives [`state_entries`](Kv::state_entries).
//!
//! The digest covers the same entries. It is a sum of hashes, updated with each record, and does not depend on the order of writes.

use crate::command::Alarm;
use crate::hash::hash;
use crate::index::Version;
use crate::record::COUNTER_MAX;
use crate::reply::HashAnswer;
use crate::state_key::{VERSION_KEY_BYTES, put_state_key, state_key, state_key_bytes};
use crate::store::{KeyVersion, PendingChange, Store};
use crate::store_builder::StoreBuilder;
use crate::{Config, Kv, KvError, LeaseId, Ordering, Record, Revision};
use bytes::{Bytes, BytesMut};
use concur_base::{Change, Corrupt, Malformed, Reader, Wire, wire_enum};
use std::collections::BTreeSet;

pub(crate) const LEASE_PREFIX: u8 = b'l';
pub(crate) const SUMMARY_KEY: u8 = b'm';
/// Records up to this size are copied into a change, which is cheaper than sharing them with the engine thread.
const COPIED_RECORD_BYTES_MAX: usize = 512;

/// The summary entry: the store-wide metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoreSummary {
    pub(crate) format: u8,
    pub(crate) ordering: Ordering,
    pub(crate) revision: Revision,
    pub(crate) compacted_revision: Revision,
    pub(crate) compaction_cursor: Option<(Revision, u64)>,
    pub(crate) revision_floor: Revision,
    pub(crate) quota_bytes: u64,
    pub(crate) txn_ops_max: u64,
    pub(crate) paused_ms: u64,
    pub(crate) alarms: BTreeSet<Alarm>,
    /// The lease clock under group time. Present from format 2 on.
    pub(crate) group_time_ms: Option<u64>,
    /// The tolerance added to new deadlines, if it is not the default. Present only in format 3.
    pub(crate) tolerance_ms: Option<u64>,
}

pub(crate) const SUMMARY_FORMAT: u8 = 1;
/// The format that adds group time for leases. It needs feature level 1.
const SUMMARY_FORMAT_GROUP_TIME: u8 = 2;
/// The format that adds a deadline tolerance. It needs feature level 4.
const SUMMARY_FORMAT_TOLERANCE: u8 = 3;

wire_enum!(Ordering { 0 => Total, 1 => PerKey });

impl StoreSummary {
    /// Checks that the revision counters are in range, so that they cannot overflow.
    pub(crate) fn check_revisions(&self) -> Result<(), Corrupt> {
        let revision_min = if self.ordering == Ordering::Total { Revision::EMPTY.0 } else { 0 };
        let is_in_range = (revision_min..=COUNTER_MAX).contains(&self.revision.0) && (0..=COUNTER_MAX).contains(&self.revision_floor.0);
        if is_in_range { Ok(()) } else { Err(Corrupt::new("stored state: the store's revision is out of range")) }
    }
}

impl Wire for StoreSummary {
    fn put(&self, out: &mut Vec<u8>) {
        let Self {
            format,
            ordering,
            revision,
            compacted_revision,
            compaction_cursor,
            revision_floor,
            quota_bytes,
            txn_ops_max,
            paused_ms,
            alarms,
            group_time_ms,
            tolerance_ms,
        } = self;
        let format = match (group_time_ms, tolerance_ms) {
            (None, _) => *format,
            (Some(_), None) => SUMMARY_FORMAT_GROUP_TIME,
            (Some(_), Some(_)) => SUMMARY_FORMAT_TOLERANCE,
        };
        format.put(out);
        ordering.put(out);
        revision.put(out);
        compacted_revision.put(out);
        compaction_cursor.put(out);
        revision_floor.put(out);
        quota_bytes.put(out);
        txn_ops_max.put(out);
        paused_ms.put(out);
        alarms.put(out);
        if let Some(time_ms) = group_time_ms {
            time_ms.put(out);
            tolerance_ms.iter().for_each(|ms| ms.put(out));
        }
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let mut summary = Self {
            format: Wire::get(r)?,
            ordering: Wire::get(r)?,
            revision: Wire::get(r)?,
            compacted_revision: Wire::get(r)?,
            compaction_cursor: Wire::get(r)?,
            revision_floor: Wire::get(r)?,
            quota_bytes: Wire::get(r)?,
            txn_ops_max: Wire::get(r)?,
            paused_ms: Wire::get(r)?,
            alarms: Wire::get(r)?,
            group_time_ms: None,
            tolerance_ms: None,
        };
        if let SUMMARY_FORMAT_GROUP_TIME | SUMMARY_FORMAT_TOLERANCE = summary.format {
            summary.group_time_ms = Some(Wire::get(r)?);
            summary.tolerance_ms = (summary.format == SUMMARY_FORMAT_TOLERANCE).then(|| Wire::get(r)).transpose()?;
            summary.format = SUMMARY_FORMAT;
        }
        Ok(summary)
    }
}

/// Decodes the store's ordering and revision from the summary entry. Returns `None` for any other key.
///
/// # Errors
///
/// If the summary is malformed.
pub fn state_summary(key: &[u8], value: &Bytes) -> Result<Option<(Ordering, Revision)>, Corrupt> {
    if key != [SUMMARY_KEY] {
        return Ok(None);
    }
    let summary = StoreSummary::from_bytes(value)?;
    Ok(Some((summary.ordering, summary.revision)))
}

impl Kv {
    /// Encodes the written and removed records for the next call of [`changes`](Self::changes).
    pub(crate) fn encode_changes(&mut self) {
        let pending_changes = std::mem::take(&mut self.store.pending_changes);
        // Leave capacity for the summary and for the entries that the replica adds.
        self.encoded_changes.reserve(pending_changes.len() + 8);
        let is_copied = |record: &Record| record.bytes().len() <= COPIED_RECORD_BYTES_MAX;
        let key_bytes = |record: &Record| match self.store.ordering {
            Ordering::Total => VERSION_KEY_BYTES,
            Ordering::PerKey => state_key_bytes(Ordering::PerKey, record.key()),
        };
        let buffered_bytes = |entry: &PendingChange| match entry {
            PendingChange::Put(record) => key_bytes(record) + if is_copied(record) { record.bytes().len() } else { 0 },
            PendingChange::Remove(_) => 0,
        };
        let mut buffer = BytesMut::with_capacity(pending_changes.iter().map(buffered_bytes).sum());
        self.encoded_changes.extend(pending_changes.into_iter().map(|entry| match entry {
            PendingChange::Put(record) => {
                let view = record.view();
                put_state_key(self.store.ordering, view.key, (view.revision, view.sub_revision), &mut buffer);
                let key = buffer.split().freeze();
                if !is_copied(&record) {
                    return Change { key, value: Some(Bytes::from_owner(record)) };
                }
                buffer.extend_from_slice(record.bytes());
                Change { key, value: Some(buffer.split().freeze()) }
            }
            PendingChange::Remove(key) => Change { key: key.into(), value: None },
        }));
    }

    /// Returns the changes to the stored state since the last call.
    pub fn changes(&mut self) -> Vec<Change> {
        self.store.evict_records();
        self.encode_changes();
        let mut changes = std::mem::take(&mut self.encoded_changes);
        changes.extend(self.auth.take_changes());
        self.cross.take_changes(&mut changes);
        self.erasure_queue.take_changes(&mut changes);
        self.store.timeline.take_changes(&mut changes);
        for id in std::mem::take(&mut self.leases.dirty_ids) {
            let value = self.leases.by_id.get(&id).map(|lease| lease.terms.to_bytes());
            changes.push(Change { key: lease_key(id), value });
        }
        if std::mem::take(&mut self.is_summary_dirty) {
            changes.push(Change { key: Bytes::from_static(&[SUMMARY_KEY]), value: Some(self.summary().to_bytes()) });
        }
        changes
    }

    /// All entries of the stored state, in key order.
    pub fn state_entries(&self) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        let to_entry = |key_version| self.store.state_entry(&self.store.record(key_version));
        let (per_key_versions, versions_by_revision) = match self.store.ordering {
            Ordering::PerKey => (Some(self.store.keys.iter().map(|(key, versions)| (key, &versions.latest))), None),
            Ordering::Total => (None, Some(self.store.versions_by_revision())),
        };
        let leases = self.leases.by_id.iter().map(|(&id, lease)| (lease_key(id), lease.terms.to_bytes()));
        let summary = (Bytes::from_static(&[SUMMARY_KEY]), self.summary().to_bytes());
        let per_key_entries = per_key_versions.into_iter().flatten().map(to_entry);
        let auth = self.auth.state_entries();
        auth.chain(self.cross.state_entries())
            .chain(self.erasure_queue.state_entries())
            .chain(self.store.timeline.state_entries())
            .chain(per_key_entries)
            .chain(leases)
            .chain([summary])
            .chain(versions_by_revision.into_iter().flatten().map(to_entry))
    }

    /// Builds a store from its state entries. With no entries, the result is an empty store with this configuration.
    ///
    /// # Errors
    ///
    /// If an entry is malformed or out of order, or the entries are inconsistent.
    pub fn from_state_entries(config: Config, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<Self, Corrupt> {
        let mut builder = StoreBuilder::new(config);
        for (key, value) in entries {
            if let Some(serial) = builder.add_entry(&key, &value)? {
                builder.cache_record(serial, &value);
            }
        }
        builder.finish()
    }

    /// Checks that state entries form a store, without keeping their values in memory.
    ///
    /// # Errors
    ///
    /// As for [`from_state_entries`](Self::from_state_entries).
    pub fn check_state_entries(ordering: Ordering, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        let mut builder = StoreBuilder::new(Config { ordering, ..Config::default() });
        for (key, value) in entries {
            builder.add_entry(&key, &value)?;
        }
        builder.cache_from(builder.boundary.revision.next());
        builder.finish().map(drop)
    }

    /// A hash of the whole state.
    pub fn digest(&self) -> u64 {
        let leases = self.leases.by_id.iter().map(|(id, lease)| hash(&(*id, lease.terms).to_bytes()));
        let summary = hash(&self.summary().to_bytes()).wrapping_add(self.cross.digest());
        let summary = summary.wrapping_add(self.erasure_queue.digest()).wrapping_add(self.store.timeline.digest());
        let auth = self.auth.state_entries().map(|entry| hash(&entry.to_bytes()));
        leases.chain(auth).fold(self.store.digest.wrapping_add(summary), u64::wrapping_add)
    }

    /// The digest that members compare: the live keys, the revision, the timeline, the leases, the transactions, and the users
    /// and roles.
    ///
    /// It omits the state that may differ between healthy members. Each starts with its own node's quota, an import sets the deadlines of
    /// leases by its own clock, and releases have removed compacted versions at different speeds.
    pub(crate) fn comparable_digest(&self) -> u64 {
        let summary = hash(&(self.store.live_digest, self.store.revision, self.leases.digest).to_bytes()).wrapping_add(self.cross.digest());
        let summary = summary.wrapping_add(self.erasure_queue.digest()).wrapping_add(self.store.timeline.digest());
        self.auth.state_entries().map(|entry| hash(&entry.to_bytes())).fold(summary, u64::wrapping_add)
    }

    /// Hashes every key as of a revision. The hash is the same on all replicas, however far each has compacted.
    ///
    /// # Errors
    ///
    /// [`KvError::Compacted`] or [`KvError::FutureRevision`] if the revision is not readable. [`KvError::OrderedPerKey`] for any revision
    /// but 0 with per-key ordering.
    pub fn hash_at(&self, revision: Revision) -> Result<HashAnswer, KvError> {
        self.hash_with(revision, Store::hash_live_keys)
    }

    /// Hashes every version from the compacted revision up to `revision`. Groups at feature level 0 use this hash. It is the same on
    /// replicas that have the same compacted revision.
    ///
    /// # Errors
    ///
    /// As [`hash_at`](Self::hash_at).
    pub fn hash_of_history_at(&self, revision: Revision) -> Result<HashAnswer, KvError> {
        self.hash_with(revision, Store::hash_history)
    }

    fn hash_with(&self, revision: Revision, hash: impl Fn(&Store, Revision) -> u64) -> Result<HashAnswer, KvError> {
        if self.store.ordering == Ordering::PerKey && revision != Revision::CURRENT {
            return Err(KvError::OrderedPerKey);
        }
        let store = &self.store;
        let up_to = if revision == Revision::CURRENT { store.revision } else { revision };
        if up_to > store.revision {
            return Err(KvError::FutureRevision);
        }
        if up_to < store.oldest_readable_revision() {
            return Err(KvError::Compacted);
        }
        let hash = match store.ordering {
            Ordering::PerKey => store.digest,
            Ordering::Total => hash(store, up_to),
        };
        Ok(HashAnswer { revision: store.revision, hash_revision: up_to, compacted: self.compacted(), hash })
    }

    fn summary(&self) -> StoreSummary {
        StoreSummary {
            format: SUMMARY_FORMAT,
            ordering: self.config.ordering,
            revision: self.store.revision,
            compacted_revision: self.store.compacted_revision,
            compaction_cursor: self.store.compaction_cursor,
            revision_floor: self.store.revision_floor,
            quota_bytes: self.config.quota_bytes,
            txn_ops_max: self.config.txn_ops_max as u64,
            paused_ms: self.leases.paused_ms,
            alarms: self.alarms.clone(),
            group_time_ms: self.leases.group_time_ms,
            tolerance_ms: self.leases.raised_tolerance_ms,
        }
    }
}

pub(crate) fn lease_key(id: LeaseId) -> Bytes {
    let mut key = vec![LEASE_PREFIX];
    key.extend_from_slice(&(id.0 as u64 ^ 1 << 63).to_be_bytes());
    Bytes::from(key)
}

pub(crate) fn decode_lease_id(bytes: &[u8]) -> Result<LeaseId, Corrupt> {
    let bytes = <[u8; 8]>::try_from(bytes).map_err(|_| Corrupt::new("stored state: malformed lease key"))?;
    Ok(LeaseId((u64::from_be_bytes(bytes) ^ 1 << 63) as i64))
}

impl Store {
    fn state_entry(&self, record: &Record) -> (Bytes, Bytes) {
        let view = record.view();
        (state_key(self.ordering, view.key, (view.revision, view.sub_revision)).into(), record.to_shared_bytes())
    }

    fn versions_by_revision(&self) -> Vec<KeyVersion<'_>> {
        let mut all_versions: Vec<_> =
            self.keys.iter().flat_map(|(key, versions)| versions.iter().map(move |version| (key, version))).collect();
        all_versions.sort_unstable_by_key(|(_, version)| version.id());
        all_versions
    }

    // The keys that were live at a revision are unaffected by compaction, unlike the versions before them.
    fn hash_live_keys(&self, up_to: Revision) -> u64 {
        self.range(&[], &[0], Some(up_to)).fold(0, |sum, (_, version)| sum.wrapping_add(version.hash))
    }

    // Skips versions that await removal, so that the hash does not depend on the progress of a compaction.
    fn hash_history(&self, up_to: Revision) -> u64 {
        let mut sum = 0u64;
        for (_, versions) in self.keys.iter() {
            let base_version_id = versions.at_revision(self.compacted_revision.min(up_to)).map(Version::id);
            for version in versions.iter().take_while(|version| version.revision <= up_to) {
                let is_base = Some(version.id()) == base_version_id && !version.is_delete();
                if version.revision >= self.compacted_revision || is_base {
                    sum = sum.wrapping_add(version.hash);
                }
            }
        }
        sum
    }
}
