//! `SkipFile` records how much time each group has measured since its last tick, so that a crash of all members does not prolong leases.
//!
//! The file is never synced, since sparse ticks exist to save syncs. Its times are lower bounds, so an old, torn or missing file can only
//! delay an expiry.

use crate::data_dir::data_dir_watch::DataDirWatch;
use concur_core::{GroupId, Wire};
use concur_replica::MeasuredSkip;
use concur_store::dir::{overwrite_checksummed, read_checksummed};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const WRITE_INTERVAL: Duration = Duration::from_secs(1);

type Contents = Vec<(GroupId, MeasuredSkip)>;

#[derive(Debug, Default)]
pub(crate) struct SkipFile {
    path: PathBuf,
    /// The file's contents at the start.
    pub(crate) recovered: BTreeMap<GroupId, MeasuredSkip>,
    current: Mutex<BTreeMap<GroupId, MeasuredSkip>>,
}

impl SkipFile {
    pub(crate) fn load(data_dir: &Path) -> Arc<Self> {
        let path = data_dir.join("skips");
        let contents = read_checksummed(&path).ok().flatten().and_then(|bytes| Contents::from_bytes(&bytes.into()).ok());
        let recovered = BTreeMap::from_iter(contents.unwrap_or_default());
        if !recovered.is_empty() {
            tracing::info!("resuming the time of long leases and timers; if a quorum lost power, they may end up to a minute later");
        }
        Arc::new(Self { path, recovered, ..Self::default() })
    }

    pub(crate) fn record(&self, group: GroupId, skip: Option<MeasuredSkip>) {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        match skip {
            Some(skip) => current.insert(group, skip),
            None => current.remove(&group),
        };
    }

    pub(crate) fn write(path: &Path, contents: &Contents) -> std::io::Result<()> {
        overwrite_checksummed(path, &contents.to_bytes())
    }

    /// Writes the changes periodically, on a thread that may wait for a stalled disk.
    pub(crate) async fn run(self: Arc<Self>, watch: Arc<DataDirWatch>) {
        let mut written = self.recovered.clone();
        loop {
            tokio::time::sleep(WRITE_INTERVAL).await;
            let current = self.current.lock().unwrap_or_else(PoisonError::into_inner).clone();
            if current == written {
                continue;
            }

            let (path, contents, watch) = (self.path.clone(), Contents::from_iter(current.clone()), watch.clone());
            let write = move || {
                watch.check();
                !watch.is_lost() && Self::write(&path, &contents).is_ok()
            };
            if tokio::task::spawn_blocking(write).await.unwrap_or(false) {
                written = current;
            }
        }
    }
}
