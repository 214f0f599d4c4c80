//! `HistoryBudget` limits the memory and the disk space that the old versions of all of a node's stores take together.
//!
//! Only stores with the setting `history` count, because no other history yields.

use concur_kv::OldVersions;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The budget of memory is this part of the node's default quota, and at least the minimum.
const MEMORY_QUOTA_DIVISOR: u64 = 8;
const MEMORY_BYTES_MIN: u64 = 256 << 20;
/// The budget of disk space is this part of the free space, because a defragmentation or a scrub copies the history too.
const FREE_SPACE_DIVISOR: u64 = 2;

#[derive(Debug, Default)]
pub(crate) struct HistoryBudget {
    memory_bytes_max: u64,
    memory: Usage,
    disk: Usage,
}

/// One store's part of the budget. Dropping it returns that part.
pub(crate) struct BudgetShare {
    budget: Arc<HistoryBudget>,
    versions: OldVersions,
}

/// What all stores use of one resource.
#[derive(Debug, Default)]
struct Usage {
    bytes: AtomicU64,
    /// The number of stores that use some.
    store_count: AtomicU64,
}

impl HistoryBudget {
    /// The budget of a node whose stores have this quota by default.
    pub(crate) fn for_quota(quota_bytes: u64) -> Arc<Self> {
        Arc::new(Self { memory_bytes_max: (quota_bytes / MEMORY_QUOTA_DIVISOR).max(MEMORY_BYTES_MIN), ..Self::default() })
    }

    pub(crate) fn add_share(self: &Arc<Self>) -> BudgetShare {
        BudgetShare { budget: self.clone(), versions: OldVersions::default() }
    }
}

impl BudgetShare {
    pub(crate) fn update(&mut self, versions: OldVersions) {
        let previous = std::mem::replace(&mut self.versions, versions);
        self.budget.memory.replace(previous.memory_bytes, versions.memory_bytes);
        self.budget.disk.replace(previous.bytes, versions.bytes);
    }

    /// Whether this store's history should yield on a node whose disk has `free_bytes` left.
    pub(crate) fn is_excessive(&self, free_bytes: u64) -> bool {
        self.budget.memory.is_excessive(self.versions.memory_bytes, self.budget.memory_bytes_max)
            || self.budget.disk.is_excessive(self.versions.bytes, free_bytes / FREE_SPACE_DIVISOR)
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.update(OldVersions::default());
    }
}

impl Usage {
    fn replace(&self, previous_bytes: u64, bytes: u64) {
        if bytes == previous_bytes {
            return;
        }

        // Adding a wrapped difference subtracts.
        self.bytes.fetch_add(bytes.wrapping_sub(previous_bytes), Relaxed);
        self.store_count.fetch_add(u64::from(bytes > 0).wrapping_sub(u64::from(previous_bytes > 0)), Relaxed);
    }

    /// Whether the total is over the limit, and a store has at least the average. A quiet store thus keeps its history beside a busy one.
    fn is_excessive(&self, own_bytes: u64, bytes_max: u64) -> bool {
        let total_bytes = self.bytes.load(Relaxed);
        total_bytes > bytes_max && own_bytes >= total_bytes / self.store_count.load(Relaxed).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_larger_stores_yield_to_the_memory_budget() {
        let budget = HistoryBudget::for_quota(0);
        let [mut quiet, mut busy, mut other] = std::array::from_fn(|_| budget.add_share());
        let versions = |memory_bytes| OldVersions { memory_bytes, ..OldVersions::default() };
        quiet.update(versions(1000));
        busy.update(versions(MEMORY_BYTES_MIN / 2));
        assert!(!busy.is_excessive(u64::MAX), "the node is within its budget");

        other.update(versions(MEMORY_BYTES_MIN / 2));
        assert!(busy.is_excessive(u64::MAX) && other.is_excessive(u64::MAX));
        assert!(!quiet.is_excessive(u64::MAX));

        drop(other);
        assert!(!busy.is_excessive(u64::MAX), "a stopped store returns its memory");
    }

    #[test]
    fn history_of_all_stores_takes_half_as_much_as_the_disk_has_free() {
        let budget = HistoryBudget::for_quota(0);
        let mut shards: [_; 24] = std::array::from_fn(|_| budget.add_share());
        for shard in &mut shards {
            shard.update(OldVersions { bytes: 100, ..OldVersions::default() });
        }
        assert!(!shards[0].is_excessive(4800));
        assert!(shards[0].is_excessive(4799));
    }
}
