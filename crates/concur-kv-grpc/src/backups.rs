//! The residency check of a snapshot call, and its entry in the audit log.
//!
//! A client declares the region in which it stores the snapshot in the request's metadata. Without that the backup is *undeclared*, and
//! allowed, because etcd's clients know no regions.

use crate::{AccessControl, Caller};
use concur_directory::RegionRule;
use concur_node::{AdminError, GroupEntry};
use std::time::Duration;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Response, Status};

/// The request's header with the region. A successful response repeats it, so that a client can tell that the node has checked it.
const REGION_HEADER: &str = "concur-backup-region-bin";
/// The request's header that makes the node refuse an undeclared backup of a restricted namespace.
const UNRESTRICTED_ONLY_HEADER: &str = "concur-backup-unrestricted-only";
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
        Ok(Self { region, is_unrestricted_only: metadata.contains_key(UNRESTRICTED_ONLY_HEADER) })
    }

    /// Marks a response as checked for this destination.
    pub fn confirm<T>(&self, mut response: Response<T>) -> Response<T> {
        if !self.region.is_empty() {
            response.metadata_mut().insert_bin(REGION_HEADER, MetadataValue::from_bytes(self.region.as_bytes()));
        }
        response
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
    pub async fn admit_backup(&self, group: &GroupEntry, destination: &BackupDestination, caller: &Caller) -> Result<(), Status> {
        let (name, region, directory) = (&group.name, &destination.region, &self.namespaces.directory);
        let status = group.any_handle().status().await.map_err(|rejection| Status::unavailable(rejection.to_string()))?;
        let listed_rule = directory.local_copy().and_then(|copy| Some(copy.namespaces.get(&group.id)?.spec.regions.clone()));
        let configured_regions = self.namespaces.configured_regions(group.id).filter(|_| listed_rule.is_none());
        let own_regions = status.configuration.allowed_regions.as_ref().or(configured_regions);
        let is_restricted = own_regions.is_some() || listed_rule.as_ref().is_some_and(|rule| *rule != RegionRule::Anywhere);
        if is_restricted && region.is_empty() && destination.is_unrestricted_only {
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
        // Operators need backups most in an outage.
        let needs_record = is_restricted && !matches!(caller, Caller::Operator(_));
        let record = directory.record_backup(group.id, region, caller.audit_name());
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
                        .map_or(Ok(None), |copy| copy.prepare_backup(group.id, region))
                        .map_err(|error| refusal(error.to_string()))?;
                    check_own_regions()?;
                }
                tracing::warn!(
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
