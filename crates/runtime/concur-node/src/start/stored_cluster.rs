//! [`StoredCluster`] is what a data directory says about its cluster. A node reads it if its list adopts the data, or changes its address.

use crate::config::{Membership, NodeConfig};
use crate::data_dir::engine;
use crate::data_dir::metadata_files::{check_recovery_finished, check_state_file, invalid_data_error};
use crate::directory::{HostedGroups, load_stored_copy};
use crate::error::NodeError;
use crate::groups::memberships;
use crate::ids::is_directory_id;
use concur_base::GroupId;
use concur_peers::Configuration;
use concur_store::dir::{DataDir, Identity};
use concur_store::engine::Engine;
use std::collections::BTreeMap;

#[derive(Debug)]
pub(super) struct StoredCluster {
    pub(super) disk: Identity,
    /// The peer address of each known node.
    pub(super) addresses: BTreeMap<String, String>,
    /// The configuration of the primary namespace.
    primary: Option<Configuration>,
    /// Whether a restore has written a group that neither the data directory nor the configuration names.
    has_unnamed_group: bool,
}

impl StoredCluster {
    pub(super) fn read(config: &NodeConfig) -> Result<Self, NodeError> {
        check_recovery_finished(&config.data_dir)?;
        let dir = DataDir::open_existing(&config.data_dir)?;
        check_state_file(&dir, true)?;
        let engine = engine::open_engine(&dir, true)?;

        let identity = config.resolve_identity()?;
        let mut memberships = memberships::load_stored(config, &identity, &engine)?;
        memberships::apply_hosted(&mut memberships, &HostedGroups::read(dir.root())?, config, &identity, &engine)?;
        let mut groups = BTreeMap::<GroupId, Configuration>::new();
        for Membership { group, configuration, .. } in memberships {
            let stored = memberships::stored_configuration(&engine, group.id, &group.name)?;
            groups.insert(group.id, stored.unwrap_or(configuration));
        }
        let directory = groups.keys().filter(|id| is_directory_id(**id)).find_map(|id| load_stored_copy(*id, &engine.stored_states()));
        let directory = directory.unwrap_or_default();

        let mut addresses = BTreeMap::new();
        addresses.extend(groups.values().flat_map(|group| &group.members).map(|member| (member.name.clone(), member.peer.clone())));
        addresses.extend(directory.nodes.iter().map(|(name, node)| (name.clone(), node.peer.clone())));

        let listed_primary = directory.primary_namespace();
        let primary_id = listed_primary.map_or(config.primary_group, |(id, _)| id);
        let primary = groups.get(&primary_id).or(listed_primary.map(|(_, namespace)| &namespace.configuration)).cloned();
        let has_unnamed_group = !dir.identity().has_log && engine.reader().groups()?.iter().any(|id| !groups.contains_key(id));
        Ok(Self { disk: dir.identity().clone(), addresses, primary, has_unnamed_group })
    }

    /// Checks that the cluster can run under a list.
    pub(super) fn check_adoption(&self, config: &NodeConfig) -> Result<(), NodeError> {
        let name = config.groups.iter().find(|group| group.id == config.primary_group).map_or("default", |group| &group.name);
        let reason = match &self.primary {
            None => {
                format!("it has stored nothing of `{name}`. With the former flags, let this node catch up as a member there, and stop it")
            }
            Some(Configuration { allowed_regions: Some(regions), .. }) => format!(
                "every listed node holds `{name}`, but it must stay in {}. With the former flags, move the restricted data to another \
                 namespace, and lift the rule",
                regions.join(", ")
            ),
            Some(primary) if primary.counts.is_some() || primary.quorums_by_region || primary.is_weighted() => format!(
                "the cluster would choose the voters of `{name}`, but it has weights or its own quorums. With the former flags, reset them \
                 with `concur member weigh` or `concur quorums set`"
            ),
            Some(_) if self.has_unnamed_group => "it was restored with further namespaces: list them in --config, without members".into(),
            Some(_) => return Ok(()),
        };
        Err(invalid_data_error(&config.data_dir, format!("--nodes cannot adopt this data: {reason}")))
    }
}
