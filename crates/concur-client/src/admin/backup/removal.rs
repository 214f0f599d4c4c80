//! Removes backups, and records that in the audit log, so that erasures' receipts no longer count them.

use super::run_blocking;
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::directory::DirectoryRequest;
use crate::error::texts::Cause;
use concur_backup::{BackupSeries, Manifest, RemovableBackup};
use concur_base::GroupId;
use concur_directory::{BackupRecord, History, RECEIPT_LEVEL, REMOVED_BACKUPS_MAX, RequestInternals, format_backup_id};
use std::collections::BTreeSet;
use std::path::Path;

/// A backup to pass to [`Admin::remove_backup`].
#[derive(Debug, Clone)]
pub struct BackupToRemove(RemovableBackup);

impl BackupToRemove {
    /// Opens a backup's directory, or a `tar` archive of one. It blocks the calling thread.
    ///
    /// # Errors
    ///
    /// Fails if the path is not a backup.
    pub fn open(path: impl AsRef<Path>) -> std::io::Result<Self> {
        RemovableBackup::open(path.as_ref()).map(Self)
    }

    /// Opens a backup of a series, which may be unfinished. It blocks the calling thread.
    ///
    /// # Errors
    ///
    /// Fails if the series has no such backup.
    pub fn open_in_series(series: &BackupSeries, name: &str) -> std::io::Result<Self> {
        RemovableBackup::open_in_series(series, name).map(Self)
    }

    /// Its manifest, or the unencrypted part of that; `None` if its upload is unfinished.
    pub fn manifest(&self) -> Option<&Manifest> {
        self.0.manifest()
    }

    /// The location from which it was fetched, if it is only a copy. Receipts list the backup until that original is removed.
    pub fn original(&self) -> Option<&str> {
        self.0.original()
    }
}

impl Admin {
    /// Deletes a backup, and records that in the audit log. The user needs the role `backup`. Returns the
    /// [ids](concur_directory::Backup::id) under which the log listed it, which are none for a fetched copy, or another cluster's backup.
    /// If a bucket keeps its versions, nothing is recorded: receipts list it until it is [declared gone](Self::declare_backups_gone).
    ///
    /// # Errors
    ///
    /// Fails, and deletes nothing, if the audit log cannot be read, or cannot record a removal yet. After a later failure the backup is unusable: open it again, and
    /// repeat the call.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(admin: concur_client::admin::Admin) -> Result<(), Box<dyn std::error::Error>> {
    /// admin.remove_backup(concur_client::admin::BackupToRemove::open("backups/monday")?).await?;
    /// # Ok(()) }
    /// ```
    pub async fn remove_backup(&self, BackupToRemove(backup): BackupToRemove) -> Result<BTreeSet<u64>> {
        let view = self.list().await.map_err(|error| error.with_context("nothing was removed"))?;
        if view.has_directory && view.feature_level < RECEIPT_LEVEL {
            return Err(Error::failed(format!(
                "nothing was removed: recording the removal of a backup needs feature level {RECEIPT_LEVEL}; upgrade and start every node"
            )));
        }

        let ids = self.find_backup_ids(std::slice::from_ref(&backup)).await.map_err(|error| error.with_context("nothing was removed"))?;
        // An operator who may not record the removal must not begin it.
        for request in removal_requests(&ids, false) {
            self.send(request.dry_run()).await.map_err(|error| error.with_context("nothing was removed"))?;
        }

        let backup = run_blocking("the removal is incomplete", move || backup.delete_data().map(|()| backup)).await?;
        let ids = if backup.is_only_hidden() { BTreeSet::new() } else { ids };
        self.record_removal(&ids, false).await.map_err(|error| {
            let ids = Vec::from_iter(ids.iter().copied().map(format_backup_id)).join(",");
            error.with_context(&format!("the data is deleted, but that is not recorded; repeat the command, or pass --gone {ids}"))
        })?;
        run_blocking("the data is deleted", move || backup.delete_mark()).await?;
        Ok(ids)
    }

    /// Records the user's statement that the backups with these [ids](concur_directory::Backup::id) no longer exist.
    ///
    /// # Errors
    ///
    /// As for [`send`](Self::send), and if the audit log has no backup with one of the ids.
    pub async fn declare_backups_gone(&self, ids: &BTreeSet<u64>) -> Result {
        self.record_removal(ids, true).await
    }

    /// Records the user's statement that a namespace was restored from a backup of `source`, which may have been removed since. With its
    /// own name, it has no other namespace's keys. An earlier release's restore has not recorded that, so receipts list its namespace.
    /// A later statement overrides it.
    ///
    /// # Errors
    ///
    /// As for [`send`](Self::send), and if the audit log lacks one of the namespaces, or the restore has recorded the source.
    pub async fn declare_source(&self, namespace: &str, source: &str) -> Result {
        let (entries, view) = self.audit_entries().await?;
        let history = History::replay(entries);

        let not_found =
            || Error::invalid(format!("there is no namespace `{}`", namespace.escape_debug())).with_cause(Cause::UnknownNamespace);
        let id = view.namespace(namespace).ok_or_else(not_found)?.id;
        let Some(restored_ms) = history.unrecorded_source_ms(id) else {
            return Err(Error::invalid(format!("the source of {namespace} is not in doubt, so nothing was recorded")));
        };

        // A name may have been used several times. The group that had it at the restore, or before, is the source.
        let earlier = history.namespaces.iter().filter(|(_, group)| group.name == source && group.added_ms <= restored_ms);
        let source_id = match earlier.max_by_key(|(_, group)| group.added_ms) {
            _ if source == namespace => id.0,
            Some((&source_id, _)) => source_id,
            None => return Err(Error::invalid(format!("no namespace `{}` preceded the restore of {namespace}", source.escape_debug()))),
        };
        self.send(DirectoryRequest::record_about_backups(BackupRecord::StatedCopy { id, source: GroupId(source_id) })).await.map(drop)
    }

    /// Records that the data of these backups is deleted, unless it is only hidden, and then deletes their marks.
    pub(in crate::admin) async fn finish_removals(&self, backups: Vec<RemovableBackup>) -> Result {
        if backups.is_empty() {
            return Ok(());
        }
        let deleted = Vec::from_iter(backups.iter().filter(|backup| !backup.is_only_hidden()).cloned());
        self.record_removal(&self.find_backup_ids(&deleted).await?, false).await?;
        run_blocking("the data is deleted", move || backups.iter().try_for_each(RemovableBackup::delete_mark)).await
    }

    pub(in crate::admin) async fn record_removal(&self, ids: &BTreeSet<u64>, is_statement: bool) -> Result {
        for request in removal_requests(ids, is_statement) {
            self.send(request).await?;
        }
        Ok(())
    }

    /// There are none if the cluster cannot record a removal.
    async fn find_backup_ids(&self, backups: &[RemovableBackup]) -> Result<BTreeSet<u64>> {
        let (entries, view) = self.audit_entries().await?;
        if !view.has_directory || view.feature_level < RECEIPT_LEVEL {
            return Ok(BTreeSet::new());
        }

        let log_start_ms = entries.first().map_or(0, |entry| entry.time_ms);
        let history = History::replay(entries);
        Ok(backups.iter().flat_map(|backup| backup.ids_in(&history, log_start_ms)).collect())
    }
}

fn removal_requests(ids: &BTreeSet<u64>, is_statement: bool) -> Vec<DirectoryRequest> {
    let ids = Vec::from_iter(ids.iter().copied());
    let to_record = |chunk: &[u64]| BackupRecord::Removal { ids: chunk.iter().copied().collect(), is_statement };
    ids.chunks(REMOVED_BACKUPS_MAX).map(to_record).map(DirectoryRequest::record_about_backups).collect()
}
