//! The keys of records in the stored state.

use crate::{Ordering, Revision};
use bytes::BufMut;

/// The first byte of a record's state key: with per-key ordering, and with total ordering.
pub(crate) const PER_KEY_RECORD_PREFIX: u8 = b'k';
pub(crate) const RECORD_PREFIX: u8 = b'r';

/// The length of a record's state key with total ordering.
pub(crate) const VERSION_KEY_BYTES: usize = 17;

/// The state key of a version of `key`.
pub(crate) fn state_key(ordering: Ordering, key: &[u8], version_id: (Revision, u64)) -> Vec<u8> {
    let mut out = Vec::with_capacity(state_key_bytes(ordering, key));
    put_state_key(ordering, key, version_id, &mut out);
    out
}

pub(crate) fn state_key_bytes(ordering: Ordering, key: &[u8]) -> usize {
    match ordering {
        Ordering::PerKey => 1 + key.len(),
        Ordering::Total => VERSION_KEY_BYTES,
    }
}

pub(crate) fn put_state_key(ordering: Ordering, key: &[u8], (revision, sub_revision): (Revision, u64), out: &mut impl BufMut) {
    match ordering {
        Ordering::PerKey => {
            out.put_u8(PER_KEY_RECORD_PREFIX);
            out.put_slice(key);
        }
        Ordering::Total => {
            out.put_u8(RECORD_PREFIX);
            out.put_i64(revision.0);
            out.put_u64(sub_revision);
        }
    }
}

/// Parses the revision and sub-revision from a state key; `None` unless it is a record's key with total ordering.
pub(crate) fn parse_version_id(key: &[u8]) -> Option<(Revision, u64)> {
    let (revision, sub_revision) = key.strip_prefix(&[RECORD_PREFIX])?.split_first_chunk()?;
    Some((Revision(i64::from_be_bytes(*revision)), u64::from_be_bytes(sub_revision.try_into().ok()?)))
}
