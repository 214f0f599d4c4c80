//! The disk space reserve of a data directory, which a node releases when the disk is full.
//!
//! A running node releases all but a small remainder. That is kept for the next startup, which writes a few small files before it can serve
//! and would fail on a completely full disk. The two parts are separate files, because btrfs frees nothing when an extent is only truncated.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::dir::{DataDir, DirError, io_error};
use crate::files::{create_private_file, is_out_of_space, sync_directory};

const RESERVE_FILE: &str = "reserve";
const STARTUP_RESERVE_FILE: &str = "reserve.startup";
/// The space that stays reserved for the next startup.
const STARTUP_RESERVE_BYTES: u64 = 2 << 20;
/// This much is tried even if no space is reported, because root may also use the blocks that ext4 sets aside.
const FIRST_ATTEMPT_BYTES_MIN: u64 = 1 << 20;

impl DataDir {
    /// The free disk space available to this process.
    pub fn free_bytes(&self) -> Result<u64, DirError> {
        let stat = rustix::fs::statvfs(self.root()).map_err(|error| io_error("measure the free space of", self.root())(error.into()))?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Reserves `bytes` to [release](DataDir::release_reserve) when the disk is full. If that is more than half of the free space, reserves
    /// only the startup reserve, or a part of it. Returns whether the full amount is reserved.
    pub fn ensure_reserve(&self, bytes: u64) -> Result<bool, DirError> {
        let available_bytes = self.free_bytes()? + reserved_bytes(self.root());
        let mut startup_bytes = (available_bytes / 2).clamp(FIRST_ATTEMPT_BYTES_MIN, STARTUP_RESERVE_BYTES).min(bytes);
        while !create_reserve(self.root(), STARTUP_RESERVE_FILE, startup_bytes)? {
            startup_bytes /= 2;
        }
        Ok(available_bytes / 2 >= bytes && create_reserve(self.root(), RESERVE_FILE, bytes - startup_bytes)?)
    }

    /// Releases all but the startup reserve. Returns whether there was anything to release.
    pub fn release_reserve(&self) -> Result<bool, DirError> {
        remove_reserve(self.root(), RESERVE_FILE)
    }
}

/// The free disk space at a path, if its file system reports any size.
pub fn free_bytes_in(path: &Path) -> Option<u64> {
    rustix::fs::statvfs(path).ok().filter(|stat| stat.f_blocks > 0).map(|stat| stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Releases the whole reserve before a directory is opened, if there is too little free space for startup.
pub(crate) fn free_space_for_startup(root: &Path) -> Result<(), DirError> {
    let stat = rustix::fs::statvfs(root).map_err(|error| io_error("measure the free space of", root)(error.into()))?;
    if stat.f_bavail.saturating_mul(stat.f_frsize) < STARTUP_RESERVE_BYTES {
        remove_reserve(root, RESERVE_FILE)?;
        remove_reserve(root, STARTUP_RESERVE_FILE)?;
    }
    Ok(())
}

fn reserved_bytes(root: &Path) -> u64 {
    file_bytes(&root.join(RESERVE_FILE)) + file_bytes(&root.join(STARTUP_RESERVE_FILE))
}

fn file_bytes(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |metadata| metadata.len())
}

/// Makes a file hold at least `bytes`. Returns whether there was space for it.
fn create_reserve(root: &Path, name: &str, bytes: u64) -> Result<bool, DirError> {
    let path = root.join(name);
    if file_bytes(&path) >= bytes {
        return Ok(true);
    }
    let create_result = create_private_file(&path).and_then(|file| allocate(&file, bytes).and_then(|()| file.sync_all()));
    match create_result.and_then(|()| sync_directory(root)) {
        Ok(()) => Ok(true),
        Err(error) if is_out_of_space(&error) => remove_reserve(root, name).map(|_| false),
        Err(error) => Err(io_error("allocate", &path)(error)),
    }
}

fn remove_reserve(root: &Path, name: &str) -> Result<bool, DirError> {
    let path = root.join(name);
    // XFS frees the blocks of a removed file in the background, but those of a truncated file at once.
    drop(File::options().write(true).truncate(true).open(&path));
    match fs::remove_file(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        result => result.map_err(io_error("remove", &path))?,
    }
    let directory = File::open(root).inspect(crate::btrfs::commit_freed_space);
    directory.and_then(|directory| directory.sync_all()).map(|()| true).map_err(io_error("sync", root))
}

/// Extends a file to `bytes` with allocated blocks, not holes.
fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, bytes) {
        Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS | rustix::io::Errno::INVAL) => {
            io::copy(&mut io::Read::take(io::repeat(0), bytes), &mut &*file).map(drop)
        }
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dir::Owner;

    #[test]
    fn reserve_is_kept_and_released() {
        let scratch = tempfile::tempdir().unwrap();
        let dir =
            DataDir::open(scratch.path(), &Owner { cluster: 1, node: 2, name: "n2".into(), incarnation: 30, salt: 4, feature_level: 1 })
                .expect("the data directory opens");
        assert!(dir.free_bytes().expect("the free space can be read") > 0);
        let reserved_bytes = || reserved_bytes(scratch.path());
        assert!(dir.ensure_reserve(4 << 20).expect("the reserve is created"));
        assert_eq!(reserved_bytes(), 4 << 20);
        assert!(dir.release_reserve().expect("the reserve is released"));
        assert_eq!(reserved_bytes(), STARTUP_RESERVE_BYTES, "the startup reserve remains");
        assert!(!dir.release_reserve().expect("releasing twice is not an error"));
        assert!(!dir.ensure_reserve(u64::MAX).expect("lack of space is not an error"));
        assert_eq!(reserved_bytes(), STARTUP_RESERVE_BYTES);
    }
}
