//! `HistoryKeeper` proposes a store's setting `history`, and the compactions that its retention requires.
//!
//! The setting is replicated, and overrides the nodes' flags. Without it, the flags of the leader apply, as in etcd.

use crate::quota::is_new_store;
use concur_base::Wire;
use concur_kv::{AutoCompaction, Command, HISTORY_LEVEL, HistoryRetention, HistorySample, Kv, Ordering, Retention, Revision, SetHistory};
use concur_node::LocalReplica;
use concur_node::handle::{GroupStatus, RetainedHistory};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// How long the leader waits before it proposes the same period again.
const PERIOD_RETRY_MS: u64 = 2000;
/// Automatic compaction at shorter intervals than this needs more than one tick per second.
const PRECISE_COMPACTION_MS: u64 = 10_000;
/// A node's budget for old versions is this part of its default quota, and at least the minimum.
const MEMORY_QUOTA_DIVISOR: u64 = 8;
const MEMORY_BYTES_MIN: u64 = 256 << 20;

pub(crate) struct HistoryKeeper {
    /// The policy of this node's flags.
    flags: Retention,
    auto_compaction: AutoCompaction,
    next_sample_at_ms: u64,

    retention: HistoryRetention,
    memory: MemoryShare,
    /// The period that this member has proposed last, and when.
    proposal: Option<(Option<u64>, u64)>,
    /// The wall clock at the last tick.
    wall_ms: u64,
}

/// The memory that the old versions of a node's stores share. Only stores with the setting count, because no other history yields.
#[derive(Debug)]
pub(crate) struct HistoryMemory {
    budget_bytes: u64,
    used_bytes: AtomicU64,
    /// The number of stores that use some.
    store_count: AtomicU64,
}

/// One store's part of the [`HistoryMemory`]. Dropping it returns that part.
struct MemoryShare {
    memory: Arc<HistoryMemory>,
    bytes: u64,
}

impl HistoryKeeper {
    pub(crate) fn new(flags: Retention, memory: Arc<HistoryMemory>, kv: &Kv) -> Self {
        Self {
            flags,
            auto_compaction: AutoCompaction::new(flags),
            next_sample_at_ms: 0,
            retention: HistoryRetention::new(kv),
            memory: MemoryShare { memory, bytes: 0 },
            proposal: None,
            wall_ms: 0,
        }
    }

    pub(crate) fn tick(&mut self, local: &mut LocalReplica<Kv>, now_ms: u64, wall_ms: u64) {
        self.wall_ms = wall_ms;
        let (kv, is_leader) = (local.replica().machine(), local.is_leader());
        let has_timeline = local.replica().settings().configuration.level >= HISTORY_LEVEL && kv.config().ordering == Ordering::Total;
        let wanted_ms = local.settings().history_period_ms().filter(|_| has_timeline);
        let stored_ms = kv.timeline_status().map(|timeline| timeline.period_ms);
        let has_period = stored_ms.flatten().is_some();

        self.memory.update(if has_period { kv.old_versions().memory_bytes } else { 0 });
        let sample = HistorySample { monotonic_ms: now_ms, wall_ms, is_leader, is_memory_short: self.memory.is_excessive() };
        let by_setting = self.retention.due_compaction(kv, sample);
        let by_flags = self.follow_flags(kv, has_period || wanted_ms.is_some(), now_ms).filter(|_| is_leader);

        // A new store's first command must be its quota.
        let is_outdated = has_timeline && stored_ms != Some(wanted_ms) && !is_new_store(local);
        if is_leader && is_outdated {
            self.propose_period(local, wanted_ms, now_ms);
        } else if let Some(revision) = by_setting.or(by_flags) {
            local.propose(Command::Compact { revision }.by_node().to_bytes());
        }
    }

    /// Whether one tick per second is too few.
    pub(crate) fn needs_ticks(&self) -> bool {
        self.auto_compaction.interval_ms().is_some_and(|interval_ms| interval_ms < PRECISE_COMPACTION_MS)
    }

    pub(crate) fn fill_status(&self, kv: &Kv, status: &mut GroupStatus) {
        let Some(timeline) = kv.timeline_status() else { return };
        let old_versions = kv.old_versions();
        let history = RetainedHistory {
            retained_ms: self.wall_ms.saturating_sub(timeline.oldest_ms),
            period_ms: timeline.period_ms.unwrap_or(0),
            old_versions: old_versions.count,
            old_bytes: old_versions.bytes,
            has_yielded: self.retention.has_yielded(),
            overrides_flag: timeline.period_ms.is_some() && self.flags != Retention::Everything,
        };

        status.gauges.extend([
            ("history_seconds", history.retained_ms / 1000),
            ("history_bytes", history.old_bytes),
            ("history_yielded", u64::from(history.has_yielded)),
        ]);
        status.history = Some(history);
    }

    /// The compaction that the flags require. Once a setting is removed, they begin as they do after a start.
    fn follow_flags(&mut self, kv: &Kv, is_overridden: bool, now_ms: u64) -> Option<Revision> {
        let interval_ms = self.auto_compaction.interval_ms()?;
        if is_overridden {
            self.auto_compaction = AutoCompaction::new(self.flags);
            self.next_sample_at_ms = now_ms + interval_ms;
        }
        if now_ms < self.next_sample_at_ms {
            return None;
        }

        self.next_sample_at_ms = now_ms + interval_ms;
        self.auto_compaction.sample(now_ms, kv.revision())
    }

    /// The command also starts the timeline.
    fn propose_period(&mut self, local: &mut LocalReplica<Kv>, period_ms: Option<u64>, now_ms: u64) {
        let is_pending = self.proposal.is_some_and(|(proposed_ms, time_ms)| proposed_ms == period_ms && now_ms < time_ms + PERIOD_RETRY_MS);
        if !is_pending {
            self.proposal = Some((period_ms, now_ms));
            local.propose(SetHistory { period_ms }.encode());
        }
    }
}

impl HistoryMemory {
    /// The budget of a node whose stores have this quota by default.
    pub(crate) fn for_quota(quota_bytes: u64) -> Arc<Self> {
        let budget_bytes = (quota_bytes / MEMORY_QUOTA_DIVISOR).max(MEMORY_BYTES_MIN);
        Arc::new(Self { budget_bytes, used_bytes: AtomicU64::new(0), store_count: AtomicU64::new(0) })
    }
}

impl MemoryShare {
    fn update(&mut self, bytes: u64) {
        let previous_bytes = std::mem::replace(&mut self.bytes, bytes);
        if bytes == previous_bytes {
            return;
        }

        // Adding a wrapped difference subtracts.
        self.memory.used_bytes.fetch_add(bytes.wrapping_sub(previous_bytes), Relaxed);
        self.memory.store_count.fetch_add(u64::from(bytes > 0).wrapping_sub(u64::from(previous_bytes > 0)), Relaxed);
    }

    /// Whether the node is over its budget, and this store has at least the average. A quiet store thus keeps its history beside a busy one.
    fn is_excessive(&self) -> bool {
        let used_bytes = self.memory.used_bytes.load(Relaxed);
        let average_bytes = used_bytes / self.memory.store_count.load(Relaxed).max(1);
        used_bytes > self.memory.budget_bytes && self.bytes >= average_bytes
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        self.update(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_larger_stores_yield_to_the_memory_budget() {
        let memory = HistoryMemory::for_quota(0);
        let [mut quiet, mut busy, mut other] = [0; 3].map(|bytes| MemoryShare { memory: memory.clone(), bytes });
        quiet.update(1000);
        busy.update(MEMORY_BYTES_MIN / 2);
        assert!(!busy.is_excessive(), "the node is within its budget");

        other.update(MEMORY_BYTES_MIN / 2);
        assert!(busy.is_excessive() && other.is_excessive());
        assert!(!quiet.is_excessive());

        drop(other);
        assert!(!busy.is_excessive(), "a stopped store returns its memory");
        assert_eq!(memory.store_count.load(Relaxed), 2);
    }
}
