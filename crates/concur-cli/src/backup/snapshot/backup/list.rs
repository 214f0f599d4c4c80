//! `concur backup list`: shows the backups of a series, or those in the audit log.

use super::summary::describe_state;
use crate::audit::evidence::timestamp;
use crate::audit::list::AuditListArgs;
use crate::backup::files::input_failure;
use crate::backup::storage::{LocationParser, StorageArgs};
use crate::connection::block_on;
use crate::terminal::exit::{CliResult, MessageKind, print_message};
use crate::terminal::output::records_table;
use clap::Args;
use concur_backup::{BackupLocation, StoredBackup};
use serde_json::{Value, json};
use std::collections::BTreeSet;

#[derive(Debug, Args)]
pub(crate) struct BackupListArgs {
    /// URL or directory of a series of backups, to list without a cluster
    #[arg(value_parser = LocationParser)]
    series: Option<BackupLocation>,
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    selection: AuditListArgs,
}

impl BackupListArgs {
    pub(super) fn run(self) -> CliResult {
        let Some(location) = &self.series else { return block_on(self.selection.list_backups()) };
        let listing = self.storage.open_series(location)?.list().map_err(input_failure)?;
        listing.unreadable.values().for_each(|reason| print_message(MessageKind::Warning, reason));
        listing.unfinished.iter().for_each(|name| print_message(MessageKind::Note, &format!("{} is unfinished", name.escape_debug())));
        if listing.backups.is_empty() && listing.unreadable.is_empty() {
            print_message(
                MessageKind::Note,
                &format!("no dated backup is directly in {location}; name the path that `backup save` was given"),
            );
        }

        let AuditListArgs { namespace, limit, list, .. } = self.selection;
        let mut rows = Vec::new();
        for (backup, cluster) in listing.backups.iter().zip(listing.cluster_numbers()) {
            let summary = backup.summary();
            if namespace.as_ref().is_none_or(|name| summary.namespaces.iter().any(|entry| entry.name == *name)) {
                let mut row = stored_json(backup);
                row["cluster"] = json!(cluster);
                row["keyspace"] = json!(summary.keyspace);
                row["history_since"] = json!(summary.history_since_ms(namespace.as_deref()).and_then(timestamp));
                rows.push(row);
            }
        }
        let rows = &rows[limit.map_or(0, |limit| rows.len().saturating_sub(limit as usize))..];

        // Most series have one cluster and no keyspace.
        let mut columns = vec!["name", "region", "bytes", "encrypted", "cuts", "state"];
        if rows.iter().any(|row| !row["history_since"].is_null()) {
            columns.insert(1, "history_since");
        }
        for column in ["keyspace", "cluster"] {
            if rows.iter().any(|row| row[column] != rows[0][column]) {
                columns.insert(1, column);
            }
        }
        list.output.print(&json!(rows), |_| records_table(rows, &columns))
    }
}

pub(super) fn stored_json(backup: &StoredBackup) -> Value {
    let summary = backup.summary();
    let is_complete = summary.is_complete() && backup.missing_objects.is_empty();
    let state = match backup.missing_objects.as_slice() {
        [] => describe_state(summary),
        [object] => format!("damaged: it lacks {}", object.escape_debug()),
        [object, others @ ..] => format!("damaged: it lacks {} and {} more", object.escape_debug(), others.len()),
    };

    json!({
        "name": backup.location(), "id": summary.id, "time": timestamp(summary.time_ms), "region": summary.region, "bytes": backup.size_bytes(),
        "encrypted": backup.is_encrypted(), "state": state, "complete": is_complete, "stale": summary.is_stale(),
        "cuts": BTreeSet::from_iter(summary.namespaces.iter().flat_map(|entry| &entry.cut)),
    })
}
