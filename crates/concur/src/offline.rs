//! Operations on files that no node is using: restoring data directories, and recovering from the permanent loss of a quorum.
//!
//! [`System::restore_snapshots`](crate::System::restore_snapshots) and [`System::restore_backup`](crate::System::restore_backup) create data
//! directories, and [`Registry::recover`](crate::Registry::recover) recovers one.
//!
//! These operations bypass consensus. The operator is responsible for any data loss.

mod restore;

pub use concur_backup::{
    Backup, FileOptions, MergedBackup, OfflineError, RecoveryOptions, RecoveryReport, RestoredBackup, RootPassword, RuleOverrides,
    SavedBackup,
};
