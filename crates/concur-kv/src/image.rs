//! The durable image: the store as a map of byte keys to byte values.
//!
//! | key | value |
//! | --- | --- |
//! | `a`, … | users and roles, see [`crate::Auth`] |
//! | `k`, key | the key's newest version, if ordered per key |
//! | `l`, lease id | its time to live, deadline and renewals |
//! | `m` | the summary: ordering, revision, compacted, limits, alarms |
//! | `r`, revision, index | one version of one key, if ordered totally |
//!
//! Numbers in keys are big-endian, so that byte order is numerical order and an engine appends. The keys of a lease follow from the
//! versions. [`changes`](Kv::changes) returns the differences since the last call, with the latest change of a key last; applied to an
//! older image they give [`image`](Kv::image).
//!
//! The digest covers the same entries: it is a sum of hashes, updated with each record, that does not depend on the order of writes.

use crate::command::Alarm;
use crate::hash::hash;
use crate::image_key::{PLACE_KEY_BYTES, image_key, image_key_bytes, put_image_key};
use crate::index::Version;
use crate::load::Loading;
use crate::record::COUNTER_MAX;
use crate::reply::HashAnswer;
use crate::store::{Dirty, Found, Store};
use crate::{Config, Kv, KvError, LeaseId, Ordering, Record, Revision};
use bytes::{Bytes, BytesMut};
use concur_core::{Change, Corrupt, Malformed, Reader, Wire, wire_enum};
use std::collections::BTreeSet;

pub(crate) const LEASE: u8 = b'l';
pub(crate) const META: u8 = b'm';
/// A change has a copy of so small a record: that is cheaper than to share it with the engine's thread.
const COPIED_BYTES_MAX: usize = 512;

/// What the image says of the store as a whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) format: u8,
    pub(crate) ordering: Ordering,
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    pub(crate) cursor: Option<(Revision, u64)>,
    pub(crate) floor: Revision,
    pub(crate) quota_bytes: u64,
    pub(crate) txn_ops_max: u64,
    pub(crate) paused_ms: u64,
    pub(crate) alarms: BTreeSet<Alarm>,
    /// Only in an image of the second format.
    pub(crate) agreed_ms: Option<u64>,
    /// The allowance of new deadlines, if it is not the default. Only in an image of the third format.
    pub(crate) allowance_ms: Option<u64>,
}

pub(crate) const META_FORMAT: u8 = 1;
/// The format of an image with group time for its leases. Programs that do not know group time refuse it.
const META_FORMAT_AGREED: u8 = 2;
/// The format that adds an allowance. It needs feature level 4.
const META_FORMAT_ALLOWANCE: u8 = 3;

wire_enum!(Ordering { 0 => Total, 1 => PerKey });

impl Meta {
    /// Checks that the store can count on from its revisions.
    pub(crate) fn check_revisions(&self) -> Result<(), Corrupt> {
        let first = if self.ordering == Ordering::Total { Revision::EMPTY.0 } else { 0 };
        let in_range = (first..=COUNTER_MAX).contains(&self.revision.0) && (0..=COUNTER_MAX).contains(&self.floor.0);
        if in_range { Ok(()) } else { Err(Corrupt::new("image: the store's revision is out of range")) }
    }
}

impl Wire for Meta {
    fn put(&self, out: &mut Vec<u8>) {
        let Self {
            format,
            ordering,
            revision,
            compacted,
            cursor,
            floor,
            quota_bytes,
            txn_ops_max,
            paused_ms,
            alarms,
            agreed_ms,
            allowance_ms,
        } = self;
        let format = match (agreed_ms, allowance_ms) {
            (None, _) => *format,
            (Some(_), None) => META_FORMAT_AGREED,
            (Some(_), Some(_)) => META_FORMAT_ALLOWANCE,
        };
        format.put(out);
        ordering.put(out);
        revision.put(out);
        compacted.put(out);
        cursor.put(out);
        floor.put(out);
        quota_bytes.put(out);
        txn_ops_max.put(out);
        paused_ms.put(out);
        alarms.put(out);
        if let Some(agreed_ms) = agreed_ms {
            agreed_ms.put(out);
            allowance_ms.iter().for_each(|ms| ms.put(out));
        }
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let mut this = Self {
            format: Wire::get(r)?,
            ordering: Wire::get(r)?,
            revision: Wire::get(r)?,
            compacted: Wire::get(r)?,
            cursor: Wire::get(r)?,
            floor: Wire::get(r)?,
            quota_bytes: Wire::get(r)?,
            txn_ops_max: Wire::get(r)?,
            paused_ms: Wire::get(r)?,
            alarms: Wire::get(r)?,
            agreed_ms: None,
            allowance_ms: None,
        };
        if let META_FORMAT_AGREED | META_FORMAT_ALLOWANCE = this.format {
            this.agreed_ms = Some(Wire::get(r)?);
            this.allowance_ms = (this.format == META_FORMAT_ALLOWANCE).then(|| Wire::get(r)).transpose()?;
            this.format = META_FORMAT;
        }
        Ok(this)
    }
}

/// What an image's summary says, if `key` is that of the summary: how the store orders, and its revision.
pub fn image_summary(key: &[u8], value: &Bytes) -> Result<Option<(Ordering, Revision)>, Corrupt> {
    if key != [META] {
        return Ok(None);
    }
    let meta = Meta::from_bytes(value)?;
    Ok(Some((meta.ordering, meta.revision)))
}

impl Kv {
    /// Turns the written and removed records into changes, for the next call of [`changes`](Self::changes).
    pub(crate) fn encode_changes(&mut self) {
        let dirty = std::mem::take(&mut self.store.dirty);
        // With room for the summary, and for the entries that the replica adds.
        self.encoded_changes.reserve(dirty.len() + 8);
        let is_copied = |record: &Record| record.bytes().len() <= COPIED_BYTES_MAX;
        let key_bytes = |record: &Record| match self.store.ordering {
            Ordering::Total => PLACE_KEY_BYTES,
            Ordering::PerKey => image_key_bytes(Ordering::PerKey, record.key()),
        };
        let bytes = |entry: &Dirty| match entry {
            Dirty::Kept(record) => key_bytes(record) + if is_copied(record) { record.bytes().len() } else { 0 },
            Dirty::Removed(_) => 0,
        };
        let mut buffer = BytesMut::with_capacity(dirty.iter().map(bytes).sum());
        self.encoded_changes.extend(dirty.into_iter().map(|entry| match entry {
            Dirty::Kept(record) => {
                let view = record.view();
                put_image_key(self.store.ordering, view.key, (view.revision, view.sub), &mut buffer);
                let key = buffer.split().freeze();
                if !is_copied(&record) {
                    return Change { key, value: Some(Bytes::from_owner(record)) };
                }
                buffer.extend_from_slice(record.bytes());
                Change { key, value: Some(buffer.split().freeze()) }
            }
            Dirty::Removed(key) => Change { key: key.into(), value: None },
        }));
    }

    /// What changed in the durable image since the last call.
    pub fn changes(&mut self) -> Vec<Change> {
        self.store.evict();
        self.encode_changes();
        let mut changes = std::mem::take(&mut self.encoded_changes);
        changes.extend(self.auth.take_changes());
        for id in std::mem::take(&mut self.leases.dirty) {
            let value = self.leases.by_id.get(&id).map(|lease| lease.terms.to_bytes());
            changes.push(Change { key: lease_key(id), value });
        }
        if std::mem::take(&mut self.meta_dirty) {
            changes.push(Change { key: Bytes::from_static(&[META]), value: Some(self.meta().to_bytes()) });
        }
        changes
    }

    /// The whole durable image, in key order.
    pub fn image(&self) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        let entry = |found| self.store.entry(&self.store.record(found));
        let (per_key, total) = match self.store.ordering {
            Ordering::PerKey => (Some(self.store.keys.iter().map(|(key, versions)| (key, &versions.latest))), None),
            Ordering::Total => (None, Some(self.store.by_revision())),
        };
        let leases = self.leases.by_id.iter().map(|(&id, lease)| (lease_key(id), lease.terms.to_bytes()));
        let meta = (Bytes::from_static(&[META]), self.meta().to_bytes());
        let newest = per_key.into_iter().flatten().map(entry);
        let auth = self.auth.image();
        auth.chain(newest).chain(leases).chain([meta]).chain(total.into_iter().flatten().map(entry))
    }

    /// A store as an image describes it. An image without entries is an empty store with this configuration.
    pub fn from_image(config: Config, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<Self, Corrupt> {
        let mut loading = Loading::new(config);
        for (key, value) in entries {
            if let Some(serial) = loading.take(&key, &value)? {
                loading.hold(serial, &value);
            }
        }
        loading.end()
    }

    /// A hash of the whole state.
    pub fn digest(&self) -> u64 {
        let leases = self.leases.by_id.iter().map(|(id, lease)| hash(&(*id, lease.terms).to_bytes()));
        let meta = hash(&self.meta().to_bytes());
        let auth = self.auth.image().map(|entry| hash(&entry.to_bytes()));
        leases.chain(auth).fold(self.store.digest.wrapping_add(meta), u64::wrapping_add)
    }

    /// A hash of every key as it was at a revision that is neither compacted nor in the future. Equal on all replicas, whatever each of them has
    /// compacted.
    pub fn hash_at(&self, revision: Revision) -> Result<HashAnswer, KvError> {
        self.hash_by(revision, Store::hash_of_readable)
    }

    /// The same of every version from the compacted revision on: the hash that members know whose group is at feature level 0. Equal on replicas
    /// of one compacted revision.
    pub fn hash_of_history_at(&self, revision: Revision) -> Result<HashAnswer, KvError> {
        self.hash_by(revision, Store::hash_of_history)
    }

    fn hash_by(&self, revision: Revision, hash: impl Fn(&Store, Revision) -> u64) -> Result<HashAnswer, KvError> {
        if self.store.ordering == Ordering::PerKey && revision != Revision::CURRENT {
            return Err(KvError::OrderedPerKey);
        }
        let store = &self.store;
        let up_to = if revision == Revision::CURRENT { store.revision } else { revision };
        if up_to > store.revision {
            return Err(KvError::FutureRevision);
        }
        if up_to < store.compacted {
            return Err(KvError::Compacted);
        }
        let hash = match store.ordering {
            Ordering::PerKey => store.digest,
            Ordering::Total => hash(store, up_to),
        };
        Ok(HashAnswer { revision: store.revision, hash_revision: up_to, compacted: store.compacted, hash })
    }

    fn meta(&self) -> Meta {
        Meta {
            format: META_FORMAT,
            ordering: self.config.ordering,
            revision: self.store.revision,
            compacted: self.store.compacted,
            cursor: self.store.cursor,
            floor: self.store.floor,
            quota_bytes: self.config.quota_bytes,
            txn_ops_max: self.config.txn_ops_max as u64,
            paused_ms: self.leases.paused_ms,
            alarms: self.alarms.clone(),
            agreed_ms: self.leases.agreed_ms,
            allowance_ms: self.leases.raised_allowance_ms,
        }
    }
}

pub(crate) fn lease_key(id: LeaseId) -> Bytes {
    let mut key = vec![LEASE];
    key.extend_from_slice(&(id.0 as u64 ^ 1 << 63).to_be_bytes());
    Bytes::from(key)
}

pub(crate) fn lease_id(bytes: &[u8]) -> Result<LeaseId, Corrupt> {
    let bytes = <[u8; 8]>::try_from(bytes).map_err(|_| Corrupt::new("image: a lease's key"))?;
    Ok(LeaseId((u64::from_be_bytes(bytes) ^ 1 << 63) as i64))
}

impl Store {
    fn entry(&self, record: &Record) -> (Bytes, Bytes) {
        let view = record.view();
        (image_key(self.ordering, view.key, (view.revision, view.sub)).into(), record.to_image())
    }

    fn by_revision(&self) -> Vec<Found<'_>> {
        let mut all: Vec<_> = self.keys.iter().flat_map(|(key, versions)| versions.all().map(move |version| (key, version))).collect();
        all.sort_unstable_by_key(|(_, version)| version.place());
        all
    }

    // Hashes what existed at the revision. That is the same before a compaction and after it; the versions that led there are not.
    fn hash_of_readable(&self, up_to: Revision) -> u64 {
        self.range(&[], &[0], Some(up_to)).fold(0, |sum, (_, version)| sum.wrapping_add(version.hash))
    }

    // Versions that a compaction has yet to remove are left out: a hash must not tell how far that has come.
    fn hash_of_history(&self, up_to: Revision) -> u64 {
        let mut sum = 0u64;
        for (_, versions) in self.keys.iter() {
            let base = versions.at(self.compacted.min(up_to)).map(Version::place);
            for version in versions.all().take_while(|version| version.revision <= up_to) {
                let is_base = Some(version.place()) == base && !version.is_delete();
                if version.revision >= self.compacted || is_base {
                    sum = sum.wrapping_add(version.hash);
                }
            }
        }
        sum
    }
}
