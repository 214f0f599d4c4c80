//! `ImportRecord` says how much of ZooKeeper's data a server's own data accounts for.
//!
//! ZooKeeper may run on after a rehearsed import or a rollback. A server that then started from the old import would lose acknowledged
//! writes, so it refuses to start while ZooKeeper's files extend beyond its record.

use super::data_files::{DataEnd, io_failure};
use super::settings::invalid;
use crate::terminal::exit::{CliResult, Failure};
use concur_backup::files::{Access, PendingFile};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The record's file in Concur's data directory.
const FILE_NAME: &str = "zookeeper-import";

/// The default is the record of a server that starts without an import.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ImportRecord {
    end: DataEnd,
    /// The `version-2` directories that were read, except the one beside the data, which moves with it.
    sources: BTreeSet<PathBuf>,
}

impl ImportRecord {
    /// Accounts for the current contents of a `version-2` directory. Returns whether they extend beyond those accounted for so far.
    pub(crate) fn include(&mut self, directory: &Path) -> CliResult<bool> {
        let Some(end) = DataEnd::read(directory)? else { return Ok(false) };
        let is_newer = end.is_beyond(self.end);
        self.end = DataEnd { zxid: self.end.zxid.max(end.zxid), time_ms: self.end.time_ms.max(end.time_ms) };
        // JSON holds only paths that are text.
        self.sources.extend(directory.canonicalize().ok().filter(|path| path.to_str().is_some()));
        Ok(is_newer)
    }

    /// Stores the record in Concur's data directory, which is created if necessary.
    pub(crate) fn write(mut self, data_dir: &Path) -> CliResult {
        let parent = data_dir.parent().and_then(|parent| parent.canonicalize().ok());
        self.sources.retain(|source| source.parent() != parent.as_deref());
        let write = || -> io::Result<()> {
            DirBuilder::new().recursive(true).mode(0o700).create(data_dir)?;
            PendingFile::with_contents(&data_dir.join(FILE_NAME), Access::Server, &serde_json::to_vec(&self)?)?.commit()?;
            parent.iter().try_for_each(|directory| File::open(directory)?.sync_all())
        };
        write().map_err(|error| io_failure(data_dir, &error))
    }

    /// Without a file, as after a restore or an import by an earlier release, the data accounts for everything before its creation.
    fn read(data_dir: &Path) -> CliResult<Self> {
        let path = data_dir.join(FILE_NAME);
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| io_failure(&path, &error.into())),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // Opening the directory reports a damaged identity.
                let time_ms = concur_backup::creation_time_ms(data_dir).ok().flatten().unwrap_or(u64::MAX);
                Ok(Self { end: DataEnd { zxid: u64::MAX, time_ms }, ..Self::default() })
            }
            Err(error) => Err(io_failure(&path, &error)),
        }
    }
}

/// Fails if a server's own `version-2` directories, or the sources of its import, have transactions that `data_dir` lacks. Returns a note
/// for each file that cannot be read, because ZooKeeper's files may belong to another user.
pub(crate) fn reject_newer_data(data_dir: &Path, own_directories: &[PathBuf]) -> CliResult<Vec<String>> {
    let unchecked = |failure: Failure| format!("ZooKeeper's data is not checked for newer writes: {}", failure.into_message());
    let record = match ImportRecord::read(data_dir) {
        Ok(record) => record,
        Err(failure) => return Ok(vec![unchecked(failure)]),
    };
    let (mut notes, mut seen) = (Vec::new(), BTreeSet::new());
    for directory in own_directories.iter().chain(&record.sources).filter(|directory| seen.insert(*directory)) {
        match DataEnd::read(directory) {
            Ok(Some(end)) if end.is_beyond(record.end) => {
                let obstacle = if own_directories.contains(directory) { directory.clone() } else { data_dir.join(FILE_NAME) };
                return Err(invalid(format!(
                    "{} has ZooKeeper's transactions up to zxid {:#x}, and not all were imported into {data}. To serve ZooKeeper's data, \
                     stop ZooKeeper, move {data} away on every server and run `concur import zookeeper`; writes that only Concur \
                     acknowledged stay behind. To serve Concur's data without those transactions, move {} away",
                    directory.display(),
                    end.zxid,
                    obstacle.display(),
                    data = data_dir.display(),
                )));
            }
            Ok(_) => {}
            Err(failure) => notes.push(unchecked(failure)),
        }
    }
    Ok(notes)
}
