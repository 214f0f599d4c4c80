//! Restores a member that a [`System`] or [`NodeOptions`] describe, by converting them to the node's configuration.

use crate::{NodeOptions, RunError, System};
use concur_backup::{Backup, FileOptions, OfflineError, RestoredBackup, RestoredNamespace, RuleOverrides};
use concur_node::NodeConfig;
use std::path::PathBuf;

impl System {
    /// Creates the data directory of a new cluster's member from snapshots, at most one per namespace.
    ///
    /// Restore every member from the same snapshots. `data_dir` overrides the system's directory, and `file_options` controls how etcd
    /// snapshots are read.
    ///
    /// # Errors
    ///
    /// Fails if the system is invalid or `name` is not a member, and with [`RunError::Offline`] if a snapshot or the directory is unusable,
    /// or a voter is outside a snapshot's residency rule.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use concur::{System, offline::FileOptions};
    ///
    /// let system = System::from_toml(&std::fs::read_to_string("system.toml")?)?;
    /// for restored in system.restore("n1", None, &["backup.db".into()], FileOptions::default())? {
    ///     println!("restored {}", restored.namespace);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn restore(
        &self,
        name: &str,
        data_dir: Option<PathBuf>,
        snapshots: &[PathBuf],
        file_options: FileOptions,
    ) -> Result<Vec<RestoredNamespace>, RunError> {
        self.restore_with_overrides(name, data_dir, snapshots, file_options, &RuleOverrides::default())
    }

    /// Like [`restore`](Self::restore), with changes to the residency rules that the snapshots carry.
    ///
    /// # Errors
    ///
    /// The same as for [`restore`](Self::restore).
    pub fn restore_with_overrides(
        &self,
        name: &str,
        data_dir: Option<PathBuf>,
        snapshots: &[PathBuf],
        file_options: FileOptions,
        overrides: &RuleOverrides,
    ) -> Result<Vec<RestoredNamespace>, RunError> {
        Ok(self.restore_snapshots(name, data_dir, snapshots, file_options, overrides)?.namespaces)
    }

    /// Like [`restore_with_overrides`](Self::restore_with_overrides), and also returns warnings.
    #[doc(hidden)]
    pub fn restore_snapshots(
        &self,
        name: &str,
        data_dir: Option<PathBuf>,
        snapshots: &[PathBuf],
        file_options: FileOptions,
        overrides: &RuleOverrides,
    ) -> Result<RestoredBackup, RunError> {
        let config = self.restore_config(name, data_dir)?;
        Ok(concur_backup::restore_snapshots(config, snapshots, file_options, overrides)?)
    }

    /// Like [`restore`](Self::restore), but also restores the namespaces that this system does not list; see
    /// [`offline::restore_backup`](restore_backup()).
    ///
    /// # Errors
    ///
    /// The same as for [`restore`](Self::restore).
    pub fn restore_backup(
        &self,
        name: &str,
        data_dir: Option<PathBuf>,
        backup: &Backup,
        file_options: FileOptions,
    ) -> Result<RestoredBackup, RunError> {
        let config = self.restore_config(name, data_dir)?;
        let mut backup = backup.clone();
        backup.regions.extend(self.jurisdictions_by_region().into_iter().filter(|(_, jurisdictions)| !jurisdictions.is_empty()));
        Ok(concur_backup::restore_backup(config, &backup, file_options)?)
    }

    /// Validates the system, and returns the configuration of the member to restore.
    fn restore_config(&self, name: &str, data_dir: Option<PathBuf>) -> Result<NodeConfig, RunError> {
        self.validate()?;
        let config = self.node_config(name)?;
        Ok(NodeConfig { data_dir: data_dir.unwrap_or(config.data_dir), ..config })
    }
}

/// Creates an initial member's data directory from snapshots, at most one per namespace. Namespaces without a snapshot start empty. A
/// namespace that the configuration lacks keeps its strategy, and is placed on the first nine members in its regions. The
/// directory may already exist and may be a mount point. It receives its identity only once it is complete.
///
/// # Errors
///
/// Fails if the directory is not empty or belongs to etcd, if a snapshot is corrupt, names no namespace or has another
/// ordering than its namespace, if two snapshots belong to the same namespace, if a voter is outside a snapshot's residency rule, if a `root` needs a
/// [new password](RuleOverrides::root_password), or on an I/O error.
pub fn restore(options: &NodeOptions, snapshots: &[PathBuf], file_options: FileOptions) -> Result<Vec<RestoredNamespace>, OfflineError> {
    restore_with_overrides(options, snapshots, file_options, &RuleOverrides::default())
}

/// Like [`restore()`], with changes to the snapshots' residency rules.
///
/// # Errors
///
/// The same as for [`restore()`].
pub fn restore_with_overrides(
    options: &NodeOptions,
    snapshots: &[PathBuf],
    file_options: FileOptions,
    overrides: &RuleOverrides,
) -> Result<Vec<RestoredNamespace>, OfflineError> {
    Ok(restore_snapshots(options, snapshots, file_options, overrides)?.namespaces)
}

/// Like [`restore_with_overrides`], and also returns warnings.
pub fn restore_snapshots(
    options: &NodeOptions,
    snapshots: &[PathBuf],
    file_options: FileOptions,
    overrides: &RuleOverrides,
) -> Result<RestoredBackup, OfflineError> {
    concur_backup::restore_snapshots(options.node_config(), snapshots, file_options, overrides)
}

/// Like [`restore()`], for files whose namespaces are named. A namespace that the configuration lists gets the configured voters and
/// strategy. Any other keeps its strategy. Placements are kept where the members can satisfy them; a namespace without one is pinned to
/// the first nine members in its regions. If no member is in its regions and the configuration does not list it, it is left out, with a
/// warning.
///
/// # Errors
///
/// The same as for [`restore()`]. Also fails if a snapshot does not have the expected hash, or uses a strategy that this binary lacks.
pub fn restore_backup(options: &NodeOptions, backup: &Backup, file_options: FileOptions) -> Result<RestoredBackup, OfflineError> {
    concur_backup::restore_backup(options.node_config(), backup, file_options)
}
