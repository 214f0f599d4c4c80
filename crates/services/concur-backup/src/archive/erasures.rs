//! Compares the chosen snapshots with every audit log at hand, to find the erasures and the removals that a restore undoes.

use super::manifest::ManifestEntry;
use super::saved::{SavedBackup, read_audit_file};
use super::with_context;
use concur_directory::{AuditEntry, History, RestoreGap, RestoreGapKind, SavedState, UndoneErasures, UnknownErasures};
use std::io::{ErrorKind, Result};
use std::path::Path;

/// One audit log, replayed.
#[derive(Debug, Clone)]
pub(super) struct ReplayedLog {
    history: History,
    /// The time of its first entry, which tells two clusters' logs apart.
    start_ms: u64,
    /// The time up to which it has every entry; `None` for the log of the running cluster.
    end_ms: Option<u64>,
}

/// The audit logs of a restore.
pub(super) struct AuditLogs<'a> {
    saved: Vec<ReplayedLog>,
    running: &'a [ReplayedLog],
    /// One gap for each backup whose log is damaged.
    pub(super) damage: Vec<RestoreGap>,
}

impl ReplayedLog {
    pub(super) fn of_running_cluster(entries: Vec<AuditEntry>) -> Self {
        let start_ms = entries.first().map_or(0, |entry| entry.time_ms);
        Self { history: History::replay(entries), start_ms, end_ms: None }
    }

    fn saved_at(time_ms: u64, entries: Vec<AuditEntry>) -> Self {
        let log = Self::of_running_cluster(entries);
        Self { end_ms: Some(time_ms.max(log.history.last_entry_ms)), ..log }
    }
}

impl<'a> AuditLogs<'a> {
    /// Fails only if `audit_file` cannot be read.
    pub(super) fn read(backups: &[&SavedBackup], audit_file: Option<&Path>, running: &'a [ReplayedLog]) -> Result<Self> {
        let mut logs = Self { saved: Vec::new(), running, damage: Vec::new() };
        for backup in backups {
            let mut entries = Vec::new();
            match backup.read_audit_log(|entry| entries.push(entry)) {
                // A member may have only the manifest of another region's backup.
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    logs.damage.push(RestoreGap::new("", RestoreGapKind::Manual, &format!("cannot look for later erasures in {error}")));
                }
                _ => {}
            }
            logs.saved.push(ReplayedLog::saved_at(backup.manifest.time_ms, entries));
        }

        if let Some(path) = audit_file {
            let mut entries = Vec::new();
            read_audit_file(path, |entry| entries.push(entry)).map_err(with_context(path.display()))?;
            logs.saved.push(ReplayedLog::saved_at(0, entries));
        }
        Ok(logs)
    }

    /// The erasures that a snapshot may lack.
    pub(super) fn undone_erasures(&self, backup: &SavedBackup, entry: &ManifestEntry) -> UndoneErasures {
        let state = SavedState {
            name: &entry.name,
            id: entry.group_id(),
            revision: (entry.order == "total").then_some(entry.revision.cast_unsigned()),
            time_ms: backup.manifest.time_ms,
            is_stale: entry.stale == Some(true),
        };

        let mut undone = UndoneErasures::default();
        let mut unknown_periods = Vec::new();
        for log in self.all() {
            let found = log.history.undone_by_restore(&state);
            for (id, erasure) in found.receipts {
                undone.add(id, erasure);
            }
            unknown_periods.extend(found.unknown);
        }

        if entry.supports_erasure() {
            let revision = state.revision.unwrap_or(0);
            unknown_periods.extend(self.unknown_since_ms(backup).map(|since_ms| UnknownErasures::new(since_ms, revision)));
        }
        undone.unknown = unknown_periods.into_iter().min_by_key(|unknown| unknown.since_ms);
        undone
    }

    /// The time after which no log has the erasures of a backup's cluster; `None` if that cluster's whole log is at hand.
    pub(super) fn unknown_since_ms(&self, backup: &SavedBackup) -> Option<u64> {
        let manifest = &backup.manifest;
        // A cluster that had no directory yet began its log later.
        let continuations = self.all().filter(|log| log.start_ms == manifest.audit_start_ms || manifest.audit_start_ms == 0);
        let Some(longest) = continuations.max_by_key(|log| log.end_ms.unwrap_or(u64::MAX)) else { return Some(manifest.time_ms) };

        let end_ms = longest.end_ms.map(|end_ms| end_ms.max(manifest.time_ms));
        longest.history.first_lost_period_after(manifest.time_ms).or(end_ms)
    }

    /// Whether a saved log shows that an operator has removed a snapshot's namespace.
    pub(super) fn shows_removal(&self, entry: &ManifestEntry) -> bool {
        let Some(id) = entry.group_id() else { return false };
        self.saved.iter().any(|ReplayedLog { history, .. }| {
            let has_ended = history.namespaces.get(&id.0).is_some_and(|it| it.name == entry.name && it.removed_ms.is_some());
            has_ended && !history.namespaces.values().any(|successor| successor.predecessors.contains(&id.0))
        })
    }

    fn all(&self) -> impl Iterator<Item = &ReplayedLog> {
        self.saved.iter().chain(self.running)
    }
}
