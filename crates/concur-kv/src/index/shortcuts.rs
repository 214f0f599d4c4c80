//! Where keys were when they were last overwritten. Most writes go to keys that were written lately, and a shortcut saves their search.
//!
//! Nothing updates a shortcut when its key moves or goes, so the index compares the key that it finds there.

use crate::hash::hash;

/// A slot has a leaf's number, a position in it, and some bits of the key's hash.
const POSITION_BITS: u32 = 6;
const CHECK_BITS: u32 = 6;
const SLOTS_A_LEAF: usize = 256;
const SLOTS_MAX: usize = 64 << 10;

/// A leaf's number, and a position in it.
pub(super) type Spot = (usize, usize);

#[derive(Debug, Default)]
pub(super) struct Shortcuts {
    /// None, or a power of two of them.
    slots: Vec<u32>,
}

impl Shortcuts {
    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<Spot> {
        let (slot, check) = self.slot(key)?;
        let found = self.slots[slot];
        let spot = (found >> CHECK_BITS) as usize;
        (found % (1 << CHECK_BITS) == check).then_some((spot >> POSITION_BITS, spot % (1 << POSITION_BITS)))
    }

    /// Notes where a key is in an index of so many leaves.
    pub(super) fn set(&mut self, key: &[u8], (leaf, at): Spot, leaves: usize) {
        let wanted = (leaves * SLOTS_A_LEAF).next_power_of_two().min(SLOTS_MAX);
        if self.slots.len() < wanted {
            self.slots = vec![0; wanted];
        }
        if let Some((slot, check)) = self.slot(key) {
            self.slots[slot] = ((leaf << POSITION_BITS | at) << CHECK_BITS) as u32 | check;
        }
    }

    #[inline]
    fn slot(&self, key: &[u8]) -> Option<(usize, u32)> {
        let (mask, hash) = (self.slots.len().checked_sub(1)?, hash(key));
        Some((hash as usize & mask, (hash >> (u64::BITS - CHECK_BITS)) as u32))
    }
}
