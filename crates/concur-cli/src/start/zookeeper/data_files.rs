//! Lists the snapshots and logs in a `version-2` directory of ZooKeeper, and finds where they end.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use concur_tree::Zxid;
use concur_zookeeper::import::last_transaction;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

pub(crate) const VERSION_DIRECTORY: &str = "version-2";

/// A snapshot or a log, with the zxid in its name.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DataFile {
    pub(crate) zxid: Zxid,
    modified: SystemTime,
    pub(crate) path: PathBuf,
}

/// The end of ZooKeeper's data. It comes from the files' names and contents, so copying or touching them does not change it.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct DataEnd {
    pub(super) zxid: u64,
    /// The date of the last transaction. It reveals a ZooKeeper that has started afresh, with lower zxids.
    pub(super) time_ms: u64,
}

impl DataEnd {
    /// Returns `None` if the directory is missing, or has neither a snapshot nor a log.
    pub(super) fn read(directory: &Path) -> CliResult<Option<Self>> {
        if !directory.try_exists().map_err(|error| io_failure(directory, &error))? {
            return Ok(None);
        }
        let (snapshots, logs) = (list_files(directory, "snapshot.")?, list_files(directory, "log.")?);
        let snapshot_zxid = snapshots.last().map_or(0, |snapshot| snapshot.zxid.0);
        for log in logs.iter().rev() {
            let last = File::open(&log.path).and_then(|file| last_transaction(BufReader::new(file)));
            if let Some((zxid, time_ms)) = last.map_err(|error| io_failure(&log.path, &error))? {
                return Ok(Some(Self { zxid: zxid.0.max(snapshot_zxid), time_ms }));
            }
        }
        Ok((!snapshots.is_empty() || !logs.is_empty()).then_some(Self { zxid: snapshot_zxid, time_ms: 0 }))
    }

    pub(super) fn is_beyond(self, other: Self) -> bool {
        self.zxid > other.zxid || self.time_ms > other.time_ms
    }
}

/// The files with this prefix, in the order of their zxids. A copy with another suffix, such as `log.1.bak`, is ignored.
pub(crate) fn list_files(directory: &Path, prefix: &str) -> CliResult<Vec<DataFile>> {
    let list = || -> io::Result<Vec<DataFile>> {
        let mut files = Vec::new();
        for entry in std::fs::read_dir(directory)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str()?.strip_prefix(prefix)).unwrap_or_default();
            let number = name.strip_suffix(".gz").or(name.strip_suffix(".snappy")).unwrap_or(name);
            if let Ok(zxid) = u64::from_str_radix(number, 16) {
                files.push(DataFile { zxid: Zxid(zxid), modified: path.metadata()?.modified()?, path });
            }
        }
        files.sort();
        Ok(files)
    };
    list().map_err(|error| io_failure(directory, &error))
}

pub(crate) fn io_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::new(ExitStatus::Failure, format!("cannot access {}: {error}", path.display()))
}
