//! The metadata of a snapshot call, which says where the client stores the snapshot and what the node has checked.

use concur_access::{BackupDestination, BackupRecorder};
use concur_directory::{BACKUP_ID_MIN, parse_backup_id};
use concur_proto::metadata::BACKUP_ID;
use tonic::Status;
use tonic::metadata::{AsciiMetadataValue, MetadataMap, MetadataValue};

/// The request's header with the region. A successful response repeats it, so that a client can tell that the node has checked it.
const REGION_HEADER: &str = "concur-backup-region-bin";
/// The request's header that makes the node refuse an undeclared backup of a restricted namespace.
const UNRESTRICTED_ONLY_HEADER: &str = "concur-backup-unrestricted-only";
/// The request's header with which a client promises to call `ConfirmBackup`.
const CONFIRMS_HEADER: &str = "concur-backup-confirms";
/// The response's header with the namespace's id, its members' disks and its name, in Concur's encoding.
const ORIGIN_HEADER: &str = "concur-backup-origin-bin";
/// The header that marks a status as a refusal by the residency rule.
const REFUSAL_HEADER: &str = "concur-residency-refusal";

/// Reads the destination from a request's metadata.
///
/// # Errors
///
/// Fails if the region is not text, the request names several, or the backup's id is malformed.
#[allow(clippy::result_large_err)]
pub fn backup_destination(metadata: &MetadataMap) -> Result<BackupDestination, Status> {
    if metadata.get_all_bin(REGION_HEADER).iter().any(|region| Some(region) != metadata.get_bin(REGION_HEADER)) {
        return Err(Status::invalid_argument(format!("the request names different regions; send {REGION_HEADER} once")));
    }
    let region = match metadata.get_bin(REGION_HEADER) {
        Some(value) => value.to_bytes().ok().and_then(|bytes| String::from_utf8(bytes.to_vec()).ok()),
        None => Some(String::new()),
    };
    let region = region.ok_or_else(|| Status::invalid_argument(format!("{REGION_HEADER} must be a region's name in UTF-8")))?;

    let parse_id = |value: &AsciiMetadataValue| {
        let id = value.to_str().ok().and_then(parse_backup_id).filter(|id| *id >= BACKUP_ID_MIN);
        id.ok_or_else(|| Status::invalid_argument(format!("{BACKUP_ID} must be 16 hexadecimal digits, of which the first is at least 8")))
    };
    Ok(BackupDestination {
        region,
        backup_id: metadata.get(BACKUP_ID).map(parse_id).transpose()?,
        is_stale: false,
        is_unrestricted_only: metadata.contains_key(UNRESTRICTED_ONLY_HEADER),
        is_confirmed_by_client: metadata.contains_key(CONFIRMS_HEADER),
    })
}

/// Marks a response as checked for its destination, and names its origin.
pub fn add_backup_headers(recorder: &BackupRecorder, metadata: &mut MetadataMap) {
    if !recorder.destination.region.is_empty() {
        metadata.insert_bin(REGION_HEADER, MetadataValue::from_bytes(recorder.destination.region.as_bytes()));
    }
    if recorder.destination.is_confirmed_by_client {
        metadata.insert_bin(ORIGIN_HEADER, MetadataValue::from_bytes(&recorder.origin));
    }
}

/// The status of a backup that the residency rule forbids.
pub(crate) fn residency_refusal(message: String) -> Status {
    let mut status = Status::permission_denied(message);
    status.metadata_mut().insert(REFUSAL_HEADER, MetadataValue::from_static("true"));
    status
}
