//! Maps a group's replica ids to the node ids used on links, and to the client-visible member ids.

use super::clock::ConnectedNodes;
use crate::ids::{member_id, public_cluster_id, public_member_id};
use concur_base::{ReplicaId, ReplicaSet};
use concur_peers::Configuration;
use std::collections::BTreeMap;

/// The replica ids of a group's members, and the nodes that they belong to.
#[derive(Debug, Clone, Default)]
pub(crate) struct MemberIds {
    link_cluster_id: u64,
    node_ids: BTreeMap<ReplicaId, u64>,
    replica_ids: BTreeMap<u64, ReplicaId>,
    /// The client-visible ids.
    pub(super) public_cluster_id: u64,
    public_id: BTreeMap<ReplicaId, u64>,
}

impl MemberIds {
    pub(crate) fn new(link_cluster_id: u64, configuration: &Configuration) -> Self {
        let mut member_ids = Self { link_cluster_id, ..Self::default() };
        member_ids.add_members(configuration);
        member_ids
    }

    /// Adds the members of a configuration.
    pub(crate) fn add_members(&mut self, configuration: &Configuration) {
        self.public_cluster_id = public_cluster_id(self.link_cluster_id, configuration);
        for member in &configuration.members {
            self.public_id.insert(member.id, public_member_id(self.public_cluster_id, member));
            let node = member_id(self.link_cluster_id, &member.name);
            self.node_ids.insert(member.id, node);
            self.replica_ids.insert(node, member.id);
        }
    }

    /// The node id of a replica, or 0.
    pub(crate) fn node_id(&self, id: ReplicaId) -> u64 {
        self.node_ids.get(&id).copied().unwrap_or(0)
    }

    /// The client-visible member id of a replica, or 0.
    pub(crate) fn public_id(&self, id: ReplicaId) -> u64 {
        self.public_id.get(&id).copied().unwrap_or(0)
    }

    /// The replica id of a node.
    pub(crate) fn replica_id(&self, node: u64) -> Option<ReplicaId> {
        self.replica_ids.get(&node).copied()
    }

    /// The replicas whose nodes are connected.
    pub(super) fn connected_replicas(&self, nodes: &ConnectedNodes) -> ReplicaSet {
        self.node_ids.iter().filter(|(_, node)| nodes.node_ids.contains(node)).map(|(&id, _)| id).collect()
    }
}
