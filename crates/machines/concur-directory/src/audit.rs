//! The *audit log* records where each namespace may be and where it has been: rules, holders, backups, erasures and scrubs. It also
//! records the operators, and their access to data.
//!
//! The directory appends to it while it applies a command (`recorder`), so the log is replicated with the directory and cannot miss a
//! change. [`History`] replays it. `file` writes it as a hash chain of JSON lines, and verifies such a file. The log holds no key or value,
//! and is never truncated. `trace` follows one receipt through it, and `undone` finds the receipts that a restore undoes.
//!
//! A receipt lists a namespace if the log does not name the source of its data (`sources`). One reserved id, `unlisted`, stands for all
//! source backups that are missing from the log. A client records a backup's removal after it has deleted the data, and before it deletes
//! the backup's mark (`archive/removal.rs` in `concur-backup`).

mod dates;
#[cfg(feature = "audit-file")]
mod file;
mod growths;
mod history;
mod log;
mod receipt;
mod recorder;
mod route_copies;
mod sources;
mod trace;
mod undone;
mod verdict;

#[cfg(feature = "audit-file")]
pub use file::{AuditChain, AuditFileError, AuditLogError, VerifiedLog};
pub use history::{Backup, BackupRemoval, CopyState, ErasureReceipt, History, HoldingPeriod, NamespaceHistory, RegionChange, Revival};
pub use log::{AuditLog, AuditPage};
pub use trace::{CopyKind, ErasureTrace, KnownCopy};
pub use undone::SavedState;
pub use verdict::AuditFinding;

use crate::RegionRule;
use concur_base::{wire_enum, wire_struct};

/// Who caused a command, and when.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Author {
    /// The proposer's wall clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// The operator; empty if the cluster acted by itself.
    pub operator: String,
}

/// An entry of the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "audit-file", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct AuditEntry {
    /// The proposer's wall clock, in milliseconds since 1970. If a clock is or was wrong, it may be earlier than the previous entry's.
    pub time_ms: u64,
    /// The operator who caused it; empty if the cluster acted by itself.
    pub operator: String,
    /// The name of the namespace; empty for an event of a region or an operator.
    pub namespace: String,
    /// The id of the namespace, which differs if the name is used again.
    #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
    pub namespace_id: u64,
    /// What happened.
    #[cfg_attr(feature = "audit-file", serde(flatten))]
    pub event: AuditEvent,
}

/// What an [`AuditEntry`] records.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "audit-file", derive(serde::Serialize, serde::Deserialize), serde(tag = "event", rename_all = "snake_case"))]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum AuditEvent {
    /// A region was added, or got other jurisdictions.
    RegionSet { region: String, jurisdictions: Vec<String> },
    /// The directory began to list the namespace.
    NamespaceAdded { origin: Origin },
    /// The namespace got this rule. Without such an entry, it may be anywhere.
    RuleSet { rule: RegionRule },
    /// A node may have a copy from now on.
    HolderAdded { node: String, region: String, cause: HolderCause },
    /// A holder has reported the region in its data directory, which the others had not known.
    HolderLocated { node: String, region: String },
    /// A node is no longer a member, but still has its copy.
    HolderLeft { node: String },
    /// A node has deleted its copy. Its files may still contain the data.
    CopyDeleted { node: String },
    /// A node has rewritten its files without the copies that it had deleted.
    CopyScrubbed { node: String },
    /// A node's disk has left the cluster without a scrub.
    CopyLost { node: String },
    /// The namespace was recovered by force from one member's copy.
    NamespaceRecovered,
    /// An operator removed the namespace.
    NamespaceRemoved,
    /// A client in this region saved a snapshot. Before feature level 5, this was recorded in place of the start.
    BackupSaved { region: String },
    /// This many keys were erased from the namespace's state, with all their versions up to this revision.
    KeysErased {
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        erasure: u64,
        key_count: u64,
        revision: u64,
    },
    /// A node must scrub its files for an erasure.
    ScrubOrdered {
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        erasure: u64,
        node: String,
    },
    /// A node has scrubbed its files for an erasure.
    ScrubConfirmed {
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        erasure: u64,
        node: String,
    },
    /// An erasure waits for no further node.
    ErasureCompleted {
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        erasure: u64,
    },
    /// An operator was added, or got another role or credential.
    OperatorSet { name: String, role: String },
    /// The directory was recovered from this node's copy. Entries that only other nodes had are missing before this one.
    DirectoryRecovered { node: String },
    /// An operator was removed.
    OperatorRemoved { name: String },
    /// An operator began to access the namespace's data through this node. One entry covers many requests.
    DataAccessed { node: String },
    /// A node began to send a snapshot to a client in this region, which is empty if the client declared none.
    BackupStarted { region: String },
    /// The snapshot that the previous entry began belongs to this backup. With `is_stale`, its member had no quorum.
    BackupIdentified {
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        backup: u64,
        is_stale: bool,
    },
    /// The backup with this id, or the snapshot of the entry with this number, was deleted. With `is_statement`, an operator says so.
    BackupRemoved {
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        backup: u64,
        is_statement: bool,
    },
    /// The namespace was restored from a backup of the namespace with this id. If they are shards of one keyspace, that is instead its
    /// parent in a growth. If they are shards of two, `concur keyspace copy` has begun to copy that route to this one. With its own id, it
    /// has no other namespace's keys. With `is_statement`, an operator says so, and may say otherwise later.
    NamespaceCopied {
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        source: u64,
        is_statement: bool,
    },
    /// The namespace's restore has looked for undone erasures, and recorded all of them.
    RestoreCompared,
    /// The namespace was restored from a backup that this log lists. Without this event, backups outside the log may have its keys.
    RestoredFromListedBackup,
    /// A restore or a recovery may bring an erasure's keys back. See [`UndoneErasure`](crate::UndoneErasure) for the other fields.
    ErasureRevived {
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        erasure: u64,
        revision: u64,
        is_history_only: bool,
    },
    /// A restore or a recovery may bring back keys, up to this revision, whose erasure after this time is in no audit log.
    ErasuresUnknown { since_ms: u64, revision: u64 },
    /// The namespace has a revived erasure's deletion again. With `is_statement`, an operator says that its keys are absent.
    ErasureRepeated {
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        erasure: u64,
        is_statement: bool,
    },
    /// An operator has accepted the namespace's gap, which leaves its revived erasures open, or else has removed the namespace.
    ErasureGapClosed { is_accepted: bool },
    /// The namespace was recovered or restored in the running cluster, and took its name from the group with this id.
    NamespaceReplaced {
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        predecessor: u64,
    },
    /// An operator released the copies of the groups that the namespace has replaced.
    FormerCopiesReleased,
    /// An erasure waits for no further node, but a recovery or a restore may have brought its keys back meanwhile.
    ErasureUndone {
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        erasure: u64,
    },
    /// An erasure with a deadline has deleted this many keys, which stay in the history up to this revision until a purge. Each shard
    /// of a keyspace records the same id. `repeats` is the receipt that a restore had undone, or 0.
    ErasureQueued {
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        erasure: u64,
        key_count: u64,
        revision: u64,
        deadline_ms: u64,
        history_only: bool,
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        repeats: u64,
        spared_count: u64,
    },
    /// The namespace's queued erasures up to this one have left its history. The events of their scrubs have `scrub` as their erasure.
    ErasuresPurged {
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        erasure: u64,
        #[cfg_attr(feature = "audit-file", serde(with = "file::hex_id"))]
        scrub: u64,
    },
    /// Other namespaces may have this one's keys, and this part of the log omits them. It ends a tenant's part, and is never stored.
    CopiesOmitted,
}

impl AuditEvent {
    /// The highest [feature level](Self::feature_level) of an event.
    pub const FEATURE_LEVEL_MAX: u32 = 7;

    /// The lowest feature level whose clients can decode it. A client of an earlier release reads the log without the other events.
    pub fn feature_level(&self) -> u32 {
        match self {
            Self::BackupIdentified { .. }
            | Self::BackupRemoved { .. }
            | Self::NamespaceCopied { .. }
            | Self::ErasureRevived { .. }
            | Self::ErasuresUnknown { .. }
            | Self::ErasureRepeated { .. }
            | Self::ErasureGapClosed { .. }
            | Self::CopiesOmitted
            | Self::RestoreCompared
            | Self::RestoredFromListedBackup
            | Self::ErasureQueued { .. }
            | Self::ErasuresPurged { .. } => 7,
            Self::DirectoryRecovered { .. }
            | Self::OperatorSet { .. }
            | Self::OperatorRemoved { .. }
            | Self::DataAccessed { .. }
            | Self::BackupStarted { .. }
            | Self::NamespaceReplaced { .. }
            | Self::FormerCopiesReleased
            | Self::ErasureUndone { .. } => 5,
            _ => 4,
        }
    }
}

/// How a namespace came to be listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "audit-file", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum Origin {
    /// It was created through the directory, so the log covers its whole life.
    Created,
    /// It existed before the log.
    Adopted,
    /// It was restored or recovered. Its earlier life is in another log.
    Restored,
}

/// Why a node became a holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "audit-file", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum HolderCause {
    /// An operator or the planner chose it.
    Placed,
    /// It was a member when the directory began to list the namespace.
    Existing,
    /// It was a holder already, and has a new disk.
    NewDisk,
}

wire_struct!(AuditEntry { time_ms, operator, namespace, namespace_id, event });
wire_enum!(AuditEvent {
    0 => RegionSet { region, jurisdictions },
    1 => NamespaceAdded { origin },
    2 => RuleSet { rule },
    3 => HolderAdded { node, region, cause },
    4 => HolderLeft { node },
    5 => CopyDeleted { node },
    6 => CopyScrubbed { node },
    7 => CopyLost { node },
    8 => NamespaceRecovered,
    9 => NamespaceRemoved,
    10 => BackupSaved { region },
    11 => KeysErased { erasure, key_count, revision },
    12 => ScrubOrdered { erasure, node },
    13 => ScrubConfirmed { erasure, node },
    14 => ErasureCompleted { erasure },
    15 => HolderLocated { node, region },
    40 => OperatorSet { name, role },
    41 => OperatorRemoved { name },
    42 => DataAccessed { node },
    70 => NamespaceReplaced { predecessor },
    71 => FormerCopiesReleased,
    72 => ErasureUndone { erasure },
    80 => DirectoryRecovered { node },
    90 => BackupStarted { region },
    91 => BackupIdentified { backup, is_stale },
    92 => BackupRemoved { backup, is_statement },
    93 => NamespaceCopied { source, is_statement },
    94 => ErasureRevived { erasure, revision, is_history_only },
    95 => ErasuresUnknown { since_ms, revision },
    96 => ErasureRepeated { erasure, is_statement },
    97 => ErasureGapClosed { is_accepted },
    98 => CopiesOmitted,
    99 => RestoreCompared,
    100 => ErasureQueued { erasure, key_count, revision, deadline_ms, history_only, repeats, spared_count },
    101 => ErasuresPurged { erasure, scrub },
    102 => RestoredFromListedBackup,
});
wire_enum!(Origin { 0 => Created, 1 => Adopted, 2 => Restored });
wire_enum!(HolderCause { 0 => Placed, 1 => Existing, 2 => NewDisk });
