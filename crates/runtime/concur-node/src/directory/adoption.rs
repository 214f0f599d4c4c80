//! Adoption gives the directory the placements of the namespaces that existed before it.
//!
//! They come from the `jurisdiction` in the configuration, and from the file `placements`, which a restore or recovery writes. While that
//! file exists, the leader of the primary namespace bootstraps the directory without an operator's request. The directory adopts each
//! namespace's placement once, so a restart cannot undo an operator's change.

use super::{AdminError, DirectoryContext, DirectoryHandle};
use crate::config::NodeConfig;
use crate::error::NodeError;
pub use crate::records::contents::PendingPlacements;
use crate::records::files::PLACEMENTS;
use concur_base::GroupId;
use concur_directory::{Command, Directory, Placement, RegionRule};
use concur_peers::Change;
use std::path::Path;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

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
        PLACEMENTS.write(data_dir, self)
    }

    /// Makes a stopped node bootstrap a directory at its next start. Keeps the placements that are already pending.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub fn request_directory(data_dir: &Path, primary_group: GroupId) -> Result<(), NodeError> {
        // This replaces a damaged file, whose placements are lost in any case.
        let mut pending = PLACEMENTS.try_read(data_dir).ok().flatten().unwrap_or_default();
        pending.namespaces.entry(primary_group).or_insert((Placement::Pinned, RegionRule::Anywhere));
        pending.write(data_dir)
    }

    /// The placements of the file and of the configuration, which takes precedence.
    pub(super) fn load(config: &NodeConfig) -> Self {
        let mut pending = PLACEMENTS.read(&config.data_dir).unwrap_or_default();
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
        let data_dir = &context.node.config.data_dir;
        let pending = PendingPlacements::load(&context.node.config);
        if pending.namespaces.is_empty() {
            return;
        }
        let bootstraps_directory =
            (PLACEMENTS.exists(data_dir) || context.node.config.listing.is_some()) && context.node.config.dynamic_membership;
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
        let _ = PLACEMENTS.remove(data_dir);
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
