//! The disk space reserve of a data directory, which a node releases when the disk is full.
//!
//! A running node releases all but a small remainder. That is kept for the next startup, which writes a few small files before it can serve
//! and would fail on a completely full disk.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::dir::{DataDir, DirError, io_error};
use crate::files::{create_private_file, is_out_of_space, sync_directory};

/// The space that stays reserved for the next startup.
const STARTUP_RESERVE_BYTES: u64 = 2 << 20;

impl DataDir {
    /// The free disk space available to this process.
    pub fn free_bytes(&self) -> Result<u64, DirError> {
        let stat = rustix::fs::statvfs(self.root()).map_err(|error| io_error("measure the free space of", self.root())(error.into()))?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Reserves `bytes` to [release](DataDir::release_reserve) when the disk is full. If that is more than half of the free space, reserves
    /// only the startup reserve, capped at that half. Returns whether the full amount is reserved.
    pub fn ensure_reserve(&self, bytes: u64) -> Result<bool, DirError> {
        let path = self.root().join("reserve");
        let reserved_bytes = fs::metadata(&path).map_or(0, |metadata| metadata.len());
        let available_bytes = self.free_bytes()? + reserved_bytes;
        let target_bytes = if available_bytes / 2 >= bytes { bytes } else { STARTUP_RESERVE_BYTES.min(available_bytes / 2).min(bytes) };
        if reserved_bytes >= target_bytes {
            return Ok(reserved_bytes >= bytes);
        }
        let create_result = create_private_file(&path).and_then(|file| allocate(&file, target_bytes).and_then(|()| file.sync_all()));
        match create_result {
            Ok(()) => sync_directory(self.root()).map(|()| target_bytes == bytes).map_err(io_error("sync", self.root())),
            Err(error) if is_out_of_space(&error) => remove_reserve(self.root()).map(|_| false),
            Err(error) => Err(io_error("allocate", &path)(error)),
        }
    }

    /// Releases all but the startup reserve. Returns whether there was anything to release.
    pub fn release_reserve(&self) -> Result<bool, DirError> {
        let path = self.root().join("reserve");
        if fs::metadata(&path).map_or(0, |metadata| metadata.len()) <= STARTUP_RESERVE_BYTES {
            return Ok(false);
        }
        let truncate_result =
            File::options().write(true).open(&path).and_then(|file| file.set_len(STARTUP_RESERVE_BYTES).and_then(|()| file.sync_all()));
        truncate_result.map(|()| true).map_err(io_error("truncate", &path))
    }
}

/// Releases the whole reserve before a directory is opened, if there is too little free space for startup.
pub(crate) fn free_space_for_startup(root: &Path) -> Result<(), DirError> {
    let stat = rustix::fs::statvfs(root).map_err(|error| io_error("measure the free space of", root)(error.into()))?;
    if stat.f_bavail.saturating_mul(stat.f_frsize) < STARTUP_RESERVE_BYTES { remove_reserve(root).map(drop) } else { Ok(()) }
}

fn remove_reserve(root: &Path) -> Result<bool, DirError> {
    let path = root.join("reserve");
    match fs::remove_file(&path) {
        Ok(()) => sync_directory(root).map(|()| true).map_err(io_error("sync", root)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(io_error("remove", &path)(error)),
    }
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
        let reserved_bytes = || fs::metadata(scratch.path().join("reserve")).map_or(0, |metadata| metadata.len());
        assert!(dir.ensure_reserve(4 << 20).expect("the reserve is created"));
        assert_eq!(reserved_bytes(), 4 << 20);
        assert!(dir.release_reserve().expect("the reserve is released"));
        assert_eq!(reserved_bytes(), STARTUP_RESERVE_BYTES, "the startup reserve remains");
        assert!(!dir.release_reserve().expect("releasing twice is not an error"));
        assert!(!dir.ensure_reserve(u64::MAX).expect("lack of space is not an error"));
        assert_eq!(reserved_bytes(), STARTUP_RESERVE_BYTES);
    }
}
