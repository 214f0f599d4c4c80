//! Maps a group's replica ids to the ids of links, and to the ids that clients see.

use super::clock::Nodes;
use crate::node::ids::{member_id, shown_cluster_id, shown_member_id};
use concur_core::{ReplicaId, ReplicaSet};
use concur_peers::Configuration;
use std::collections::BTreeMap;

/// The numbers of a group's members, and the nodes to which they belong.
#[derive(Debug, Clone, Default)]
pub(crate) struct Numbers {
    cluster: u64,
    nodes: BTreeMap<ReplicaId, u64>,
    ids: BTreeMap<u64, ReplicaId>,
    /// The ids that clients see.
    pub(super) shown_cluster: u64,
    shown: BTreeMap<ReplicaId, u64>,
}

impl Numbers {
    pub(crate) fn new(cluster: u64, configuration: &Configuration) -> Self {
        let mut numbers = Self { cluster, ..Self::default() };
        numbers.learn(configuration);
        numbers
    }

    /// Takes in what a configuration says.
    pub(crate) fn learn(&mut self, configuration: &Configuration) {
        self.shown_cluster = shown_cluster_id(self.cluster, configuration);
        for member in &configuration.members {
            self.shown.insert(member.id, shown_member_id(self.shown_cluster, member));
            let node = member_id(self.cluster, &member.name);
            self.nodes.insert(member.id, node);
            self.ids.insert(node, member.id);
        }
    }

    /// The node of a number, or 0.
    pub(crate) fn node(&self, id: ReplicaId) -> u64 {
        self.nodes.get(&id).copied().unwrap_or(0)
    }

    /// The member id that clients see for a number, or 0.
    pub(crate) fn shown(&self, id: ReplicaId) -> u64 {
        self.shown.get(&id).copied().unwrap_or(0)
    }

    /// The number of a node.
    pub(crate) fn id(&self, node: u64) -> Option<ReplicaId> {
        self.ids.get(&node).copied()
    }

    /// Those of the numbers whose nodes are among these.
    pub(super) fn among(&self, nodes: &Nodes) -> ReplicaSet {
        self.nodes.iter().filter(|(_, node)| nodes.connected.contains(node)).map(|(&id, _)| id).collect()
    }
}
