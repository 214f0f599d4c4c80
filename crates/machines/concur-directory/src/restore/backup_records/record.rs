//! What a client asks the directory to record about backups and copies.

use concur_base::{GroupId, wire_enum};
use std::collections::BTreeSet;

/// A fact about backups that only a client knows. It needs feature level 7.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum BackupRecord {
    /// These backups no longer exist. With `is_statement`, an operator says so; otherwise the client has deleted them.
    Removal { ids: BTreeSet<u64>, is_statement: bool },
    /// Where the keys of the group `id` come from, as in [`AuditEvent::NamespaceCopied`](crate::AuditEvent::NamespaceCopied).
    Copy { id: GroupId, source: GroupId },
    /// The same as an operator's statement, for a restore that has not recorded it.
    StatedCopy { id: GroupId, source: GroupId },
    /// The restore of the group `id` has recorded all the erasures that it undoes.
    Comparison { id: GroupId },
    /// The group `id` was restored from a backup that the audit log lists.
    ListedSource { id: GroupId },
}

wire_enum!(BackupRecord {
    0 => Removal { ids, is_statement },
    1 => Copy { id, source },
    2 => StatedCopy { id, source },
    3 => Comparison { id },
    4 => ListedSource { id },
});
