//! Ids of clusters, members and groups.
//!
//! Links between nodes use ids that follow from names, so that a node can find its cluster before it has any data. Clients see the ids that
//! the configuration stores. A cluster that was founded below feature level 4 stores none, and shows those of its links.

use concur_core::GroupId;
use concur_peers::{Configuration, Member};

/// The id of a namespace's group: the default one is 0.
pub fn group_id(namespace: &str) -> GroupId {
    if namespace == "default" { GroupId(0) } else { GroupId(hash([namespace].into_iter())) }
}

/// The id of a member: it follows from its name.
pub(crate) fn member_id(cluster: u64, name: &str) -> u64 {
    hash([format!("{cluster:016x}").as_str(), name].into_iter())
}

/// The cluster id that clients see.
pub(crate) fn shown_cluster_id(link_cluster: u64, configuration: &Configuration) -> u64 {
    if configuration.cluster_id == 0 { link_cluster } else { configuration.cluster_id }
}

/// The member id that clients see.
pub(crate) fn shown_member_id(shown_cluster: u64, member: &Member) -> u64 {
    if member.uid == 0 { member_id(shown_cluster, &member.name) } else { member.uid }
}

/// The id of a cluster that begins from a state which is described by a number.
pub(crate) fn stored_id(described: u64) -> u64 {
    hash(["restored", &format!("{described:016x}")].into_iter())
}

/// FNV-1a over texts and the ends between them; never 0.
pub(crate) fn hash<'t>(texts: impl Iterator<Item = &'t str>) -> u64 {
    let bytes = texts.flat_map(|text| text.bytes().chain([0xff]));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)).max(1)
}
