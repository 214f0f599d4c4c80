//! `SkipFile` records how much time each group has measured since its last tick, so that a crash of all members does not prolong leases.
//!
//! The file is never synced, since sparse ticks exist to save syncs. Its times are lower bounds, so an old, torn or missing file can only
//! delay an expiry.

use crate::data_dir::data_dir_watch::DataDirWatch;
use crate::records::files::SKIPS;
use concur_base::GroupId;
use concur_replica::MeasuredSkip;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const WRITE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct SkipFile {
    data_dir: PathBuf,
    /// The file's contents at the start.
    pub(crate) recovered: BTreeMap<GroupId, MeasuredSkip>,
    current: Mutex<BTreeMap<GroupId, MeasuredSkip>>,
}

impl SkipFile {
    pub(crate) fn load(data_dir: &Path) -> Arc<Self> {
        let recovered = BTreeMap::from_iter(SKIPS.read(data_dir).unwrap_or_default());
        if !recovered.is_empty() {
            tracing::info!("resuming the time of long leases and timers; if a quorum lost power, they may end up to a minute later");
        }
        Arc::new(Self { data_dir: data_dir.to_owned(), recovered, ..Self::default() })
    }

    pub(crate) fn record(&self, group: GroupId, skip: Option<MeasuredSkip>) {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        match skip {
            Some(skip) => current.insert(group, skip),
            None => current.remove(&group),
        };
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

            let data_dir = self.data_dir.clone();
            let skips = Vec::from_iter(current.clone());
            let watch = watch.clone();
            let write = move || {
                watch.check();
                !watch.is_lost() && SKIPS.try_write(&data_dir, &skips).is_ok()
            };
            if tokio::task::spawn_blocking(write).await.unwrap_or(false) {
                written = current;
            }
        }
    }
}
