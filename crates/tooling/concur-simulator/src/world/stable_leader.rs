//! `StableLeader` tracks a leader that has stayed connected to a majority.

use concur_base::{Epoch, ReplicaId, ReplicaSet};

/// A leader with a majority. Nodes are identified by their machine numbers.
#[derive(Debug)]
pub(crate) struct StableLeader {
    pub(crate) leader: ReplicaId,
    pub(crate) epoch: Epoch,
    pub(crate) ballot: u64,
    /// The leader, and the nodes that have been connected to it both ways ever since.
    pub(crate) connected_nodes: ReplicaSet,
    /// The number of consecutive checks for which this has held.
    pub(crate) check_count: u32,
    /// The number of starts of each node.
    pub(crate) boot_counts: Vec<u64>,
}
