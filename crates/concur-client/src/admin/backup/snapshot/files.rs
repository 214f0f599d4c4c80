//! The paths and the errors of saved files.

use crate::admin::error::{Error, Result};
use concur_backup::files::{Access, PendingFile};
use std::path::Path;

pub(in crate::admin) fn require_local_path(path: &Path) -> Result {
    concur_backup::files::check_local_path(path).map_err(|error| Error::invalid(error.to_string()))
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
