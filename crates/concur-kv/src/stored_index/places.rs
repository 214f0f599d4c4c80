//! Sets of places: which versions an image still has.

use crate::Revision;
use crate::hash::hash_pair;

/// The size and the hash of a multiset of places.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) count: u64,
    sum: u64,
}

impl Tally {
    #[inline]
    pub(super) fn add(&mut self, (revision, sub): (Revision, u64)) {
        self.count += 1;
        self.sum = self.sum.wrapping_add(hash_pair(revision.0 as u64, sub));
    }
}

/// A set of places with positive revisions. It is asked in any order, so it should fit the processor's cache: neighbours share a word.
#[derive(Debug, Default)]
pub(super) struct Places {
    /// The first changes of revisions, 64 revisions a word; and the other changes, 64 of one revision a word.
    sets: [Words; 2],
}

#[derive(Debug, Default)]
struct Words {
    /// Addresses and bits, in order.
    words: Vec<((u64, u64), u64)>,
    /// Where each bucket starts in `words`. The buckets divide the range of the addresses' first numbers evenly.
    starts: Vec<usize>,
    shift: u32,
}

impl Places {
    /// Adds a place above all others.
    pub(super) fn push(&mut self, place: (Revision, u64)) {
        let (set, address, bit) = locate(place);
        match self.sets[set].words.last_mut() {
            Some((last, bits)) if *last == address => *bits |= bit,
            _ => self.sets[set].words.push((address, bit)),
        }
    }

    /// Prepares for [`contains`](Self::contains), after the last place.
    pub(super) fn seal(&mut self) {
        for Words { words, starts, shift } in self.sets.iter_mut().filter(|set| !set.words.is_empty()) {
            let (least, most) = (words[0].0.0, words[words.len() - 1].0.0);
            *shift = ((most - least) / words.len() as u64 + 1).next_power_of_two().ilog2();
            for (at, (address, _)) in words.iter().enumerate() {
                starts.resize(((address.0 - least) >> *shift) as usize + 1, at);
            }
            starts.push(words.len());
        }
    }

    pub(super) fn contains(&self, place: (Revision, u64)) -> bool {
        let (set, address, bit) = locate(place);
        self.sets[set].get(address).is_some_and(|bits| bits & bit != 0)
    }
}

impl Words {
    fn get(&self, address: (u64, u64)) -> Option<u64> {
        let bucket = usize::try_from(address.0.checked_sub(self.words.first()?.0.0)? >> self.shift).ok()?;
        let words = &self.words[*self.starts.get(bucket)?..*self.starts.get(bucket + 1)?];
        words.binary_search_by_key(&address, |word| word.0).ok().map(|at| words[at].1)
    }
}

/// The set, the word's address and the bit of a place.
fn locate((revision, sub): (Revision, u64)) -> (usize, (u64, u64), u64) {
    let revision = revision.0 as u64;
    if sub == 0 { (0, (revision / 64, 0), 1 << (revision % 64)) } else { (1, (revision, sub / 64), 1 << (sub % 64)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_core::Rng;
    use std::collections::BTreeSet;

    #[test]
    fn places_agree_with_a_set_however_sparse() {
        for bits in 1..63 {
            let (mut rng, mut places) = (Rng::new(bits), Places::default());
            let drawn: Vec<_> = (0..600).map(|_| (Revision(1 + rng.below(1 << bits) as i64), rng.below(2) * rng.below(200))).collect();
            let model: BTreeSet<_> = drawn[..300].iter().collect();
            model.iter().for_each(|place| places.push(**place));
            places.seal();
            assert!(drawn.iter().all(|place| places.contains(*place) == model.contains(place)), "{bits}");
            assert!(places.sets.iter().all(|set| set.starts.len() <= set.words.len() + 1));
        }
    }
}
