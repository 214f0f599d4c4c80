//! Gives the directory the `local_reads` of a file of fixed members.
//!
//! Other settings of such a file act on each node by themselves. A lease must be the same at all members, so it takes the way of an
//! operator's request, which founds the directory if necessary. The file speaks only while the directory has no value, so a restart cannot
//! undo a later `concur apply`.

use super::{AdminError, DirectoryHandle};
use concur_base::{GroupId, duration_to_string};
use concur_directory::{AdminRequest, Directory, DirectoryError, NamespaceUpdate};
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A new cluster refuses the request until its members have agreed on a feature level. A refusal that lasts for this many attempts is logged.
const QUIET_ATTEMPTS: u32 = 60;

impl DirectoryHandle {
    /// Runs until the directory has a value for each namespace that has local reads in this node's configuration, and then
    /// warns of the leases that the configuration lacks.
    pub(crate) async fn adopt_local_reads(self) {
        let config = &self.0.node.config;
        if !config.dynamic_membership {
            return;
        }
        for (id, settings) in config.all_configured_settings() {
            if let Some(lease_ms) = settings.local_reads_ms {
                self.adopt_lease(id, lease_ms).await;
            }
        }

        // Under a list of nodes, `concur status` compares the file with the cluster.
        if config.listing.is_none() && config.declared_cluster.is_none() {
            self.warn_of_omitted_leases().await;
        }
    }

    async fn warn_of_omitted_leases(&self) {
        // A cluster without a directory has no leases.
        if self.subscribe().wait_for(Option::is_some).await.is_err() {
            return;
        }
        // This node's own copy may predate a `concur apply`.
        let directory = loop {
            match self.current_copy().await {
                Some(directory) => break directory,
                None => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        };

        let without_lease = self.0.node.config.all_configured_settings().filter(|(_, settings)| settings.local_reads_ms.is_none());
        for (id, _) in without_lease {
            let Some((_, namespace)) = directory.live_namespaces().find(|(other, _)| other.is_related_to(id)) else { continue };
            if let Some(stored) = namespace.spec.settings.local_reads() {
                warn_of_difference(&namespace.name, Some(stored), None);
            }
        }
    }

    async fn adopt_lease(&self, id: GroupId, lease_ms: u64) {
        for attempt in 1_u32.. {
            match self.try_adopt_lease(id, lease_ms).await {
                Ok(()) => return,
                Err(error @ AdminError::Rejected(DirectoryError::Invalid(_) | DirectoryError::Impossible(_))) => {
                    return tracing::warn!("the file's `local_reads` has no effect: {error}");
                }
                Err(error) if attempt == QUIET_ATTEMPTS => tracing::warn!("the file's `local_reads` has no effect yet: {error}"),
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn try_adopt_lease(&self, id: GroupId, lease_ms: u64) -> Result<(), AdminError> {
        if self.local_copy().is_none() {
            self.request(AdminRequest::Bootstrap, false, Vec::new(), "").await?;
        }
        let directory = self.0.read().await?;
        let Some(request) = adoption_request(&directory, id, lease_ms)? else { return Ok(()) };

        let environment = self.environment(&directory, &self.snapshot().await?, Vec::new());
        if let Some(command) = self.prepare(&directory, request, &environment)? {
            // The precondition fails if an operator has set a value since the read.
            self.0.execute(command, Some(directory.fingerprint())).await?;
        }
        Ok(())
    }
}

/// The request that stores a lease; `None` if the namespace has a value already, or is gone.
fn adoption_request(directory: &Directory, id: GroupId, lease_ms: u64) -> Result<Option<AdminRequest>, DirectoryError> {
    let Some((_, namespace)) = directory.live_namespaces().find(|(other, _)| other.is_related_to(id)) else {
        let is_removed = directory.removed_ids.contains(&id);
        return if is_removed { Ok(None) } else { Err(DirectoryError::NotReady("no member has reported the namespace yet".into())) };
    };

    let name = namespace.name.clone();
    let settings = &namespace.spec.settings;
    if let Some(stored_ms) = settings.local_reads_ms {
        if stored_ms != lease_ms {
            warn_of_difference(&name, settings.local_reads(), Some(Duration::from_millis(lease_ms)));
        }
        return Ok(None);
    }

    let mut update = NamespaceUpdate::default();
    update.settings.local_reads_ms = Some(lease_ms);
    Ok(Some(AdminRequest::UpdateNamespace { name, update }))
}

fn warn_of_difference(name: &str, stored: Option<Duration>, configured: Option<Duration>) {
    let [stored, configured] = [stored, configured].map(|lease| lease.map_or("off".into(), duration_to_string));
    tracing::warn!("`local_reads` of {name} is {stored} in the cluster, and {configured} in the file; `concur apply` changes it");
}
