//! Key comparison for the index. A search is memory-bound, so this code avoids calls and pointer chasing.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Deref;

const INLINE_KEY_BYTES_MAX: usize = 46;
const CACHE_LINE_BYTES: usize = 64;

/// Compares slices lexicographically, eight bytes at a time.
#[inline]
pub(super) fn compare_keys(a: &[u8], b: &[u8]) -> Ordering {
    let Some(last_word_offset) = a.len().min(b.len()).checked_sub(8).filter(|last_word_offset| *last_word_offset < CACHE_LINE_BYTES) else {
        return a.cmp(b);
    };
    let word_at = |bytes: &[u8], offset: usize| bytes[offset..].first_chunk().map_or(0, |word_at| u64::from_be_bytes(*word_at));
    let mut offset = 0;
    while offset < last_word_offset && word_at(a, offset) == word_at(b, offset) {
        offset += 8;
    }
    // The last word may overlap bytes that are already known to be equal.
    (word_at(a, offset.min(last_word_offset)), a.len()).cmp(&(word_at(b, offset.min(last_word_offset)), b.len()))
}

/// Prefetches the first cache lines of a buffer in parallel; a binary search would miss on them one after another.
#[inline]
pub(super) fn prefetch<T: Copy + Into<u32>>(items: &[T]) {
    load_into_cache(items.iter().step_by(CACHE_LINE_BYTES / size_of::<T>()).take(24).copied());
}

/// Reads the numbers only to bring them into the CPU cache.
#[inline]
fn load_into_cache(numbers: impl Iterator<Item = impl Into<u32>>) {
    std::hint::black_box(numbers.fold(0, |checksum, number| checksum ^ number.into()));
}

/// A fence key: the separator between two leaves. Short keys are stored inline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fence {
    Inline(u8, [u8; INLINE_KEY_BYTES_MAX]),
    Heap(Box<[u8]>),
}

impl From<&[u8]> for Fence {
    fn from(key: &[u8]) -> Self {
        let mut bytes = [0; INLINE_KEY_BYTES_MAX];
        let Some(key_slot) = bytes.get_mut(..key.len()) else { return Self::Heap(key.into()) };
        key_slot.copy_from_slice(key);
        Self::Inline(key.len() as u8, bytes)
    }
}

impl Deref for Fence {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Self::Heap(bytes) => bytes,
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
        compare_keys(self, other)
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
    use concur_base::Rng;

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
