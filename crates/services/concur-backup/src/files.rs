//! Writes snapshots, backups, exports and reports, so that overlapping and interrupted runs damage nothing.
//!
//! A [`PendingFile`] or a [`PendingDirectory`] is built in its own [`StagingArea`], and gets its name once it is complete and durable.

mod directory;
mod file;
mod staging;
#[cfg(test)]
mod tests;

pub use directory::PendingDirectory;
pub use file::{Access, PendingFile, write_report};
pub use staging::StagingArea;

use std::io;
use std::path::Path;

/// Refuses a path that is meant for another machine, such as `s3://bucket/key` or `host:/path`.
///
/// # Errors
///
/// Fails if the first of several components ends in a colon. With a leading `./`, such a path is local.
pub fn check_local_path(path: &Path) -> io::Result<()> {
    match path.to_string_lossy().split_once('/') {
        Some((first, _)) if first.ends_with(':') => {
            let message = format!(
                "`{first}` begins a URL or a remote path, but only local paths are supported. Copy the files with another program, or write \
                 `./{first}` for a local directory"
            );
            Err(io::Error::new(io::ErrorKind::InvalidInput, message))
        }
        _ => Ok(()),
    }
}
