//! `BackupTimes` keeps the times of the snapshots that this node has sent. It uses a file, because a cluster may have no directory.

use crate::records::files::BACKUPS;
use concur_base::GroupId;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::UNIX_EPOCH;

/// When each group's last current snapshot from this node was saved, in seconds since 1970.
#[derive(Debug)]
pub(crate) struct BackupTimes {
    by_group: Mutex<BTreeMap<GroupId, u64>>,
    /// Orders the writes of the file, for which a scrape must not wait.
    file_lock: Mutex<()>,
}

impl BackupTimes {
    pub(crate) fn load(data_dir: &Path) -> Self {
        let by_group = BACKUPS.read(data_dir).unwrap_or_default();
        Self { by_group: Mutex::new(by_group), file_lock: Mutex::default() }
    }

    pub(crate) fn get(&self, group: GroupId) -> Option<u64> {
        self.by_group.lock().unwrap_or_else(PoisonError::into_inner).get(&group).copied()
    }

    /// Sets a group's time to now, and forgets the groups that are not `hosted`. It blocks until the file is written.
    pub(crate) fn record(&self, group: GroupId, hosted: &BTreeSet<GroupId>, data_dir: &Path) {
        let _file_lock = self.file_lock.lock();
        let mut times = self.by_group.lock().unwrap_or_else(PoisonError::into_inner);
        times.insert(group, UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        times.retain(|id, _| hosted.contains(id));
        let contents = times.clone();
        drop(times);
        if let Err(error) = BACKUPS.try_write(data_dir, &contents) {
            tracing::warn!("cannot write the file `{}`, so a restart will forget the time of this backup: {error}", BACKUPS.name);
        }
    }
}
