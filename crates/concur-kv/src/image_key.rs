//! Where a record stands in the durable image.

use crate::{Ordering, Revision};
use bytes::BufMut;

/// What the image's key of a record begins with, in an order per key and in a total order.
pub(crate) const KEY: u8 = b'k';
pub(crate) const RECORD: u8 = b'r';

/// The length of a record's key in a total order.
pub(crate) const PLACE_KEY_BYTES: usize = 17;

/// The key under which the image has a version of `key`.
pub(crate) fn image_key(ordering: Ordering, key: &[u8], place: (Revision, u64)) -> Vec<u8> {
    let mut out = Vec::with_capacity(image_key_bytes(ordering, key));
    put_image_key(ordering, key, place, &mut out);
    out
}

pub(crate) fn image_key_bytes(ordering: Ordering, key: &[u8]) -> usize {
    match ordering {
        Ordering::PerKey => 1 + key.len(),
        Ordering::Total => PLACE_KEY_BYTES,
    }
}

pub(crate) fn put_image_key(ordering: Ordering, key: &[u8], (revision, sub): (Revision, u64), out: &mut impl BufMut) {
    match ordering {
        Ordering::PerKey => {
            out.put_u8(KEY);
            out.put_slice(key);
        }
        Ordering::Total => {
            out.put_u8(RECORD);
            out.put_i64(revision.0);
            out.put_u64(sub);
        }
    }
}

/// The place that a key of the image names, if it is that of a record in a total order.
pub(crate) fn place_of(image_key: &[u8]) -> Option<(Revision, u64)> {
    let (revision, sub) = image_key.strip_prefix(&[RECORD])?.split_first_chunk()?;
    Some((Revision(i64::from_be_bytes(*revision)), u64::from_be_bytes(sub.try_into().ok()?)))
}
