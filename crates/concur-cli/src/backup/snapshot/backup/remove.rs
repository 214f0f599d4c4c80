//! `concur backup remove`: deletes one backup, or records that some are gone.

use super::summary::{KEPT_VERSIONS_WARNING, removal_line};
use crate::audit::evidence::date;
use crate::backup::files::input_failure;
use crate::backup::storage::{LocationParser, StorageArgs};
use crate::connection::{ConnectArgs, block_on};
use crate::terminal::confirmation::confirm_at_terminal;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::OutputArgs;
use clap::Args;
use concur_backup::{BackupLocation, BackupSeries};
use concur_base::helpers::pluralise;
use concur_client::admin::BackupToRemove;
use concur_directory::{format_backup_id, parse_backup_id};
use serde_json::json;
use std::collections::BTreeSet;

#[derive(Debug, Args)]
pub(crate) struct BackupRemoveArgs {
    /// URL, directory or tar file of one backup
    #[arg(required_unless_present = "gone", value_parser = LocationParser, value_name = "BACKUP")]
    backup: Option<BackupLocation>,
    /// Delete nothing, but state that every copy of these backups is gone; `concur backup list` and `concur audit receipt` show the ids
    #[arg(long, conflicts_with = "backup", value_delimiter = ',', value_parser = parse_id, value_name = "ID,…")]
    gone: Vec<u64>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl BackupRemoveArgs {
    pub(super) fn run(self) -> CliResult {
        let Some(location) = &self.backup else { return block_on(self.declare_gone()) };
        let (backup, series) = self.open(location)?;

        self.confirm(&match backup.manifest() {
            Some(manifest) => {
                let namespaces = pluralise(manifest.namespaces.len(), "namespace");
                format!("This deletes {location}, a backup of {namespaces} from {}", date(manifest.time_ms))
            }
            None => format!("This deletes the unfinished backup {location}, which no job must still be writing"),
        })?;
        block_on(self.remove(location, backup, series))
    }

    fn open(&self, location: &BackupLocation) -> CliResult<(BackupToRemove, Option<BackupSeries>)> {
        let (backup, series) = match (location.split(), location) {
            (Some((series, name)), _) => {
                let series = self.storage.open_series(&series)?;
                (BackupToRemove::open_in_series(&series, name), Some(series))
            }
            (None, BackupLocation::Path(path)) => (BackupToRemove::open(path), None),
            (None, _) => return Err(Failure::new(ExitStatus::UsageError, "a stream cannot be removed; pass --gone with its id")),
        };
        Ok((backup.map_err(input_failure)?, series))
    }

    async fn remove(&self, location: &BackupLocation, backup: BackupToRemove, series: Option<BackupSeries>) -> CliResult {
        let own_id = backup.manifest().and_then(|manifest| manifest.id.clone());
        let original = backup.original().map(String::from);
        let ids = self.connect_args.admin()?.remove_backup(backup).await?;

        let versions_remain = series.is_some_and(|series| series.has_kept_deleted_versions());
        if versions_remain {
            print_message(MessageKind::Warning, KEPT_VERSIONS_WARNING);
        } else if let Some(original) = original {
            print_message(MessageKind::Note, &format!("this was a fetched copy; receipts list the backup until you remove {original}"));
        } else if ids.is_empty() {
            let id = own_id.as_deref().unwrap_or("ID");
            let note = format!(
                "nothing is recorded, because this cluster's audit log does not identify the backup. If a receipt lists it, run `concur \
                 backup remove --gone {id}` on that cluster"
            );
            print_message(MessageKind::Note, &note);
        }

        let value = json!({
            "removed": location.to_string(), "ids": format_ids(&ids), "recorded": !ids.is_empty(), "versions_remain": versions_remain,
        });
        self.output.print(&value, |_| removal_line(location, versions_remain))
    }

    async fn declare_gone(&self) -> CliResult {
        let ids = BTreeSet::from_iter(self.gone.iter().copied());
        let names = format_ids(&ids);
        self.confirm(&format!("This permanently records your statement that no copy is left of these backups: {}", names.join(", ")))?;

        self.connect_args.admin()?.declare_backups_gone(&ids).await?;
        self.output.print(&json!({ "gone": names }), |_| format!("recorded as gone: {}\n", names.join(", ")))
    }

    fn confirm(&self, consequence: &str) -> CliResult {
        if self.yes { Ok(()) } else { confirm_at_terminal(consequence) }
    }
}

fn format_ids(ids: &BTreeSet<u64>) -> Vec<String> {
    ids.iter().copied().map(format_backup_id).collect()
}

fn parse_id(text: &str) -> Result<u64, String> {
    parse_backup_id(text)
        .ok_or_else(|| "expected an id from `concur backup list`: 16 hexadecimal digits, an entry's number, or `unlisted`".into())
}
