//! The [gaps](RestoreGap) of an offline restore or recovery wait in the file `gaps` until the new cluster has a directory.

use super::DirectoryHandle;
use crate::error::NodeError;
use crate::records::files::GAPS;
use concur_directory::{Command, RECEIPT_LEVEL, RestoreGap, RestoreGapChange};
use concur_peers::RESTORE_LEVEL;
use std::path::Path;
use std::time::Duration;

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

    let mut pending = GAPS.read(data_dir).unwrap_or_default();
    pending.retain(|gap| !gaps.contains(gap));
    pending.extend_from_slice(gaps);

    GAPS.write(data_dir, &pending)
}

impl DirectoryHandle {
    /// The command that gives the directory this node's waiting gaps. A static cluster never has a directory, and could not accept them.
    pub(crate) fn gap_adoption(&self) -> Option<Command> {
        let config = &self.0.node.config;
        let gaps = GAPS.read(&config.data_dir).filter(|_| config.dynamic_membership)?;
        Some(Command::ChangeRestoreGaps(RestoreGapChange::Adopt(gaps)))
    }

    /// Passes the waiting gaps to the directory, and deletes their file. Returns `false` if that must be tried again.
    pub(super) async fn try_adopt_gaps(&self) -> bool {
        let Some(command) = self.gap_adoption() else { return true };
        let has_receipts = matches!(&command, Command::ChangeRestoreGaps(RestoreGapChange::Adopt(gaps)) if gaps.iter().any(|gap| gap.erasures().is_some()));
        let is_adopted = self.report(command, if has_receipts { RECEIPT_LEVEL } else { RESTORE_LEVEL }).await;
        if is_adopted {
            // The directory ignores a second adoption.
            let _ = GAPS.remove(&self.0.node.config.data_dir);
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
