//! The groups that a node runs: those of its description or its join, and those that only its data or the other members know.

use super::error::NodeError;
use super::files::stored_namespaces;
use super::ids::group_id;
use super::join::JoinedGroup;
use super::options::{Membership, NodeOptions, Place};
use concur_peers::Configuration;
use concur_store::engine::RedbEngine;

/// The groups that the options and the data directory name.
pub(super) fn stored(options: &NodeOptions, place: &Place, engine: &RedbEngine) -> Result<Vec<Membership>, NodeError> {
    let mut memberships = options.memberships(place)?;
    for (namespace, per_key) in stored_namespaces(&options.data_dir) {
        let id = group_id(&namespace);
        if memberships.iter().any(|membership| membership.group.id == id) {
            continue;
        }
        let Some(configuration) = stored_configuration(engine, &namespace)? else { continue };
        if options.described_once {
            // etcd's flags cannot describe namespaces.
            memberships.extend(options.memberships_in(&[JoinedGroup { id, namespace, per_key, configuration }], place, false)?);
        } else if configuration.named(&place.name).is_some() {
            tracing::warn!(namespace, "the data directory has a namespace that the configuration lacks: this node does not serve it");
        }
    }
    Ok(memberships)
}

/// Asks the other members for the groups that this node was added to since its last start.
#[cfg(feature = "serve")]
pub(super) fn added(options: &NodeOptions, place: &Place, engine: &RedbEngine, held: &[Membership]) -> Result<Vec<Membership>, NodeError> {
    let is_held = |id| held.iter().any(|membership| membership.group.id == id);
    // A founder of every namespace need not wait for answers.
    if place.joined.is_none() && !options.joins && options.groups.iter().all(|group| is_held(group.id)) {
        return Ok(Vec::new());
    }
    let mut known = std::collections::BTreeMap::new();
    for Membership { group, configuration, joins, .. } in held {
        let stored = stored_configuration(engine, &group.name)?;
        known.extend(stored.or_else(|| joins.then(|| configuration.clone())).map(|configuration| (group.id, configuration)));
    }
    let (own, others): (Vec<_>, Vec<_>) = known.values().flat_map(|known| &known.members).partition(|member| member.name == place.name);
    let members: std::collections::BTreeSet<&str> = others.iter().map(|member| member.peer.as_str()).collect();
    let asking = super::join::Asking {
        name: &place.name,
        token: &options.cluster_token,
        own: own.first().map_or("", |member| &member.peer),
        members: members.into_iter().collect(),
        dialer: &options.dialer,
    };
    let is_ours = |group: &JoinedGroup| known.get(&group.id).is_none_or(|known| known.cluster_id == group.configuration.cluster_id);
    let mut listing = asking.listing_groups(place.cluster, is_ours)?;
    listing.retain(|group| !is_held(group.id));
    options.memberships_in(&super::join::added_namespaces::add(&options.data_dir, &place.name, listing)?, place, true)
}

fn stored_configuration(engine: &RedbEngine, namespace: &str) -> Result<Option<Configuration>, NodeError> {
    let entries = concur_replica::own_entries(&engine.image(group_id(namespace), 0)?);
    entries
        .and_then(|entries| concur_replica::configuration_of(&entries))
        .map_err(|error| NodeError::Corrupt { group: namespace.into(), error })
}
