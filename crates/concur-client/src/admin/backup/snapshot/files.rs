//! The paths and the errors of saved files.

use crate::admin::error::{Error, Result};
use concur_backup::files::{Access, PendingFile};
use std::path::Path;

/// Refuses a path that is meant for another machine, such as `s3://bucket/key` or `host:/path`.
///
/// # Errors
///
/// Fails if the first of several components ends in a colon. With a leading `./`, such a path is local.
pub fn check_local_path(path: &Path) -> Result {
    match path.to_string_lossy().split_once('/') {
        Some((first, _)) if first.ends_with(':') => Err(Error::invalid(format!(
            "`{first}` begins a URL or a remote path, but only local paths are supported. Copy the files with another program, or write \
             `./{first}` for a local directory"
        ))),
        _ => Ok(()),
    }
}

/// Refuses to replace a file that has contents, unless it is a snapshot. Pipes and devices lose nothing, so they pass.
pub(super) fn check_replaceable(file: &Path) -> Result {
    let has_contents = file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() > 0);
    if has_contents && !concur_backup::is_snapshot_file(file).map_err(|error| io_failure("read", file, &error))? {
        return Err(Error::invalid(format!("{} exists, and is not a snapshot; choose another name, or remove it first", file.display())));
    }
    Ok(())
}

/// Writes a small file that appears only once it is complete and durable.
pub(crate) fn write_durably(file: &Path, contents: &[u8]) -> Result {
    PendingFile::with_contents(file, Access::Private, contents)
        .and_then(PendingFile::commit)
        .map_err(|error| io_failure("write", file, &error))
}

pub(crate) fn io_failure(action: &str, path: &Path, error: &std::io::Error) -> Error {
    Error::failed(format!("cannot {action} {}: {error}", path.display()))
}
