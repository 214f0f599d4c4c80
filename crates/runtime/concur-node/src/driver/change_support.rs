//! Refuses a reconfiguration that a member's program could not follow.

use super::clock::ConnectedNodes;
use super::local_replica::LocalReplica;
use crate::peers::PeerInfo;
use concur_base::StateMachine;
use concur_directory::{default_kind_extension, kind_extension, strategy_extension};
use concur_peers::{Change, SHORTCUT_LEVEL};
use std::collections::BTreeMap;

/// Each peer's node id and latest hello, by name.
pub(super) type KnownPeers = BTreeMap<String, (u64, PeerInfo)>;

/// Describes the upgrade that must precede a change, if there is one.
pub(super) fn missing_upgrade<M: StateMachine>(
    change: &Change,
    local: &LocalReplica<M>,
    peers: &KnownPeers,
    nodes: &ConnectedNodes,
) -> Option<String> {
    let settings = local.replica.settings();
    let configuration = &settings.configuration;
    let check_extension = |name: &String, extension: &String| {
        let is_announced = peers.get(name).is_some_and(|(_, peer)| peer.extensions.contains(extension));
        (local.extensions.contains(extension) && !is_announced)
            .then(|| format!("the upgrade of {name}, which has not announced the {extension} (start it with a program that has it)"))
    };

    match change {
        Change::Add { newcomer, .. } | Change::Replace { newcomer, .. } => {
            // Any other newcomer checks itself when it starts, and has no vote until then.
            let (_, peer) = peers.get(&newcomer.name).filter(|(node, _)| nodes.node_ids.contains(node))?;
            // A node below the level of one of its groups loses the links of all its groups.
            if peer.feature_level < configuration.level {
                return Some(format!("the upgrade of {} to feature level {}", newcomer.name, configuration.level));
            }

            let needed = [kind_extension(&configuration.kind), strategy_extension(&configuration.strategy)];
            let compares_defaults = configuration.kind.is_empty() && default_kind_extension(&peer.extensions).is_some();
            let default_kind = default_kind_extension(&local.extensions).filter(|_| compares_defaults);
            needed.iter().chain(default_kind).find_map(|extension| check_extension(&newcomer.name, extension))
        }
        Change::Switch { strategy } if *strategy != configuration.strategy => {
            // Even outside the namespace, an earlier release needs the strategy, to report outages and to plan recoveries.
            let extension = strategy_extension(strategy);
            if local.extensions.contains(&extension) && local.cluster_level.get().unwrap_or(configuration.level) < SHORTCUT_LEVEL {
                return Some(format!(
                    "the upgrade to feature level {SHORTCUT_LEVEL}, which the {extension} needs (upgrade and start every node)"
                ));
            }

            let mut others = configuration.members.iter().filter(|member| member.id != settings.config.me);
            others.find_map(|member| check_extension(&member.name, &extension))
        }
        _ => None,
    }
}
