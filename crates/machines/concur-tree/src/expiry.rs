//! The expiry of sessions, containers and TTL nodes.
//!
//! Only group time drives it, so it needs no leader and no wall clock, and every replica deletes the same nodes at the same zxids. Sessions
//! are checked at each tick. Containers and TTL nodes are checked in a *sweep*, once per container interval.

use crate::Tree;

/// The number of sessions and nodes after which a tick leaves the rest to the next tick. A session's nodes are always deleted together.
pub(crate) const EXPIRIES_PER_TICK_MAX: usize = 2048;

impl Tree {
    /// The group time by which at least `duration_ms` of real time will have passed.
    pub(crate) fn deadline_ms(&self, duration_ms: u64) -> u64 {
        self.header.clock_ms.saturating_add(self.header.tolerance_ms).saturating_add(duration_ms)
    }

    pub(crate) fn advance_clock(&mut self, elapsed_ms: u64) {
        let clock_ms = self.header.clock_ms.saturating_add(elapsed_ms);
        self.header.clock_ms = clock_ms;
        self.journal.is_expiring = true;
        let mut budget = EXPIRIES_PER_TICK_MAX;
        while budget > 0
            && let Some(session) = self.sessions.first_due(clock_ms)
        {
            budget = budget.saturating_sub(1 + self.end_session(session));
        }
        if clock_ms.saturating_sub(self.header.swept_ms) >= self.header.settings.container_interval_ms {
            self.sweep(budget);
        }
        self.journal.is_expiring = false;
    }

    /// Deletes at most `budget` nodes, each at its own zxid. A parent that becomes empty waits for the next sweep.
    fn sweep(&mut self, budget: usize) {
        let due = self.sweep_index.by_deadline.iter().take_while(|(deadline_ms, _)| *deadline_ms <= self.header.clock_ms);
        let paths: Vec<String> = due.take(budget).map(|(_, path)| path.to_string()).collect();
        if paths.len() < budget {
            self.header.swept_ms = self.header.clock_ms;
        }
        for path in paths {
            self.take_zxid();
            self.delete_node(path);
        }
    }
}
