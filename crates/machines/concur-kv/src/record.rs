//! Records: the encoded versions of keys.
//!
//! A [`Record`] is one allocation that holds a version *in its on-disk format*. The cache, the history, the stored state and watch events
//! share it, so nothing is encoded twice. The layout, with all numbers as varints: flags, revision, sub-revision; for a put also create
//! revision, version, lease and key length; then the key and the value.
//!
//! A deletion is a record too, a *tombstone*, which has only a key and a revision.

use bytes::Bytes;
use concur_base::wire::{Malformed, put_varint, take_varint};
use concur_base::{wire_newtype, wire_struct};
use std::fmt;
use std::sync::Arc;

/// The highest revision, version or other counter that stored state may hold. No store gets this far, and incrementing from here cannot
/// overflow. A restore may bump the revision to 2^62, so the limit is well above that.
pub(crate) const COUNTER_MAX: i64 = 3 << 61;

/// A revision: an empty store has revision 1, and each change adds 1. In a request, 0 means the current revision.
///
/// With per-key ordering it counts the changes of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Revision(pub i64);

impl Revision {
    /// The revision of an empty store.
    pub const EMPTY: Self = Self(1);
    /// In a request, the current revision; as a compacted revision, none.
    pub const CURRENT: Self = Self(0);

    /// The next revision.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The id of a lease. 0 is no lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LeaseId(pub i64);

impl LeaseId {
    /// No lease.
    pub const NONE: Self = Self(0);
}

wire_newtype!(Revision, LeaseId);

/// One version of one key, as callers see it. The bytes are shared with the store, not copied.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value; empty for a tombstone or a keys-only query.
    pub value: Bytes,
    /// The revision at which the key was created; 0 for a tombstone.
    pub create_revision: Revision,
    /// The revision of this version.
    pub mod_revision: Revision,
    /// The number of writes since the key was created; 0 for a tombstone.
    pub version: i64,
    /// The lease that the key is attached to.
    pub lease: LeaseId,
}

wire_struct!(KeyValue { key, value, create_revision, mod_revision, version, lease });

/// One version of one key, or a tombstone. The history consists of records, which are cheap to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct Record(Arc<[u8]>);

const TOMBSTONE_FLAG: u8 = 1;
/// A larger value is copied straight into its record.
const SCRATCH_VALUE_BYTES_MAX: usize = 8 << 10;

/// The decoded fields of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordView<'a> {
    pub(crate) is_tombstone: bool,
    pub(crate) revision: Revision,
    pub(crate) sub_revision: u64,
    pub(crate) create_revision: Revision,
    pub(crate) version: i64,
    pub(crate) lease: LeaseId,
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
}

impl<'a> RecordView<'a> {
    /// Decodes and validates a stored record.
    #[inline]
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let view = parse_record(bytes).ok_or(Malformed { what: "record" })?;
        let is_well_formed =
            view.revision.0 > 0 && !view.key.is_empty() && u32::try_from(view.sub_revision.max(bytes.len() as u64)).is_ok();
        let is_valid_put = view.create_revision.0 > 0 && view.create_revision <= view.revision && view.version > 0;
        let is_in_range = view.revision.0.max(view.version) <= COUNTER_MAX;
        if is_well_formed && is_in_range && (view.is_tombstone || is_valid_put) { Ok(view) } else { Err(Malformed { what: "record" }) }
    }
}

impl Record {
    /// Encodes a version, through `scratch` so that the record is one allocation of its exact size.
    pub(crate) fn new(view: RecordView<'_>, scratch: &mut Vec<u8>) -> Self {
        scratch.clear();
        scratch.push(if view.is_tombstone { TOMBSTONE_FLAG } else { 0 });
        put_varint(view.revision.0 as u64, scratch);
        put_varint(view.sub_revision, scratch);
        if !view.is_tombstone {
            put_varint(view.create_revision.0 as u64, scratch);
            put_varint(view.version as u64, scratch);
            put_varint(view.lease.0 as u64, scratch);
            put_varint(view.key.len() as u64, scratch);
        }
        scratch.extend_from_slice(view.key);
        if view.value.len() <= SCRATCH_VALUE_BYTES_MAX {
            scratch.extend_from_slice(view.value);
            return Self(Arc::from(&scratch[..]));
        }

        let mut bytes: Arc<[u8]> = std::iter::repeat_n(0, scratch.len() + view.value.len()).collect();
        let (head, value) = Arc::make_mut(&mut bytes).split_at_mut(scratch.len());
        head.copy_from_slice(scratch);
        value.copy_from_slice(view.value);
        Self(bytes)
    }

    /// Computes the length of a record's value from the record length, the numeric fields and the key length.
    pub(crate) fn value_bytes(record_bytes: usize, numeric_fields: [i64; 5], key_bytes: usize) -> usize {
        let varint_lengths = numeric_fields.into_iter().chain([key_bytes as i64]).map(|field| (field as u64 | 1).ilog2() as usize / 7 + 1);
        record_bytes - 1 - varint_lengths.sum::<usize>() - key_bytes
    }

    /// Validates and copies a stored record.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        RecordView::decode(bytes).map(|_| Self::from_validated(bytes))
    }

    /// Copies an encoding that [`RecordView::decode`] accepts.
    pub(crate) fn from_validated(bytes: &[u8]) -> Self {
        Self(Arc::from(bytes))
    }

    pub(crate) fn view(&self) -> RecordView<'_> {
        parse_record(&self.0).expect("records are validated on creation")
    }

    /// The encoding, without a copy.
    pub(crate) fn to_shared_bytes(&self) -> Bytes {
        Bytes::from_owner(self.clone())
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    #[inline]
    pub(crate) fn version_id(&self) -> (Revision, u64) {
        let mut rest = &self.0[1..];
        let next_varint = |rest: &mut &[u8]| take_varint(rest).expect("records are validated on creation");
        (Revision(next_varint(&mut rest) as i64), next_varint(&mut rest))
    }

    /// The key.
    pub fn key(&self) -> &[u8] {
        self.view().key
    }

    /// The value; empty for a tombstone.
    pub fn value(&self) -> &[u8] {
        self.view().value
    }

    /// The revision of this version.
    #[inline]
    pub fn revision(&self) -> Revision {
        self.version_id().0
    }

    /// Whether the key was deleted.
    pub fn is_delete(&self) -> bool {
        self.0[0] & TOMBSTONE_FLAG != 0
    }

    /// Whether the key did not exist before.
    pub fn is_create(&self) -> bool {
        let view = self.view();
        !view.is_tombstone && view.version == 1
    }

    /// The version as callers see it; key and value share the record's memory.
    pub fn key_value(&self) -> KeyValue {
        let view = self.view();
        let bytes = self.to_shared_bytes();
        let value_start = bytes.len() - view.value.len();
        let key_start = value_start - view.key.len();
        KeyValue {
            key: bytes.slice(key_start..value_start),
            value: bytes.slice(value_start..),
            create_revision: view.create_revision,
            mod_revision: view.revision,
            version: view.version,
            lease: view.lease,
        }
    }

    /// The size that counts towards the quota: the encoding plus the index overhead.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.0.len() as u64 + RECORD_OVERHEAD_BYTES
    }
}

/// The index overhead of a record, as the quota counts it.
pub(crate) const RECORD_OVERHEAD_BYTES: u64 = 64;

impl AsRef<[u8]> for Record {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.view().fmt(f)
    }
}

#[inline]
fn parse_record(bytes: &[u8]) -> Option<RecordView<'_>> {
    let (&flags, mut rest) = bytes.split_first()?;
    if flags & !TOMBSTONE_FLAG != 0 {
        return None;
    }
    let revision = Revision(take_varint(&mut rest)? as i64);
    let sub_revision = take_varint(&mut rest)?;
    if flags & TOMBSTONE_FLAG != 0 {
        let (create_revision, lease) = (Revision(0), LeaseId::NONE);
        return Some(RecordView { is_tombstone: true, revision, sub_revision, create_revision, version: 0, lease, key: rest, value: &[] });
    }
    let create_revision = Revision(take_varint(&mut rest)? as i64);
    let version = take_varint(&mut rest)? as i64;
    let lease = LeaseId(take_varint(&mut rest)? as i64);
    let key_bytes = usize::try_from(take_varint(&mut rest)?).ok()?;
    let (key, value) = rest.split_at_checked(key_bytes)?;
    Some(RecordView { is_tombstone: false, revision, sub_revision, create_revision, version, lease, key, value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_round_trips() {
        let mut scratch = Vec::new();
        let put = RecordView {
            is_tombstone: false,
            revision: Revision(300),
            sub_revision: 7,
            create_revision: Revision(2),
            version: 130,
            lease: LeaseId(-5),
            key: b"key",
            value: b"value",
        };
        let record = Record::new(put, &mut scratch);
        assert_eq!(record.view(), put);
        let large_put = RecordView { value: &[7; SCRATCH_VALUE_BYTES_MAX + 1], ..put };
        assert_eq!(Record::new(large_put, &mut scratch).view(), large_put);
        assert_eq!(Record::decode(record.bytes()), Ok(record.clone()));
        let kv = record.key_value();
        assert_eq!((&kv.key[..], &kv.value[..], kv.version, kv.lease), (&b"key"[..], &b"value"[..], 130, LeaseId(-5)));
        let tombstone_view =
            RecordView { is_tombstone: true, create_revision: Revision(0), version: 0, lease: LeaseId(0), value: b"", ..put };
        let tombstone = Record::new(tombstone_view, &mut scratch);
        assert_eq!(tombstone.view(), tombstone_view);
        assert!(tombstone.is_delete());
        assert_eq!(&tombstone.key_value().key[..], b"key");
    }

    #[test]
    fn corrupt_record_is_malformed() {
        let mut scratch = Vec::new();
        let put = RecordView {
            is_tombstone: false,
            revision: Revision(3),
            sub_revision: 0,
            create_revision: Revision(3),
            version: 1,
            lease: LeaseId(0),
            key: b"key",
            value: b"",
        };
        let record = Record::new(put, &mut scratch);
        for n in 0..record.bytes().len() {
            assert!(Record::decode(&record.bytes()[..n]).is_err(), "{n}");
        }
        assert!(Record::decode(&[9, 9, 9]).is_err());
    }
}
