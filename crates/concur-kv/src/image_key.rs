//! Where a record stands in the durable image.

use crate::{Ordering, Revision};

/// What the image's key of a record begins with, in an order per key and in a total order.
pub(crate) const KEY: u8 = b'k';
pub(crate) const RECORD: u8 = b'r';

/// The key under which the image has a version of `key`.
pub(crate) fn image_key(ordering: Ordering, key: &[u8], (revision, sub): (Revision, u64)) -> Vec<u8> {
    match ordering {
        Ordering::PerKey => [&[KEY], key].concat(),
        Ordering::Total => [&[RECORD][..], &revision.0.to_be_bytes(), &sub.to_be_bytes()].concat(),
    }
}
