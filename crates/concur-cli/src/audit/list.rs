//! `concur audit list` and `backup list`: the entries of the audit log.

use super::evidence::timestamp;
use crate::connection::AnyNodeArgs;
use crate::terminal::directory_args::ListArgs;
use crate::terminal::exit::{CliResult, MessageKind, print_message};
use crate::terminal::output::{cell_text, records_table};
use clap::Args;
use concur_client::directory::{AuditEntry, AuditEvent};
use concur_directory::{History, format_backup_id};
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Debug, Args)]
pub(crate) struct AuditListArgs {
    /// Show only this namespace, and the removed ones of that name [default: all]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// Show only this many of the latest entries [default: all]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..), value_name = "COUNT")]
    pub(crate) limit: Option<u32>,
    #[command(flatten)]
    any_node: AnyNodeArgs,
    #[command(flatten)]
    pub(crate) list: ListArgs,
}

impl AuditListArgs {
    pub(crate) async fn list_all(self) -> CliResult {
        let entries = self.select(self.read_log().await?, |_| true)?;
        let with_details = |entry: &(u64, AuditEntry)| {
            let (mut row, event) = (entry_json(entry), json!(entry.1.event));
            let fields = event.as_object().into_iter().flatten().filter(|(name, _)| *name != "event");
            row["details"] = Vec::from_iter(fields.map(|(name, value)| format!("{name}={}", cell_text(value)))).join(" ").into();
            row
        };
        self.list.output.print(&entries.iter().map(entry_json).collect(), |_| {
            records_table(
                &Vec::from_iter(entries.iter().map(with_details)),
                &["number", "time", "namespace", "operator", "event", "details"],
            )
        })
    }

    pub(crate) async fn list_backups(self) -> CliResult {
        let log = self.read_log().await?;
        let history = History::replay(log.iter().cloned());
        let mut ids = BTreeMap::new();
        for (&namespace_id, namespace) in &history.namespaces {
            ids.extend(namespace.backups.iter().filter_map(|backup| Some(((namespace_id, backup.saved_entry?), backup.id))));
        }

        let mut rows = Vec::new();
        for entry in self.select(log, |event| matches!(event, AuditEvent::BackupSaved { .. }))? {
            let id = ids.get(&(entry.1.namespace_id, entry.0)).copied().unwrap_or(entry.0);
            let mut row = entry_json(&entry);
            row["id"] = json!(format_backup_id(id));
            row["removed"] = json!(history.removed_backups.get(&id).and_then(|removal| timestamp(removal.time_ms)));
            rows.push(row);
        }
        self.list.output.print(&json!(rows), |_| records_table(&rows, &["time", "namespace", "region", "operator", "id", "removed"]))
    }

    /// It is empty if the cluster has no directory.
    async fn read_log(&self) -> CliResult<Vec<AuditEntry>> {
        let admin = self.any_node.admin_for(&self.list.connect_args, self.namespace.as_deref()).await?;
        let (entries, view) = admin.audit_entries().await?;
        if !view.has_directory {
            print_message(MessageKind::Warning, super::NO_AUDIT_LOG);
            return Ok(Vec::new());
        }
        Ok(entries)
    }

    /// The selected entries, numbered as in an export.
    fn select(&self, log: Vec<AuditEntry>, is_selected: impl Fn(&AuditEvent) -> bool) -> CliResult<Vec<(u64, AuditEntry)>> {
        let mut entries = Vec::from_iter((1..).zip(log));
        if let Some(name) = self.namespace.as_ref().filter(|_| !entries.is_empty()) {
            entries.retain(|(_, entry)| entry.namespace == *name);
            if entries.is_empty() {
                return Err(super::holders::unknown_namespace(name));
            }
        }
        entries.retain(|(_, entry)| is_selected(&entry.event));
        let omitted_count = self.limit.map_or(0, |limit| entries.len().saturating_sub(limit as usize));
        if omitted_count > 0 {
            self.list.output.note_limit("entries");
        }
        Ok(entries.split_off(omitted_count))
    }
}

fn entry_json((number, entry): &(u64, AuditEntry)) -> Value {
    let mut value = json!(entry);
    (value["number"], value["time"]) = (json!(number), json!(timestamp(entry.time_ms)));
    value
}
