//! `concur audit list`, `backup list` and `snapshot list`: the entries of the audit log.

use super::args::ListArgs;
use super::evidence::timestamp;
use crate::exit::{CliResult, MessageKind, print_message};
use crate::output::{cell_text, records_table};
use clap::Args;
use concur_client::directory::{AuditEntry, AuditEvent};
use serde_json::{Value, json};

#[derive(Debug, Args)]
pub(crate) struct AuditListArgs {
    /// Show only this namespace, and the removed ones of that name [default: all]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// Show only this many of the latest entries [default: all]
    #[arg(long, env = "CONCUR_AUDIT_LIMIT", value_parser = clap::value_parser!(u32).range(1..), value_name = "COUNT")]
    pub(crate) limit: Option<u32>,
    #[command(flatten)]
    pub(crate) list: ListArgs,
}

impl AuditListArgs {
    pub(super) async fn list_all(self) -> CliResult {
        let entries = self.fetch(|_| true).await?;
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
        let rows = Vec::from_iter(self.fetch(|event| matches!(event, AuditEvent::BackupSaved { .. })).await?.iter().map(entry_json));
        self.list.output.print(&json!(rows), |_| records_table(&rows, &["time", "namespace", "region", "operator"]))
    }

    /// The selected entries, numbered as in an export.
    async fn fetch(&self, is_selected: impl Fn(&AuditEvent) -> bool) -> CliResult<Vec<(u64, AuditEntry)>> {
        let (entries, view) = self.list.connect_args.admin_for(self.namespace.as_deref()).await?.audit_entries().await?;
        if !view.has_directory {
            print_message(MessageKind::Warning, super::audit::NO_AUDIT_LOG);
            return Ok(Vec::new());
        }
        let mut entries = Vec::from_iter((1..).zip(entries));
        if let Some(name) = &self.namespace {
            entries.retain(|(_, entry)| entry.namespace == *name);
            if entries.is_empty() {
                return Err(super::holders::unknown_namespace(name));
            }
        }
        entries.retain(|(_, entry)| is_selected(&entry.event));
        Ok(entries.split_off(self.limit.map_or(0, |limit| entries.len().saturating_sub(limit as usize))))
    }
}

fn entry_json((number, entry): &(u64, AuditEntry)) -> Value {
    let mut value = json!(entry);
    (value["number"], value["time"]) = (json!(number), json!(timestamp(entry.time_ms)));
    value
}
