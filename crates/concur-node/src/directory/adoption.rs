//! Adoption gives the directory the placements of the namespaces that existed before it.
//!
//! They come from the `jurisdiction` in the configuration, and from the file `placements`, which a restore or recovery writes. While that
//! file exists, the leader of the primary namespace bootstraps the directory without an operator's request. The directory adopts each
//! namespace's placement once, so a restart cannot undo an operator's change.

use super::{AdminError, DirectoryContext, DirectoryHandle};
use crate::config::NodeConfig;
use crate::error::{NodeError, io};
use bytes::Bytes;
use concur_core::{GroupId, Wire, wire_struct};
use concur_directory::{Command, Directory, Placement, RegionRule};
use concur_peers::Change;
use concur_store::dir::{read_checksummed, write_checksummed};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

const FILE_NAME: &str = "placements";
const VERSION: u8 = 1;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The regions and placements that await their adoption.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PendingPlacements {
    /// The jurisdictions of each region.
    pub regions: BTreeMap<String, BTreeSet<String>>,
    /// The placement and the rule of each namespace.
    pub namespaces: BTreeMap<GroupId, (Placement, RegionRule)>,
}

wire_struct!(PendingPlacements { regions, namespaces });

impl PendingPlacements {
    /// Writes the file, unless there is nothing to adopt.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub fn write(&self, data_dir: &Path) -> Result<(), NodeError> {
        if self.namespaces.is_empty() {
            return Ok(());
        }
        let path = data_dir.join(FILE_NAME);
        write_checksummed(&path, &(VERSION, self.clone()).to_bytes()).map_err(io(format!("cannot write {}", path.display())))
    }

    /// Makes a stopped node bootstrap a directory at its next start. Keeps the placements that are already pending.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub fn request_directory(data_dir: &Path, primary_group: GroupId) -> Result<(), NodeError> {
        let mut pending = Self::read(data_dir).unwrap_or_default();
        pending.namespaces.entry(primary_group).or_insert((Placement::Pinned, RegionRule::Anywhere));
        pending.write(data_dir)
    }

    /// The placements of the file and of the configuration, which takes precedence.
    pub(super) fn load(config: &NodeConfig) -> Self {
        let mut pending = Self::read_or_warn(&config.data_dir);
        for (id, jurisdiction) in &config.namespace_jurisdictions {
            let (_, rule) = pending.namespaces.entry(*id).or_insert((Placement::Pinned, RegionRule::Anywhere));
            *rule = RegionRule::Jurisdiction(jurisdiction.clone());
        }
        // Under a list of nodes, a pinned namespace would neither grow with the cluster nor let a founder retire.
        for group in config.groups.iter().filter(|_| config.listing.is_some()) {
            let placement = if group.id == config.primary_group { Placement::Pinned } else { Placement::default() };
            pending.namespaces.entry(group.id).or_insert((placement, RegionRule::Anywhere));
        }
        pending.regions.extend(config.jurisdictions.clone().into_iter().filter(|(_, jurisdictions)| !jurisdictions.is_empty()));
        pending
    }

    pub(crate) fn read_or_warn(data_dir: &Path) -> Self {
        Self::read(data_dir).unwrap_or_else(|error| {
            tracing::warn!("cannot read the file `{FILE_NAME}`: {error}. Unless another node has it, the restored namespaces stay pinned");
            Self::default()
        })
    }

    fn read(data_dir: &Path) -> std::io::Result<Self> {
        let Some(contents) = read_checksummed(&data_dir.join(FILE_NAME))? else { return Ok(Self::default()) };
        match <(u8, Self)>::from_bytes(&Bytes::from(contents)) {
            Ok((VERSION, pending)) => Ok(pending),
            _ => Err(ErrorKind::InvalidData.into()),
        }
    }

    /// The commands for the namespaces that the directory lists, and whose placements it has not adopted.
    pub(super) fn commands(&self, directory: &Directory) -> Vec<Command> {
        let listed = self.namespaces.iter().filter(|(id, _)| directory.namespaces.contains_key(id) && is_awaited(directory, **id));
        let command = |(&id, (placement, rule)): (&GroupId, &(Placement, RegionRule))| Command::AdoptPlacement {
            id,
            placement: placement.clone(),
            rule: rule.clone(),
            regions: self.regions.clone(),
        };
        listed.map(command).collect()
    }

    pub(super) async fn adopt(&self, context: &DirectoryContext, directory: &Directory) -> Result<(), AdminError> {
        for command in self.commands(directory) {
            context.execute(command, None).await?;
        }
        Ok(())
    }
}

fn is_awaited(directory: &Directory, id: GroupId) -> bool {
    !directory.removed_ids.contains(&id) && directory.namespaces.get(&id).is_none_or(|namespace| !namespace.has_adopted_placement)
}

impl DirectoryHandle {
    /// Runs until the directory has adopted all of this node's pending placements, and then deletes their file.
    pub(crate) async fn adopt_placements(self) {
        let (context, mut local_copy) = (&*self.0, self.subscribe());
        let (pending, path) = (PendingPlacements::load(&context.node.config), context.node.config.data_dir.join(FILE_NAME));
        if pending.namespaces.is_empty() {
            return;
        }
        let bootstraps_directory = (path.exists() || context.node.config.listing.is_some()) && context.node.config.dynamic_membership;
        loop {
            let copy = local_copy.borrow_and_update().clone();
            let needs_retry = match copy {
                Some(directory) if !pending.namespaces.keys().any(|id| is_awaited(&directory, *id)) => break,
                Some(directory) => pending.adopt(context, &directory).await.is_err(),
                None if bootstraps_directory => {
                    propose_bootstrap(context).await;
                    true
                }
                None => false,
            };
            if needs_retry {
                tokio::time::sleep(RETRY_INTERVAL).await;
            } else if local_copy.changed().await.is_err() {
                return;
            }
        }
        // If the file stays, the next start finds nothing to adopt, and tries again.
        let _ = std::fs::remove_file(path);
    }
}

/// Proposes the directory if this node leads the primary namespace. The group refuses until all its voters have started.
async fn propose_bootstrap(context: &DirectoryContext) {
    let Ok(snapshot) = context.control.snapshot().await else { return };
    // While a list adopts a cluster, the leader may not have the list yet.
    let may_be_adopted = !context.node.config.describes_founders();
    if let Some(primary) = snapshot.groups.get(&context.configured_primary()).filter(|primary| primary.is_leader || may_be_adopted) {
        let _ = primary.entry.any_handle().change(Change::FoundDirectory, context.timeout()).await;
    }
}
