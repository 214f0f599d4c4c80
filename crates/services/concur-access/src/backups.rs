//! The residency check of a snapshot call, and its entries in the audit log.
//!
//! A client declares the region in which it stores the snapshot with its request. Without that the backup is *undeclared*, and
//! allowed unless access is strict, because etcd's clients know no regions.
//!
//! The log records a snapshot's start before its first byte. The snapshot counts as saved once the client confirms that, or, for a client
//! that does not promise to, once the connection has its last byte.

use crate::access_control::AccessControl;
use crate::authorization::Caller;
use crate::denial::{BackupRefusal, Denial};
use concur_base::{GroupId, Wire};
use concur_directory::RegionRule;
use concur_node::log_loss::ACCESS_RECORD;
use concur_node::{AdminError, DirectoryHandle, GroupEntry, SnapshotLabel};
use std::time::Duration;

/// How long a backup that does not depend on the audit log waits for it.
const OPTIONAL_RECORD_TIMEOUT: Duration = Duration::from_millis(1500);

/// Where a client will store a snapshot.
#[derive(Debug, Clone)]
pub struct BackupDestination {
    /// The region, or empty if it is undeclared.
    pub region: String,
    /// The id of the backup to which the snapshot belongs.
    pub backup_id: Option<u64>,
    /// Whether the snapshot comes from a member without a quorum.
    pub is_stale: bool,
    /// Whether the client wants an undeclared backup of a restricted namespace to be refused.
    pub is_unrestricted_only: bool,
    /// Whether the client promises to confirm that it has saved the snapshot.
    pub is_confirmed_by_client: bool,
}

/// Records the end of an admitted snapshot.
#[derive(Debug, Clone)]
pub struct BackupRecorder {
    /// The destination that has been checked.
    pub destination: BackupDestination,
    /// The namespace's id, its members' [disks](DirectoryHandle::member_disks) and its name, in Concur's encoding.
    pub origin: Vec<u8>,
    directory: DirectoryHandle,
    group: GroupId,
    operator: String,
}

impl BackupRecorder {
    /// Call it on the thread that has produced the last byte, which it blocks. `is_current` says whether the member had a quorum.
    pub fn finish(self, is_current: bool) {
        if self.destination.is_confirmed_by_client {
            return;
        }
        tokio::runtime::Handle::current().block_on(async {
            if is_current {
                self.directory.record_backup_time(self.group).await;
            }
            let record = self.directory.record_backup_end(self.group, &self.destination.region, &self.operator);
            // Without the entry, the backup stays unconfirmed.
            let _ = tokio::time::timeout(OPTIONAL_RECORD_TIMEOUT, record).await;
        });
    }
}

impl AccessControl {
    /// Checks that an authorised client may store a namespace's snapshot at a destination, and records that in the audit log. Call it
    /// before the first byte is sent.
    ///
    /// # Errors
    ///
    /// Fails if the rule forbids it, or if the namespace is restricted, the directory has no quorum, and the caller is not an operator.
    /// A growth's closed child has no backup.
    pub async fn admit_backup(
        &self,
        group: &GroupEntry,
        destination: &BackupDestination,
        caller: &Caller,
    ) -> Result<BackupRecorder, Denial> {
        self.namespaces.check_open(group)?;
        self.record_backup_start(group, destination, caller).await.map_err(Denial::Backup)?;
        let directory = self.namespaces.directory.clone();
        let origin = (group.id.0, directory.member_disks(group.id).await, group.name.clone()).to_bytes().to_vec();
        Ok(BackupRecorder { directory, group: group.id, destination: destination.clone(), operator: caller.audit_name().into(), origin })
    }

    async fn record_backup_start(&self, group: &GroupEntry, destination: &BackupDestination, caller: &Caller) -> Result<(), BackupRefusal> {
        let (name, region, directory) = (&group.name, &destination.region, &self.namespaces.directory);
        let status = group.any_handle().status().await.map_err(BackupRefusal::MemberUnavailable)?;
        let listed_rule = directory.local_copy().and_then(|copy| Some(copy.namespaces.get(&group.id)?.spec.regions.clone()));
        let configured_regions = self.namespaces.configured_regions(group.id).filter(|_| listed_rule.is_none());
        let own_regions = status.configuration.allowed_regions.as_ref().or(configured_regions);
        let is_restricted = own_regions.is_some() || listed_rule.as_ref().is_some_and(|rule| *rule != RegionRule::Anywhere);
        if is_restricted && region.is_empty() && (destination.is_unrestricted_only || self.is_strict()) {
            return Err(BackupRefusal::UndeclaredRegion { namespace: name.clone() });
        }
        let check_own_regions = || match own_regions.filter(|regions| !region.is_empty() && !regions.contains(region)) {
            Some(regions) => {
                Err(BackupRefusal::ForbiddenRegion { namespace: name.clone(), region: region.clone(), allowed_regions: regions.clone() })
            }
            None => Ok(()),
        };
        if listed_rule.is_none() {
            check_own_regions()?;
        }
        // Operators need backups most in an outage. A node without its data directory never reaches the audit log again.
        let needs_record = is_restricted && !matches!(caller, Caller::Operator(_)) && !directory.is_disk_lost();
        // A long log omits repeated backups only if they have no id, and a tenant must not make it grow without a limit.
        let is_limited = matches!(caller, Caller::NamespaceRoot) && directory.local_copy().is_some_and(|copy| copy.audit.is_long());
        let label = destination.backup_id.filter(|_| !is_limited).map(|id| SnapshotLabel { backup_id: id, is_stale: destination.is_stale });
        let record = directory.record_backup_start(group.id, region, label, caller.audit_name());
        let result = match needs_record {
            true => record.await,
            false => {
                tokio::time::timeout(OPTIONAL_RECORD_TIMEOUT, record).await.unwrap_or(Err(concur_node::handle::Refused::Unknown.into()))
            }
        };
        match result {
            Ok(()) => Ok(()),
            Err(AdminError::Rejected(error)) if error != concur_directory::DirectoryError::Conflict => Err(BackupRefusal::Rejected(error)),
            Err(error) if needs_record => Err(BackupRefusal::Unrecorded { namespace: name.clone(), error }),
            Err(error) => {
                if is_restricted {
                    // The copy may be old, so the namespace's own configuration must allow the region too.
                    directory
                        .local_copy()
                        .map_or(Ok(None), |copy| copy.prepare_backup(group.id, region, false))
                        .map_err(BackupRefusal::Rejected)?;
                    check_own_regions()?;
                }
                tracing::warn!(name: ACCESS_RECORD,
                    namespace = name,
                    operator = caller.audit_name(),
                    region,
                    "sending a snapshot that the audit log may lack: {error}"
                );
                Ok(())
            }
        }
    }
}
