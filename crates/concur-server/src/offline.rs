//! Operations on files while no node runs on them: inspecting a snapshot, restoring data directories from snapshots, and making a node that
//! lost its quorum for good the only member of its groups.
//!
//! A snapshot is in Concur's format or in etcd's; its first bytes say which. Restoring either, and going on alone, put a state at the start
//! of an epoch far above the one in which it was made, so messages of members that were left behind belong to an earlier epoch.
//!
//! Not here: consensus. The operator is responsible for what is lost.

mod alone;
mod etcd;
mod import;
mod snapshot;
mod staging;

pub use crate::etcd::file::{
    DirectoryError as EtcdDirectoryError, FileError, FileOptions, LogError as EtcdLogError, Summary as EtcdSummary,
};
pub use crate::node::{EtcdDirectory, refuse_etcd};
pub use alone::{Forced, force_new_cluster, go_on_alone};
pub use import::{EtcdChoice, EtcdImportError, EtcdMember, choose_etcd};
pub use snapshot::{Held, Restored, Summary, examine, look, restore};

use crate::node::files::stored_namespaces;
use crate::node::join::{Joined, added_namespaces};
use crate::node::{NodeError, group_id};
use concur_core::GroupId;
use concur_store::dir::{DataDir, DirError};
use concur_store::engine::EngineError;
use concur_store::snapshot::SnapshotError;
use std::path::{Path, PathBuf};

/// By how much a forced epoch lies above the one before.
const FORCED_EPOCHS: u64 = 1000;
const CACHE_BYTES: usize = 16 << 20;

/// Why an offline operation failed. Each says what to do.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The node's files cannot be used.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The snapshot cannot be used.
    #[error("{}: {error}", path.display())]
    Snapshot {
        /// The file.
        path: PathBuf,
        /// Why.
        error: SnapshotError,
    },
    /// The file that etcd made cannot be used.
    #[error("{}: {error}", path.display())]
    Etcd {
        /// The file.
        path: PathBuf,
        /// Why.
        error: FileError,
    },
    /// The revision cannot be raised.
    #[error("{}: the revision cannot be raised, because the store is ordered per key or the number is too large", path.display())]
    NotRaised {
        /// The file.
        path: PathBuf,
    },
    /// The directory to create exists and is not empty.
    #[error(
        "{} is there already and is not empty. A node that votes with data of two histories would break its promises: name a directory that \
         does not exist, or move this one away",
        path.display()
    )]
    Used {
        /// The directory.
        path: PathBuf,
    },
    /// A snapshot of a namespace that the system does not have.
    #[error(
        "{} is of the namespace with number {group:016x}, and the system has {namespaces}. Describe that namespace too, or leave the file out",
        path.display()
    )]
    NoNamespace {
        /// The file.
        path: PathBuf,
        /// The group.
        group: u64,
        /// The system's namespaces.
        namespaces: String,
    },
    /// Two snapshots of one namespace.
    #[error("{} and {} are of one namespace; name the one that is to count", first.display(), second.display())]
    Twice {
        /// The first file.
        first: PathBuf,
        /// The second file.
        second: PathBuf,
    },
    /// The snapshot's ordering differs from the namespace's.
    #[error(
        "{}: the store was ordered {found} and `{namespace}` is described as ordered {wanted}, whose revisions mean other things. Describe it \
         with `order = \"{found}\"` and a strategy that has it",
        path.display()
    )]
    OtherOrder {
        /// The file.
        path: PathBuf,
        /// The namespace.
        namespace: String,
        /// How it was ordered.
        found: &'static str,
        /// How it is to be.
        wanted: &'static str,
    },
    /// A directory that holds no state to go on from.
    #[error("{} holds no applied state: there is nothing to go on from", path.display())]
    Nothing {
        /// The directory.
        path: PathBuf,
    },
}

impl From<DirError> for OfflineError {
    fn from(error: DirError) -> Self {
        Self::Node(error.into())
    }
}

impl From<EngineError> for OfflineError {
    fn from(error: EngineError) -> Self {
        Self::Node(error.into())
    }
}

/// The name of the member whose data directory this is, if it is one.
pub fn member_name(data_dir: &Path) -> Result<Option<String>, OfflineError> {
    Ok(DataDir::identity_of(data_dir)?.map(|identity| identity.name))
}

/// The name of a group's namespace, as a data directory records it; the group's id if it does not.
pub fn namespace_name(data_dir: &Path, group: GroupId) -> String {
    let joined = Joined::read(data_dir).ok().flatten().into_iter().flat_map(|joined| joined.groups);
    let joined = joined.chain(added_namespaces::read(data_dir).unwrap_or_default()).map(|joined| joined.namespace);
    let mut names = stored_namespaces(data_dir).into_iter().map(|(name, _)| name).chain(joined).chain(["default".to_owned()]);
    names.find(|name| group_id(name) == group).unwrap_or_else(|| format!("{:x}", group.0))
}

/// The revision that is `by` above another, if it leaves room to go on.
fn raised(revision: i64, by: u64) -> Option<i64> {
    revision.checked_add(i64::try_from(by).ok()?).filter(|&raised| raised < i64::MAX / 2)
}

/// How a store orders, in the words of the configuration.
fn order_word(order: concur_kv::Ordering) -> &'static str {
    match order {
        concur_kv::Ordering::Total => "total",
        concur_kv::Ordering::PerKey => "per-key",
    }
}
