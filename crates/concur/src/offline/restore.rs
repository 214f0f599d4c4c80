//! Creates the data directory of a [`System`]'s member from snapshots or a backup.

use crate::{RunError, System};
use concur_backup::{Backup, FileOptions, RestoredBackup, RuleOverrides};
use concur_node::ConfigureNode;
use concur_node::NodeConfig;
use std::path::PathBuf;

impl System {
    /// Creates the data directory of a new cluster's member from snapshots, at most one per namespace. Namespaces without a
    /// snapshot start empty. A namespace that the system lacks keeps its strategy, and is placed on the first nine members in its regions.
    ///
    /// Restore every member from the same snapshots. `data_dir` replaces the system's directory, `file_options` controls how etcd
    /// snapshots are read, and `overrides` changes the snapshots' residency rules. The directory may already exist and may be a mount
    /// point. It receives its identity only once it is complete.
    ///
    /// # Errors
    ///
    /// Fails if the system is invalid or `name` is not a member, and with [`RunError::Offline`] if a snapshot or the directory is unusable,
    /// a voter is outside a snapshot's residency rule, or a `root` needs a [new password](RuleOverrides::root_password).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use concur::System;
    /// use concur::offline::{FileOptions, RuleOverrides};
    ///
    /// let system = System::from_toml(&std::fs::read_to_string("system.toml")?)?;
    /// let backup = system.restore_snapshots("n1", None, &["backup.db".into()], FileOptions::default(), &RuleOverrides::default())?;
    /// for restored in backup.namespaces {
    ///     println!("restored {}", restored.namespace);
    /// }
    /// # Ok(())
    /// # }
    /// ```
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

    /// Like [`restore_snapshots`](Self::restore_snapshots), for files whose namespaces are named. A namespace that the system lists gets
    /// its voters and strategy. Any other keeps its strategy, and its placement where the members can satisfy it. If no member is in its
    /// regions, it is left out, with a warning.
    ///
    /// # Errors
    ///
    /// As for [`restore_snapshots`](Self::restore_snapshots). It also fails if a snapshot does not have the expected hash, or uses a
    /// strategy that this program lacks.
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
