//! Private files that appear only once they are complete and durable.

use crate::admin::error::{Error, Result};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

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

/// Writes a small file that appears only once it is complete and durable.
pub(crate) fn write_durably(file: &Path, contents: &[u8]) -> Result {
    let temp_path = temporary_path(file);
    let write = || {
        let mut temp_file = create_private_file(&temp_path)?;
        temp_file.write_all(contents)?;
        temp_file.sync_all()
    };
    write().inspect_err(|_| drop(std::fs::remove_file(&temp_path))).map_err(|error| io_failure("write", &temp_path, &error))?;
    rename_durably(&temp_path, file)
}

/// Returns the temporary path to which a snapshot is written until it is complete.
pub(crate) fn temporary_path(file: &Path) -> PathBuf {
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".part");
    file.with_file_name(name)
}

pub(crate) fn rename_durably(temp_path: &Path, file: &Path) -> Result {
    std::fs::rename(temp_path, file).map_err(|error| io_failure("rename the snapshot to", file, &error))?;
    sync_parent(file)
}

pub(crate) fn sync_parent(file: &Path) -> Result {
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(|error| io_failure("sync", directory, &error))
}

/// Creates or truncates a file that only its owner can read.
pub(crate) fn create_private_file(path: &Path) -> std::io::Result<File> {
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    // An existing file keeps its mode, so set it explicitly. This fails on file systems without modes.
    let _ = file.set_permissions(std::fs::Permissions::from_mode(0o600));
    Ok(file)
}

pub(crate) fn io_failure(action: &str, path: &Path, error: &std::io::Error) -> Error {
    Error::failed(format!("cannot {action} {}: {error}", path.display()))
}
