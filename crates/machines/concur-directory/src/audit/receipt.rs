//! A receipt in words. The command line and the administration API both describe an [`ErasureTrace`] with these functions.

use super::{CopyKind, ErasureTrace, History, KnownCopy};
use crate::{UNLISTED_BACKUPS_ID, format_backup_id, format_utc, parse_backup_id};
use std::collections::BTreeSet;

impl History {
    /// The state of a copy that a [trace](Self::trace_erasure) lists, and what removes it.
    pub fn describe_copy(&self, copy: &KnownCopy) -> String {
        match copy.kind {
            CopyKind::History => "readable at past revisions until the purge".into(),
            CopyKind::Node => "has not scrubbed its files yet".into(),
            CopyKind::FormerCopy if self.parents.values().any(|parent| *parent == copy.namespace) => {
                "has a shard from before a growth, and deletes it once all new shards have opened".into()
            }
            CopyKind::FormerCopy => "has a copy of a replaced or removed namespace; see `concur namespace release`".into(),
            CopyKind::LostDisk => "its disk left the cluster without a scrub".into(),
            CopyKind::RestoredCopy if self.revivals.contains_key(&copy.name) => {
                "restored or recovered from an earlier state, so the keys may be live; see `concur erase --from`".into()
            }
            CopyKind::RestoredCopy => "restored or recovered from an earlier state; remove that namespace".into(),
            CopyKind::UncheckedRestore => "restored without a check for this receipt; save a backup of it, and restore that".into(),
            CopyKind::KeyspaceCopy => "the source or the target of a `concur keyspace copy`; remove it once it is unused".into(),
            CopyKind::UnknownSource => "restored from an unrecorded namespace's backup; name that with `concur audit source`".into(),
            CopyKind::Omitted => "other shards, restores or copies may have its keys; follow the receipt as an operator".into(),
            CopyKind::Backup => self.describe_backup(copy),
        }
    }

    /// What the audit log cannot vouch for in a trace.
    pub fn describe_limits(&self, trace: &ErasureTrace) -> Vec<String> {
        let mut limits = Vec::new();
        if trace.has_deleted_nothing {
            limits.push("it deleted no live key, so it covers only keys that were deleted before".into());
        }
        if !trace.stated_removals.is_empty() {
            let ids = Vec::from_iter(trace.stated_removals.iter().copied().map(format_backup_id));
            limits.push(format!("an operator has stated that these backups are gone: {}", ids.join(", ")));
        }
        if !trace.stated_absent_in.is_empty() {
            let names = join(&trace.stated_absent_in);
            limits.push(format!("an operator has stated that a restore or a recovery has left none of its keys in {names}"));
        }
        if !trace.stated_sources.is_empty() {
            let names = join(&trace.stated_sources);
            limits.push(format!("an operator has stated from which backups these namespaces were restored: {names}"));
        }
        if let Some(time_ms) = trace.unknown_before_ms {
            limits.push(format!("the log does not know the holders and backups from before {}", format_utc(time_ms)));
        }
        if let Some(time_ms) = self.gaps_ms.last() {
            limits.push(format!("the directory was recovered on {}, so the log may lack entries", format_utc(*time_ms)));
        }
        limits.push("a bucket's earlier versions, and private copies of backups or disks, are unknown".into());
        limits
    }

    /// The error message for an id that has no trace.
    pub fn describe_unknown_receipt(&self, id: u64) -> String {
        let hint = match self.gaps_ms.last() {
            Some(time_ms) => format!("its entry may have been lost when the directory was recovered on {}", format_utc(*time_ms)),
            None => "for one from before the cluster was restored, pass the old log with --from to `concur audit receipt`".into(),
        };
        format!("the audit log has no receipt {id:x}; {hint}")
    }

    fn describe_backup(&self, copy: &KnownCopy) -> String {
        let id = parse_backup_id(&copy.name);
        if id == Some(UNLISTED_BACKUPS_ID) {
            return "the backups from before the restore; delete them, and run `concur backup remove --gone unlisted`".into();
        }

        let namespaces = self.namespaces.values().filter(|namespace| namespace.name == copy.namespace);
        let mut snapshots = namespaces.flat_map(|namespace| &namespace.backups).filter(|backup| Some(backup.id) == id);
        let Some(backup) = snapshots.next_back() else { return String::new() };

        let verb = if backup.is_saved { "saved" } else { "begun" };
        let region = if backup.region.is_empty() { String::new() } else { format!(" in {}", backup.region) };
        let hint = if backup.is_saved { "" } else { "; if that run has failed and left no files, see `concur backup remove --gone`" };
        format!("{verb} on {}{region} by {}{hint}", format_utc(backup.time_ms), backup.operator)
    }
}

fn join(names: &BTreeSet<String>) -> String {
    Vec::from_iter(names.iter().map(String::as_str)).join(", ")
}
