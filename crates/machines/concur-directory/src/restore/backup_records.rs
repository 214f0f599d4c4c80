//! The audit log's records of what clients do with backups: their ids, their removals, and the copies that are restored from them.

pub(crate) mod record;

use crate::DirectoryError::{self, Conflict, Invalid, NotFound, NotReady};
use crate::erasure::undone::RECEIPT_LEVEL;
use crate::{AuditEvent, Author, Command, Directory, Environment};
use concur_base::GroupId;
use record::BackupRecord;
use std::collections::BTreeSet;

/// The lowest id of a backup. The audit log identifies a snapshot without an id by the number of its entry, which is lower.
pub const BACKUP_ID_MIN: u64 = 1 << 63;
/// The id that stands for all backups which the audit log does not list, such as those from before the cluster was restored.
pub const UNLISTED_BACKUPS_ID: u64 = 0;
const UNLISTED_BACKUPS_NAME: &str = "unlisted";
/// The maximum number of backups in one [`BackupRecord::Removal`].
pub const REMOVED_BACKUPS_MAX: usize = 4096;

/// A backup's id as commands show it: 16 hexadecimal digits, the decimal number of its audit entry, or `unlisted`.
pub fn format_backup_id(id: u64) -> String {
    match id {
        UNLISTED_BACKUPS_ID => UNLISTED_BACKUPS_NAME.into(),
        BACKUP_ID_MIN.. => format!("{id:x}"),
        _ => id.to_string(),
    }
}

/// The reverse of [`format_backup_id`].
pub fn parse_backup_id(text: &str) -> Option<u64> {
    let text = text.trim();
    if text == UNLISTED_BACKUPS_NAME {
        Some(UNLISTED_BACKUPS_ID)
    } else if text.len() == 16 {
        u64::from_str_radix(text, 16).ok().filter(|id| *id >= BACKUP_ID_MIN)
    } else {
        text.parse().ok().filter(|number| (1..BACKUP_ID_MIN).contains(number))
    }
}

impl Directory {
    pub(crate) fn prepare_backup_record(&self, record: BackupRecord, environment: &Environment) -> Result<Option<Command>, DirectoryError> {
        if environment.feature_level < RECEIPT_LEVEL {
            return Err(NotReady(format!("recording that needs feature level {RECEIPT_LEVEL}; upgrade and start every node").into()));
        }

        let record = match record {
            BackupRecord::Removal { ids, is_statement } => BackupRecord::Removal { ids: self.existing_backups(ids)?, is_statement },
            BackupRecord::Copy { id, .. }
            | BackupRecord::StatedCopy { id, .. }
            | BackupRecord::Comparison { id }
            | BackupRecord::ListedSource { id }
                if !self.namespaces.contains_key(&id) =>
            {
                return Err(NotFound("the namespace is no longer listed".into()));
            }
            BackupRecord::Copy { id, source } if self.has_recorded_copy(id, source) => return Ok(None),
            copy => copy,
        };
        let is_repetition = matches!(&record, BackupRecord::Removal { ids, .. } if ids.is_empty());
        Ok((!is_repetition).then_some(Command::RecordAboutBackups(record)))
    }

    pub(crate) fn apply_backup_record(&mut self, record: BackupRecord, author: &Author) -> Result<(), DirectoryError> {
        let (id, event) = match record {
            BackupRecord::Removal { ids, is_statement } => {
                for backup in ids {
                    self.record(author, GroupId(0), "", AuditEvent::BackupRemoved { backup, is_statement });
                }
                return Ok(());
            }
            BackupRecord::Copy { id, source } => (id, AuditEvent::NamespaceCopied { source: source.0, is_statement: false }),
            BackupRecord::StatedCopy { id, source } => (id, AuditEvent::NamespaceCopied { source: source.0, is_statement: true }),
            BackupRecord::Comparison { id } => (id, AuditEvent::RestoreCompared),
            BackupRecord::ListedSource { id } => (id, AuditEvent::RestoredFromListedBackup),
        };

        let name = self.namespaces.get(&id).ok_or(Conflict)?.name.clone();
        self.record(author, id, &name, event);
        Ok(())
    }

    /// Looks only at recent entries, because a second record is harmless.
    fn has_recorded_copy(&self, id: GroupId, source: GroupId) -> bool {
        let event = AuditEvent::NamespaceCopied { source: source.0, is_statement: false };
        self.audit.recent_events(id.0, 0).any(|recent| recent == event)
    }

    /// Checks that the audit log has each of these backups, and leaves out those that it already shows as removed.
    fn existing_backups(&self, mut ids: BTreeSet<u64>) -> Result<BTreeSet<u64>, DirectoryError> {
        if !(1..=REMOVED_BACKUPS_MAX).contains(&ids.len()) {
            return Err(Invalid(format!("name 1 to {REMOVED_BACKUPS_MAX} backups").into()));
        }

        let mut unknown = ids.clone();
        unknown.remove(&UNLISTED_BACKUPS_ID);
        for (number, entry) in (1..).zip(self.audit.entries_from(0)) {
            match entry.event {
                AuditEvent::BackupStarted { .. } | AuditEvent::BackupSaved { .. } => _ = unknown.remove(&number),
                AuditEvent::BackupIdentified { backup, .. } => _ = unknown.remove(&backup),
                // Each restore from an unlisted backup needs a new statement.
                AuditEvent::BackupRemoved { backup, .. } if backup != UNLISTED_BACKUPS_ID => _ = ids.remove(&backup),
                _ => {}
            }
        }
        match unknown.first() {
            Some(&id) => Err(NotFound(
                format!("the audit log has no backup {}; see `concur backup list` or `concur audit receipt`", format_backup_id(id)).into(),
            )),
            None => Ok(ids),
        }
    }
}
