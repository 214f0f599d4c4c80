//! Operations on files that no node is using: inspecting snapshots, restoring data directories, importing etcd's data, and recovering from
//! the permanent loss of a quorum.
//!
//! [`System::restore_snapshots`](crate::System::restore_snapshots) and [`System::restore_backup`](crate::System::restore_backup) create data
//! directories, and [`Registry::recover`](crate::Registry::recover) recovers one.
//!
//! These operations bypass consensus. The operator is responsible for any data loss.

mod restore;
mod series;

#[doc(hidden)]
pub use series::SharedCuts;
pub use series::{BackupSeries, BackupUpload, DownloadOptions, SeriesListing, StoredBackup};

pub use concur_backup::{
    Backup, BackupLocation, BackupStorage, EtcdChoice, EtcdDirectory, EtcdDirectoryError, EtcdImportError, EtcdLogError, EtcdMember,
    EtcdSummary, FileError, FileOptions, LocalStorage, Manifest, ManifestEntry, MergedBackup, NamespaceBackup, OfflineError, PrunedBackups,
    RecoveredGroup, RecoveryOptions, RecoveryReport, RestoredBackup, RestoredNamespace, RootPassword, RuleOverrides, SavedBackup,
    SavedPlacement, SnapshotInfo, SnapshotOutline, Summary, UnconfirmedRevival, check_machine_state, choose_etcd, creation_time_ms,
    group_id, inspect_file, inspect_snapshot, member_name, namespace_name, read_password_line, read_tree_snapshot, reject_etcd_directory,
    write_tree_snapshot,
};
