//! `Pulses` detects failed nodes for the sleeping groups, which send no heartbeats, and for the cluster's status.
//!
//! A *pulse* is a frame without a group. The host sends it, so unlike a link's ping it stops when the node's thread or disk hangs. Silence
//! is counted in ticks, so a node that was paused itself suspects nobody.

use crate::driver::group::TICK_INTERVAL;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// No envelope has version 0, or is this short.
pub(super) const PULSE: &[u8] = &[0];
const PULSES_PER_TIMEOUT: u64 = 4;
/// Other nodes may have a shorter election timeout than this one.
const INTERVAL_TICKS_MAX: u64 = 2;
/// A node must notice the loss of a distant third site before a namespace with the default timeout asks for a tie-break.
const RECENT_TICKS_MAX: u64 = 10;

pub(crate) struct Pulses {
    timeout_ticks: u64,
    tick_count: u64,
    /// The tick count at each responsive node's last pulse.
    heard_at: BTreeMap<u64, u64>,
    pub(super) responsive_nodes: BTreeSet<u64>,
}

impl Pulses {
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self { timeout_ticks: to_ticks(election_timeout), tick_count: 0, heard_at: BTreeMap::new(), responsive_nodes: BTreeSet::new() }
    }

    pub(super) fn record(&mut self, node: u64) {
        self.heard_at.insert(node, self.tick_count);
    }

    /// Counts a tick, and returns whether this node's pulse is due.
    pub(super) fn tick(&mut self) -> bool {
        self.tick_count += 1;
        self.tick_count.is_multiple_of((self.timeout_ticks / PULSES_PER_TIMEOUT).min(INTERVAL_TICKS_MAX))
    }

    /// The responsive nodes whose last pulse is recent. Distance delays all pulses alike, so it does not lengthen this limit.
    pub(super) fn recently_heard_nodes(&self) -> BTreeSet<u64> {
        let is_recent = |node: &u64| self.heard_at.get(node).is_some_and(|heard_at| self.tick_count - heard_at <= RECENT_TICKS_MAX);
        self.responsive_nodes.iter().copied().filter(is_recent).collect()
    }

    /// Recomputes the responsive nodes, and returns whether they have changed. A near node may have a shorter timeout than the cluster's.
    pub(super) fn refresh(&mut self, connected_nodes: &BTreeSet<u64>, timeout_of: impl Fn(u64) -> Option<Duration>) -> bool {
        let timeout_ticks = |node: u64| timeout_of(node).map_or(self.timeout_ticks, to_ticks);
        self.heard_at.retain(|node, heard_at| connected_nodes.contains(node) && self.tick_count - *heard_at <= timeout_ticks(*node));
        let previous_nodes = std::mem::replace(&mut self.responsive_nodes, self.heard_at.keys().copied().collect());
        previous_nodes != self.responsive_nodes
    }
}

fn to_ticks(timeout: Duration) -> u64 {
    (timeout.div_duration_f64(TICK_INTERVAL).ceil() as u64).max(PULSES_PER_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_node_is_suspected_before_a_distant_one() {
        let (near, distant) = (1, 2);
        let connected_nodes = BTreeSet::from([near, distant]);
        let mut pulses = Pulses::new(Duration::from_secs(3));
        pulses.record(near);
        pulses.record(distant);

        for _ in 0..15 {
            pulses.tick();
        }
        pulses.refresh(&connected_nodes, |node| (node == near).then_some(Duration::from_secs(1)));
        assert_eq!(pulses.responsive_nodes, BTreeSet::from([distant]));
        assert_eq!(pulses.recently_heard_nodes(), BTreeSet::new());
    }
}
