//! The groups that a node runs: those in its configuration or join record, and those known only from its data or from other members.

use crate::config::{ClusterIdentity, Membership, NodeConfig};
use crate::data_dir::metadata_files::stored_namespaces;
use crate::directory::HostedGroups;
use crate::error::NodeError;
use crate::ids::{group_id, is_directory_id};
use crate::join::JoinedGroup;
use concur_base::{GroupId, Ordering};
use concur_peers::Configuration;
use concur_store::engine::RedbEngine;

/// Returns the groups named by the configuration and the data directory.
pub(crate) fn load_stored(config: &NodeConfig, identity: &ClusterIdentity, engine: &RedbEngine) -> Result<Vec<Membership>, NodeError> {
    let mut memberships = config.memberships(&config.groups, identity)?;
    let mut namespaces = stored_namespaces(&config.data_dir);
    let is_adopted_founder = !config.describes_founders() && identity.join_record.is_none();
    if is_adopted_founder {
        // A restore records no names for the namespaces of its configuration.
        namespaces.extend(config.groups.iter().map(|group| (group.name.clone(), group.order != Ordering::Total)));
        let declared = config.declared_cluster.iter().flat_map(|declared| &declared.namespaces);
        namespaces.extend(declared.map(|namespace| (namespace.name.clone(), namespace.is_per_key)));
    }
    for (namespace, is_per_key) in namespaces {
        let id = group_id(&namespace);
        if memberships.iter().any(|membership| membership.group.id == id) {
            continue;
        }
        let Some(configuration) = stored_configuration(engine, id, &namespace)? else { continue };
        if config.initial_cluster_only_at_bootstrap || is_adopted_founder {
            // Neither etcd's flags nor a list can describe such a namespace.
            memberships.extend(config.memberships_of_joined_groups(
                &[JoinedGroup { id, namespace, is_per_key, configuration }],
                &config.groups,
                identity,
                false,
            )?);
        } else if configuration.member_by_name(&identity.name).is_some() {
            tracing::warn!(namespace, "the data directory has a namespace that the configuration lacks: this node does not serve it");
        }
    }
    Ok(memberships)
}

/// Adds the groups that the directory has told this node to host, and drops those that it has erased. Returns whether the node has a replica
/// of the directory.
pub(crate) fn apply_hosted(
    memberships: &mut Vec<Membership>,
    hosted: &HostedGroups,
    config: &NodeConfig,
    identity: &ClusterIdentity,
    engine: &RedbEngine,
) -> Result<bool, NodeError> {
    let is_joined_directory = |id| is_directory_id(id) && !hosted.tombstones.contains_key(&id);
    let has_directory = hosted.directory_id().is_some() || memberships.iter().any(|member| is_joined_directory(member.group.id));
    for membership in std::mem::take(memberships) {
        let (id, namespace) = (membership.group.id, &membership.group.name);
        if hosted.groups.contains_key(&id) || hosted.tombstones.contains_key(&id) {
            continue;
        }
        // The directory may know that name, even if this node does not.
        let may_be_taken = has_directory || hosted.groups.values().any(|record| record.name == *namespace);
        if may_be_taken && !membership.has_joined && stored_configuration(engine, id, namespace)?.is_none() {
            tracing::warn!(namespace, "this cluster has a directory, so its file creates no namespace: use `concur namespace create`");
            continue;
        }
        memberships.push(membership);
    }
    for &id in hosted.groups.keys() {
        memberships.extend(config.hosted_membership(hosted, id, identity)?);
    }
    Ok(has_directory)
}

/// Queries the other members for the groups that this node has been added to since its last start. A node that has joined also bootstraps
/// the groups that are new in its configuration, and records them in `hosted`.
#[cfg(feature = "serve")]
pub(crate) fn discover_added(
    config: &NodeConfig,
    identity: &ClusterIdentity,
    engine: &RedbEngine,
    memberships: &[Membership],
    disk: &concur_store::dir::Identity,
    lineage: &crate::data_dir::lineage::LineageStore,
    hosted: &mut HostedGroups,
) -> Result<Vec<Membership>, NodeError> {
    use crate::join::{added_namespaces, new_namespaces};

    let is_member_of = |id| memberships.iter().any(|membership| membership.group.id == id);
    // An initial member of every namespace can skip the query.
    if identity.join_record.is_none() && !config.join_existing && config.groups.iter().all(|group| is_member_of(group.id)) {
        return Ok(Vec::new());
    }
    let mut known_configurations = std::collections::BTreeMap::new();
    for Membership { group, configuration, has_joined, .. } in memberships {
        let stored = stored_configuration(engine, group.id, &group.name)?;
        known_configurations
            .extend(stored.or_else(|| has_joined.then(|| configuration.clone())).map(|configuration| (group.id, configuration)));
    }
    let (own_entries, other_members): (Vec<_>, Vec<_>) = known_configurations
        .values()
        .flat_map(|known_configurations| &known_configurations.members)
        .partition(|member| member.name == identity.name);
    let member_addresses: std::collections::BTreeSet<&str> = other_members.iter().map(|member| member.peer.as_str()).collect();
    let query = crate::join::MembershipQuery {
        name: &identity.name,
        token: &config.cluster_token,
        own_address: own_entries.first().map_or("", |member| &member.peer),
        member_addresses: member_addresses.into_iter().collect(),
        dialer: &config.dialer,
    };
    let is_own_cluster = |group: &JoinedGroup| {
        known_configurations
            .get(&group.id)
            .is_none_or(|known_configurations| known_configurations.cluster_id == group.configuration.cluster_id)
    };
    let mut reported = query.query_groups(identity.link_cluster_id, lineage, is_own_cluster)?;
    let mut added_memberships = Vec::new();
    if let Some(sibling) = known_configurations.values().next().filter(|_| identity.join_record.is_some()) {
        let initial_groups = new_namespaces::initial_groups(config)?;
        for group in config.groups.iter().filter(|group| !is_member_of(group.id) && !initial_groups.contains(&group.id)) {
            let is_taken = hosted.tombstones.contains_key(&group.id) || hosted.groups.values().any(|record| record.name == group.name);
            if !is_taken && let Some(record) = new_namespaces::founding_record(config, group, disk, sibling, &reported) {
                hosted.groups.insert(group.id, record);
                hosted.write(&config.data_dir)?;
                added_memberships.extend(config.hosted_membership(hosted, group.id, identity)?);
                reported.with_this_node.retain(|listed| listed.id != group.id);
            }
        }
    }
    reported.with_this_node.retain(|group| !is_member_of(group.id) && !is_directory_id(group.id) && group.id == group_id(&group.namespace));
    let joined_groups = added_namespaces::store_joinable(&config.data_dir, &identity.name, reported.with_this_node)?;
    added_memberships.extend(config.memberships_of_joined_groups(&joined_groups, &config.groups, identity, true)?);
    Ok(added_memberships)
}

/// The regions that this node's groups list for it, beginning with the primary group's.
pub(crate) fn listed_regions(
    memberships: &[Membership],
    config: &NodeConfig,
    identity: &ClusterIdentity,
    engine: &RedbEngine,
) -> Result<Vec<String>, NodeError> {
    let (primary, others): (Vec<_>, Vec<_>) = memberships.iter().partition(|membership| membership.group.id == config.primary_group);
    let mut regions = Vec::new();
    for Membership { group, configuration, .. } in primary.into_iter().chain(others) {
        let stored = stored_configuration(engine, group.id, &group.name)?;
        regions.extend(stored.as_ref().unwrap_or(configuration).member_by_name(&identity.name).map(|member| member.region.clone()));
    }
    Ok(regions)
}

pub(crate) fn stored_configuration(engine: &RedbEngine, id: GroupId, namespace: &str) -> Result<Option<Configuration>, NodeError> {
    let entries = concur_replica::read_replica_entries(&engine.stored_state(id, 0)?);
    entries
        .and_then(|entries| concur_replica::configuration_of(&entries))
        .map_err(|error| NodeError::Corrupt { group: namespace.into(), error })
}
