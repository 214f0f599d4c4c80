//! Ids of clusters, members and groups.
//!
//! Peer links use ids derived from names, so that a node can find its cluster before it has any data. Clients see the ids stored in the
//! configuration. A cluster that was bootstrapped below feature level 4 stores none, and shows its link ids instead.

use concur_base::{Epoch, GroupId};
use concur_directory::{DIRECTORY_HISTORY_MAX, DIRECTORY_NAME};
use concur_peers::{Configuration, Member};

/// The name of the directory's kind of group in data directories.
pub(crate) const DIRECTORY_KIND: &str = "directory";

/// The ids of a cluster and of one of its members, as clients see them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster: u64,
    /// The member's id.
    pub member: u64,
}

/// The id of a namespace's group. The default namespace has id 0.
pub fn group_id(namespace: &str) -> GroupId {
    if namespace == "default" { GroupId(0) } else { GroupId(hash_strings([namespace].into_iter())) }
}

/// The id of the group of a cluster's first directory.
pub fn directory_id() -> GroupId {
    group_id(DIRECTORY_NAME)
}

/// Whether a group is a directory: the first, or one from a recovery.
pub fn is_directory_id(id: GroupId) -> bool {
    directory_history_of(id).is_some()
}

/// Whether a group sleeps when it is idle. The directory and the primary namespace do not: a node's probes and readiness rely on them.
pub(crate) fn may_sleep(id: GroupId, primary_group: GroupId) -> bool {
    !is_directory_id(id) && !id.is_related_to(primary_group)
}

/// The id of the directory with this history.
pub(crate) fn directory_id_of(history: Epoch) -> GroupId {
    GroupId(directory_id().0 ^ (history.0 & DIRECTORY_HISTORY_MAX))
}

/// The inverse of [`directory_id_of`].
pub(crate) fn directory_history_of(id: GroupId) -> Option<Epoch> {
    Some(Epoch(id.0 ^ directory_id().0)).filter(|history| history.0 <= DIRECTORY_HISTORY_MAX)
}

/// Whether the directory created this group. The ids of all others are derived from their names.
pub(crate) fn is_created_by_directory(id: GroupId, name: &str) -> bool {
    id != group_id(name) && name != DIRECTORY_NAME
}

/// The id of a member, derived from its name.
pub fn member_id(cluster: u64, name: &str) -> u64 {
    hash_strings([format!("{cluster:016x}").as_str(), name].into_iter())
}

/// The client-visible cluster id.
pub(crate) fn public_cluster_id(link_cluster_id: u64, configuration: &Configuration) -> u64 {
    if configuration.cluster_id == 0 { link_cluster_id } else { configuration.cluster_id }
}

/// The client-visible member id.
pub(crate) fn public_member_id(cluster_id: u64, member: &Member) -> u64 {
    if member.member_id == 0 { member_id(cluster_id, &member.name) } else { member.member_id }
}

/// The id of a cluster that is restored from a state with this fingerprint.
pub fn restored_cluster_id(fingerprint: u64) -> u64 {
    hash_strings(["restored", &format!("{fingerprint:016x}")].into_iter())
}

/// FNV-1a over the strings, each followed by a terminator. Never returns 0.
pub(crate) fn hash_strings<'t>(texts: impl Iterator<Item = &'t str>) -> u64 {
    let bytes = texts.flat_map(|text| text.bytes().chain([0xff]));
    concur_base::helpers::fnv1a(bytes).max(1)
}
