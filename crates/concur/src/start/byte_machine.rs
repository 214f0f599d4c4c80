//! The kinds of byte-level state machines, which may keep their state in files.

use concur_base::StateMachine;
use concur_node::{GroupOptions, Kind, MACHINE_FILES_DIR};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;

/// The inputs of a [factory](crate::Builder::byte_machine). A namespace can have several instances of its machine at once: a restore
/// loads its snapshot on trial while the namespace serves.
#[derive(Debug)]
pub struct MachineContext<'a> {
    /// The name of the namespace.
    pub namespace: &'a str,
    data_dir: &'a Path,
}

/// A directory that belongs to one instance of a machine. Keep it in the machine, because dropping it removes the files.
///
/// The files need no syncs. The member stores the machine's entries itself, and loads them into a new instance at every start.
#[derive(Debug)]
pub struct PrivateDirectory(TempDir);

impl MachineContext<'_> {
    /// Creates an empty directory inside the member's data directory.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub fn create_directory(&self) -> std::io::Result<PrivateDirectory> {
        let parent = self.data_dir.join(MACHINE_FILES_DIR);
        match std::fs::create_dir(&parent) {
            Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => Err(error),
            _ => TempDir::with_prefix_in("instance-", parent).map(PrivateDirectory),
        }
    }
}

impl PrivateDirectory {
    /// The absolute path.
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

/// The kind of a factory whose instances are independent.
pub(crate) struct IsolatedKind<F> {
    pub(crate) factory: Arc<F>,
    pub(crate) data_dir: PathBuf,
}

impl<M: StateMachine, F: Fn(&MachineContext<'_>) -> M + Send + Sync + 'static> Kind for IsolatedKind<F> {
    type Machine = M;

    fn create_machine(&self, group: &GroupOptions) -> M {
        (self.factory)(&MachineContext { namespace: &group.name, data_dir: &self.data_dir })
    }
}
