//! `Pulses` detects failed nodes for the sleeping groups, which send no heartbeats, and for the cluster's status.
//!
//! A *pulse* is a frame without a group. The host sends it, so unlike a link's ping it stops when the node's thread or disk hangs. Silence
//! is counted in ticks, so a node that was paused itself suspects nobody.
//!
//! Under a tight CPU quota, one ordinary request can occupy a node's thread for seconds. The elections of all its sleeping groups would
//! then starve every node. So a node that is regularly paused says so, and its peers wait longer for its pulses.

use crate::driver::group::TICK_INTERVAL;
use concur_replica::STARVATION_ALLOWANCE;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// No envelope has version 0, or is this short.
pub(super) const PULSE: &[u8] = &[0];
/// Follows the pulse of a node that is regularly paused. Earlier releases ignore it.
pub(super) const STARVATION_NOTICE: &[u8] = &[0, 0x80];
/// For this many ticks after such a notice, the node's timeout is longer.
const STARVATION_TICKS: u64 = 600;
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
    /// The tick count at the last notice of each recently starved node.
    starved_at: BTreeMap<u64, u64>,
    pub(super) responsive_nodes: BTreeSet<u64>,
}

impl Pulses {
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self {
            timeout_ticks: to_ticks(election_timeout),
            tick_count: 0,
            heard_at: BTreeMap::new(),
            starved_at: BTreeMap::new(),
            responsive_nodes: BTreeSet::new(),
        }
    }

    pub(super) fn record(&mut self, node: u64) {
        self.heard_at.insert(node, self.tick_count);
    }

    pub(super) fn record_starvation(&mut self, node: u64) {
        self.starved_at.insert(node, self.tick_count);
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
        self.starved_at.retain(|_, starved_at| self.tick_count - *starved_at <= STARVATION_TICKS);
        let timeout_ticks = |node: u64| {
            let extra_ticks = if self.starved_at.contains_key(&node) { to_ticks(STARVATION_ALLOWANCE) } else { 0 };
            timeout_of(node).map_or(self.timeout_ticks, to_ticks) + extra_ticks
        };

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

    /// The number of ticks after which a node's silence is noticed.
    fn ticks_until_suspicion(pulses: &mut Pulses, node: u64) -> u64 {
        pulses.record(node);
        let started_at = pulses.tick_count;
        while pulses.heard_at.contains_key(&node) {
            pulses.tick();
            pulses.refresh(&BTreeSet::from([node]), |_| None);
        }
        pulses.tick_count - started_at
    }

    #[test]
    fn only_a_recently_starved_node_may_be_silent_for_longer() {
        let mut pulses = Pulses::new(Duration::from_secs(1));
        pulses.record_starvation(1);
        assert_eq!(ticks_until_suspicion(&mut pulses, 1), 41);
        assert_eq!(ticks_until_suspicion(&mut pulses, 2), 11);

        for _ in 0..STARVATION_TICKS {
            pulses.tick();
        }
        assert_eq!(ticks_until_suspicion(&mut pulses, 1), 11);
    }

    #[test]
    fn frames_without_a_group_are_no_envelopes() {
        for frame in [PULSE, STARVATION_NOTICE] {
            assert_eq!(concur_network::Envelope::group_of(&frame.into()), None);
        }
    }
}
