//! Reserved space in a data directory, which a node releases when the disk is full.
//!
//! A running node releases all but a small rest. That rest is for the next start, which writes a few small files before it can serve
//! anyone, and would fail on a completely full disk.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::dir::{DataDir, DirError, io_error};
use crate::files::{create_private_file, says_no_room, sync_directory};

/// What remains reserved for the next start.
const START_BYTES: u64 = 2 << 20;

impl DataDir {
    /// How many bytes the file system still gives to this process.
    pub fn free_bytes(&self) -> Result<u64, DirError> {
        let stat = rustix::fs::statvfs(self.root()).map_err(|error| io_error("measure", self.root())(error.into()))?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Reserves `bytes` to [release](DataDir::release_reserve) when the disk is full. If less than as much again would remain free,
    /// reserves only what a start takes, and at most half of the free space. Returns whether there was room for all of it.
    pub fn keep_reserve(&self, bytes: u64) -> Result<bool, DirError> {
        let path = self.root().join("reserve");
        let kept = fs::metadata(&path).map_or(0, |metadata| metadata.len());
        let free = self.free_bytes()? + kept;
        let wanted = if free / 2 >= bytes { bytes } else { START_BYTES.min(free / 2).min(bytes) };
        if kept >= wanted {
            return Ok(kept >= bytes);
        }
        let made = create_private_file(&path).and_then(|file| allocate(&file, wanted).and_then(|()| file.sync_all()));
        match made {
            Ok(()) => sync_directory(self.root()).map(|()| wanted == bytes).map_err(io_error("sync", self.root())),
            Err(error) if says_no_room(&error) => remove(self.root()).map(|_| false),
            Err(error) => Err(io_error("fill", &path)(error)),
        }
    }

    /// Releases the reserve, except for what the next start takes. Returns whether there was anything to release.
    pub fn release_reserve(&self) -> Result<bool, DirError> {
        let path = self.root().join("reserve");
        if fs::metadata(&path).map_or(0, |metadata| metadata.len()) <= START_BYTES {
            return Ok(false);
        }
        let cut = File::options().write(true).open(&path).and_then(|file| file.set_len(START_BYTES).and_then(|()| file.sync_all()));
        cut.map(|()| true).map_err(io_error("shorten", &path))
    }
}

/// Releases the whole reserve of a directory that is about to be opened, if there is too little room for a start.
pub(crate) fn make_room(root: &Path) -> Result<(), DirError> {
    let stat = rustix::fs::statvfs(root).map_err(|error| io_error("measure", root)(error.into()))?;
    if stat.f_bavail.saturating_mul(stat.f_frsize) < START_BYTES { remove(root).map(drop) } else { Ok(()) }
}

fn remove(root: &Path) -> Result<bool, DirError> {
    let path = root.join("reserve");
    match fs::remove_file(&path) {
        Ok(()) => sync_directory(root).map(|()| true).map_err(io_error("sync", root)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(io_error("remove", &path)(error)),
    }
}

/// Extends a file so that it really takes `bytes` on the disk.
fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, bytes) {
        Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS | rustix::io::Errno::INVAL) => {
            io::copy(&mut io::Read::take(io::repeat(0), bytes), &mut &*file).map(drop)
        }
        allocated => Ok(allocated?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dir::Owner;
    use crate::testing::Scratch;

    #[test]
    fn reserve_is_kept_and_released() {
        let scratch = Scratch::new("dir-reserve");
        let dir = DataDir::open(scratch.path(), &Owner { cluster: 1, node: 2, name: "n2".into(), incarnation: 30, salt: 4, level: 1 })
            .expect("opens");
        assert!(dir.free_bytes().expect("measures") > 0);
        let kept = || fs::metadata(scratch.path().join("reserve")).map_or(0, |metadata| metadata.len());
        assert!(dir.keep_reserve(4 << 20).expect("keeps"));
        assert_eq!(kept(), 4 << 20);
        assert!(dir.release_reserve().expect("gives up"));
        assert_eq!(kept(), START_BYTES, "the rest is for the next start");
        assert!(!dir.release_reserve().expect("nothing left"));
        assert!(!dir.keep_reserve(u64::MAX).expect("there is no such disk"));
        assert_eq!(kept(), START_BYTES);
    }
}
