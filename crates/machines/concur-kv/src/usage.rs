//! The parts of [`Kv::used_bytes`]. The index has each version's size, so no value is read.

use crate::lease::LEASE_BYTES;
use crate::{Kv, Revision};
use concur_base::helpers::prefix_end;

/// The number of versions in one slice of a scan.
const SLICE_VERSIONS: usize = 4096;
/// An id that precedes all versions of a key.
const BEFORE_FIRST: (Revision, u64) = (Revision(i64::MIN), 0);

/// A scan of the versions under a prefix. The store may change between its slices.
#[derive(Debug)]
pub struct SizeScan {
    last_key: Vec<u8>,
    last_version: (Revision, u64),
    range_end: Vec<u8>,
}

impl SizeScan {
    /// A scan that has not begun.
    pub fn new(prefix: &[u8]) -> Self {
        Self { last_key: prefix.to_vec(), last_version: BEFORE_FIRST, range_end: prefix_end(prefix) }
    }

    /// Visits the next versions in key order, each with its key, its size and whether it is live. Returns the rest of the scan.
    pub fn advance(self, kv: &Kv, mut visit: impl FnMut(&[u8], u64, bool)) -> Option<Self> {
        let mut visited_count = 0;
        for (key, versions) in kv.store.keys.range(&self.last_key, &self.range_end) {
            let is_resumed = visited_count == 0 && key == self.last_key;
            for version in versions.after(if is_resumed { self.last_version } else { BEFORE_FIRST }) {
                visit(key, version.size_bytes(), version.id() == versions.latest.id() && !version.is_delete());

                visited_count += 1;
                if visited_count == SLICE_VERSIONS {
                    return Some(Self { last_key: key.to_vec(), last_version: version.id(), range_end: self.range_end.clone() });
                }
            }
        }
        None
    }
}

/// The size of the leases, including those that prepared parts have reserved.
pub fn lease_bytes(kv: &Kv) -> u64 {
    (kv.leases.len() as u64 + kv.cross.reserved_lease_count) * LEASE_BYTES
}

/// The size of the parts and outcomes of transactions across namespaces.
pub fn transaction_bytes(kv: &Kv) -> u64 {
    kv.cross.size_bytes()
}

/// The first `depth` segments of a key, with their separators. A leading separator ends no segment.
pub fn leading_segments(key: &[u8], depth: usize, separator: u8) -> &[u8] {
    let mut ends = (1..key.len()).filter(|&index| key[index] == separator);
    ends.nth(depth.saturating_sub(1)).map_or(key, |end| &key[..=end])
}
