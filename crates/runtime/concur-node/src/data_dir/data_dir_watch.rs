//! `DataDirWatch` notices that a running node's data directory was deleted, replaced or unmounted. The open files would still take writes,
//! which no restart finds.

use crate::error::{NodeError, io};
use concur_store::dir::DataDir;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct DataDirWatch {
    root: PathBuf,
    /// Identifies the directory: the node never replaces this file, and no other gets its inode while it is open.
    lock_file: File,
    is_lost: AtomicBool,
}

impl DataDirWatch {
    pub(crate) fn new(dir: &DataDir) -> Result<Arc<Self>, NodeError> {
        let path = dir.root().join("lock");
        let lock_file = File::open(&path).map_err(io(format!("cannot open {}", path.display())))?;
        Ok(Arc::new(Self { root: dir.root().into(), lock_file, is_lost: AtomicBool::new(false) }))
    }

    /// Whether a check has found the directory missing.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost.load(Relaxed)
    }

    /// Checks periodically, on a thread that may wait for a stalled disk.
    pub(crate) async fn run(self: Arc<Self>) {
        while !self.is_lost() {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let watch = self.clone();
            let _ = tokio::task::spawn_blocking(move || watch.check()).await;
        }
    }

    pub(crate) fn check(&self) {
        // Other errors, such as a lack of descriptors, say nothing about the files.
        if !self.is_in_place().unwrap_or_else(|error| !is_missing(error.kind())) {
            self.is_lost.store(true, Relaxed);
        }
    }

    fn is_in_place(&self) -> std::io::Result<bool> {
        let (opened, found) = (self.lock_file.metadata()?, fs::metadata(self.root.join("lock"))?);
        let is_same = (opened.dev(), opened.ino()) == (found.dev(), found.ino());
        let has_state = fs::exists(self.root.join("identity"))? && fs::exists(self.root.join("state.redb"))?;
        Ok(is_same && has_state && fs::read_dir(self.root.join("log"))?.next().is_some())
    }
}

/// Whether an error means that a path leads to no file.
pub(crate) fn is_missing(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::StaleNetworkFileHandle)
}
