//! The auto-compaction policy: when to compact, and up to which revision.
//!
//! A node periodically passes in its clock and the current revision, and proposes the resulting compaction. There are two modes, as in
//! etcd: keep the history of a period, or keep a number of revisions. This module performs no I/O. A store with the setting
//! `history` follows [`HistoryRetention`] instead.

mod history;

pub use history::{HISTORY_FLOOR_MS, HistoryRetention, HistorySample};

use crate::Revision;
use std::collections::VecDeque;

/// How much history to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Retention {
    /// Keep all history; only clients compact.
    #[default]
    Everything,
    /// Keep the history of a recent period.
    Period {
        /// The length of the period, in milliseconds.
        keep_ms: u64,
    },
    /// Keep a number of recent revisions.
    Revisions {
        /// The number of revisions.
        keep: i64,
    },
}

/// The compaction interval under [`Retention::Revisions`].
const REVISION_INTERVAL_MS: u64 = 5 * 60 * 1000;
/// The maximum compaction interval under [`Retention::Period`], however long the period.
const PERIOD_INTERVAL_MAX_MS: u64 = 60 * 60 * 1000;
/// How many samples are taken between two compactions.
const SAMPLES_PER_INTERVAL: u64 = 10;

/// Decides automatic compactions from samples of the revision over time.
#[derive(Debug, Clone)]
pub struct AutoCompaction {
    retention: Retention,
    /// Pairs of a time and the revision at that time, oldest first.
    samples: VecDeque<(u64, Revision)>,
    compacted_at_ms: Option<u64>,
    compacted_revision: Revision,
}

impl AutoCompaction {
    /// Starts with no samples, so nothing is compacted until a whole period has been observed.
    pub fn new(retention: Retention) -> Self {
        Self { retention, samples: VecDeque::new(), compacted_at_ms: None, compacted_revision: Revision(0) }
    }

    /// How often to call [`sample`](Self::sample).
    pub fn interval_ms(&self) -> Option<u64> {
        match self.retention {
            Retention::Everything => None,
            Retention::Period { .. } => Some((self.compaction_interval_ms() / SAMPLES_PER_INTERVAL).max(1)),
            Retention::Revisions { .. } => Some(REVISION_INTERVAL_MS),
        }
    }

    /// Records a sample. Returns the revision to compact to, if a compaction is due.
    pub fn sample(&mut self, now_ms: u64, current_revision: Revision) -> Option<Revision> {
        let target = match self.retention {
            Retention::Everything => None,
            Retention::Period { keep_ms } => self.period_target(now_ms, current_revision, keep_ms),
            Retention::Revisions { keep } => self.is_due(now_ms).then_some(Revision(current_revision.0.saturating_sub(keep))),
        }?;
        if target <= self.compacted_revision.max(Revision(0)) {
            return None;
        }
        self.compacted_revision = target;
        self.compacted_at_ms = Some(now_ms);
        Some(target)
    }

    // The newest sample that is at least one period old: clients have had a whole period to read its revision.
    fn period_target(&mut self, now_ms: u64, current_revision: Revision, keep_ms: u64) -> Option<Revision> {
        self.samples.push_back((now_ms, current_revision));
        let expired_count = self.samples.partition_point(|(time_ms, _)| time_ms.saturating_add(keep_ms) <= now_ms);
        self.samples.drain(..expired_count.saturating_sub(1));
        if expired_count == 0 || !self.is_due(now_ms) {
            return None;
        }
        self.samples.front().map(|&(_, revision)| revision)
    }

    fn is_due(&self, now_ms: u64) -> bool {
        self.compacted_at_ms.is_none_or(|time_ms| now_ms.saturating_sub(time_ms) >= self.compaction_interval_ms())
    }

    fn compaction_interval_ms(&self) -> u64 {
        match self.retention {
            Retention::Period { keep_ms } => keep_ms.min(PERIOD_INTERVAL_MAX_MS),
            Retention::Everything | Retention::Revisions { .. } => REVISION_INTERVAL_MS,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn retention_compacts_nothing_younger_than_the_period() {
        for keep_ms in [HOUR_MS / 6, HOUR_MS, 10 * HOUR_MS] {
            let mut auto_compaction = AutoCompaction::new(Retention::Period { keep_ms });
            let step_ms = auto_compaction.interval_ms().unwrap();
            let mut last_compaction_ms = None;
            for step in 0..1000 {
                let now_ms = step * step_ms;
                // The revision equals the step number, so the target shows when it was current.
                let Some(target) = auto_compaction.sample(now_ms, Revision(step as i64 + 1)) else { continue };
                let current_until_ms = (target.0 as u64 - 1) * step_ms;
                assert!(now_ms - current_until_ms >= keep_ms, "compacted revision {target} at {now_ms} ms, within the retention period");
                assert!(now_ms - current_until_ms < keep_ms + 2 * step_ms, "compacted revision {target} too late, at {now_ms} ms");
                let interval_ms = now_ms - last_compaction_ms.unwrap_or(0);
                assert!(interval_ms >= keep_ms.min(HOUR_MS), "compacted again after {interval_ms} ms");
                last_compaction_ms = Some(now_ms);
            }
            assert!(last_compaction_ms.is_some());
            assert!(auto_compaction.samples.len() as u64 <= keep_ms / step_ms + 2, "samples are bounded");
        }
    }

    #[test]
    fn retention_compacts_an_idle_store_once() {
        let mut auto_compaction = AutoCompaction::new(Retention::Period { keep_ms: HOUR_MS });
        let targets: Vec<_> = (0..100).filter_map(|step| auto_compaction.sample(step * HOUR_MS / 10, Revision(7))).collect();
        assert_eq!(targets, [Revision(7)]);
    }

    #[test]
    fn retention_keeps_the_newest_revisions() {
        let mut auto_compaction = AutoCompaction::new(Retention::Revisions { keep: 100 });
        assert_eq!(auto_compaction.sample(0, Revision(99)), None);
        assert_eq!(auto_compaction.sample(0, Revision(100)), None);
        assert_eq!(auto_compaction.sample(0, Revision(150)), Some(Revision(50)));
        assert_eq!(auto_compaction.sample(1000, Revision(500)), None, "the compaction interval has not passed");
        assert_eq!(auto_compaction.sample(REVISION_INTERVAL_MS, Revision(500)), Some(Revision(400)));
        assert_eq!(auto_compaction.sample(2 * REVISION_INTERVAL_MS, Revision(500)), None, "no new revisions");
        assert_eq!(AutoCompaction::new(Retention::Everything).sample(0, Revision(9)), None);
    }
}
