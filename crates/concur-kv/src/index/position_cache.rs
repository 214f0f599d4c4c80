//! `PositionCache` remembers the leaf position of recently overwritten keys. Most writes go to such keys, and a hit saves the search.
//!
//! Entries are not updated when a key moves or is removed, so the index compares the key that it finds at a cached position.

use crate::hash::hash;

/// A slot packs a leaf id, a position in the leaf, and some bits of the key's hash as a tag.
const POSITION_BITS: u32 = 6;
const TAG_BITS: u32 = 6;
const SLOTS_PER_LEAF: usize = 256;
const SLOTS_MAX: usize = 64 << 10;

/// A leaf id and a position in that leaf.
pub(super) type LeafPosition = (usize, usize);

#[derive(Debug, Default)]
pub(super) struct PositionCache {
    /// The length is zero or a power of two.
    slots: Vec<u32>,
}

impl PositionCache {
    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<LeafPosition> {
        let (slot, tag) = self.slot(key)?;
        let entry = self.slots[slot];
        let position = (entry >> TAG_BITS) as usize;
        (entry % (1 << TAG_BITS) == tag).then_some((position >> POSITION_BITS, position % (1 << POSITION_BITS)))
    }

    /// Caches a key's position. `leaves` is the index's leaf count, which sizes the cache.
    pub(super) fn set(&mut self, key: &[u8], (leaf, at): LeafPosition, leaves: usize) {
        let slot_count = (leaves * SLOTS_PER_LEAF).next_power_of_two().min(SLOTS_MAX);
        if self.slots.len() < slot_count {
            self.slots = vec![0; slot_count];
        }
        if let Some((slot, tag)) = self.slot(key) {
            self.slots[slot] = ((leaf << POSITION_BITS | at) << TAG_BITS) as u32 | tag;
        }
    }

    #[inline]
    fn slot(&self, key: &[u8]) -> Option<(usize, u32)> {
        let (mask, hash) = (self.slots.len().checked_sub(1)?, hash(key));
        Some((hash as usize & mask, (hash >> (u64::BITS - TAG_BITS)) as u32))
    }
}
