//! `HistoryKeeper` proposes a store's setting `history`, and the compactions that its retention requires.
//!
//! The setting is replicated, and overrides the nodes' flags. Without it, the flags of the leader apply, as in etcd.

use crate::history_budget::BudgetShare;
use crate::quota::is_new_store;
use concur_base::Wire;
use concur_kv::{
    AutoCompaction, Command, HISTORY_LEVEL, HistoryRetention, HistorySample, Kv, OldVersions, Ordering, Retention, Revision, SetHistory,
};
use concur_node::LocalReplica;
use concur_node::handle::{GroupStatus, RetainedHistory};
use std::path::PathBuf;

/// How long the leader waits before it proposes the same period again.
const PERIOD_RETRY_MS: u64 = 2000;
/// Automatic compaction at shorter intervals than this needs more than one tick per second.
const PRECISE_COMPACTION_MS: u64 = 10_000;
/// How often a store with old versions measures the free disk space.
const DISK_CHECK_INTERVAL_MS: u64 = 5000;

pub(crate) struct HistoryKeeper {
    /// The policy of this node's flags.
    flags: Retention,
    auto_compaction: AutoCompaction,
    next_sample_at_ms: u64,

    retention: HistoryRetention,
    share: BudgetShare,
    /// The engine's file, and the free space on its disk at the last check.
    state_file: PathBuf,
    free_bytes: u64,
    next_disk_check_at_ms: u64,

    /// The period that this member has proposed last, and when.
    proposal: Option<(Option<u64>, u64)>,
    /// The wall clock at the last tick.
    wall_ms: u64,
}

impl HistoryKeeper {
    pub(crate) fn new(flags: Retention, share: BudgetShare, state_file: PathBuf, kv: &Kv) -> Self {
        Self {
            flags,
            auto_compaction: AutoCompaction::new(flags),
            next_sample_at_ms: 0,
            retention: HistoryRetention::new(kv),
            share,
            state_file,
            free_bytes: u64::MAX,
            next_disk_check_at_ms: 0,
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

        let is_node_short = self.is_node_short(if has_period { kv.old_versions() } else { OldVersions::default() }, now_ms);
        let sample = HistorySample { monotonic_ms: now_ms, wall_ms, is_leader, is_node_short };
        let by_setting = self.retention.due_compaction(kv, sample);
        let by_flags = self.follow_flags(kv, has_period || wanted_ms.is_some(), now_ms).filter(|_| is_leader);
        let compaction = by_setting.or(by_flags).and_then(|revision| limit_to_growth(revision, kv));

        // A new store's first command must be its quota.
        let is_outdated = has_timeline && stored_ms != Some(wanted_ms) && !is_new_store(local);
        if is_leader && is_outdated {
            self.propose_period(local, wanted_ms, now_ms);
        } else if let Some(revision) = compaction {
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

    /// Whether the node needs the memory or the disk space of these versions.
    fn is_node_short(&mut self, versions: OldVersions, now_ms: u64) -> bool {
        self.share.update(versions);
        if versions.count > 0 && now_ms >= self.next_disk_check_at_ms {
            self.next_disk_check_at_ms = now_ms + DISK_CHECK_INTERVAL_MS;
            self.free_bytes = concur_node::free_bytes_in(&self.state_file).unwrap_or(u64::MAX);
        }
        self.share.is_excessive(self.free_bytes)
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

/// The part of a compaction that a growth allows, if any is left.
fn limit_to_growth(revision: Revision, kv: &Kv) -> Option<Revision> {
    let Some(limit) = kv.compaction_limit() else { return Some(revision) };
    (limit > kv.history_start()).then_some(revision.min(limit))
}
