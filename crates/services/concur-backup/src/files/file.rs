//! `PendingFile` is a file that gets its name once it is complete and durable.

use super::staging::{StagingArea, is_foreign};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{ErrorKind, Result, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

const LINKS_MAX: usize = 40;

/// Who may read a saved file. A replaced file keeps its owner, if the writer may give files away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Access {
    /// The users that the umask or the replaced file's mode allows.
    Shared,
    /// Only its owner.
    Private,
    /// Only the owner of its directory, which is a server's data directory.
    Server,
}

/// A file that is being written. Dropping it leaves its destination unchanged.
#[derive(Debug)]
pub struct PendingFile {
    file: File,
    staging: StagingArea,
    destination: PathBuf,
    /// Whether the destination is a pipe, a device or an open descriptor, into which the complete file is copied.
    is_stream: bool,
}

/// Replaces a report. One that has hard links, is a mount point or is in a read-only directory can only be written in place.
pub fn write_report(path: &Path, contents: impl AsRef<[u8]>) -> Result<()> {
    if path.metadata().is_ok_and(|old| !old.is_file() || old.nlink() > 1 || old.permissions().readonly()) {
        return fs::write(path, contents);
    }

    let result = PendingFile::with_contents(path, Access::Shared, contents.as_ref()).and_then(PendingFile::commit);
    result.or_else(|error| match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem | ErrorKind::ResourceBusy => fs::write(path, contents),
        _ => Err(error),
    })
}

impl PendingFile {
    /// Begins an empty file for `path`, or for the target of that symbolic link.
    pub fn create(path: &Path, access: Access) -> Result<Self> {
        let old = if path.try_exists()? { Some(path.metadata()?) } else { None };
        if path.is_dir() {
            return Err(Errno::ISDIR.into());
        }
        let destination = follow_links(path);
        let parent = parent_of(&destination);
        let is_stream = is_descriptor(&destination) || old.as_ref().is_some_and(|old| !old.is_file());

        let staging = if is_stream { StagingArea::new_in(&std::env::temp_dir()) } else { StagingArea::new_in(parent) }?;
        let mode = if access == Access::Shared { 0o666 } else { 0o600 };
        let file = File::options().write(true).create_new(true).mode(mode).open(staging.path())?;

        if access == Access::Server {
            copy_owner(&parent.metadata()?, &file);
        } else if let Some(old) = old.filter(|old| !is_stream && !is_foreign(old, parent)) {
            copy_owner(&old, &file);
            if access == Access::Shared {
                // Some file systems have no modes.
                let _ = file.set_permissions(old.permissions());
            }
        }
        Ok(Self { file, staging, destination, is_stream })
    }

    /// Like [`create`](Self::create), and writes the contents.
    pub fn with_contents(path: &Path, access: Access, contents: &[u8]) -> Result<Self> {
        let pending = Self::create(path, access)?;
        pending.file().write_all(contents)?;
        Ok(pending)
    }

    /// The file to write.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Where the file can be verified before the commit.
    pub fn temporary_path(&self) -> PathBuf {
        self.staging.path()
    }

    /// Replaces the destination.
    pub fn commit(self) -> Result<()> {
        self.publish(|from, to| fs::rename(from, to))
    }

    /// Like [`commit`](Self::commit), but refuses to replace a regular file.
    pub fn commit_new(self) -> Result<()> {
        if self.destination.is_file() { Err(Errno::EXIST.into()) } else { self.publish(link_new) }
    }

    fn publish(self, rename: fn(&Path, &Path) -> Result<()>) -> Result<()> {
        if self.is_stream {
            let mut source = File::open(self.staging.path())?;
            let mut stream = File::options().append(true).open(&self.destination)?;
            std::io::copy(&mut source, &mut stream)?;
            return if stream.metadata()?.is_file() { stream.sync_all() } else { Ok(()) };
        }

        self.file.sync_all()?;
        drop(self.file);
        rename(&self.staging.path(), &self.destination)?;
        File::open(parent_of(&self.destination))?.sync_all()
    }
}

/// Gives a file a name that is not taken. That is atomic if the file system has hard links.
pub(super) fn link_new(from: &Path, to: &Path) -> Result<()> {
    fs::hard_link(from, to).or_else(|_| if to.try_exists()? { Err(Errno::EXIST.into()) } else { fs::rename(from, to) })
}

/// Only `root` may change the user, but others may still change the group.
pub(super) fn copy_owner(source: &fs::Metadata, file: &File) {
    let _ = fchown(file, Some(source.uid()), Some(source.gid())).or_else(|_| fchown(file, None, Some(source.gid())));
}

pub(super) fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Unlike `canonicalize`, this accepts a link whose target does not exist yet.
pub(super) fn follow_links(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        match path.read_link() {
            Ok(target) if !is_descriptor(&path) => path = parent_of(&path).join(target),
            _ => break,
        }
    }
    path
}

fn is_descriptor(path: &Path) -> bool {
    parent_of(path).canonicalize().is_ok_and(|parent| parent.starts_with("/proc") || parent.starts_with("/dev/fd"))
}
