//! The tail: the versions that are newer than the stored index's base. They come in order of place and leave in order of key.
//!
//! Sorting them costs a fraction of what finding each one's leaf in a large index does.

use crate::index::Version;
use crate::store::Found;
use concur_core::wire::shared_bytes;
use std::ops::Range;

/// How many bytes of the keys one pass of the sort looks at.
const DIGIT_BYTES: usize = 11;
/// How many versions are fetched in one loop, so that the processor waits for their memory all at once.
const BATCH_VERSIONS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Tail {
    keys: Vec<u8>,
    /// Each with the span of its key in `keys`.
    versions: Vec<(Range<usize>, Version)>,
}

/// A tail in order of key and place.
pub(super) struct Sorted {
    tail: Tail,
    /// The low 32 bits of each are a position in `tail`.
    order: std::vec::IntoIter<u128>,
    batch: Tail,
    at: usize,
}

impl Tail {
    pub(super) fn with_capacity(versions: u32) -> Self {
        Self { keys: Vec::new(), versions: Vec::with_capacity(versions as usize) }
    }

    pub(super) fn push(&mut self, key: &[u8], version: Version) {
        self.versions.push((self.keys.len()..self.keys.len() + key.len(), version));
        self.keys.extend_from_slice(key);
    }

    /// Sorts numbers made of some bytes of a key, how many they are, and its position; then each group of ties by the next bytes.
    pub(super) fn sorted(self) -> Sorted {
        let mut order: Vec<u128> = (0..self.versions.len() as u128).collect();
        let mut groups = vec![(&mut order[..], self.shared_bytes())];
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
            let open = ties.filter(|ties| ties.len() > 1 && usize::from(ties[0].to_be_bytes()[DIGIT_BYTES]) == DIGIT_BYTES);
            groups.extend(open.map(|ties| (ties, depth + DIGIT_BYTES)));
        }
        let mut sorted = Sorted { tail: self, order: order.into_iter(), batch: Self::default(), at: 0 };
        sorted.fetch();
        sorted
    }

    /// The length of the prefix that all keys have.
    fn shared_bytes(&self) -> usize {
        let keys = (0..self.versions.len()).map(|at| self.get(at).0);
        keys.reduce(|prefix, key| &prefix[..shared_bytes(prefix, key)]).map_or(0, <[u8]>::len)
    }

    fn get(&self, at: usize) -> Found<'_> {
        let (span, version) = &self.versions[at];
        (&self.keys[span.clone()], version)
    }
}

impl Sorted {
    #[inline]
    pub(super) fn peek(&self) -> Option<Found<'_>> {
        (self.at < self.batch.versions.len()).then(|| self.batch.get(self.at))
    }

    pub(super) fn advance(&mut self) {
        self.at += 1;
        if self.at == self.batch.versions.len() {
            self.fetch();
        }
    }

    fn fetch(&mut self) {
        let Tail { keys, versions } = &mut self.batch;
        keys.clear();
        versions.clear();
        versions.extend(self.order.by_ref().take(BATCH_VERSIONS).map(|entry| self.tail.versions[entry as u32 as usize].clone()));
        for (span, _) in versions {
            keys.extend_from_slice(&self.tail.keys[span.clone()]);
            *span = keys.len() - span.len()..keys.len();
        }
        self.at = 0;
    }
}
