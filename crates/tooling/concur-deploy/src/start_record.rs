//! A [`StartRecord`] says what a node has started with, so that an installation compares its bundle with the running node.
//!
//! The record lies beside the node's data, and the node holds a lock on it. So it counts only while that process lives, however it ends.

use crate::deployment::read_text;
use crate::installed::NodeData;
use crate::{BundleKind, Error};
use concur_store::FileLock;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, TryLockError};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use tempfile::NamedTempFile;

/// Marks a node as running, until it is dropped or the process ends. See [`InstalledBundle::record_start`](crate::InstalledBundle::record_start).
#[derive(Debug)]
pub struct RunningNode {
    _lock: FileLock,
}

/// The inputs that a node reads only at its start.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StartRecord {
    pub(crate) program_version: String,
    pub(crate) system_toml: String,
    pub(crate) founding: Option<Founding>,
    pub(crate) environment: EnvironmentStamp,
}

/// A node's right to found a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Founding {
    /// Without backups, the cluster is empty.
    pub(crate) backups: Vec<PathBuf>,
}

/// Identifies a version of the service's environment file, which may hold secrets.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EnvironmentStamp {
    /// The hash of the lines that are not comments. There is none if only root may read the file.
    hash: Option<String>,
    modified: Option<SystemTime>,
}

/// The state of a node's process.
#[derive(Debug)]
pub(crate) enum NodeProcess {
    /// No process uses the data directory, and none has left a record.
    Unseen,
    Stopped,
    /// It runs without a readable record, as the nodes of earlier releases do.
    Unrecorded,
    Recorded(StartRecord),
}

impl StartRecord {
    /// Replaces the node's record, unless another process runs the node.
    pub(crate) fn publish(&self, data: &NodeData) -> Result<RunningNode, Error> {
        let path = &data.start_record_file;
        if is_locked(path) {
            return Err(Error::failed(format!("another process runs this node, and has locked {}", path.display())));
        }

        // The file is complete and locked before it has its name. It need not be durable, because it ends with the process.
        let write = || -> std::io::Result<RunningNode> {
            let mut file = NamedTempFile::new_in(path.parent().unwrap_or(Path::new(".")))?;
            file.write_all(&serde_json::to_vec(self)?)?;
            let lock = FileLock::try_new(file.reopen()?)?;
            file.persist(path)?;
            Ok(RunningNode { _lock: lock })
        };
        write().map_err(|error| Error::io("write", path, error))
    }
}

impl Founding {
    pub(crate) fn of(kind: &BundleKind) -> Self {
        Self { backups: kind.backups().to_vec() }
    }
}

impl EnvironmentStamp {
    pub(crate) fn read(path: &Path) -> Self {
        let text = if path.exists() { read_text(path).ok() } else { Some(String::new()) };
        let modified = fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
        Self { hash: text.as_deref().map(hash_settings), modified }
    }

    /// Whether the file still has the settings that it had.
    pub(crate) fn matches(&self, path: &Path) -> bool {
        let current = Self::read(path);
        if self.hash.is_some() { self.hash == current.hash } else { self.modified == current.modified }
    }
}

impl NodeProcess {
    pub(crate) fn observe(data: &NodeData) -> Self {
        let path = &data.start_record_file;
        if is_locked(path) {
            let record = read_text(path).ok().and_then(|text| serde_json::from_str(&text).ok());
            return record.map_or(Self::Unrecorded, Self::Recorded);
        }

        if is_locked(&data.directory.join("lock")) {
            Self::Unrecorded
        } else if path.exists() {
            Self::Stopped
        } else {
            Self::Unseen
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        matches!(self, Self::Unrecorded | Self::Recorded(_))
    }
}

fn hash_settings(environment: &str) -> String {
    let lines = environment.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let settings = Vec::from_iter(lines).join("\n");
    base16ct::lower::encode_string(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, settings.as_bytes()).as_ref())
}

fn is_locked(path: &Path) -> bool {
    let Ok(file) = File::open(path) else { return false };
    let result = file.try_lock_shared();

    // Closing is not enough while a child process shares the descriptor.
    drop(file.unlock());
    matches!(result, Err(TryLockError::WouldBlock))
}
