//! Workarounds for btrfs, where overwriting a block normally allocates a new one, and therefore fails on a full disk.
//!
//! Log segments and the engine's file get the `NOCOW` attribute, so they are overwritten in place. That also disables btrfs's checksums
//! for them; both formats have their own. On other file systems, these functions do nothing.

use std::fs::File;

#[cfg(target_os = "linux")]
use rustix::fs::{IFlags, fstatfs, ioctl_getflags, ioctl_setflags, syncfs};

/// Whether the file is on btrfs and lacks the attribute.
pub(crate) fn is_copy_on_write(file: &File) -> bool {
    #[cfg(target_os = "linux")]
    return is_on_btrfs(file) && ioctl_getflags(file).is_ok_and(|flags| !flags.contains(IFlags::NOCOW));
    #[cfg(not(target_os = "linux"))]
    false
}

/// Sets the attribute on an empty file; btrfs cannot change it later. Errors are ignored, because only a full disk needs it.
pub(crate) fn disable_copy_on_write(file: &File) {
    #[cfg(target_os = "linux")]
    if is_copy_on_write(file) && file.metadata().is_ok_and(|metadata| metadata.len() == 0) {
        // An inherited compression attribute conflicts with it, and must be cleared in a separate call.
        let _ = ioctl_setflags(file, IFlags::empty()).and_then(|()| ioctl_setflags(file, IFlags::NOCOW));
    }
}

/// Makes the blocks of removed files count as free now, instead of at the next periodic commit.
pub(crate) fn commit_freed_space(directory: &File) {
    #[cfg(target_os = "linux")]
    if is_on_btrfs(directory) {
        let _ = syncfs(directory);
    }
}

#[cfg(target_os = "linux")]
fn is_on_btrfs(file: &File) -> bool {
    const BTRFS_SUPER_MAGIC: u32 = 0x9123_683e;
    fstatfs(file).is_ok_and(|stat| stat.f_type as u32 == BTRFS_SUPER_MAGIC)
}
