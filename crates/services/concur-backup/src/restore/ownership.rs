//! `OwnerGuard` gives the files that `root` writes in another user's data directory to that user, whose node could not open them otherwise.

use rustix::fs::{Dir, Mode, OFlags, openat};
use std::fs::{File, Metadata};
use std::io::Result;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

/// The depth of the deepest file: a segment of the log, in a restore's staging directory.
const DEPTH_MAX: u32 = 3;

/// Hands the files over when it is dropped, so after a refusal too.
pub(crate) struct OwnerGuard {
    directory: File,
    owner: Metadata,
}

impl OwnerGuard {
    /// `None` unless this process is root's, and the directory is another user's. The file `lock` shows who has run the node.
    pub(crate) fn new(data_dir: &Path) -> Option<Self> {
        let directory = File::open(data_dir).ok()?;
        let owner = data_dir.join("lock").symlink_metadata().or_else(|_| directory.metadata()).ok()?;
        (rustix::process::geteuid().is_root() && owner.uid() != 0).then(|| Self { directory, owner })
    }

    /// Follows no link of either kind, since the user could point one at any file.
    fn hand_over(&self, directory: &File, depth: u32) -> Result<()> {
        for entry in Dir::read_from(directory)? {
            let entry = entry?;
            if [c".", c"..", c"lost+found"].contains(&entry.file_name()) {
                continue;
            }
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let Ok(file) = openat(directory, entry.file_name(), flags, Mode::empty()).map(File::from) else { continue };

            let metadata = file.metadata()?;
            if metadata.is_dir() && depth < DEPTH_MAX {
                self.hand_over(&file, depth + 1)?;
            }
            if metadata.uid() == 0 && (metadata.is_dir() || metadata.is_file() && metadata.nlink() == 1) {
                fchown(&file, Some(self.owner.uid()), Some(self.owner.gid()))?;
            }
        }
        Ok(())
    }
}

impl Drop for OwnerGuard {
    fn drop(&mut self) {
        if let Err(error) = self.hand_over(&self.directory, 1) {
            tracing::warn!("cannot give the data directory's files to the user {}: {error}; run `chown -R`", self.owner.uid());
        }
    }
}
