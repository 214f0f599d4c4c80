//! Key comparison for the index. A search is memory-bound, so this code avoids calls and pointer chasing.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Deref;

const SHORT_BYTES_MAX: usize = 46;
const CACHE_LINE_BYTES: usize = 64;

/// Compares slices lexicographically, eight bytes at a time.
#[inline]
pub(super) fn compare(a: &[u8], b: &[u8]) -> Ordering {
    let Some(last) = a.len().min(b.len()).checked_sub(8).filter(|last| *last < CACHE_LINE_BYTES) else { return a.cmp(b) };
    let word = |bytes: &[u8], at: usize| bytes[at..].first_chunk().map_or(0, |word| u64::from_be_bytes(*word));
    let mut at = 0;
    while at < last && word(a, at) == word(b, at) {
        at += 8;
    }
    // The last word may overlap bytes that are already known to be equal.
    (word(a, at.min(last)), a.len()).cmp(&(word(b, at.min(last)), b.len()))
}

/// Prefetches the first cache lines of a buffer in parallel; a binary search would miss on them one after another.
#[inline]
pub(super) fn prefetch<T: Copy + Into<u32>>(items: &[T]) {
    touch(items.iter().step_by(CACHE_LINE_BYTES / size_of::<T>()).take(24).copied());
}

/// Reads the numbers only to bring them into the CPU cache.
#[inline]
fn touch(numbers: impl Iterator<Item = impl Into<u32>>) {
    std::hint::black_box(numbers.fold(0, |all, number| all ^ number.into()));
}

/// A fence key: the separator between two leaves. Short keys are stored inline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fence {
    Short(u8, [u8; SHORT_BYTES_MAX]),
    Long(Box<[u8]>),
}

impl From<&[u8]> for Fence {
    fn from(key: &[u8]) -> Self {
        let mut bytes = [0; SHORT_BYTES_MAX];
        let Some(used) = bytes.get_mut(..key.len()) else { return Self::Long(key.into()) };
        used.copy_from_slice(key);
        Self::Short(key.len() as u8, bytes)
    }
}

impl Deref for Fence {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Short(length, bytes) => &bytes[..usize::from(*length)],
            Self::Long(bytes) => bytes,
        }
    }
}

impl Borrow<[u8]> for Fence {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl Ord for Fence {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self, other)
    }
}

impl PartialOrd for Fence {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_core::Rng;

    #[test]
    fn fences_are_ordered_like_their_bytes() {
        let mut rng = Rng::new(1);
        for _ in 0..50_000 {
            let [a, b] = [(); 2]
                .map(|()| (0..rng.below(90)).map(|_| if rng.chance(20_000) { rng.next_u64() as u8 } else { 0 }).collect::<Vec<u8>>());
            assert_eq!(Fence::from(&a[..]).cmp(&Fence::from(&b[..])), a.cmp(&b), "{a:?} {b:?}");
        }
    }
}
