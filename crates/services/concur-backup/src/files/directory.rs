//! `PendingDirectory` is a set of files that appear together.
//!
//! A new directory is built beside its place, and renamed. An existing one may be a mount point, so its files are built inside it.

use super::file::{Access, copy_owner, follow_links, link_new, parent_of};
use super::staging::{NAME_PREFIX, StagingArea, lock_live_areas, remove_abandoned};
use std::fs::{self, DirBuilder, File};
use std::io::{ErrorKind, Result};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// A directory that is being written. Dropping it leaves its destination unchanged.
#[derive(Debug)]
pub struct PendingDirectory {
    staging: StagingArea,
    destination: PathBuf,
    builder: DirBuilder,
}

impl PendingDirectory {
    /// Begins a directory for `path`. Fails with [`ErrorKind::DirectoryNotEmpty`] if that has files, or another run is filling it.
    pub fn create(path: &Path, access: Access) -> Result<Self> {
        let exists = path.try_exists()?;
        let destination = follow_links(&path.components().collect::<PathBuf>());
        if exists {
            remove_abandoned(&destination);
            require_empty(&destination, |_| false)?;
        }

        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(if access == Access::Private { 0o700 } else { 0o777 });
        let parent = if exists { &destination } else { parent_of(&destination) };
        builder.create(parent)?;

        let staging = StagingArea::new_in(parent)?;
        builder.create(staging.path())?;
        if access == Access::Server {
            copy_owner(&parent.metadata()?, &File::open(staging.path())?);
        }
        Ok(Self { staging, destination, builder })
    }

    /// Where to write the files, each as a [`PendingFile`](super::PendingFile).
    pub fn temporary_path(&self) -> PathBuf {
        self.staging.path()
    }

    /// Publishes these files, at once or in this order. Fails if one is missing, or if another run has finished first.
    pub fn commit(self, names: &[&str]) -> Result<()> {
        let source = self.staging.path();
        names.iter().try_for_each(|name| source.join(name).metadata().map(drop))?;

        // A mounted object store may be unable to rename a directory.
        if self.destination.exists() || fs::rename(&source, &self.destination).is_err() {
            self.move_files(names)?;
        }
        [&self.destination, parent_of(&self.destination)].into_iter().try_for_each(|directory| File::open(directory)?.sync_all())
    }

    fn move_files(&self, names: &[&str]) -> Result<()> {
        let _exit_guard = lock_live_areas();
        self.builder.create(&self.destination)?;
        require_empty(&self.destination, |name| name.starts_with(NAME_PREFIX))?;

        for (index, name) in names.iter().enumerate() {
            if let Err(error) = link_new(&self.staging.path().join(name), &self.destination.join(name)) {
                names[..index].iter().for_each(|moved| drop(fs::remove_file(self.destination.join(moved))));
                return Err(error);
            }
        }
        Ok(())
    }
}

fn require_empty(directory: &Path, is_ignored: fn(&str) -> bool) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        if name != "lost+found" && !is_ignored(&name.to_string_lossy()) {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
    }
    Ok(())
}
