//! A guard against starting a node in an etcd data directory.
//!
//! Such a directory has no Concur identity, so a node would treat it as new, serve an empty store next to etcd's files, and accept writes.
//! The same happens one level off: in `member`, or in the parent of etcd's directory. `concur import etcd` imports the data instead. A
//! directory that already has an identity is always accepted.

use crate::NodeError;
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};

/// The path of the database within an etcd data directory.
pub const ETCD_DATABASE_PATH: &str = "member/snap/db";
/// The path of the write-ahead log within an etcd data directory.
pub const ETCD_WAL_PATH: &str = "member/wal";

/// The requested data directory is an etcd data directory, is inside one, or contains one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{path} is an etcd data directory, and a node started here would serve an empty store. Import the data with `concur import \
    etcd {path} --data-dir NEW` and start the node on NEW, or choose a directory separate from etcd's",
    path = path.display()
)]
pub struct EtcdDirectory {
    /// The etcd data directory.
    pub path: PathBuf,
}

/// Rejects a path that is an etcd data directory, is inside one or contains one, unless a Concur node has already been started on it.
/// Nothing is created or changed.
///
/// # Errors
///
/// Returns [`NodeError::Io`] with an [`EtcdDirectory`] as its source if the path is rejected.
pub fn reject_etcd_directory(data_dir: &Path) -> Result<(), NodeError> {
    if data_dir.join("identity").exists() {
        return Ok(());
    }
    let Some(path) = find_etcd_directory(data_dir) else { return Ok(()) };
    let operation = format!("error[C071]: cannot store a node's data in {}", data_dir.display());
    Err(NodeError::Io { what: operation, source: Error::new(ErrorKind::AlreadyExists, EtcdDirectory { path }) })
}

impl NodeError {
    /// Whether the data directory was rejected because it belongs to etcd.
    pub fn is_etcd_directory(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.get_ref().is_some_and(|error| error.is::<EtcdDirectory>()))
    }
}

/// Finds the etcd data directory that a path is, is inside, or contains.
fn find_etcd_directory(data_dir: &Path) -> Option<PathBuf> {
    let absolute_path = std::path::absolute(data_dir).ok()?;
    // Resolve symlinks in the part of the path that exists.
    let existing_ancestor = absolute_path.ancestors().find_map(|path| path.canonicalize().ok())?;
    if let Some(etcd_dir) = existing_ancestor.ancestors().find(|path| is_etcd_data_dir(path)) {
        return Some(etcd_dir.to_owned());
    }
    std::fs::read_dir(&absolute_path).ok()?.filter_map(|entry| Some(entry.ok()?.path())).find(|path| is_etcd_data_dir(path))
}

/// Whether a path is the data directory of an etcd.
pub fn is_etcd_data_dir(path: &Path) -> bool {
    path.join(ETCD_DATABASE_PATH).is_file() || path.join(ETCD_WAL_PATH).is_dir()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn etcd_directory_and_its_parent_and_children_are_rejected() {
        let temp_dir = std::env::temp_dir().join(format!("concur-refuse-etcd-{}", std::process::id()));
        let etcd = temp_dir.join("all/default.etcd");
        fs::create_dir_all(etcd.join("member/snap")).unwrap();
        fs::write(etcd.join(ETCD_DATABASE_PATH), "").unwrap();
        fs::create_dir_all(temp_dir.join("beside/log")).unwrap();
        std::os::unix::fs::symlink(etcd.join("member"), temp_dir.join("link")).unwrap();
        for related_path in
            ["all", "all/default.etcd", "all/default.etcd/member", "all/default.etcd/member/snap", "all/default.etcd/new", "link/new"]
        {
            let error = reject_etcd_directory(&temp_dir.join(related_path)).unwrap_err();
            assert!(error.is_etcd_directory(), "{related_path}");
            let import_command = format!("concur import etcd {}", etcd.canonicalize().unwrap().display());
            assert!(error.to_string().contains(&import_command), "{related_path}: {error}");
        }
        for unrelated_path in ["", "new", "all/new", "beside", "beside/log"] {
            reject_etcd_directory(&temp_dir.join(unrelated_path)).unwrap();
        }
        fs::write(etcd.join("identity"), "").unwrap();
        reject_etcd_directory(&etcd).unwrap();
        fs::remove_dir_all(temp_dir).unwrap();
    }
}
