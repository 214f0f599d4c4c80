//! The [gaps](RestoreGap) of an offline restore or recovery wait in the file `gaps` until the new cluster has a directory.

use super::DirectoryHandle;
use crate::error::{NodeError, io};
use bytes::Bytes;
use concur_core::Wire;
use concur_directory::{Command, RestoreGap, RestoreGapChange};
use concur_peers::RESTORE_LEVEL;
use concur_store::dir::{read_checksummed, write_checksummed};
use std::path::Path;
use std::time::Duration;

const FILE_NAME: &str = "gaps";
const VERSION: u8 = 1;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Adds gaps to a stopped node's file.
///
/// # Errors
///
/// Fails if the disk cannot be written.
pub fn add_pending_gaps(data_dir: &Path, gaps: &[RestoreGap]) -> Result<(), NodeError> {
    if gaps.is_empty() {
        return Ok(());
    }

    let mut pending = read(data_dir).unwrap_or_default();
    pending.retain(|gap| !gaps.contains(gap));
    pending.extend_from_slice(gaps);

    let path = data_dir.join(FILE_NAME);
    write_checksummed(&path, &(VERSION, pending).to_bytes()).map_err(io(format!("cannot write {}", path.display())))
}

pub(crate) fn read(data_dir: &Path) -> Option<Vec<RestoreGap>> {
    let contents = read_checksummed(&data_dir.join(FILE_NAME));
    let contents = contents.inspect_err(|error| tracing::warn!("cannot read the file `{FILE_NAME}`: {error}")).ok()??;
    let (version, gaps): (u8, _) = Wire::from_bytes(&Bytes::from(contents)).ok()?;
    (version == VERSION).then_some(gaps)
}

impl DirectoryHandle {
    /// The command that gives the directory this node's waiting gaps. A static cluster never has a directory, and could not accept them.
    pub(crate) fn gap_adoption(&self) -> Option<Command> {
        let config = &self.0.node.config;
        let gaps = read(&config.data_dir).filter(|_| config.dynamic_membership)?;
        Some(Command::ChangeRestoreGaps(RestoreGapChange::Adopt(gaps)))
    }

    /// Passes the waiting gaps to the directory, and deletes their file. Returns `false` if that must be tried again.
    pub(super) async fn try_adopt_gaps(&self) -> bool {
        let Some(command) = self.gap_adoption() else { return true };
        let is_adopted = self.report(command, RESTORE_LEVEL).await;
        if is_adopted {
            // The directory ignores a second adoption.
            let _ = std::fs::remove_file(self.0.node.config.data_dir.join(FILE_NAME));
        }
        is_adopted
    }

    /// Runs until the directory has the waiting gaps.
    pub(crate) async fn adopt_gaps(self) {
        let has_directory = self.subscribe().wait_for(Option::is_some).await.is_ok();
        while has_directory && !self.try_adopt_gaps().await {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
