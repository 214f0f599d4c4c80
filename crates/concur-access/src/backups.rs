//! The residency check of a snapshot call, and its entries in the audit log.
//!
//! A client declares the region in which it stores the snapshot in the request's metadata. Without that the backup is *undeclared*, and
//! allowed unless access is strict, because etcd's clients know no regions.
//!
//! The log records a snapshot's start before its first byte. The snapshot counts as saved once the client confirms that, or, for a client
//! that does not promise to, once the connection has its last byte.

use crate::{AccessControl, Caller};
use concur_core::{GroupId, Wire};
use concur_directory::RegionRule;
use concur_node::log_loss::ACCESS_RECORD;
use concur_node::{AdminError, DirectoryHandle, GroupEntry};
use std::time::Duration;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

/// The request's header with the region. A successful response repeats it, so that a client can tell that the node has checked it.
const REGION_HEADER: &str = "concur-backup-region-bin";
/// The request's header that makes the node refuse an undeclared backup of a restricted namespace.
const UNRESTRICTED_ONLY_HEADER: &str = "concur-backup-unrestricted-only";
/// The request's header with which a client promises to call `ConfirmBackup`.
const CONFIRMS_HEADER: &str = "concur-backup-confirms";
/// The response's header with the namespace's id, its members' [disks](DirectoryHandle::member_disks) and its name, in Concur's encoding.
const ORIGIN_HEADER: &str = "concur-backup-origin-bin";
/// The header that marks a status as a refusal by the residency rule.
const REFUSAL_HEADER: &str = "concur-residency-refusal";
/// How long a backup that does not depend on the audit log waits for it.
const OPTIONAL_RECORD_TIMEOUT: Duration = Duration::from_millis(1500);

/// Where a client will store a snapshot.
#[derive(Debug, Clone)]
pub struct BackupDestination {
    /// The region, or empty if it is undeclared.
    region: String,
    is_unrestricted_only: bool,
    is_confirmed_by_client: bool,
}

/// Records the end of an admitted snapshot.
#[derive(Debug, Clone)]
pub struct BackupRecorder {
    directory: DirectoryHandle,
    group: GroupId,
    destination: BackupDestination,
    operator: String,
    origin: Vec<u8>,
}

impl BackupDestination {
    /// Reads the destination from a request's metadata.
    ///
    /// # Errors
    ///
    /// Fails if the region is not text, or the request names several.
    #[allow(clippy::result_large_err)]
    pub fn from_metadata(metadata: &MetadataMap) -> Result<Self, Status> {
        if metadata.get_all_bin(REGION_HEADER).iter().any(|region| Some(region) != metadata.get_bin(REGION_HEADER)) {
            return Err(Status::invalid_argument(format!("the request names different regions; send {REGION_HEADER} once")));
        }
        let region = match metadata.get_bin(REGION_HEADER) {
            Some(value) => value.to_bytes().ok().and_then(|bytes| String::from_utf8(bytes.to_vec()).ok()),
            None => Some(String::new()),
        };
        let region = region.ok_or_else(|| Status::invalid_argument(format!("{REGION_HEADER} must be a region's name in UTF-8")))?;
        Ok(Self {
            region,
            is_unrestricted_only: metadata.contains_key(UNRESTRICTED_ONLY_HEADER),
            is_confirmed_by_client: metadata.contains_key(CONFIRMS_HEADER),
        })
    }
}

impl BackupRecorder {
    /// Marks a response as checked for its destination, and names its origin.
    pub fn add_headers(&self, metadata: &mut MetadataMap) {
        if !self.destination.region.is_empty() {
            metadata.insert_bin(REGION_HEADER, MetadataValue::from_bytes(self.destination.region.as_bytes()));
        }
        if self.destination.is_confirmed_by_client {
            metadata.insert_bin(ORIGIN_HEADER, MetadataValue::from_bytes(&self.origin));
        }
    }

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
    /// `PermissionDenied` if the rule forbids it, and `Unavailable` if the namespace is restricted, the directory has no quorum, and the
    /// caller is not an operator.
    pub async fn admit_backup(
        &self,
        group: &GroupEntry,
        destination: &BackupDestination,
        caller: &Caller,
    ) -> Result<BackupRecorder, Status> {
        self.record_backup_start(group, destination, caller).await?;
        let directory = self.namespaces.directory.clone();
        let origin = (group.id.0, directory.member_disks(group.id).await, group.name.clone()).to_bytes().to_vec();
        Ok(BackupRecorder { directory, group: group.id, destination: destination.clone(), operator: caller.audit_name().into(), origin })
    }

    async fn record_backup_start(&self, group: &GroupEntry, destination: &BackupDestination, caller: &Caller) -> Result<(), Status> {
        let (name, region, directory) = (&group.name, &destination.region, &self.namespaces.directory);
        let status = group.any_handle().status().await.map_err(|rejection| Status::unavailable(rejection.to_string()))?;
        let listed_rule = directory.local_copy().and_then(|copy| Some(copy.namespaces.get(&group.id)?.spec.regions.clone()));
        let configured_regions = self.namespaces.configured_regions(group.id).filter(|_| listed_rule.is_none());
        let own_regions = status.configuration.allowed_regions.as_ref().or(configured_regions);
        let is_restricted = own_regions.is_some() || listed_rule.as_ref().is_some_and(|rule| *rule != RegionRule::Anywhere);
        if is_restricted && region.is_empty() && (destination.is_unrestricted_only || self.is_strict()) {
            return Err(refusal(format!("the namespace `{name}` has a residency rule, and the backup declares no region")));
        }
        let check_own_regions = || match own_regions.filter(|regions| !region.is_empty() && !regions.contains(region)) {
            Some(regions) => {
                Err(refusal(format!("the region {region} may not hold the namespace `{name}`, which must stay in {}", regions.join(", "))))
            }
            None => Ok(()),
        };
        if listed_rule.is_none() {
            check_own_regions()?;
        }
        // Operators need backups most in an outage. A node without its data directory never reaches the audit log again.
        let needs_record = is_restricted && !matches!(caller, Caller::Operator(_)) && !directory.is_disk_lost();
        let record = directory.record_backup_start(group.id, region, caller.audit_name());
        let result = match needs_record {
            true => record.await,
            false => {
                tokio::time::timeout(OPTIONAL_RECORD_TIMEOUT, record).await.unwrap_or(Err(concur_node::handle::Refused::Unknown.into()))
            }
        };
        match result {
            Ok(()) => Ok(()),
            Err(AdminError::Rejected(error)) if error != concur_directory::DirectoryError::Conflict => Err(refusal(error.to_string())),
            Err(error) if needs_record => Err(Status::unavailable(format!(
                "the namespace `{name}` has a residency rule, so the audit log must record its backup, but {error}"
            ))),
            Err(error) => {
                if is_restricted {
                    // The copy may be old, so the namespace's own configuration must allow the region too.
                    directory
                        .local_copy()
                        .map_or(Ok(None), |copy| copy.prepare_backup(group.id, region, false))
                        .map_err(|error| refusal(error.to_string()))?;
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

fn refusal(message: String) -> Status {
    let mut status = Status::permission_denied(message);
    status.metadata_mut().insert(REFUSAL_HEADER, MetadataValue::from_static("true"));
    status
}
