//! The state of the `chase` fault, which isolates (*strikes*) a node that has just made a rare transition.

use concur_base::{Epoch, Time};
use std::collections::BTreeMap;

/// The state of the chase.
#[derive(Debug, Default)]
pub(crate) struct Chase {
    /// The number of active chase episodes.
    pub(crate) active_episode_count: u32,
    /// For each group, the highest ballot whose leader was struck or is about to be.
    pub(crate) highest_ballots: BTreeMap<usize, (Epoch, u64)>,
    /// The number of crashes injected during epoch changes and state transfers, with or without a chase.
    pub(crate) reconfig_crash_count: u32,
    /// The number of ambushes of reconfigurations, with or without a chase.
    pub(crate) ambush_count: u32,
    /// How often each transition occurred.
    pub(crate) transition_counts: BTreeMap<&'static str, u64>,
    /// The sum of `transition_counts`.
    pub(crate) transitions_total: u64,
    /// A pending strike: the node, the number of its syncs to wait for, and the kind of strike.
    pub(crate) strike_after_syncs: Option<(usize, u64, Strike)>,
    /// Whether the chase strikes the same node twice, with pauses in between. It does so in half of the episodes of a leaderless protocol.
    pub(crate) strikes_twice: bool,
    /// The node that lost power and is due for a second strike.
    pub(crate) repeat_target: Option<usize>,
    /// Until then, only a new leader or the repeat target is struck.
    pub(crate) cooldown_until: Time,
    /// The currently isolated node, and the number of that strike.
    pub(crate) isolated_node: Option<(usize, u64)>,
    pub(crate) strike_count: u64,
}

/// The kind of a strike. Every kind isolates the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strike {
    /// Isolation only.
    Isolate,
    /// Isolation that always lasts until the next strike.
    IsolateUntilNext,
    /// The node also loses power.
    PowerLoss,
    /// Half of the other nodes lose power and restart at once.
    CrashOthers,
}
