//! Sets aside the data of a listed node that was removed in its absence, so that it can join as a new node.
//!
//! The data may have writes that a recovery has lost. It moves to a subdirectory, because the data directory may be a mount point. That
//! subdirectory is a complete data directory, and only an operator deletes it.

use crate::data_dir::enrolment_record::{EnrolmentRecord, EnrolmentStage, is_node_file};
use crate::data_dir::metadata_files::SET_ASIDE_PREFIX;
use crate::error::{NodeError, io};
use crate::records::files::ENROLMENT_FILE;
use concur_store::FileLock;
use std::fs::{self, File};
use std::path::Path;
use std::time::SystemTime;

/// The subdirectory until the move is complete. Its existence is the order to move, so a start resumes an interrupted one.
const STAGING_DIR: &str = "set-aside.tmp";

/// Whether the node has stopped in order to move its data.
pub fn is_requested(data_dir: &Path) -> bool {
    data_dir.join(STAGING_DIR).is_dir()
}

/// Moves a stopped node's data, if the node has asked for that. Returns whether it has.
///
/// # Errors
///
/// Fails if another process uses the directory, or a file cannot be moved. The call may be repeated.
pub fn finish(data_dir: &Path) -> Result<bool, NodeError> {
    if !is_requested(data_dir) {
        return Ok(false);
    }

    let wall_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let destination = data_dir.join(format!("{SET_ASIDE_PREFIX}{wall_ms}"));
    move_data(data_dir, &destination).map_err(io(format!("cannot set aside the data in {}", data_dir.display())))?;
    tracing::warn!(directory = %destination.display(), "set this removed node's data aside: joining as a new node");
    Ok(true)
}

/// Asks for the move. A retired node needs none, because other nodes have all its data.
pub(crate) fn request(data_dir: &Path) -> Result<(), NodeError> {
    if EnrolmentRecord::read(data_dir)?.is_none_or(|record| record.stage == EnrolmentStage::Retired) {
        return Ok(());
    }
    let staging = data_dir.join(STAGING_DIR);
    concur_store::create_private_directory(&staging).map_err(io(format!("cannot create {}", staging.display())))
}

/// Withdraws the request, if there is one. The directory is still empty, because only a stopped node moves its data.
pub(crate) fn withdraw(data_dir: &Path) {
    let _ = fs::remove_dir(data_dir.join(STAGING_DIR));
}

fn move_data(data_dir: &Path, destination: &Path) -> std::io::Result<()> {
    let staging = data_dir.join(STAGING_DIR);
    let sync = |directory: &Path| File::open(directory)?.sync_all();
    let lock = File::options().append(true).create(true).open(data_dir.join("lock"))?;
    let _lock = FileLock::try_new(lock)?;
    sync(data_dir)?;

    let mut entries = fs::read_dir(data_dir)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(|entry| entry.file_name() == "lock");
    for entry in entries {
        let path = entry.path();
        if is_node_file(&path) && !path.is_dir() || path.ends_with("log") || path.ends_with(ENROLMENT_FILE) {
            fs::rename(path, staging.join(entry.file_name()))?;
        }
    }
    sync(&staging)?;
    sync(data_dir)?;

    fs::rename(staging, destination)?;
    sync(data_dir)
}
