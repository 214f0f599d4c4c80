//! Offline operations on files that no node is using: inspecting a snapshot, and restoring data directories from snapshots.
//!
//! A snapshot is in Concur's format or in etcd's, which is detected from its first bytes. Both a restore and a forced recovery start an
//! epoch far above the one in which the state was saved, so messages from members of the old cluster belong to an earlier epoch.
//!
//! A restore has three phases: `inspection`, `planning` and `installation`. It shares three parts with online restores:
//! [`PlacementPlanner`](concur_directory::PlacementPlanner), [`UserPolicy`](concur_kv_service::UserPolicy) and
//! [`write_first_state`](concur_node::write_first_state). [`RestorePolicy`](concur_directory::RestorePolicy) has their differences.
//!
//! These operations bypass consensus. The operator is responsible for any data loss.

mod backup;
pub(crate) mod engine_sink;
pub(crate) mod etcd;
pub(crate) mod inspection;
mod installation;
mod machine_state;
pub(crate) mod ownership;
mod planning;
mod residency;
mod revival;
pub(crate) mod root_password;
mod staging;
mod tree;

pub use crate::etcd::{DirectoryError as EtcdDirectoryError, FileError, FileOptions, LogError as EtcdLogError, Summary as EtcdSummary};
pub use crate::etcd::{EtcdChoice, EtcdImportError, EtcdMember, choose_etcd};
pub use backup::{Backup, NamespaceBackup, SnapshotOutline};
pub use concur_directory::SavedPlacement;
pub use concur_node::etcd_guard::{EtcdDirectory, reject_etcd_directory};
pub use concur_node::group_id;
pub use inspection::{SnapshotInfo, Summary, inspect_file, inspect_snapshot, is_snapshot_file};
pub use installation::RestoredNamespace;
pub use machine_state::check_machine_state;
pub use planning::{RestoredBackup, restore_backup, restore_snapshots};
pub use residency::RuleOverrides;
pub use revival::UnconfirmedRevival;
pub use root_password::{RootPassword, read_password_line};
pub use tree::{read_tree_snapshot, write_tree_snapshot};

use bytes::Bytes;
use concur_base::helpers::with_remedy;
use concur_base::{Corrupt, Epoch, GroupId, Remedy};
use concur_node::join::{JoinRecord, added_namespaces};
use concur_node::metadata_files::stored_namespaces;
use concur_node::{HostedGroups, NodeError};
use concur_peers::{Configuration, RESTORE_LEVEL};
use concur_store::dir::{DataDir, DirError};
use concur_store::engine::EngineError;
use concur_store::snapshot::SnapshotError;
use std::path::{Path, PathBuf};

/// The lines with which every restore and recovery tells its operator what running applications will see.
pub const EFFECT_ON_APPLICATIONS: &str = "\
    applications continue by themselves; calls in progress may fail, and in Python and Go so may the next one\n\
    locks are lost, caches reload, and watches must be opened again\n\
    Python and Go clients up to version 0.1.1, and Rust clients with `pin_namespace`, may need a restart\n";

pub(crate) const CACHE_BYTES: usize = 16 << 20;

/// Why an offline operation failed. Each message says what to do.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum OfflineError {
    /// The node's files cannot be used.
    #[error("{}", with_remedy(.0, self.remedy()))]
    Node(#[from] NodeError),
    /// The backup has keys that were erased later, and [`RuleOverrides::revive_erased`] does not name their namespace.
    #[error("{}", with_remedy(.0, self.remedy()))]
    Revival(#[from] UnconfirmedRevival),
    /// The snapshot cannot be used.
    #[error("{}: {error}", path.display())]
    Snapshot {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: SnapshotError,
    },
    /// The etcd snapshot cannot be used.
    #[error("{}: {error}", path.display())]
    Etcd {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: FileError,
    },
    /// The revision cannot be raised.
    #[error("{}: the revision cannot be raised, because the namespace is not a totally ordered store, or the number is too large", path.display())]
    NotRaised {
        /// The file.
        path: PathBuf,
    },
    /// The directory to create exists and is not empty.
    #[error(
        "{} already exists and is not empty. A node that votes with data from two histories would break its promises: choose a directory that \
        does not exist, or move this one away",
        path.display()
    )]
    Used {
        /// The directory.
        path: PathBuf,
    },
    /// A snapshot belongs to a namespace that is not configured.
    #[error("{}", with_remedy(self.message(), self.remedy()))]
    NoNamespace {
        /// The file.
        path: PathBuf,
        /// The group.
        group: u64,
        /// The configured namespaces.
        namespaces: String,
    },
    /// Two snapshots belong to the same namespace.
    #[error("{} and {} belong to the same namespace; pass only one of them", first.display(), second.display())]
    Twice {
        /// The first file.
        first: PathBuf,
        /// The second file.
        second: PathBuf,
    },
    /// The snapshot's ordering differs from the namespace's.
    #[error(
        "{}: the store was ordered {found}, but `{namespace}` is configured as {wanted}, in which revisions have a different meaning. Configure it \
        with `order = \"{found}\"` and a strategy that supports that order",
        path.display()
    )]
    OtherOrder {
        /// The file.
        path: PathBuf,
        /// The namespace.
        namespace: String,
        /// The snapshot's ordering.
        found: &'static str,
        /// The namespace's configured ordering.
        wanted: &'static str,
    },
    /// The directory has no state to recover.
    #[error("{} holds no applied state: there is nothing to recover", path.display())]
    Nothing {
        /// The directory.
        path: PathBuf,
    },
}

concur_base::debug_as_display!(OfflineError);

impl OfflineError {
    /// The remedy that its message suggests.
    pub fn remedy(&self) -> Option<Remedy> {
        match self {
            Self::Node(error) => error.remedy(),
            Self::Revival(_) => Some(Remedy::ReviveErased),
            Self::NoNamespace { .. } => Some(Remedy::NameNamespace),
            _ => None,
        }
    }

    /// Its text without the remedy in Rust, as the command line prints it.
    pub fn message(&self) -> String {
        match self {
            Self::Node(error) => error.to_string(),
            Self::Revival(revival) => revival.to_string(),
            Self::NoNamespace { path, group, namespaces } => format!(
                "{} belongs to the namespace with id {group:016x}, which is not the id of a configured namespace ({namespaces}). The file \
                 does not name it: pass --namespace NAME",
                path.display()
            ),
            _ => self.to_string(),
        }
    }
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

/// Returns the name of the member that owns a data directory, or `None` if the path is not a data directory.
///
/// # Errors
///
/// Fails if the directory's identity cannot be read.
pub fn member_name(data_dir: &Path) -> Result<Option<String>, OfflineError> {
    Ok(DataDir::peek_identity(data_dir)?.map(|identity| identity.name))
}

/// Returns when a data directory was created or restored, in milliseconds since 1970, or `None` if the path is not a data directory.
///
/// # Errors
///
/// Fails if the directory's identity cannot be read.
pub fn creation_time_ms(data_dir: &Path) -> Result<Option<u64>, OfflineError> {
    Ok(DataDir::peek_identity(data_dir)?.map(|identity| identity.incarnation))
}

/// Returns the name of a group's namespace as recorded in a data directory, or else the group's id.
pub fn namespace_name(data_dir: &Path, group: GroupId) -> String {
    if let Some(record) = HostedGroups::read(data_dir).ok().and_then(|mut hosted| hosted.groups.remove(&group)) {
        return record.name;
    }
    let joined_groups = JoinRecord::read(data_dir).ok().flatten().into_iter().flat_map(|joined_groups| joined_groups.groups);
    let joined_groups =
        joined_groups.chain(added_namespaces::read(data_dir).unwrap_or_default()).map(|joined_groups| joined_groups.namespace);
    let mut names = stored_namespaces(data_dir).into_iter().map(|(name, _)| name).chain(joined_groups).chain(["default".to_owned()]);
    names.find(|name| group_id(name) == group).unwrap_or_else(|| format!("{:x}", group.0))
}

/// The first configuration of a history that begins offline. Its members take the next epoch from the clock.
pub(crate) fn begin_history(members: Configuration, last_epoch: Epoch, last_term: u64, epoch_min: Epoch) -> Configuration {
    Configuration { is_provisional: members.level >= RESTORE_LEVEL, ..members.into_new_history(last_epoch, last_term, epoch_min) }
}

/// The ordering and the revision of a state of this kind, if this entry of its machine holds them. A tree's revision is its zxid.
pub(crate) fn state_summary(kind: &str, key: &Bytes, value: &Bytes) -> Result<Option<(concur_kv::Ordering, i64)>, Corrupt> {
    Ok(match kind {
        "" | "store" => concur_kv::state_summary(key, value)?.map(|(ordering, revision)| (ordering, revision.0)),
        concur_tree::KIND => concur_tree::state_zxid(key, value)?.map(|zxid| (concur_kv::Ordering::Total, zxid.0 as i64)),
        _ => None,
    })
}

/// Returns `revision + bump`, or `None` if that leaves too little headroom for later revisions.
fn bumped_revision(revision: i64, bump: u64) -> Option<i64> {
    revision.checked_add(i64::try_from(bump).ok()?).filter(|&bumped_value| bumped_value < i64::MAX / 2)
}

/// The name of an ordering in the configuration file.
fn ordering_name(order: concur_kv::Ordering) -> &'static str {
    match order {
        concur_kv::Ordering::Total => "total",
        concur_kv::Ordering::PerKey => "per-key",
    }
}
