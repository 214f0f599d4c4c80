//! `HistoryRetention` decides the compactions of a store that has the setting `history`.
//!
//! The leader compacts in *rounds*, up to the start of the period. That start comes from a wall clock, which may be wrong, so the
//! *horizon* limits it: a time that begins at the oldest revision, and advances with the monotonic clock. When space is short, history
//! also *yields* to writes, down to [`HISTORY_FLOOR_MS`]. This module performs no I/O.

use crate::{Kv, Revision, TimelineStatus};

/// How much history remains when space is short, unless the period is less.
pub const HISTORY_FLOOR_MS: u64 = 3_600_000;

/// A period has this many rounds, within the two limits below.
const ROUNDS_PER_PERIOD: u64 = 10;
const ROUND_INTERVAL_MIN_MS: u64 = 1000;
const ROUND_INTERVAL_MAX_MS: u64 = 600_000;
/// While space is short, history yields in steps at this interval.
const YIELD_INTERVAL_MS: u64 = 5000;
/// A step discards this fraction of the revisions that are older than the floor.
const YIELD_STEP_DIVISOR: u64 = 8;

/// What a member knows besides its store.
#[derive(Debug, Clone, Copy, Default)]
pub struct HistorySample {
    /// Its monotonic clock.
    pub monotonic_ms: u64,
    /// Its wall clock.
    pub wall_ms: u64,
    /// Whether it is the leader, or the acting leader.
    pub is_leader: bool,
    /// Whether its node needs the memory or the disk space of this store's old versions.
    pub is_node_short: bool,
}

/// One member's schedule of compactions. A restart may lose it, which only delays them.
#[derive(Debug, Clone, Default)]
pub struct HistoryRetention {
    /// The store's period at the last sample.
    period_ms: Option<u64>,
    /// The monotonic time of the last round, or of the last change of the period.
    round_at_ms: u64,
    /// The latest wall-clock time up to which the leader may compact. It is `None` before this member's first round as the leader.
    horizon_ms: Option<u64>,
    /// A monotonic time, and the revision at that time. A period later that revision has expired, whatever the wall clocks show.
    checkpoint: Option<(u64, Revision)>,

    next_yield_at_ms: u64,
    /// The start of the history at the last sample, if space was short then.
    start_while_short: Option<Revision>,
    has_yielded: bool,
}

impl HistoryRetention {
    /// The schedule of a member that has just started, at the monotonic time 0.
    pub fn new(kv: &Kv) -> Self {
        Self { period_ms: kv.timeline_status().and_then(|timeline| timeline.period_ms), ..Self::default() }
    }

    /// Whether the history is shorter than its period because space was short, as far as this member has seen.
    pub fn has_yielded(&self) -> bool {
        self.has_yielded
    }

    /// Returns the revision to compact to, if a compaction is due. Every member calls this at least once per second.
    pub fn due_compaction(&mut self, kv: &Kv, sample: HistorySample) -> Option<Revision> {
        let timeline = kv.timeline_status()?;
        if timeline.period_ms != self.period_ms {
            self.change_period(&timeline, sample);
        }
        let period_ms = timeline.period_ms?;

        let expired = self.expired_revision(kv, &timeline, period_ms, sample);
        self.observe_yielding(kv, &timeline, period_ms, sample);
        let yielded = self.yielded_revision(kv, period_ms, sample);
        expired.max(yielded).filter(|revision| *revision > kv.history_start())
    }

    /// The next round waits for a whole interval, in which a leader with an outdated setting can learn the present one.
    fn change_period(&mut self, timeline: &TimelineStatus, sample: HistorySample) {
        let is_shortened = timeline.period_ms.unwrap_or(u64::MAX) < self.period_ms.unwrap_or(u64::MAX);
        // A follower may only be catching up with an old change, so its clock gets no such trust.
        let trusted_period_ms = timeline.period_ms.filter(|_| is_shortened && sample.is_leader);

        self.horizon_ms = trusted_period_ms.map(|period_ms| sample.wall_ms.saturating_sub(period_ms).min(timeline.newest_ms));
        self.period_ms = timeline.period_ms;
        self.round_at_ms = sample.monotonic_ms;
        self.has_yielded &= timeline.period_ms.is_some();
    }

    /// Performs a round if one is due, and returns the last revision that is older than the period.
    fn expired_revision(&mut self, kv: &Kv, timeline: &TimelineStatus, period_ms: u64, sample: HistorySample) -> Option<Revision> {
        let elapsed_ms = sample.monotonic_ms.saturating_sub(self.round_at_ms);
        if elapsed_ms < (period_ms / ROUNDS_PER_PERIOD).clamp(ROUND_INTERVAL_MIN_MS, ROUND_INTERVAL_MAX_MS) {
            return None;
        }
        self.round_at_ms = sample.monotonic_ms;

        let outlived = self.outlived_revision(kv, period_ms, sample.monotonic_ms);
        if !sample.is_leader {
            self.horizon_ms = None;
            return None;
        }

        // Beginning at the next revision skips the time in which the store was idle.
        let period_start_ms = sample.wall_ms.saturating_sub(period_ms);
        let oldest_ms = kv.revision_info(kv.history_start().next()).map_or(timeline.oldest_ms, |info| info.time_ms);
        let previous_ms = self.horizon_ms.unwrap_or(oldest_ms.min(period_start_ms));

        // The extra quarter lets it catch up after a pause. A clock that steps back does not take it along.
        let cutoff_ms = previous_ms.saturating_add(elapsed_ms + elapsed_ms / 4).min(period_start_ms);
        self.horizon_ms = Some(cutoff_ms.max(previous_ms));
        kv.last_revision_before(cutoff_ms, sample.wall_ms).max(outlived)
    }

    /// The revision that this member has had for a whole period. It ends the history that wrong times would keep for ever.
    fn outlived_revision(&mut self, kv: &Kv, period_ms: u64, monotonic_ms: u64) -> Option<Revision> {
        if self.checkpoint.is_some_and(|(time_ms, _)| monotonic_ms.saturating_sub(time_ms) < period_ms) {
            return None;
        }
        self.checkpoint.replace((monotonic_ms, kv.revision())).map(|(_, revision)| revision)
    }

    /// Any member or the store itself may have compacted, so this looks only at the outcome.
    fn observe_yielding(&mut self, kv: &Kv, timeline: &TimelineStatus, period_ms: u64, sample: HistorySample) {
        let has_advanced = self.start_while_short.is_some_and(|start| kv.history_start() > start);
        let is_below_period = timeline.oldest_ms > sample.wall_ms.saturating_sub(period_ms);
        self.has_yielded = (self.has_yielded || has_advanced) && is_below_period;

        let may_be_short = sample.is_node_short || is_quota_short(kv, kv.old_versions().bytes);
        self.start_while_short = may_be_short.then(|| kv.history_start());
    }

    /// The next step towards the floor, if space is short. Only a node knows its own memory and disk, so a follower may ask for that reason.
    fn yielded_revision(&mut self, kv: &Kv, period_ms: u64, sample: HistorySample) -> Option<Revision> {
        let start = self.start_while_short?;
        // A running compaction has not freed its space yet.
        if sample.monotonic_ms < self.next_yield_at_ms || kv.is_compacting() || !(sample.is_leader || sample.is_node_short) {
            return None;
        }
        self.next_yield_at_ms = sample.monotonic_ms + YIELD_INTERVAL_MS;

        let floor_ms = sample.wall_ms.saturating_sub(period_ms.min(HISTORY_FLOOR_MS));
        let floor = kv.last_revision_before(floor_ms, sample.wall_ms).filter(|floor| *floor > start)?;
        let older_count = floor.0.abs_diff(start.0);
        let total_count = kv.revision().0.abs_diff(start.0);

        // The store knows only the size of all old versions, so this takes its revisions to be equally large.
        let older_bytes = u128::from(kv.old_versions().bytes) * u128::from(older_count) / u128::from(total_count.max(older_count));
        let is_short = sample.is_node_short || is_quota_short(kv, older_bytes as u64);
        is_short.then(|| Revision(start.0.saturating_add_unsigned(older_count.div_ceil(YIELD_STEP_DIVISOR))))
    }
}

/// Whether old versions of this size take a quarter of the quota, or the store three quarters.
fn is_quota_short(kv: &Kv, old_bytes: u64) -> bool {
    let quarter_bytes = kv.config().quota_bytes / 4;
    old_bytes >= quarter_bytes || kv.used_bytes() >= 3 * quarter_bytes
}
