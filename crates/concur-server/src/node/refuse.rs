//! Keeps a node out of the data directory of an etcd.
//!
//! Such a directory holds no identity of ours, so a node would take it for a new one, serve an empty store beside etcd's files, and accept
//! writes. The same happens one folder off, in `member` or in the folder that holds etcd's. `concur import etcd` imports the data. A
//! directory that has an identity already is its node's, whatever lies beside it.

use super::NodeError;
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};

/// The database, within an etcd's data directory.
pub(crate) const DATABASE: &str = "member/snap/db";
/// The write-ahead log, there too.
pub(crate) const LOG: &str = "member/wal";

/// A data directory was named that is an etcd's, lies within one, or holds one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{path} is the data directory of an etcd, and a node started here would serve an empty store. Take the data over with `concur import \
     etcd {path} --data-dir NEW` and start the node on NEW, or name a directory apart from etcd's",
    path = path.display()
)]
pub struct EtcdDirectory {
    /// The etcd's directory.
    pub path: PathBuf,
}

/// Refuses a data directory that is an etcd's, lies within one or holds one, unless a node of ours was started on it before. Nothing is
/// created or changed.
pub fn refuse_etcd(data_dir: &Path) -> Result<(), NodeError> {
    if data_dir.join("identity").exists() {
        return Ok(());
    }
    let Some(path) = etcd_near(data_dir) else { return Ok(()) };
    let what = format!("error[C071]: cannot keep a node's data in {}", data_dir.display());
    Err(NodeError::Io { what, source: Error::new(ErrorKind::AlreadyExists, EtcdDirectory { path }) })
}

impl NodeError {
    /// Whether the data directory was refused because it is an etcd's.
    pub fn is_etcd_directory(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.get_ref().is_some_and(|error| error.is::<EtcdDirectory>()))
    }
}

/// The etcd's data directory that a path is, lies in, or holds.
fn etcd_near(data_dir: &Path) -> Option<PathBuf> {
    let absolute = std::path::absolute(data_dir).ok()?;
    // Resolves links in the part of the path that exists.
    let there = absolute.ancestors().find_map(|path| path.canonicalize().ok())?;
    if let Some(found) = there.ancestors().find(|path| is_etcd(path)) {
        return Some(found.to_owned());
    }
    std::fs::read_dir(&absolute).ok()?.filter_map(|entry| Some(entry.ok()?.path())).find(|path| is_etcd(path))
}

pub(crate) fn is_etcd(path: &Path) -> bool {
    path.join(DATABASE).is_file() || path.join(LOG).is_dir()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn etcd_directory_is_refused_from_above_and_below() {
        let scratch = std::env::temp_dir().join(format!("concur-refuse-etcd-{}", std::process::id()));
        let etcd = scratch.join("all/default.etcd");
        fs::create_dir_all(etcd.join("member/snap")).unwrap();
        fs::write(etcd.join(DATABASE), "").unwrap();
        fs::create_dir_all(scratch.join("beside/log")).unwrap();
        std::os::unix::fs::symlink(etcd.join("member"), scratch.join("link")).unwrap();
        for near in
            ["all", "all/default.etcd", "all/default.etcd/member", "all/default.etcd/member/snap", "all/default.etcd/new", "link/new"]
        {
            let error = refuse_etcd(&scratch.join(near)).unwrap_err();
            assert!(error.is_etcd_directory(), "{near}");
            let way_in = format!("concur import etcd {}", etcd.canonicalize().unwrap().display());
            assert!(error.to_string().contains(&way_in), "{near}: {error}");
        }
        for apart in ["", "new", "all/new", "beside", "beside/log"] {
            refuse_etcd(&scratch.join(apart)).unwrap();
        }
        fs::write(etcd.join("identity"), "").unwrap();
        refuse_etcd(&etcd).unwrap();
        fs::remove_dir_all(scratch).unwrap();
    }
}
