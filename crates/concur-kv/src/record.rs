//! One version of one key.
//!
//! A [`Record`] is one allocation that holds the version *in its form on disk*. Memory, the history, the durable image and watch events
//! share it, so nothing is encoded twice. The layout, with all numbers as varints: flags, revision, index within the revision; for a value
//! also create revision, version, lease and the key's length; then the key and the value.
//!
//! A deletion is a record too (a tombstone): it has a key and a revision and nothing else.

use bytes::Bytes;
use concur_core::wire::{Malformed, put_varint, take_varint};
use concur_core::{wire_newtype, wire_struct};
use std::fmt;
use std::sync::Arc;

/// The highest revision, version or other counter in an image. No store counts so far, and counting on from here cannot overflow. A
/// restore may raise a revision to 2^62, so the limit is well above that.
pub(crate) const COUNTER_MAX: i64 = 3 << 61;

/// A revision: an empty store has revision 1, and each change adds 1. In a request, 0 means the current revision.
///
/// In a namespace ordered per key it counts the changes of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Revision(pub i64);

impl Revision {
    /// The revision of an empty store.
    pub const EMPTY: Self = Self(1);
    /// In a request, the current revision; as a compacted revision, none.
    pub const CURRENT: Self = Self(0);

    /// The one after this.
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
    /// The value; empty for a deletion or where only keys were asked for.
    pub value: Bytes,
    /// The revision at which the key was created; 0 for a deletion.
    pub create_revision: Revision,
    /// The revision of this version.
    pub mod_revision: Revision,
    /// How often the key was written since it was created; 0 for a deletion.
    pub version: i64,
    /// The lease that the key is attached to.
    pub lease: LeaseId,
}

wire_struct!(KeyValue { key, value, create_revision, mod_revision, version, lease });

/// One version of one key, or its deletion: cheap to clone, and what the history consists of.
#[derive(Clone, PartialEq, Eq)]
pub struct Record(Arc<[u8]>);

const TOMBSTONE: u8 = 1;

/// A record taken apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct View<'a> {
    pub(crate) deleted: bool,
    pub(crate) revision: Revision,
    pub(crate) sub: u64,
    pub(crate) create: Revision,
    pub(crate) version: i64,
    pub(crate) lease: LeaseId,
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
}

impl<'a> View<'a> {
    /// Checks a record of an image and takes it apart.
    #[inline]
    pub(crate) fn read(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let view = parse(bytes).ok_or(Malformed { what: "record" })?;
        let sane = view.revision.0 > 0 && !view.key.is_empty() && u32::try_from(view.sub.max(bytes.len() as u64)).is_ok();
        let live = view.create.0 > 0 && view.create <= view.revision && view.version > 0;
        let countable = view.revision.0.max(view.version) <= COUNTER_MAX;
        if sane && countable && (view.deleted || live) { Ok(view) } else { Err(Malformed { what: "record" }) }
    }
}

impl Record {
    /// Encodes a version, through `scratch` so that the record is one allocation of its exact size.
    pub(crate) fn new(view: View<'_>, scratch: &mut Vec<u8>) -> Self {
        scratch.clear();
        scratch.push(if view.deleted { TOMBSTONE } else { 0 });
        put_varint(view.revision.0 as u64, scratch);
        put_varint(view.sub, scratch);
        if !view.deleted {
            put_varint(view.create.0 as u64, scratch);
            put_varint(view.version as u64, scratch);
            put_varint(view.lease.0 as u64, scratch);
            put_varint(view.key.len() as u64, scratch);
        }
        scratch.extend_from_slice(view.key);
        scratch.extend_from_slice(view.value);
        Self(Arc::from(&scratch[..]))
    }

    /// The length of the value in a record of this length, with these numbers before a key of this length.
    pub(crate) fn value_bytes(record_bytes: usize, numbers: [i64; 5], key_bytes: usize) -> usize {
        let varints = numbers.into_iter().chain([key_bytes as i64]).map(|number| (number as u64 | 1).ilog2() as usize / 7 + 1);
        record_bytes - 1 - varints.sum::<usize>() - key_bytes
    }

    /// Reads a record back from an image.
    pub(crate) fn from_image(bytes: &[u8]) -> Result<Self, Malformed> {
        View::read(bytes).map(|_| Self::from_checked(bytes))
    }

    /// Copies an encoding that [`View::read`] accepts.
    pub(crate) fn from_checked(bytes: &[u8]) -> Self {
        Self(Arc::from(bytes))
    }

    pub(crate) fn view(&self) -> View<'_> {
        parse(&self.0).expect("a record was checked when it was made")
    }

    /// The encoding, shared.
    pub(crate) fn to_image(&self) -> Bytes {
        Bytes::from_owner(self.clone())
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn version_of(&self) -> (Revision, u64) {
        let mut rest = &self.0[1..];
        let number = |rest: &mut &[u8]| take_varint(rest).expect("a record is read as it was made");
        (Revision(number(&mut rest) as i64), number(&mut rest))
    }

    /// The key.
    pub fn key(&self) -> &[u8] {
        self.view().key
    }

    /// The value, empty for a deletion.
    pub fn value(&self) -> &[u8] {
        self.view().value
    }

    /// The revision of this version.
    pub fn revision(&self) -> Revision {
        self.version_of().0
    }

    /// Whether the key was deleted.
    pub fn is_delete(&self) -> bool {
        self.0[0] & TOMBSTONE != 0
    }

    /// Whether the key did not exist before.
    pub fn is_create(&self) -> bool {
        let view = self.view();
        !view.deleted && view.version == 1
    }

    /// The version as callers see it; key and value share the record's memory.
    pub fn key_value(&self) -> KeyValue {
        let view = self.view();
        let whole = self.to_image();
        let value_at = whole.len() - view.value.len();
        let key_at = value_at - view.key.len();
        KeyValue {
            key: whole.slice(key_at..value_at),
            value: whole.slice(value_at..),
            create_revision: view.create,
            mod_revision: view.revision,
            version: view.version,
            lease: view.lease,
        }
    }

    /// What it counts towards the quota: its bytes, and what the index takes for it.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.0.len() as u64 + RECORD_OVERHEAD_BYTES
    }
}

/// What a record takes in the index, as the quota counts it.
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
fn parse(bytes: &[u8]) -> Option<View<'_>> {
    let (&flags, mut rest) = bytes.split_first()?;
    if flags & !TOMBSTONE != 0 {
        return None;
    }
    let revision = Revision(take_varint(&mut rest)? as i64);
    let sub = take_varint(&mut rest)?;
    if flags & TOMBSTONE != 0 {
        let (create, lease) = (Revision(0), LeaseId::NONE);
        return Some(View { deleted: true, revision, sub, create, version: 0, lease, key: rest, value: &[] });
    }
    let create = Revision(take_varint(&mut rest)? as i64);
    let version = take_varint(&mut rest)? as i64;
    let lease = LeaseId(take_varint(&mut rest)? as i64);
    let key_bytes = usize::try_from(take_varint(&mut rest)?).ok()?;
    let (key, value) = rest.split_at_checked(key_bytes)?;
    Some(View { deleted: false, revision, sub, create, version, lease, key, value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_round_trips() {
        let mut scratch = Vec::new();
        let put = View {
            deleted: false,
            revision: Revision(300),
            sub: 7,
            create: Revision(2),
            version: 130,
            lease: LeaseId(-5),
            key: b"key",
            value: b"value",
        };
        let record = Record::new(put, &mut scratch);
        assert_eq!(record.view(), put);
        assert_eq!(Record::from_image(record.bytes()), Ok(record.clone()));
        let kv = record.key_value();
        assert_eq!((&kv.key[..], &kv.value[..], kv.version, kv.lease), (&b"key"[..], &b"value"[..], 130, LeaseId(-5)));
        let gone = View { deleted: true, create: Revision(0), version: 0, lease: LeaseId(0), value: b"", ..put };
        let tombstone = Record::new(gone, &mut scratch);
        assert_eq!(tombstone.view(), gone);
        assert!(tombstone.is_delete());
        assert_eq!(&tombstone.key_value().key[..], b"key");
    }

    #[test]
    fn damaged_record_is_malformed() {
        let mut scratch = Vec::new();
        let put = View {
            deleted: false,
            revision: Revision(3),
            sub: 0,
            create: Revision(3),
            version: 1,
            lease: LeaseId(0),
            key: b"key",
            value: b"",
        };
        let record = Record::new(put, &mut scratch);
        for n in 0..record.bytes().len() {
            assert!(Record::from_image(&record.bytes()[..n]).is_err(), "{n}");
        }
        assert!(Record::from_image(&[9, 9, 9]).is_err());
    }
}
