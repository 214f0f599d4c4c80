//! `MemoryBudget` divides a node's memory for cached values and retained commands among its groups.
//!
//! A group's *full share* is `value_cache_bytes` and `retained_bytes_max`, and a node has [`FULL_SHARES`] of them. Half of that budget is
//! divided equally, and half by recent write volume, so a busy group keeps its full share among hundreds of idle ones. A surplus goes to
//! the other groups. Write volumes decay with the node's writes and not with time, so the shares of an idle node are stable.

use crate::config::NodeConfig;
use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

const FULL_SHARES: u64 = 4;
/// The resolution of a share.
const UNITS_PER_SHARE: u64 = 1024;
/// All write volumes are halved when their sum exceeds this.
const RECENT_BYTES_MAX: u64 = 32 << 20;
const REBALANCE_INTERVAL: Duration = Duration::from_millis(100);
/// A group without writes rebalances this rarely, to hand out the shares of stopped groups.
const IDLE_REBALANCE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct MemoryBudget {
    full_cache_bytes: usize,
    full_retained_bytes: usize,
    state: Mutex<BudgetState>,
}

#[derive(Debug, Default)]
struct BudgetState {
    shares: Vec<Weak<MemoryShare>>,
    /// `None` if a share was added since.
    rebalanced_at: Option<Instant>,
}

/// One group's part of the budget. Dropping it returns that part.
#[derive(Debug)]
pub(crate) struct MemoryShare {
    budget: Arc<MemoryBudget>,
    recent_bytes: AtomicU64,
    cache_bytes_max: Arc<AtomicUsize>,
    retained_bytes_max: AtomicUsize,
}

impl MemoryBudget {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        Self { full_cache_bytes: config.value_cache_bytes, full_retained_bytes: config.retained_bytes_max, state: Mutex::default() }
    }

    /// Adds a group, whose state machine reads its limit from `cache_bytes_max`.
    pub(crate) fn add_share(self: &Arc<Self>, cache_bytes_max: Arc<AtomicUsize>) -> Arc<MemoryShare> {
        let retained_bytes_max = AtomicUsize::new(self.full_retained_bytes);
        let share = Arc::new(MemoryShare { budget: self.clone(), recent_bytes: AtomicU64::new(0), cache_bytes_max, retained_bytes_max });
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.shares.push(Arc::downgrade(&share));
        state.rebalanced_at = None;
        share
    }

    fn rebalance_if_due(&self, interval: Duration, now: Instant) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.rebalanced_at.is_some_and(|rebalanced_at| now < rebalanced_at + interval) {
            return;
        }
        state.rebalanced_at = Some(now);
        state.shares.retain(|share| share.strong_count() > 0);
        let mut shares: Vec<_> =
            state.shares.iter().filter_map(Weak::upgrade).map(|share| (share.recent_bytes.load(Relaxed), share)).collect();
        shares.sort_by_key(|(recent_bytes, _)| Reverse(*recent_bytes));
        let (group_count, total_bytes) = (shares.len() as u64, shares.iter().map(|(recent_bytes, _)| recent_bytes).sum::<u64>());
        // The lower bound keeps a few writes after a start from evicting the other groups' values.
        let base_weight = total_bytes.max(RECENT_BYTES_MAX / 2).div_ceil(group_count.max(1));
        let (mut units_left, mut weight_left) = (FULL_SHARES * UNITS_PER_SHARE, total_bytes + group_count * base_weight);
        for (recent_bytes, share) in shares {
            let weight = base_weight + recent_bytes;
            let units = (units_left * weight / weight_left).min(UNITS_PER_SHARE);
            (units_left, weight_left) = (units_left - units, weight_left - weight);
            let part_of = |full_bytes: usize| (full_bytes as u128 * u128::from(units) / u128::from(UNITS_PER_SHARE)) as usize;
            share.cache_bytes_max.store(part_of(self.full_cache_bytes), Relaxed);
            share.retained_bytes_max.store(part_of(self.full_retained_bytes), Relaxed);
            if total_bytes > RECENT_BYTES_MAX {
                share.recent_bytes.fetch_sub(recent_bytes / 2, Relaxed);
            }
        }
    }
}

impl MemoryShare {
    /// Adds to the group's write volume, and brings all limits up to date.
    pub(crate) fn update(&self, written_bytes: u64, now: Instant) {
        self.recent_bytes.fetch_add(written_bytes, Relaxed);
        let interval = if written_bytes > 0 { REBALANCE_INTERVAL } else { IDLE_REBALANCE_INTERVAL };
        self.budget.rebalance_if_due(interval, now);
    }

    pub(crate) fn retained_bytes_max(&self) -> usize {
        self.retained_bytes_max.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CACHE_BYTES: usize = 32 << 20;

    #[test]
    fn idle_groups_take_over_the_shares_of_stopped_ones_at_the_longer_interval() {
        let budget = Arc::new(MemoryBudget { full_cache_bytes: CACHE_BYTES, full_retained_bytes: CACHE_BYTES, state: Mutex::default() });
        let mut shares: Vec<_> = (0..8).map(|_| budget.add_share(Arc::default())).collect();
        let started_at = Instant::now();
        shares[0].update(0, started_at);
        shares.truncate(1);

        shares[0].update(0, started_at + REBALANCE_INTERVAL);
        assert_eq!(shares[0].retained_bytes_max(), CACHE_BYTES / 2);
        shares[0].update(0, started_at + IDLE_REBALANCE_INTERVAL);
        assert_eq!(shares[0].retained_bytes_max(), CACHE_BYTES);
    }

    #[test]
    fn shares_follow_the_writes_and_fill_the_budget() {
        let budget =
            Arc::new(MemoryBudget { full_cache_bytes: CACHE_BYTES, full_retained_bytes: CACHE_BYTES / 4, state: Mutex::default() });
        let (mut shares, mut now): (Vec<_>, _) = ((0..512).map(|_| budget.add_share(Arc::default())).collect(), Instant::now());
        for group_count in [512, 64, 5, 4, 1] {
            shares.truncate(group_count);
            let budget_bytes = CACHE_BYTES * group_count.min(4);
            for busy_share in [&shares[0], &shares[group_count - 1]] {
                for _ in 0..64 {
                    now += REBALANCE_INTERVAL;
                    busy_share.update(1 << 20, now);
                    let limits = || shares.iter().map(|share| share.cache_bytes_max.load(Relaxed));
                    assert_eq!(limits().sum::<usize>(), budget_bytes);
                    assert!(limits().all(|limit| (budget_bytes / group_count * 2 / 5..=CACHE_BYTES).contains(&limit)));
                }
                assert_eq!(busy_share.retained_bytes_max(), CACHE_BYTES / 4, "{group_count} groups");
            }
        }
    }
}
