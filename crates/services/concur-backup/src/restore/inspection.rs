//! The first phase of a restore: it verifies and summarises snapshot files.

use super::backup::{NamespaceBackup, SnapshotOutline};
use super::{EtcdSummary, FileOptions, OfflineError, bumped_revision, etcd, ordering_name, state_summary};
use bytes::Bytes;
use concur_base::helpers::{FNV_OFFSET_BASIS, hash_field};
use concur_base::{Corrupt, Epoch, GroupId, Wire};
use concur_kv::cross_txn::{FENCE_STATE_KEY, Fence, FenceState};
use concur_kv::{PortableAuth, PortableEntry, timeline_span};
use concur_kv_service::{RootState, USERS_END_KEY};
use concur_node::group_id;
use concur_peers::Configuration;
use concur_replica::{configuration_of, is_replica_key, logged_ms_of, machine_key};
use concur_store::snapshot::{SnapshotError, SnapshotReader};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{BufReader, ErrorKind, Read};
use std::path::Path;

const READ_BUFFER_BYTES: usize = 256 << 10;
/// The kind of an application's own state machine, if its configuration names none.
pub(crate) const CUSTOM_KIND: &str = "custom";

/// A summary of a Concur snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// The cluster id.
    pub cluster: u64,
    /// The node that took the snapshot.
    pub node: u64,
    /// The group.
    pub group: GroupId,
    /// The membership and the strategy.
    pub configuration: Configuration,
    /// The store's ordering: "total" or "per-key".
    pub order: &'static str,
    /// The store's revision, or the tree's zxid.
    pub revision: i64,
    /// The timestamp of the last command that the snapshot includes, in milliseconds.
    pub logged_ms: u64,
    /// The number of state entries.
    pub entries: u64,
    /// The total size of their keys and values.
    pub bytes: u64,
    /// A hash of all entries.
    pub hash: u64,
    /// The entries that belong to the replica instead of the store.
    pub(super) replica_entries: Vec<(Bytes, Bytes)>,
    /// Whether the revision was raised.
    pub(super) is_bumped: bool,
    /// `None` if this member has only the snapshot's outline.
    pub(super) root: Option<RootState>,
    /// `None` unless it is a store with a timeline.
    pub(crate) history: Option<SavedHistory>,
    namespace: Option<String>,
    is_custom: bool,
    fence: Box<Fence>,
    users: Vec<String>,
}

/// How far the history in a store's snapshot reaches back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedHistory {
    /// The time of the oldest revision that has one, in milliseconds since 1970.
    pub(crate) since_ms: u64,
    /// The revision up to which the store has discarded its history; not positive if it has all of it.
    pub(crate) compacted_revision: i64,
}

impl Summary {
    /// The name of the namespace, if the file has it.
    pub fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref().or((self.group == group_id("default")).then_some("default"))
    }

    /// Whether it holds an application's own state machine. The file then has neither a revision nor an ordering.
    pub fn is_custom(&self) -> bool {
        self.is_custom
    }

    /// Whether it holds a protected store whose `root` does not refer to the operator's password.
    pub fn has_own_root_password(&self) -> bool {
        self.root.is_some_and(RootState::provides_operator)
    }

    /// Whether it holds a store with auth enabled.
    pub fn is_protected(&self) -> bool {
        self.root.is_some_and(|root| root.is_auth_enabled)
    }

    /// Whether it holds a store that knows the times of its changes.
    #[doc(hidden)]
    pub fn has_timeline(&self) -> bool {
        self.history.is_some()
    }

    /// The names of a store's users, sorted.
    pub fn users(&self) -> &[String] {
        &self.users
    }

    /// The store's part in a copy of its keyspace.
    #[doc(hidden)]
    pub fn fence(&self) -> &FenceState {
        &self.fence.state
    }

    /// The token of that fence's last change.
    #[doc(hidden)]
    pub fn fence_token(&self) -> u64 {
        self.fence.token
    }

    /// The kind of its state machine: `store`, `tree`, `custom`, or the name under which an application has registered it.
    pub fn kind(&self) -> &str {
        if self.is_custom && self.configuration.kind.is_empty() { CUSTOM_KIND } else { kind_name(&self.configuration.kind) }
    }

    /// Whether it has one revision that can be raised. A restored tree raises its zxid by itself.
    fn has_revision(&self) -> bool {
        self.kind() == "store" && self.order == ordering_name(concur_kv::Ordering::Total)
    }
}

/// A summary of a snapshot file in either format.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "one value describes a whole file, and programs match on the released variants")]
pub enum SnapshotInfo {
    /// A Concur snapshot.
    Concur(Summary),
    /// An etcd snapshot.
    Etcd(EtcdSummary),
}

impl SnapshotInfo {
    /// The store's revision.
    pub fn revision(&self) -> i64 {
        match self {
            Self::Concur(summary) => summary.revision,
            Self::Etcd(summary) => summary.revision,
        }
    }

    /// The epoch in which the snapshot was taken, or `None` for an etcd snapshot.
    pub fn epoch(&self) -> Option<Epoch> {
        match self {
            Self::Concur(summary) => Some(summary.configuration.epoch),
            Self::Etcd(_) => None,
        }
    }

    /// A number that distinguishes files, and identical files from different clusters.
    pub(super) fn fingerprint(&self) -> u64 {
        match self {
            Self::Concur(summary) => summary.hash ^ summary.cluster,
            Self::Etcd(summary) => summary.hash,
        }
    }

    /// The timestamp of the last command that the snapshot includes, if the format records it.
    pub(super) fn logged_ms(&self) -> Option<u64> {
        match self {
            Self::Concur(summary) => Some(summary.logged_ms),
            Self::Etcd(_) => None,
        }
    }

    /// The regions that the snapshot's configuration allows; `None` if it allows any.
    pub(super) fn allowed_regions(&self) -> Option<&Vec<String>> {
        match self {
            Self::Concur(summary) => summary.configuration.allowed_regions.as_ref(),
            Self::Etcd(_) => None,
        }
    }

    /// The namespace's kind; empty for a store.
    pub(super) fn kind(&self) -> &str {
        match self {
            Self::Concur(summary) => &summary.configuration.kind,
            Self::Etcd(_) => "",
        }
    }

    pub(super) fn has_revision(&self) -> bool {
        match self {
            Self::Concur(summary) => summary.has_revision(),
            Self::Etcd(_) => true,
        }
    }

    pub(super) fn is_protected(&self) -> bool {
        matches!(self, Self::Concur(summary) if summary.is_protected())
    }

    pub(super) fn order(&self) -> &'static str {
        match self {
            Self::Concur(summary) => summary.order,
            Self::Etcd(_) => ordering_name(concur_kv::Ordering::Total),
        }
    }
}

/// Reads an entire snapshot file in either format, and summarises it.
///
/// # Errors
///
/// Fails if the file cannot be read or is corrupt, or if its revision cannot be raised as `options` requests.
pub fn inspect_file(path: &Path, options: FileOptions) -> Result<SnapshotInfo, OfflineError> {
    let to_read_error = |error: std::io::Error| OfflineError::Snapshot { path: path.to_owned(), error: error.into() };
    let mut file = File::open(path).map_err(to_read_error)?;
    if etcd::is_etcd_snapshot(&mut file).map_err(to_read_error)? {
        return etcd::inspect(path, file, options).map(SnapshotInfo::Etcd);
    }
    let mut summary = inspect_snapshot(file).map_err(|error| OfflineError::Snapshot { path: path.to_owned(), error })?;
    // A store ordered per key has no global revision. `restore` rejects a revision bump that applies to no file.
    if options.raise > 0 && summary.has_revision() {
        summary.revision =
            bumped_revision(summary.revision, options.raise).ok_or_else(|| OfflineError::NotRaised { path: path.to_owned() })?;
        (summary.hash, summary.is_bumped) = (hash_field(summary.hash, &options.raise.to_le_bytes()), true);
    }
    Ok(SnapshotInfo::Concur(summary))
}

/// Whether a file begins like a snapshot in either format. The rest of it is not verified.
///
/// # Errors
///
/// Fails if the file cannot be read.
pub fn is_snapshot_file(path: &Path) -> std::io::Result<bool> {
    let mut file = File::open(path)?;
    Ok(etcd::is_etcd_snapshot(&mut file)? || matches!(SnapshotReader::new(file), Ok(_) | Err(SnapshotError::NewerFormat { .. })))
}

/// Reads an entire Concur snapshot, and summarises it.
///
/// # Errors
///
/// Fails if the stream cannot be read, is not a Concur snapshot, or is corrupt.
pub fn inspect_snapshot(stream: impl Read) -> Result<Summary, SnapshotError> {
    summarise(stream).map_err(|error| match error {
        SnapshotError::Io(error) if error.kind() == ErrorKind::UnexpectedEof => damaged_error("it is truncated"),
        error => error,
    })
}

fn summarise(stream: impl Read) -> Result<Summary, SnapshotError> {
    let mut stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
    let mut reader = SnapshotReader::new(&mut stream)?;
    let header = reader.header().clone();
    let (mut entry_count, mut bytes, mut hash, mut replica_entries) = (0, 0, FNV_OFFSET_BASIS, Vec::new());
    let mut summaries = ["store", concur_tree::KIND].map(|kind| (kind, Ok(None)));
    let mut root = RootState::default();
    let mut fence = Fence::default();
    let mut users = Vec::new();
    let mut since_ms = None;
    let mut compacted_revision = 0;
    for entry in reader.by_ref() {
        let (key, value) = entry?;
        entry_count += 1;
        bytes += (key.len() + value.len()) as u64;
        hash = hash_field(hash_field(hash, &key), &value);
        if let Some(key) = machine_key(&key) {
            root.observe(&key, &value);
            if key < USERS_END_KEY
                && let Ok(PortableEntry::Auth(PortableAuth::User { name, .. })) = PortableEntry::read(&key, &value)
            {
                users.push(name);
            }
            if key == FENCE_STATE_KEY {
                fence = Fence::from_bytes(&value).unwrap_or_default();
            }
            if since_ms.is_none()
                && let Ok(Some(span)) = timeline_span(&key, &value)
            {
                since_ms = Some(*span.start());
            }
            if key.len() == 1
                && let Ok(PortableEntry::Summary(summary)) = PortableEntry::read(&key, &value)
            {
                compacted_revision = summary.compacted.0;
            }
            // The entry that names the kind may come later.
            for (kind, summary) in &mut summaries {
                if matches!(summary, Ok(None)) {
                    *summary = state_summary(kind, &key, &value);
                }
            }
        }
        if is_replica_key(&key) {
            // A slice would keep its whole chunk in memory.
            replica_entries.push((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)));
        }
    }
    if stream.read(&mut [0])? > 0 {
        return Err(damaged_error("it has trailing data"));
    }
    let to_read_error = |_: Corrupt| damaged_error("the group's metadata cannot be decoded");
    let configuration = configuration_of(&replica_entries).map_err(to_read_error)?.ok_or_else(|| damaged_error("it has no membership"))?;
    let summary = summaries.into_iter().find(|(kind, _)| *kind == kind_name(&configuration.kind)).map_or(Ok(None), |(_, summary)| summary);
    let summary = summary.ok().flatten();
    if summary.is_none() && configuration.kind == concur_tree::KIND {
        return Err(damaged_error("the tree's summary cannot be decoded"));
    }
    // An application's own machine has a store's empty kind, and may use any key.
    let (is_custom, (ordering, revision)) = (summary.is_none(), summary.unwrap_or((concur_kv::Ordering::Total, 0)));
    let (order, logged_ms) = (ordering_name(ordering), logged_ms_of(&replica_entries).map_err(to_read_error)?);
    let (cluster, node, group) = (header.cluster, header.node, header.group);
    let is_store = !is_custom && kind_name(&configuration.kind) == "store";
    let history = since_ms.filter(|_| is_store).map(|since_ms| SavedHistory { since_ms, compacted_revision });
    Ok(Summary {
        cluster,
        node,
        group,
        configuration,
        order,
        revision,
        logged_ms,
        entries: entry_count,
        bytes,
        hash,
        replica_entries,
        is_bumped: false,
        root: Some(root),
        history,
        namespace: concur_node::snapshot_namespace(&header),
        is_custom,
        fence: Box::new(fence),
        users,
    })
}

impl NamespaceBackup {
    /// Verifies and summarises the file. If it is absent, summarises the outline instead, and also returns why the file cannot be read.
    pub(super) fn inspect(&self, options: FileOptions) -> Result<(Summary, Option<OfflineError>), OfflineError> {
        let expected_hash = |is_bumped| if is_bumped { hash_field(self.hash, &options.raise.to_le_bytes()) } else { self.hash };
        match (inspect_file(&self.file, options), self.outline.clone()) {
            (Ok(SnapshotInfo::Concur(mut summary)), outline) if summary.hash == expected_hash(summary.is_bumped) => {
                if summary.is_custom && outline.is_some_and(|outline| outline.is_per_key) {
                    summary.order = ordering_name(concur_kv::Ordering::PerKey);
                }
                Ok((summary, None))
            }
            (Ok(_), _) => {
                Err(OfflineError::Snapshot { path: self.file.clone(), error: damaged_error("it is not the file that the backup lists") })
            }
            (Err(_), Some(SnapshotOutline { cluster, kind, strategy, is_per_key, allowed_regions })) if !self.file.exists() => {
                let is_bumped = options.raise > 0 && !is_per_key && kind_name(&kind) == "store";
                let is_custom = !["store", concur_tree::KIND].contains(&kind_name(&kind));
                let kind = if kind == CUSTOM_KIND { String::new() } else { kind };
                let summary = Summary {
                    cluster,
                    node: 0,
                    group: group_id(&self.namespace),
                    configuration: Configuration { kind, strategy, allowed_regions, ..Configuration::default() },
                    order: ordering_name(if is_per_key { concur_kv::Ordering::PerKey } else { concur_kv::Ordering::Total }),
                    revision: 0,
                    logged_ms: 0,
                    entries: 0,
                    bytes: 0,
                    hash: expected_hash(is_bumped),
                    replica_entries: Vec::new(),
                    is_bumped,
                    root: None,
                    history: None,
                    namespace: None,
                    is_custom,
                    fence: Box::default(),
                    users: Vec::new(),
                };
                let reason = format!(
                    "the file is missing, but this member will hold {}, and all its members need the same snapshot",
                    self.namespace
                );
                let error = std::io::Error::new(ErrorKind::NotFound, reason).into();
                Ok((summary, Some(OfflineError::Snapshot { path: self.file.clone(), error })))
            }
            (Err(error), _) => Err(error),
        }
    }
}

pub(crate) fn kind_name(kind: &str) -> &str {
    if kind.is_empty() { "store" } else { kind }
}

fn damaged_error(what: &'static str) -> SnapshotError {
    SnapshotError::Damaged { chunk: 0, what }
}
