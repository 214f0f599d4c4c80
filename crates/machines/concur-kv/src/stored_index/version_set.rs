//! Sets of version ids, which track the versions that remain in the stored state.

use crate::Revision;
use crate::hash::hash_pair;

/// The size and hash of a multiset of version ids.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SetDigest {
    pub(super) count: u64,
    hash_sum: u64,
}

impl SetDigest {
    #[inline]
    pub(super) fn add(&mut self, (revision, sub_revision): (Revision, u64)) {
        self.count += 1;
        self.hash_sum = self.hash_sum.wrapping_add(hash_pair(revision.0 as u64, sub_revision));
    }
}

/// A set of version ids with positive revisions. Lookups are random, so it is a bitmap that should fit the CPU cache: adjacent ids share a
/// word.
#[derive(Debug, Default)]
pub(super) struct VersionSet {
    /// One bitmap for sub-revision 0, with 64 revisions per word, and one for the other sub-revisions, with 64 of one revision per word.
    bitmaps: [SparseBitmap; 2],
}

#[derive(Debug, Default)]
struct SparseBitmap {
    /// Pairs of an address and a word of bits, sorted by address.
    words: Vec<((u64, u64), u64)>,
    /// Where each bucket starts in `words`. The buckets evenly divide the range of the addresses' first components.
    bucket_starts: Vec<usize>,
    bucket_shift: u32,
}

impl VersionSet {
    /// Adds an id that is above all others.
    pub(super) fn push(&mut self, version_id: (Revision, u64)) {
        let (bitmap_index, address, bit) = locate(version_id);
        match self.bitmaps[bitmap_index].words.last_mut() {
            Some((last_address, bits)) if *last_address == address => *bits |= bit,
            _ => self.bitmaps[bitmap_index].words.push((address, bit)),
        }
    }

    /// Must be called after the last `push` and before [`contains`](Self::contains).
    pub(super) fn build_buckets(&mut self) {
        for SparseBitmap { words, bucket_starts, bucket_shift } in self.bitmaps.iter_mut().filter(|bitmap| !bitmap.words.is_empty()) {
            let (min, max) = (words[0].0.0, words[words.len() - 1].0.0);
            *bucket_shift = ((max - min) / words.len() as u64 + 1).next_power_of_two().ilog2();
            for (index, (address, _)) in words.iter().enumerate() {
                bucket_starts.resize(((address.0 - min) >> *bucket_shift) as usize + 1, index);
            }
            bucket_starts.push(words.len());
        }
    }

    pub(super) fn contains(&self, version_id: (Revision, u64)) -> bool {
        let (bitmap_index, address, bit) = locate(version_id);
        self.bitmaps[bitmap_index].get(address).is_some_and(|bits| bits & bit != 0)
    }
}

impl SparseBitmap {
    fn get(&self, address: (u64, u64)) -> Option<u64> {
        let bucket = usize::try_from(address.0.checked_sub(self.words.first()?.0.0)? >> self.bucket_shift).ok()?;
        let words = &self.words[*self.bucket_starts.get(bucket)?..*self.bucket_starts.get(bucket + 1)?];
        words.binary_search_by_key(&address, |word| word.0).ok().map(|index| words[index].1)
    }
}

/// The bitmap, word address and bit of a version id.
fn locate((revision, sub_revision): (Revision, u64)) -> (usize, (u64, u64), u64) {
    let revision = revision.0 as u64;
    if sub_revision == 0 {
        (0, (revision / 64, 0), 1 << (revision % 64))
    } else {
        (1, (revision, sub_revision / 64), 1 << (sub_revision % 64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::Rng;
    use std::collections::BTreeSet;

    #[test]
    fn version_set_matches_btree_set_at_any_density() {
        for bits in 1..63 {
            let (mut rng, mut version_set) = (Rng::new(bits), VersionSet::default());
            let candidates: Vec<_> = (0..600).map(|_| (Revision(1 + rng.below(1 << bits) as i64), rng.below(2) * rng.below(200))).collect();
            let model: BTreeSet<_> = candidates[..300].iter().collect();
            model.iter().for_each(|version_id| version_set.push(**version_id));
            version_set.build_buckets();
            assert!(candidates.iter().all(|version_id| version_set.contains(*version_id) == model.contains(version_id)), "{bits}");
            assert!(version_set.bitmaps.iter().all(|set| set.bucket_starts.len() <= set.words.len() + 1));
        }
    }
}
