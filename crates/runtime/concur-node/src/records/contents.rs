//! The types that this crate defines for the contents of records, with their encodings. The modules that use them have their methods.

use concur_base::{GroupId, wire_enum, wire_struct};
use concur_directory::{AccessExemptions, Lineage, Placement, RegionRule};
#[cfg(feature = "serve")]
use concur_directory::{Applicant, BootstrapRecord};
use concur_peers::Configuration;
use std::collections::{BTreeMap, BTreeSet};

/// The rules by which a node admits clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessRules {
    /// The rules of release 0.1.2, under which only a grace period closes the cluster. They hold until the directory has feature level 9,
    /// and while the node does not know whether an earlier release had protected its cluster.
    EarlierRelease,
    /// The primary namespace has auth off.
    Open,
    /// The cluster is protected, so every namespace needs a login unless it is open.
    Closed(AccessExemptions),
}

wire_enum!(AccessRules { 0 => EarlierRelease, 1 => Open, 2 => Closed(exemptions) });

/// The disk of a node that is started with a list.
#[cfg(feature = "serve")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnrolmentRecord {
    /// The node at its last start, and its disk.
    pub applicant: Applicant,
    /// The bootstrap that the disk has promised or founded.
    pub(crate) promise: Option<BootstrapRecord>,
    /// What the disk holds.
    pub stage: EnrolmentStage,
}

/// What a disk holds.
#[cfg(feature = "serve")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnrolmentStage {
    /// Nothing, and it has never voted.
    Empty,
    /// A member's data.
    Member,
    /// No vote, and only data that other nodes have too.
    Retired,
    /// The remains of a retired node that its cluster has removed.
    Erasing,
}

#[cfg(feature = "serve")]
wire_struct!(EnrolmentRecord { applicant, promise, stage });
#[cfg(feature = "serve")]
concur_base::wire_enum!(EnrolmentStage { 0 => Empty, 1 => Member, 2 => Retired, 3 => Erasing });

/// The cluster's response to a joining node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRecord {
    pub(crate) link_cluster_id: u64,
    /// The name in the node's request.
    pub(crate) requested_name: String,
    /// The node's name in the cluster, which differs if it was added by address only.
    pub(crate) name: String,
    /// The groups that the node is a member of.
    pub groups: Vec<JoinedGroup>,
}

/// A group that a node has joined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedGroup {
    /// The group's id.
    pub id: GroupId,
    /// The group's namespace.
    pub namespace: String,
    /// Whether it is ordered per key.
    pub is_per_key: bool,
    pub(crate) configuration: Configuration,
}

wire_struct!(JoinRecord { link_cluster_id, requested_name, name, groups });
wire_struct!(JoinedGroup { id, namespace, is_per_key, configuration });

/// The history of a node's data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LineageRecord {
    pub(crate) lineage: Lineage,
    /// The groups that this disk has bootstrapped again, and in which an earlier disk of the node may have voted.
    pub(crate) groups_with_lost_votes: BTreeSet<GroupId>,
}

wire_struct!(LineageRecord { lineage, groups_with_lost_votes });

/// The regions and placements that await their adoption.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PendingPlacements {
    /// The jurisdictions of each region.
    pub regions: BTreeMap<String, BTreeSet<String>>,
    /// The placement and the rule of each namespace.
    pub namespaces: BTreeMap<GroupId, (Placement, RegionRule)>,
}

wire_struct!(PendingPlacements { regions, namespaces });

/// The attributes that a member advertises. They are not stored in any configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Attributes {
    /// The name that the member was started with, if the member list has a different one.
    pub(crate) name: String,
    pub(crate) client_urls: Vec<String>,
    /// The member's [`uid`](concur_peers::Member::member_id) in each of its groups; empty if not reported.
    pub(crate) uids: Vec<u64>,
}

wire_struct!(Attributes { name, client_urls, uids });

/// The way in which a group was first started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FirstStart {
    pub(crate) namespace: String,
    pub(crate) kind: String,
    /// The group's line in the cluster description.
    pub(crate) description: String,
}

wire_struct!(FirstStart { namespace, kind, description });
