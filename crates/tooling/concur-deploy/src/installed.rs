//! An [`InstalledBundle`] is a bundle's directory on its node's machine, from which the node starts.
//!
//! Root's password is the right to found a cluster. It lies beside the data, and the node deletes it once it has data. So nodes that have
//! lost their disks wait, even if their bundles' directories have survived.

use crate::bundle::{MANIFEST_FILE, Manifest, SYSTEM_FILE};
use crate::deployment::read_text;
use crate::start_record::{EnvironmentStamp, Founding, RunningNode, StartRecord};
use crate::{BundleKind, Error, files, protected_system};
use concur::{NodeList, ServeOptions, System};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The parent of the node's data directory, or a link to it.
pub(crate) const DATA_ENTRY: &str = "data";

/// The variables of the package's service.
pub(crate) const ENVIRONMENT_FILE: &str = "/etc/default/concur";

/// A directory into which a bundle was installed.
#[derive(Debug, Clone)]
pub struct InstalledBundle {
    directory: PathBuf,
    pub(crate) manifest: Manifest,
    data: NodeData,
}

/// The paths of one node on its data volume.
#[derive(Debug, Clone)]
pub(crate) struct NodeData {
    pub(crate) directory: PathBuf,
    pub(crate) password_file: PathBuf,
    /// It holds the id of the deployment to which the data belongs.
    pub(crate) deployment_file: PathBuf,
    pub(crate) start_record_file: PathBuf,
}

impl InstalledBundle {
    /// Opens the directory. All paths are absolute from then on.
    ///
    /// # Errors
    ///
    /// Fails if no bundle is installed there.
    pub fn open(directory: &Path) -> Result<Self, Error> {
        Self::find(directory)?.ok_or_else(|| {
            Error::invalid(format!(
                "{} is not the directory of an installed bundle. Install one with `concur bundle install BUNDLE --dir DIRECTORY`",
                directory.display()
            ))
        })
    }

    pub(crate) fn find(directory: &Path) -> Result<Option<Self>, Error> {
        let path = directory.join(MANIFEST_FILE);
        if fs::metadata(&path).is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)) {
            return Ok(None);
        }
        let manifest = Manifest::parse(&read_text(&path)?).map_err(|reason| {
            Error::invalid(format!("cannot use {}: {reason}. Remove that file, and install the node's bundle again", directory.display()))
        })?;

        let directory = directory.canonicalize().map_err(|error| Error::io("read", directory, error))?;
        let data_root = directory.join(DATA_ENTRY);
        let data = NodeData::new(&data_root.canonicalize().unwrap_or(data_root), &manifest.node.name);
        Ok(Some(Self { directory, manifest, data }))
    }

    /// The name of its node.
    pub fn node(&self) -> &str {
        &self.manifest.node.name
    }

    /// Its system file.
    pub fn system_path(&self) -> PathBuf {
        self.directory.join(SYSTEM_FILE)
    }

    /// The node's data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data.directory
    }

    /// Whether the node belongs to a cluster already.
    pub fn has_data(&self) -> bool {
        holds_data(&self.data.directory)
    }

    /// Whether the bundle was written to join, to found or to restore a cluster.
    pub fn kind(&self) -> &BundleKind {
        &self.manifest.kind
    }

    /// Whether the node would found a cluster if no listed node had data.
    pub fn may_found(&self) -> bool {
        self.manifest.may_found() && self.data.password_file.exists() && !self.has_data()
    }

    pub(crate) fn founding(&self) -> Option<Founding> {
        self.may_found().then(|| Founding::of(&self.manifest.kind))
    }

    /// Records what the node starts with, so that an installation knows whether it needs a restart. Keep the result while the node runs.
    ///
    /// Call it before the system file is read. An installation between the two then causes a needless restart, and not a missing one.
    ///
    /// # Errors
    ///
    /// Fails if another process runs the node, or the data volume cannot be written. A node without a record always seems to need a restart.
    pub fn record_start(&self, program_version: &str) -> Result<RunningNode, Error> {
        self.record_start_with(program_version, Path::new(ENVIRONMENT_FILE))
    }

    pub(crate) fn record_start_with(&self, program_version: &str, environment_file: &Path) -> Result<RunningNode, Error> {
        let record = StartRecord {
            program_version: program_version.into(),
            system_toml: read_text(&self.system_path())?,
            founding: self.founding(),
            environment: EnvironmentStamp::read(environment_file),
        };
        record.publish(&self.data)
    }

    /// Makes the system of [`system_path`](Self::system_path) use this directory's certificates.
    pub fn configure_system(&self, system: &mut System) {
        protected_system::relocate(system, &self.directory);
    }

    /// Sets the node's data directory, and either forbids a new cluster or protects it. A grace period or backups in `options` override
    /// the bundle's.
    pub fn configure_options(&self, options: &mut ServeOptions) {
        options.data_dir = Some(self.data.directory.clone());
        if !self.may_found() {
            options.joins = true;
            options.node_list = Some(NodeList::default());
            return;
        }

        options.new_cluster = true;
        let list = options.node_list.get_or_insert_default();
        list.root_password_file = Some(self.data.password_file.clone());
        if list.backups.is_empty() {
            list.backups = self.manifest.kind.backups().to_vec();
        }
    }

    /// If the node has data, deletes root's password, and records the deployment on a disk that is newer than the bundle. Call it before
    /// each start, and once the node is ready.
    ///
    /// # Errors
    ///
    /// Fails if the data volume cannot be written.
    pub fn record_membership(&self) -> Result<(), Error> {
        if !self.has_data() {
            return Ok(());
        }

        self.data
            .remove_password()
            .map_err(|error| error.with_advice("Remove it by hand, or the nodes may found an empty cluster if they all lose their data"))?;
        if self.data.deployment_file.exists() {
            return Ok(());
        }
        files::replace(&self.data.deployment_file, format!("{}\n", self.manifest.deployment_id).as_bytes(), files::PRIVATE)
    }
}

impl NodeData {
    pub(crate) fn new(data_root: &Path, node: &str) -> Self {
        Self {
            directory: data_root.join(node),
            password_file: data_root.join(format!("{node}.root-password")),
            deployment_file: data_root.join(format!("{node}.deployment-id")),
            start_record_file: data_root.join(format!("{node}.started")),
        }
    }

    pub(crate) fn remove_password(&self) -> Result<(), Error> {
        // A read-only volume would fail the removal even of a missing file.
        if self.password_file.exists() { files::remove(&self.password_file) } else { Ok(()) }
    }
}

/// Whether a directory has a node's data. A node that waits for its cluster has written none yet.
pub(crate) fn holds_data(directory: &Path) -> bool {
    directory.join("identity").is_file()
}
