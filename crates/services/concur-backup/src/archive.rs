//! The files of a backup: one snapshot per namespace, the audit log and a manifest. Nothing here needs a cluster.
//!
//! `saved` opens and verifies one backup, and `archive` is its form as a stream. `merge` combines several for a restore, and `retention`
//! chooses old ones for `removal`. A `series` keeps compressed and encrypted backups in a `storage`:
//! `upload` writes one, `listing` finds it, and `stored` reads it. `history` finds the changes that a series lacks. `etcd_snapshot` makes a
//! backup from etcd's file.

#[expect(clippy::module_inception)]
mod archive;
mod consistency;
mod encryption;
mod erasures;
mod etcd_snapshot;
mod history;
mod index;
mod listing;
mod location;
mod manifest;
mod merge;
mod removal;
mod residency;
mod retention;
mod saved;
mod series;
mod shared_cuts;
mod storage;
mod stored;
mod upload;

pub use listing::SeriesListing;
pub use location::BackupLocation;
pub use manifest::{Manifest, ManifestEntry};
pub use merge::MergedBackup;
pub(crate) use merge::{known_warnings, unknown_erasures_note};
pub use removal::RemovableBackup;
pub use retention::{PrunedBackups, Retention};
pub use saved::SavedBackup;
pub(crate) use saved::read_audit_file;
pub use series::BackupSeries;
pub use shared_cuts::SharedCuts;
pub use storage::{BackupStorage, LocalStorage};
pub use stored::{DownloadOptions, StoredBackup};
pub use upload::BackupUpload;

use std::fmt::Display;
use std::io::{Error, ErrorKind};

fn invalid(reason: impl Display) -> Error {
    Error::new(ErrorKind::InvalidData, reason.to_string())
}

fn with_context(context: impl Display) -> impl Fn(Error) -> Error {
    move |error| Error::new(error.kind(), format!("{context}: {error}"))
}
