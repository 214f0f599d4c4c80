//! Operations on files that no node is using: inspecting snapshots, restoring data directories, importing etcd's data, and recovering from
//! the permanent loss of a quorum.
//!
//! These operations bypass consensus. The operator is responsible for any data loss.

mod restore;
mod series;

#[doc(hidden)]
pub use restore::restore_snapshots;
pub use restore::{restore, restore_backup, restore_with_overrides};
#[doc(hidden)]
pub use series::SharedCuts;
pub use series::{BackupSeries, BackupUpload, DownloadOptions, SeriesListing, StoredBackup};

#[doc(hidden)]
pub use concur_backup::prune_backups_sparing;
pub use concur_backup::{
    Backup, BackupLocation, BackupStorage, EtcdChoice, EtcdDirectory, EtcdDirectoryError, EtcdImportError, EtcdLogError, EtcdMember,
    EtcdSummary, FileError, FileOptions, LocalStorage, Manifest, ManifestEntry, MergedBackup, NamespaceBackup, OfflineError, PrunedBackups,
    RecoveredGroup, RecoveryOptions, RecoveryReport, RestoredBackup, RestoredNamespace, RootPassword, RuleOverrides, SavedBackup,
    SavedPlacement, SnapshotInfo, SnapshotOutline, Summary, UnconfirmedRevival, check_machine_state, choose_etcd, creation_time_ms,
    force_new_cluster, force_new_cluster_with_kinds, group_id, inspect_file, inspect_snapshot, member_name, namespace_name, prune_backups,
    read_password_line, read_tree_snapshot, recover, recover_and_report, recover_as_sole_member, recover_with, recover_with_kinds,
    reject_etcd_directory, write_tree_snapshot,
};
