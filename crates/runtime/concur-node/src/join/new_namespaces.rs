//! Namespaces that are added to the configuration of a node that has joined its cluster.
//!
//! The node bootstraps such a namespace together with its other voters, as an initial member does. It must not bootstrap a namespace that
//! is older than its disk, because a lost disk may have voted there. So it records the configured namespaces at its first start, and
//! bootstraps only later ones.
//!
//! Its file may list other members than theirs. Founding from it would create a second group, and the members of the first would reject
//! this node in every namespace. So the file must match the running group or, before there is one, list the cluster's initial members.

use super::membership_query::ReportedGroups;
use crate::config::{GroupOptions, NodeConfig};
use crate::directory::HostedRecord;
use crate::error::NodeError;
use crate::records::files::INITIAL_NAMESPACES;
use concur_base::{GroupId, Ordering};
use concur_peers::{Configuration, KIND_LEVEL};
use concur_store::dir::Identity;

/// Returns the groups that were configured at the first start, and records them if this is that start.
pub(crate) fn initial_groups(config: &NodeConfig) -> Result<Vec<GroupId>, NodeError> {
    if let Some(ids) = INITIAL_NAMESPACES.read(&config.data_dir) {
        return Ok(ids);
    }
    let ids: Vec<GroupId> = config.groups.iter().map(|group| group.id).collect();
    INITIAL_NAMESPACES.write(&config.data_dir, &ids)?;
    Ok(ids)
}

/// The record with which this disk bootstraps `group`, unless the configuration or another member denies it a vote there. `sibling` is the
/// configuration of another group on this node.
pub(crate) fn founding_record(
    config: &NodeConfig,
    group: &GroupOptions,
    disk: &Identity,
    sibling: &Configuration,
    reported: &ReportedGroups,
) -> Option<HostedRecord> {
    let may_vote = |configuration: &Configuration| {
        configuration.member_by_name(&disk.name).is_some_and(|member| configuration.may_vote(member.id, disk.incarnation))
    };
    let is_denied = reported.without_this_node.contains(&group.id)
        || reported.with_this_node.iter().any(|listed| listed.id == group.id && !may_vote(&listed.configuration));
    if is_denied || group.members().iter().any(|id| usize::from(id.0) >= config.members.len()) {
        return None;
    }
    let level = if group.kind.is_empty() { sibling.level } else { sibling.level.max(KIND_LEVEL) };
    let configuration = Configuration { level, cluster_id: sibling.cluster_id, ..config.initial_configuration(group) };
    let is_per_key = group.order == Ordering::Partial;
    if !may_vote(&configuration) {
        return None;
    }
    let is_agreed = match reported.with_this_node.iter().find(|listed| listed.id == group.id) {
        Some(listed) => listed.is_per_key == is_per_key && listed.configuration.is_initial(&configuration),
        None => config.link_cluster_id() == disk.cluster,
    };
    if !is_agreed {
        tracing::warn!(
            namespace = group.name,
            "no other member runs the namespace as this node's file describes it: restart this node after an initial member with the same \
             file, or use `concur namespace create`"
        );
    }
    is_agreed.then(|| HostedRecord { name: group.name.clone(), is_per_key, configuration, has_joined: false })
}
