//! Inspects snapshot files, and restores a member's data directory from them.
//!
//! Every member of the new cluster is restored from the same files, and all derive the same cluster id. That id differs from any earlier
//! cluster's, because it depends on the files' contents as well as on the member names and the token.
//!
//! Namespaces that the configuration lacks are restored too. They get the ids of their names, and the file `hosted` makes the node start
//! them. A backup's placements wait in another file for the new cluster's directory.
//!
//! A namespace keeps its [residency rule](super::residency). All rules are checked before anything is written.

use super::residency::{RuleOverrides, check_voters, members_in, override_hint, regions_of};
use super::root_password::{RootPassword, RootState, check_no_references, install_protected_store, open_cluster_error, replace_reference};
use super::staging::Staging;
use super::{
    CACHE_BYTES, EtcdSummary, FORCED_EPOCH_GAP, FileOptions, OfflineError, bumped_revision, etcd, ordering_name, reject_etcd_directory,
    state_summary,
};
use crate::options::NodeOptions;
use bytes::Bytes;
use concur_core::internal::{FNV_OFFSET_BASIS, hash_field};
use concur_core::{Corrupt, Epoch, GroupId, Ordering, ReplicaSet};
use concur_kv::{Revision, RevisionBump};
use concur_node::ids::{member_id, restored_cluster_id};
use concur_node::random::random;
use concur_node::{
    GroupOptions, HostedGroups, HostedRecord, NamespaceSettings, NodeConfig, NodeError, OperatorRole, PendingPlacements, RegionRule,
    RestorePlanner, RestoredOperators, SavedPlacement, group_id, metadata_files,
};
use concur_peers::{Configuration, FEATURE_LEVEL};
use concur_replica::{configuration_of, is_replica_key, logged_ms_of, machine_key, rebase_to_epoch};
use concur_store::dir::{DataDir, Owner};
use concur_store::engine::{Engine, RedbEngine, WriteBatch};
use concur_store::snapshot::{SnapshotError, SnapshotReader};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The size of one chunk when a snapshot is installed.
pub(super) const INSTALL_CHUNK_BYTES: usize = 1 << 20;
const READ_BUFFER_BYTES: usize = 256 << 10;
/// The most voters that a namespace gets if the configuration does not list it.
const VOTERS_MAX: usize = 9;
/// The kind of an application's own state machine, if its configuration names none.
const CUSTOM_KIND: &str = "custom";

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
    replica_entries: Vec<(Bytes, Bytes)>,
    /// Whether the revision was raised.
    is_bumped: bool,
    /// `None` if this member has only the snapshot's outline.
    root: Option<RootState>,
    namespace: Option<String>,
    is_custom: bool,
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
    fn fingerprint(&self) -> u64 {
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
    fn allowed_regions(&self) -> Option<&Vec<String>> {
        match self {
            Self::Concur(summary) => summary.configuration.allowed_regions.as_ref(),
            Self::Etcd(_) => None,
        }
    }

    /// The namespace's kind; empty for a store.
    fn kind(&self) -> &str {
        match self {
            Self::Concur(summary) => &summary.configuration.kind,
            Self::Etcd(_) => "",
        }
    }

    fn has_revision(&self) -> bool {
        match self {
            Self::Concur(summary) => summary.has_revision(),
            Self::Etcd(_) => true,
        }
    }

    fn is_protected(&self) -> bool {
        matches!(self, Self::Concur(summary) if summary.is_protected())
    }

    fn order(&self) -> &'static str {
        match self {
            Self::Concur(summary) => summary.order,
            Self::Etcd(_) => ordering_name(concur_kv::Ordering::Total),
        }
    }
}

/// The result of a restore for one namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredNamespace {
    /// The namespace.
    pub namespace: String,
    /// The snapshot's summary, or `None` if the namespace had no snapshot and starts empty.
    pub from: Option<SnapshotInfo>,
    /// The new membership and its epoch.
    pub after: Configuration,
}

impl RestoredNamespace {
    /// A warning if a [new password](RuleOverrides::root_password) has no effect on it: its `root` has a password hash, or it is open.
    pub fn kept_password_warning(&self) -> Option<String> {
        match self.from.as_ref()? {
            SnapshotInfo::Concur(summary) => summary.root.filter(|_| summary.kind() == "store")?.unused_password_warning(&self.namespace),
            SnapshotInfo::Etcd(_) => Some(format!("{} keeps etcd's users, so the new password of `root` does not apply", self.namespace)),
        }
    }
}

/// The result of restoring a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoredBackup {
    /// The namespaces of this member.
    pub namespaces: Vec<RestoredNamespace>,
    /// One message for each part of a specification that the new cluster cannot satisfy, and that was not kept.
    pub warnings: Vec<String>,
}

/// The namespaces and the regions of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backup {
    /// The namespaces.
    pub namespaces: Vec<NamespaceBackup>,
    /// The jurisdictions of each region, in lower case.
    pub regions: BTreeMap<String, BTreeSet<String>>,
    /// The operator's changes to the residency rules.
    pub rule_overrides: RuleOverrides,
    /// Whether the cluster required credentials. Without its primary namespace, a restore then needs a [password](RuleOverrides::root_password).
    pub is_protected: bool,
    /// A hash of the backups that it combines; 0 for a single one. Members form one cluster only if theirs are equal.
    pub sources_hash: u64,
    /// The added operators, each with its role and its password's hash.
    pub operators: BTreeMap<String, (OperatorRole, String)>,
}

impl Backup {
    /// The regions under their new names.
    pub fn renamed_regions(&self) -> BTreeMap<String, BTreeSet<String>> {
        self.rule_overrides.rename(&self.regions)
    }

    /// The residency rule with which a namespace is restored, according to its outline.
    pub fn rule_of(&self, saved: &NamespaceBackup) -> RegionRule {
        let listed_rule = saved.placement.as_ref().map(|placement| placement.regions.clone()).unwrap_or_default();
        let saved_regions = saved.outline.as_ref().and_then(|outline| outline.allowed_regions.as_ref());
        self.rule_overrides.rule(&saved.namespace, saved_regions, &listed_rule, &self.renamed_regions())
    }

    /// Its operators with new signing keys; `None` if its cluster had no directory.
    fn restored_operators(&self) -> Result<Option<RestoredOperators>, NodeError> {
        let mut operators = RestoredOperators::default();
        for (name, (role, hash)) in self.operators.clone() {
            let credential = concur_kv_grpc::new_credential(hash.into()).map_err(std::io::Error::other);
            operators.0.insert(name, (role, credential.map_err(concur_node::io("cannot restore the operators"))?));
        }
        Ok(self.namespaces.iter().any(|namespace| namespace.placement.is_some()).then_some(operators))
    }
}

/// The facts about a snapshot that a member needs even if it will not hold the namespace. They include no data of the namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotOutline {
    /// The [cluster id](Summary::cluster).
    pub cluster: u64,
    /// The namespace's [kind](Summary::kind); empty for a store.
    pub kind: String,
    /// The strategy's name.
    pub strategy: String,
    /// Whether the store is ordered per key.
    pub is_per_key: bool,
    /// The regions that the snapshot's configuration allows; `None` if it allows any.
    pub allowed_regions: Option<Vec<String>>,
}

/// One namespace of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamespaceBackup {
    /// The namespace.
    pub namespace: String,
    /// Its snapshot, in Concur's format.
    pub file: PathBuf,
    /// The [hash](Summary::hash) that the snapshot must have.
    pub hash: u64,
    /// Its settings, which override those of the configuration.
    pub settings: NamespaceSettings,
    /// Its placement, if its cluster had a directory.
    pub placement: Option<SavedPlacement>,
    /// With an outline, a member that will not hold the namespace does not need its file.
    pub outline: Option<SnapshotOutline>,
}

impl NamespaceBackup {
    /// A namespace without settings or a placement of its own.
    pub fn new(namespace: impl Into<String>, file: impl Into<PathBuf>, hash: u64) -> Self {
        Self {
            namespace: namespace.into(),
            file: file.into(),
            hash,
            settings: NamespaceSettings::default(),
            placement: None,
            outline: None,
        }
    }

    /// Verifies and summarises the file. If it is absent, summarises the outline instead, and also returns why the file cannot be read.
    fn inspect(&self, options: FileOptions) -> Result<(Summary, Option<OfflineError>), OfflineError> {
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
                    namespace: None,
                    is_custom,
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
    for entry in reader.by_ref() {
        let (key, value) = entry?;
        root.observe(&key, &value);
        entry_count += 1;
        bytes += (key.len() + value.len()) as u64;
        hash = hash_field(hash_field(hash, &key), &value);
        if let Some(key) = machine_key(&key) {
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
        namespace: concur_native_api::snapshot_namespace(&header),
        is_custom,
    })
}

/// Creates an initial member's data directory from snapshots, at most one per namespace. Namespaces without a snapshot start empty. A
/// namespace that the configuration lacks keeps its strategy, and is placed on the first nine members in its regions. The
/// directory may already exist and may be a mount point. It receives its identity only once it is complete.
///
/// # Errors
///
/// Fails if the directory is not empty or belongs to etcd, if a snapshot is corrupt, names no namespace or has another
/// ordering than its namespace, if two snapshots belong to the same namespace, if a voter is outside a snapshot's residency rule, if a `root` needs a
/// [new password](RuleOverrides::root_password), or on an I/O error.
pub fn restore(options: &NodeOptions, snapshots: &[PathBuf], file_options: FileOptions) -> Result<Vec<RestoredNamespace>, OfflineError> {
    restore_with_overrides(options, snapshots, file_options, &RuleOverrides::default())
}

/// Like [`restore`], with changes to the snapshots' residency rules.
///
/// # Errors
///
/// The same as for [`restore`].
pub fn restore_with_overrides(
    options: &NodeOptions,
    snapshots: &[PathBuf],
    file_options: FileOptions,
    overrides: &RuleOverrides,
) -> Result<Vec<RestoredNamespace>, OfflineError> {
    let mut config = options.node_config();
    check_available(&config.data_dir)?;
    let (mut files, mut hosted) = (Vec::new(), HostedGroups::default());
    let mut origin = ClusterOrigin::default();
    for path in snapshots {
        let info = inspect_file(path, file_options)?;
        // etcd has a single keyspace, which maps to the namespace that serves the etcd API.
        let (saved_id, saved_name) = match &info {
            SnapshotInfo::Concur(summary) => (summary.group, summary.namespace()),
            SnapshotInfo::Etcd(_) => (config.primary_group, None),
        };
        let configured_group = config.groups.iter().find(|group| group.id == saved_id);
        let name = overrides.namespaces.get(path).map(String::as_str);
        let id = name.map(group_id).or(configured_group.map(|group| group.id)).or(saved_name.map(group_id)).unwrap_or(saved_id);
        let name = name.or(configured_group.map(|group| group.name.as_str())).or(saved_name).map(str::to_owned);
        // Earlier releases restored only configured namespaces, and those restores keep their result.
        if configured_group.is_none() || id != saved_id {
            origin.is_protected |= info.is_protected();
            origin.choices_hash ^= hash_field(info.fingerprint(), &id.0.to_le_bytes());
        }
        let allowed_regions = overrides.allowed_regions(name.as_deref().unwrap_or_default(), info.allowed_regions());
        if let Some(name) = name.filter(|_| config.groups.iter().all(|group| group.id != id)) {
            let SnapshotInfo::Concur(summary) = &info else {
                return Err(input_error(path, format!("it is in etcd's format, so the configuration must list the namespace `{name}`")));
            };
            if name.is_empty() || name.starts_with('@') || name.contains(|c: char| c.is_control() || c.is_whitespace()) {
                return Err(input_error(path, format!("{name:?} is not a valid name for its namespace")));
            }
            let group = unconfigured_group(&config, &name, summary)?;
            let allowed: ReplicaSet = members_in(&config, allowed_regions.as_ref()).iter().take(VOTERS_MAX).collect();
            // Without a member in its regions, `add_file` explains the rule.
            let voters = if allowed.is_empty() { group.quorums.voters } else { allowed };
            add_group(&mut config, &mut hosted, group, voters);
        }
        add_file(&mut files, &config, InspectedFile { id, path, info, allowed_regions })?;
    }
    restore_files(&config, files, file_options, hosted, &PendingPlacements::default(), origin, overrides.root_password.as_ref())
}

/// Like [`restore`], for files whose namespaces are named. A namespace that the configuration lists gets the configured voters and
/// strategy. Any other keeps its strategy. Placements are kept where the members can satisfy them; a namespace without one is pinned to
/// the first nine members in its regions. If no member is in its regions and the configuration does not list it, it is left out, with a
/// warning.
///
/// # Errors
///
/// The same as for [`restore`]. Also fails if a snapshot does not have the expected hash, or uses a strategy that this binary lacks.
pub fn restore_backup(options: &NodeOptions, backup: &Backup, file_options: FileOptions) -> Result<RestoredBackup, OfflineError> {
    restore_backup_as(options.node_config(), backup, file_options)
}

/// Like [`restore_backup`], for a node that may have a bootstrap record.
#[doc(hidden)]
pub fn restore_backup_as(mut config: NodeConfig, backup: &Backup, file_options: FileOptions) -> Result<RestoredBackup, OfflineError> {
    check_available(&config.data_dir)?;
    let (mut files, mut hosted) = (Vec::new(), HostedGroups::default());
    let (overrides, mut omissions) = (&backup.rule_overrides, Vec::new());
    let regions = backup.renamed_regions();
    let mut planner = RestorePlanner::new(&config, &regions);
    for saved @ NamespaceBackup { namespace, file, settings, placement, .. } in &backup.namespaces {
        let (id, (summary, missing_file_error)) = (group_id(namespace), saved.inspect(file_options)?);
        let configured_group = config.groups.iter().find(|group| group.id == id).cloned();
        let is_configured = configured_group.is_some();
        let group = configured_group.map_or_else(|| unconfigured_group(&config, namespace, &summary), Ok)?;
        let listed_rule = placement.as_ref().map_or(RegionRule::Anywhere, |placement| placement.regions.clone());
        let rule = overrides.rule(namespace, summary.configuration.allowed_regions.as_ref(), &listed_rule, &regions);
        let allowed_regions = regions_of(&rule, &regions);
        let voters = match placement.clone() {
            Some(mut placement) => {
                placement.regions = rule.clone();
                planner.place(&group, &placement)
            }
            None => members_in(&config, allowed_regions.as_ref()).iter().take(VOTERS_MAX).collect(),
        };
        if voters.is_empty() && !is_configured {
            omissions
                .push(format!("{namespace} is not restored: it must stay in {rule}, where no member is. {}", override_hint(namespace)));
            continue;
        }
        if !is_configured {
            add_group(&mut config, &mut hosted, group, voters);
        }
        let is_held_here = config.groups.iter().any(|group| group.id == id && group.members().contains(config.me));
        if *settings != NamespaceSettings::default() {
            let mut settings = settings.clone();
            planner.drop_unknown_leaders(namespace, &mut settings);
            hosted.settings.insert(id, (0, settings));
        }
        add_file(&mut files, &config, InspectedFile { id, path: file, info: SnapshotInfo::Concur(summary), allowed_regions })?;
        missing_file_error.filter(|_| is_held_here).map_or(Ok(()), Err)?;
    }
    let (placements, mut warnings) = planner.finish();
    warnings.append(&mut omissions);
    let is_protected = backup.is_protected || files.iter().any(|file| file.info.is_protected());
    let origin = ClusterOrigin { is_protected, choices_hash: backup.sources_hash, operators: backup.restored_operators()? };
    let namespaces = restore_files(&config, files, file_options, hosted, &placements, origin, overrides.root_password.as_ref())?;
    Ok(RestoredBackup { namespaces, warnings })
}

/// Adds a namespace that the configuration lacks.
fn add_group(config: &mut NodeConfig, hosted: &mut HostedGroups, mut group: GroupOptions, voters: ReplicaSet) {
    group.quorums = (group.strategy.quorums)(voters);
    if group.members().contains(config.me) {
        let (is_per_key, configuration) = (group.order != Ordering::Total, config.initial_configuration(&group));
        hosted.groups.insert(group.id, HostedRecord { name: group.name.clone(), is_per_key, configuration, has_joined: false });
    }
    config.groups.push(group);
}

/// The options of a namespace that only its snapshot describes.
fn unconfigured_group(config: &NodeConfig, namespace: &str, summary: &Summary) -> Result<GroupOptions, NodeError> {
    let strategy_name = &summary.configuration.strategy;
    let strategy = (config.find_strategy)(strategy_name).ok_or_else(|| NodeError::Corrupt {
        group: namespace.into(),
        error: Corrupt::new(format!("it uses the strategy `{strategy_name}`, which this binary does not support")),
    })?;
    Ok(GroupOptions {
        id: group_id(namespace),
        name: namespace.into(),
        kind: summary.configuration.kind.clone(),
        strategy,
        order: if summary.order == ordering_name(concur_kv::Ordering::Total) { Ordering::Total } else { Ordering::Partial },
        quorums: (strategy.quorums)(ReplicaSet::first(config.members.len().min(VOTERS_MAX))),
        observers: ReplicaSet::EMPTY,
        volume: Default::default(),
        executes_everywhere: false,
        settings: NamespaceSettings::default(),
        checkpoint_bytes: config.checkpoint_bytes,
    })
}

fn check_available(root: &Path) -> Result<(), OfflineError> {
    reject_etcd_directory(root)?;
    if Staging::is_available(root)? { Ok(()) } else { Err(OfflineError::Used { path: root.to_owned() }) }
}

/// A verified snapshot of the group `id`.
struct InspectedFile<'a> {
    id: GroupId,
    path: &'a Path,
    info: SnapshotInfo,
    /// The regions that the restored group may be in; `None` allows any.
    allowed_regions: Option<Vec<String>>,
}

impl InspectedFile<'_> {
    /// Differs between members whose files or rules differ.
    fn fingerprint(&self) -> u64 {
        self.allowed_regions.iter().flatten().fold(self.info.fingerprint(), |hash, region| hash_field(hash, region.as_bytes()))
    }
}

/// Adds a file, if the configuration has its group with the file's ordering, and with voters in the allowed regions.
fn add_file<'a>(files: &mut Vec<InspectedFile<'a>>, config: &NodeConfig, file: InspectedFile<'a>) -> Result<(), OfflineError> {
    let (id, path, info) = (file.id, file.path, &file.info);
    let Some(group) = config.groups.iter().find(|group| group.id == id) else {
        let namespaces = config.groups.iter().map(|group| group.name.as_str()).collect::<Vec<_>>().join(", ");
        return Err(OfflineError::NoNamespace { path: path.to_owned(), group: id.0, namespaces });
    };
    if let Some(first) = files.iter().find(|other| other.id == id) {
        return Err(OfflineError::Twice { first: first.path.to_owned(), second: path.to_owned() });
    }
    let (found, wanted) = (kind_name(info.kind()), kind_name(&group.kind));
    if found != wanted {
        let reason =
            format!("it holds a {found}, but `{}` is configured as a {wanted}. Configure it with `kind = \"{found}\"`", group.name);
        return Err(input_error(path, reason));
    }
    let configured_order = if group.order == Ordering::Total { "total" } else { "per-key" };
    if info.order() != configured_order && !matches!(info, SnapshotInfo::Concur(summary) if summary.is_custom) {
        let (namespace, found) = (group.name.clone(), info.order());
        return Err(OfflineError::OtherOrder { path: path.to_owned(), namespace, found, wanted: configured_order });
    }
    check_voters(config, group, file.allowed_regions.as_ref(), path)?;
    files.push(file);
    Ok(())
}

/// The inputs of a restore that its snapshots do not show.
#[derive(Default)]
struct ClusterOrigin {
    /// Whether the new cluster must require credentials.
    is_protected: bool,
    /// A hash of the choices on which the members must agree, or 0.
    choices_hash: u64,
    operators: Option<RestoredOperators>,
}

fn restore_files(
    config: &NodeConfig,
    mut files: Vec<InspectedFile<'_>>,
    file_options: FileOptions,
    mut hosted: HostedGroups,
    placements: &PendingPlacements,
    origin: ClusterOrigin,
    root_password: Option<&RootPassword>,
) -> Result<Vec<RestoredNamespace>, OfflineError> {
    files.sort_by_key(|file| file.id);
    let has_revision = files.iter().any(|file| file.info.has_revision());
    if let Some(InspectedFile { path, .. }) = files.first().filter(|_| file_options.raise > 0 && !has_revision) {
        return Err(OfflineError::NotRaised { path: path.to_path_buf() });
    }
    let fingerprint = files.iter().fold(config.link_cluster_id() ^ origin.choices_hash, |id, file| id.rotate_left(7) ^ file.fingerprint());
    // Members that were restored with different minimum epochs belong to different clusters, and so reject each other.
    let fingerprint = if file_options.epoch_min > 0 { hash_field(fingerprint, &file_options.epoch_min.to_le_bytes()) } else { fingerprint };
    let root_hash = root_password.map(|password| password.hash(fingerprint)).transpose()?;
    // So do members with different passwords.
    let fingerprint = root_hash.as_ref().map_or(fingerprint, |hash| hash_field(fingerprint, hash));
    if root_hash.is_none() {
        check_references(config, &files)?;
        if origin.is_protected && files.iter().all(|file| file.id != config.primary_group) {
            return Err(open_cluster_error());
        }
    }
    let staging = Staging::begin(&config.data_dir)?;
    // A bootstrap record already covers the files and the password.
    let cluster = if config.listing.is_some() { config.link_cluster_id() } else { restored_cluster_id(fingerprint) };
    let restored_namespaces = build_directory(config, staging.path(), cluster, &files, Epoch(file_options.epoch_min), root_hash.as_ref())?;
    for restored in &restored_namespaces {
        if let Some(record) = hosted.groups.get_mut(&group_id(&restored.namespace)) {
            record.configuration = restored.after.clone();
        }
    }
    if hosted != HostedGroups::default() {
        hosted.write(staging.path())?;
    }
    placements.write(staging.path())?;
    origin.operators.map_or(Ok(()), |operators| operators.write(staging.path()))?;
    staging.finish()?;
    Ok(restored_namespaces)
}

/// Checks that the restored cluster has an operator if a namespace refers to its password.
fn check_references(config: &NodeConfig, files: &[InspectedFile<'_>]) -> Result<(), OfflineError> {
    let info_of = |id| files.iter().find(|file| file.id == id).map(|file| &file.info);
    let has_operator = info_of(config.primary_group).is_some_and(|info| match info {
        SnapshotInfo::Concur(summary) => summary.root.is_none_or(RootState::provides_operator),
        SnapshotInfo::Etcd(_) => false,
    });
    let needs_operator = |id| matches!(info_of(id), Some(SnapshotInfo::Concur(Summary { root: Some(root), .. })) if root.needs_operator());
    let names: Vec<_> =
        config.groups.iter().filter(|group| !has_operator && needs_operator(group.id)).map(|group| group.name.clone()).collect();
    check_no_references(&names, "Restore every member with the same new password, in --root-password or --root-password-stdin")
}

/// Writes the restored data into `root`.
fn build_directory(
    config: &NodeConfig,
    root: &Path,
    cluster: u64,
    files: &[InspectedFile<'_>],
    epoch_min: Epoch,
    root_hash: Option<&Bytes>,
) -> Result<Vec<RestoredNamespace>, OfflineError> {
    let name = &config.members[usize::from(config.me.0)].name;
    let wall_ms = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO).as_millis() as u64;
    let node = member_id(cluster, name);
    let incarnation = config.listing.as_ref().map_or(wall_ms, |listing| listing.incarnation);
    let owner = Owner { cluster, node, name: name.clone(), incarnation, salt: random(), feature_level: FEATURE_LEVEL };
    let dir = DataDir::open(root, &owner)?;
    let mut engine = RedbEngine::open(&dir.state_file(), CACHE_BYTES)?;
    engine.pack()?;
    // Leases cannot have been renewed since the snapshots were taken.
    let logged_ms = files.iter().filter_map(|file| file.info.logged_ms()).max().unwrap_or(0);
    let mut restored_namespaces = Vec::new();
    for group in config.groups.iter().filter(|group| group.members().contains(config.me)) {
        let initial_configuration = Configuration { cluster_id: config.mix_in_addresses(cluster), ..config.initial_configuration(group) };
        let Some(InspectedFile { path, info, allowed_regions, .. }) = files.iter().find(|file| file.id == group.id) else {
            let is_store = group.kind.is_empty()
                && !files.iter().any(|file| matches!(&file.info, SnapshotInfo::Concur(summary) if summary.kind() == CUSTOM_KIND));
            let after = match root_hash.filter(|_| group.id == config.primary_group && is_store) {
                Some(hash) => install_protected_store(&mut engine, group, initial_configuration, epoch_min, hash)?,
                // Like a store that is created in a protected cluster.
                None if is_store && root_hash.is_some() && config.listing.is_some() => {
                    let reference = Bytes::from(concur_kv_service::ROOT_REFERENCE);
                    install_protected_store(&mut engine, group, initial_configuration, epoch_min, &reference)?
                }
                None => initial_configuration,
            };
            restored_namespaces.push(RestoredNamespace { namespace: group.name.clone(), from: None, after });
            continue;
        };
        let new_configuration = match info {
            SnapshotInfo::Concur(summary) => {
                let next_configuration = |old_configuration: &Configuration| {
                    let epoch = Epoch(old_configuration.epoch.0 + FORCED_EPOCH_GAP).max(epoch_min);
                    Configuration {
                        epoch,
                        asked: epoch,
                        history: epoch,
                        term_base: old_configuration.term_base + FORCED_EPOCH_GAP,
                        allowed_regions: allowed_regions.clone().or(initial_configuration.allowed_regions.clone()),
                        ..initial_configuration
                    }
                };
                let corruption_error = |error| NodeError::Corrupt { group: group.name.clone(), error };
                let (new_configuration, changed_entries) =
                    rebase_to_epoch(&summary.replica_entries, next_configuration).map_err(corruption_error)?;
                let bump = summary.is_bumped.then(|| plan_bump(path, summary.revision)).transpose()?;
                install_snapshot(&mut engine, group.id, path, bump.as_ref(), root_hash, changed_entries)?;
                new_configuration
            }
            SnapshotInfo::Etcd(summary) => {
                etcd::install(&mut engine, group.id, path, summary, initial_configuration, epoch_min, logged_ms)?
            }
        };
        restored_namespaces.push(RestoredNamespace { namespace: group.name.clone(), from: Some(info.clone()), after: new_configuration });
    }
    if !files.is_empty() {
        metadata_files::record_last_alive(&dir, logged_ms)?;
    }
    Ok(restored_namespaces)
}

/// The first pass over a snapshot whose revision is raised.
fn plan_bump(path: &Path, revision: i64) -> Result<RevisionBump, OfflineError> {
    let to_error = |error| OfflineError::Snapshot { path: path.to_owned(), error };
    RevisionBump::plan(Revision(revision), |bump| {
        for entry in SnapshotReader::open(path).map_err(to_error)? {
            let (key, value) = entry.map_err(to_error)?;
            machine_key(&key)
                .map_or(Ok(()), |key| bump.observe(&key, &value))
                .map_err(|_| to_error(damaged_error("a record cannot be read")))?;
        }
        Ok(())
    })
}

fn install_snapshot(
    engine: &mut RedbEngine,
    group: GroupId,
    path: &Path,
    bump: Option<&RevisionBump>,
    root_hash: Option<&Bytes>,
    changed_entries: Vec<(Bytes, Bytes)>,
) -> Result<(), OfflineError> {
    let to_error = |error| OfflineError::Snapshot { path: path.to_owned(), error };
    engine.begin_install(group)?;
    let (mut chunk, mut bytes) = (WriteBatch::new(), 0);
    for entry in SnapshotReader::open(path).map_err(to_error)? {
        let (key, value) = entry.map_err(to_error)?;
        // Dropped versions count too, because the entries share their memory.
        bytes += key.len() + value.len();
        let value = match (bump, machine_key(&key)) {
            (Some(bump), Some(key)) => bump.rewrite(&key, value).map_err(|_| to_error(damaged_error("a record cannot be read")))?,
            _ => Some(value),
        };
        let Some(value) = value.map(|value| replace_reference(&key, value, root_hash)) else { continue };
        chunk.push((key, Some(value)));
        if bytes >= INSTALL_CHUNK_BYTES {
            engine.install(group, &std::mem::take(&mut chunk))?;
            bytes = 0;
        }
    }
    let mark = changed_entries.last().map(|(_, mark)| mark.clone()).unwrap_or_default();
    chunk.extend(changed_entries.into_iter().map(|(key, value)| (key, Some(value))));
    engine.install(group, &chunk)?;
    Ok(engine.finish_install(group, &mark)?)
}

fn kind_name(kind: &str) -> &str {
    if kind.is_empty() { "store" } else { kind }
}

fn input_error(path: &Path, reason: String) -> OfflineError {
    concur_node::io(path.display().to_string())(std::io::Error::new(ErrorKind::InvalidInput, reason)).into()
}

fn damaged_error(what: &'static str) -> SnapshotError {
    SnapshotError::Damaged { chunk: 0, what }
}
