//! [`ClusterIdentity`] lets clients and backups tell apart two clusters, even if they have the same names, addresses and ids.

use crate::{DiskId, HistoryRelation, Lineage};
use concur_base::wire_struct;
use std::collections::BTreeMap;

/// An identity travels in a header.
const FOUNDERS_MAX: usize = 64;

/// The part of a node's [`Lineage`] that no recovery changes. Nodes of one cluster may know different founders, so compare two with
/// [`is_same_cluster`](Self::is_same_cluster).
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "audit-file", derive(serde::Serialize, serde::Deserialize))]
pub struct ClusterIdentity {
    link_cluster_id: u64,
    founders: BTreeMap<u64, DiskId>,
}

impl ClusterIdentity {
    /// The metadata key with which a `Directory.Locate` call asks for the node's identity, and the response gives it.
    pub const METADATA_KEY: &str = "concur-cluster-identity-bin";

    /// The identity of a node. A blank one may still adopt any founders.
    pub fn new(link_cluster_id: u64, Lineage { founders, is_blank, .. }: Lineage) -> Self {
        Self { link_cluster_id, founders: founders.into_iter().filter(|_| !is_blank).take(FOUNDERS_MAX).collect() }
    }

    /// Whether both come from one bootstrap, or from one offline restore.
    pub fn is_same_cluster(&self, other: &Self) -> bool {
        let lineage = |identity: &Self| Lineage { founders: identity.founders.clone(), ..Lineage::default() };
        self.link_cluster_id == other.link_cluster_id && lineage(self).relation_to(&lineage(other)) == HistoryRelation::Same
    }

    /// Whether they are different clusters that were made from the same configuration and files.
    pub fn is_duplicate_of(&self, other: &Self) -> bool {
        self.link_cluster_id == other.link_cluster_id && !self.is_same_cluster(other)
    }
}

wire_struct!(ClusterIdentity { link_cluster_id, founders });
