//! The groups that a node runs: those in its description or join record, and those known only from its data or from other members.

use super::config::{ClusterIdentity, Membership, NodeConfig};
use super::error::NodeError;
use super::files::stored_namespaces;
use super::ids::group_id;
use super::join::JoinedGroup;
use concur_peers::Configuration;
use concur_store::engine::RedbEngine;

/// Returns the groups named by the options and the data directory.
pub(super) fn load_stored(options: &NodeConfig, identity: &ClusterIdentity, engine: &RedbEngine) -> Result<Vec<Membership>, NodeError> {
    let mut memberships = options.memberships(&options.groups, identity)?;
    for (namespace, per_key) in stored_namespaces(&options.data_dir) {
        let id = group_id(&namespace);
        if memberships.iter().any(|membership| membership.group.id == id) {
            continue;
        }
        let Some(configuration) = stored_configuration(engine, &namespace)? else { continue };
        if options.described_once {
            // etcd's flags cannot describe namespaces.
            memberships.extend(options.memberships_in(
                &[JoinedGroup { id, namespace, per_key, configuration }],
                &options.groups,
                identity,
                false,
            )?);
        } else if configuration.member_by_name(&identity.name).is_some() {
            tracing::warn!(namespace, "the data directory has a namespace that the configuration lacks: this node does not serve it");
        }
    }
    Ok(memberships)
}

/// Queries the other members for the groups that this node has been added to since its last start.
#[cfg(feature = "serve")]
pub(super) fn discover_added(
    options: &NodeConfig,
    identity: &ClusterIdentity,
    engine: &RedbEngine,
    current: &[Membership],
) -> Result<Vec<Membership>, NodeError> {
    let is_current = |id| current.iter().any(|membership| membership.group.id == id);
    // A founding member of every namespace can skip the query.
    if identity.join_record.is_none() && !options.joins && options.groups.iter().all(|group| is_current(group.id)) {
        return Ok(Vec::new());
    }
    let mut known = std::collections::BTreeMap::new();
    for Membership { group, configuration, joins, .. } in current {
        let stored = stored_configuration(engine, &group.name)?;
        known.extend(stored.or_else(|| joins.then(|| configuration.clone())).map(|configuration| (group.id, configuration)));
    }
    let (own, others): (Vec<_>, Vec<_>) = known.values().flat_map(|known| &known.members).partition(|member| member.name == identity.name);
    let members: std::collections::BTreeSet<&str> = others.iter().map(|member| member.peer.as_str()).collect();
    let query = super::join::MembershipQuery {
        name: &identity.name,
        token: &options.cluster_token,
        own_address: own.first().map_or("", |member| &member.peer),
        members: members.into_iter().collect(),
        dialer: &options.dialer,
    };
    let is_ours = |group: &JoinedGroup| known.get(&group.id).is_none_or(|known| known.cluster_id == group.configuration.cluster_id);
    let mut listing = query.query_groups(identity.cluster, is_ours)?;
    listing.retain(|group| !is_current(group.id));
    options.memberships_in(
        &super::join::added_namespaces::add(&options.data_dir, &identity.name, listing)?,
        &options.groups,
        identity,
        true,
    )
}

fn stored_configuration(engine: &RedbEngine, namespace: &str) -> Result<Option<Configuration>, NodeError> {
    let entries = concur_replica::read_replica_entries(&engine.stored_state(group_id(namespace), 0)?);
    entries
        .and_then(|entries| concur_replica::configuration_of(&entries))
        .map_err(|error| NodeError::Corrupt { group: namespace.into(), error })
}
