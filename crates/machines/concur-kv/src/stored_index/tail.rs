//! The tail: the versions newer than the stored index's base. They are added in version id order and read in key order.
//!
//! Sorting them is much cheaper than finding each one's leaf in a large index.

use crate::index::Version;
use crate::store::KeyVersion;
use concur_base::wire::common_prefix_len;
use std::ops::Range;

/// How many key bytes one pass of the sort compares.
const DIGIT_BYTES: usize = 11;
/// How many versions are fetched in one loop, so that their cache misses overlap.
const BATCH_VERSIONS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Tail {
    key_buffer: Vec<u8>,
    /// The versions, each with the span of its key in `key_buffer`.
    versions: Vec<(Range<usize>, Version)>,
}

/// A tail sorted by key and version id.
pub(super) struct SortedTail {
    tail: Tail,
    /// The low 32 bits of each entry are an index into `tail`.
    order: std::vec::IntoIter<u128>,
    batch: Tail,
    batch_position: usize,
}

impl Tail {
    pub(super) fn with_capacity(version_count: u32) -> Self {
        Self { key_buffer: Vec::new(), versions: Vec::with_capacity(version_count as usize) }
    }

    pub(super) fn push(&mut self, key: &[u8], version: Version) {
        self.versions.push((self.key_buffer.len()..self.key_buffer.len() + key.len(), version));
        self.key_buffer.extend_from_slice(key);
    }

    /// Sorts integers that pack some key bytes, their count and the entry's index. Each group of ties is then sorted by the next bytes.
    pub(super) fn into_sorted(self) -> SortedTail {
        let mut order: Vec<u128> = (0..self.versions.len() as u128).collect();
        let mut groups = vec![(&mut order[..], self.common_prefix_len())];
        while let Some((group, depth)) = groups.pop() {
            for entry in group.iter_mut() {
                let rest = &self.get(*entry as u32 as usize).0[depth..];
                let (mut digit, length) = ([0; 16], rest.len().min(DIGIT_BYTES));
                digit[..length].copy_from_slice(&rest[..length]);
                digit[DIGIT_BYTES] = length as u8;
                *entry = u128::from_be_bytes(digit) | u128::from(*entry as u32);
            }
            group.sort_unstable();
            let ties = group.chunk_by_mut(|a, b| a >> 32 == b >> 32);
            let unresolved_ties = ties.filter(|ties| ties.len() > 1 && usize::from(ties[0].to_be_bytes()[DIGIT_BYTES]) == DIGIT_BYTES);
            groups.extend(unresolved_ties.map(|ties| (ties, depth + DIGIT_BYTES)));
        }
        let mut sorted_tail = SortedTail { tail: self, order: order.into_iter(), batch: Self::default(), batch_position: 0 };
        sorted_tail.fetch_batch();
        sorted_tail
    }

    /// The length of the prefix common to all keys.
    fn common_prefix_len(&self) -> usize {
        let keys = (0..self.versions.len()).map(|index| self.get(index).0);
        keys.reduce(|prefix, key| &prefix[..common_prefix_len(prefix, key)]).map_or(0, <[u8]>::len)
    }

    fn get(&self, index: usize) -> KeyVersion<'_> {
        let (span, version) = &self.versions[index];
        (&self.key_buffer[span.clone()], version)
    }
}

impl SortedTail {
    #[inline]
    pub(super) fn peek(&self) -> Option<KeyVersion<'_>> {
        (self.batch_position < self.batch.versions.len()).then(|| self.batch.get(self.batch_position))
    }

    pub(super) fn advance(&mut self) {
        self.batch_position += 1;
        if self.batch_position == self.batch.versions.len() {
            self.fetch_batch();
        }
    }

    fn fetch_batch(&mut self) {
        let Tail { key_buffer, versions } = &mut self.batch;
        key_buffer.clear();
        versions.clear();
        versions.extend(self.order.by_ref().take(BATCH_VERSIONS).map(|entry| self.tail.versions[entry as u32 as usize].clone()));
        for (span, _) in versions {
            key_buffer.extend_from_slice(&self.tail.key_buffer[span.clone()]);
            *span = key_buffer.len() - span.len()..key_buffer.len();
        }
        self.batch_position = 0;
    }
}
