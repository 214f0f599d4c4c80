//! The expiry of sessions, containers and TTL nodes.
//!
//! Only group time drives it, so it needs no leader and no wall clock, and every replica deletes the same nodes at the same zxids. Sessions
//! are checked at each tick. Containers and TTL nodes are checked in a *sweep*, once per container interval.

use crate::Tree;
use crate::nodes::{Lifetime, Node};
use std::collections::BTreeSet;

/// The number of sessions and nodes after which a tick leaves the rest to the next tick. A session's nodes are always deleted together.
pub(crate) const EXPIRIES_PER_TICK_MAX: usize = 2048;

/// The nodes that a sweep may delete. It is derived from the nodes, and must be updated around each change to one.
#[derive(Debug, Default)]
pub(crate) struct SweepIndex {
    by_deadline: BTreeSet<(u64, Box<str>)>,
    /// A TTL node with children is no candidate, but its time must pass.
    ttl_count: usize,
}

impl SweepIndex {
    pub(crate) fn insert(&mut self, path: &str, node: &Node) {
        self.ttl_count += usize::from(matches!(node.lifetime, Lifetime::Ttl(_)));
        if let Some(deadline_ms) = sweep_deadline_ms(node) {
            self.by_deadline.insert((deadline_ms, path.into()));
        }
    }

    pub(crate) fn remove(&mut self, path: &str, node: &Node) {
        self.ttl_count -= usize::from(matches!(node.lifetime, Lifetime::Ttl(_)));
        if let Some(deadline_ms) = sweep_deadline_ms(node) {
            self.by_deadline.remove(&(deadline_ms, path.into()));
        }
    }

    pub(crate) fn awaits_time(&self) -> bool {
        self.ttl_count > 0 || !self.by_deadline.is_empty()
    }
}

/// The group time from which a sweep deletes the node. A container that never had a child stays.
fn sweep_deadline_ms(node: &Node) -> Option<u64> {
    match &node.lifetime {
        Lifetime::Container if node.child_count() == 0 && node.metadata.created_count > 0 => Some(0),
        Lifetime::Ttl(ttl) if node.child_count() == 0 => Some(ttl.deadline_ms),
        _ => None,
    }
}

impl Tree {
    /// The group time by which at least `duration_ms` of real time will have passed.
    pub(crate) fn deadline_ms(&self, duration_ms: u64) -> u64 {
        self.header.clock_ms.saturating_add(self.header.tolerance_ms).saturating_add(duration_ms)
    }

    pub(crate) fn advance_clock(&mut self, elapsed_ms: u64) {
        let clock_ms = self.header.clock_ms.saturating_add(elapsed_ms);
        self.header.clock_ms = clock_ms;
        let mut budget = EXPIRIES_PER_TICK_MAX;
        while budget > 0
            && let Some(session) = self.sessions.first_due(clock_ms)
        {
            budget = budget.saturating_sub(1 + self.end_session(session));
        }
        if clock_ms.saturating_sub(self.header.swept_ms) >= self.header.settings.container_interval_ms {
            self.sweep(budget);
        }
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
