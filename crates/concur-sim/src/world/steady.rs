//! A leader that has a majority all along.

use concur_core::{Epoch, ReplicaId, ReplicaSet};

/// A leader with a majority. Nodes are named by their machines.
#[derive(Debug)]
pub(crate) struct Steady {
    pub(crate) leader: ReplicaId,
    pub(crate) epoch: Epoch,
    pub(crate) ballot: u64,
    /// The leader, and the nodes that have been connected to it both ways ever since.
    pub(crate) reached: ReplicaSet,
    /// For how many checks this has held.
    pub(crate) looks: u32,
    /// How often each node was started.
    pub(crate) boots: Vec<u64>,
}
