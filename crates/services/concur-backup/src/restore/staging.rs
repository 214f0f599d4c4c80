//! Staging builds a data directory inside its final location, which may be a mount point with a read-only parent.
//!
//! The files are created in a subdirectory and then moved up, the identity last. While that subdirectory exists, a node does not start
//! there, and another restore may replace the leftovers of the interrupted one.

use concur_node::NodeError;
use concur_node::io;
use concur_node::metadata_files::{RESTORE_STAGING_DIR, precedes_data};
use concur_store::{FileLock, create_private_directory};
use std::fs;
use std::io::{ErrorKind, Result as IoResult};
use std::path::{Path, PathBuf};

const IDENTITY: &str = "identity";

pub(super) struct Staging {
    root: PathBuf,
    path: PathBuf,
    /// Keeps another restore from taking these files for leftovers. Not every file system can lock a directory.
    _lock: Option<FileLock>,
}

impl Staging {
    /// Whether a directory is missing, empty, or holds only an interrupted restore.
    pub(super) fn is_available(root: &Path) -> Result<bool, NodeError> {
        match list_entries(root) {
            Ok(entries) => Ok(entries.is_empty() || root.join(RESTORE_STAGING_DIR).is_dir() && !root.join(IDENTITY).exists()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
            Err(error) if error.kind() == ErrorKind::NotADirectory => Ok(false),
            Err(error) => Err(io(format!("cannot read {}", root.display()))(error)),
        }
    }

    /// Starts staging in a directory that [is available](Self::is_available).
    pub(super) fn begin(root: &Path) -> Result<Self, NodeError> {
        let path = root.join(RESTORE_STAGING_DIR);
        let prepare = || -> IoResult<Option<FileLock>> {
            create_private_directory(root)?;
            let lock = FileLock::try_new(fs::File::open(root)?);
            if matches!(lock, Err(fs::TryLockError::WouldBlock)) || root.join(IDENTITY).exists() {
                return Err(std::io::Error::other("another restore or a node is using it"));
            }

            // Remove the subdirectory last, because it marks the other entries as leftovers.
            let mut leftovers = list_entries(root)?;
            leftovers.sort_by_key(|entry| *entry == path);
            leftovers.iter().try_for_each(|entry| if entry.is_dir() { fs::remove_dir_all(entry) } else { fs::remove_file(entry) })?;
            Ok(lock.ok())
        };
        let lock = prepare().map_err(io(format!("cannot prepare {}", root.display())))?;
        Ok(Self { root: root.to_owned(), path, _lock: lock })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn finish(self) -> Result<(), NodeError> {
        let sync = |directory: &Path| fs::File::open(directory)?.sync_all();
        let move_into_root = || {
            for entry in list_entries(&self.path)? {
                if let Some(name) = entry.file_name().filter(|name| *name != IDENTITY) {
                    fs::rename(&entry, self.root.join(name))?;
                }
            }
            sync(&self.root)?;
            fs::rename(self.path.join(IDENTITY), self.root.join(IDENTITY))?;
            fs::remove_dir(&self.path)?;
            sync(&self.root)
        };
        move_into_root().map_err(io(format!("cannot move the restored files into {}", self.root.display())))
    }
}

fn list_entries(directory: &Path) -> IoResult<Vec<PathBuf>> {
    let paths: Vec<PathBuf> = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<IoResult<_>>()?;
    Ok(paths.into_iter().filter(|path| !precedes_data(path)).collect())
}
