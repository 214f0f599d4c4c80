//! Iteration over the index in descending order.

use super::{Index, Versions};
use std::ops::Bound::{Excluded, Unbounded};

impl Index {
    /// The keys of [`range`](Self::range) in descending order. `range_end` must not be empty.
    pub(crate) fn range_backwards<'a>(&'a self, key: &'a [u8], range_end: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a Versions)> {
        let is_bounded = range_end != [0];
        let upper_bound = if is_bounded { Excluded(range_end) } else { Unbounded };
        let leaves = self.leaf_ids.range::<[u8], _>((Unbounded, upper_bound)).rev().map(|(_, leaf_id)| &self.leaves[*leaf_id]);

        let keys = leaves.flat_map(move |leaf| {
            let end = if is_bounded { leaf.find(range_end).unwrap_or_else(|position| position) } else { leaf.key_ends.len() };
            (0..end).rev().map(|position| (leaf.key(position), &leaf.versions[position]))
        });
        keys.take_while(move |(found_key, _)| *found_key >= key)
    }
}
