//! `concur backup`: saves one snapshot per namespace and a manifest into a directory, and restores a member from them.

use super::{BumpRevisionArgs, NewMemberArgs, RESTORE_NEXT_STEPS, RuleOverrideArgs};
use crate::connection::{ConnectArgs, block_on};
use crate::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::output::{OutputArgs, Table};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use concur::offline::{Manifest, ManifestEntry};
use concur_client::admin::{BackupOptions, IncompleteBackup};
use serde_json::json;
use std::path::PathBuf;

/// Save and restore all namespaces of a cluster
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Save a snapshot of every namespace, the audit log and a manifest
    ///
    /// The snapshots are taken one after another, so they are not one point in time across namespaces.
    Save(BackupSaveArgs),
    /// List the snapshots that were saved, alone or in a backup, according to the audit log
    List(crate::directory::AuditListArgs),
    /// Create a new cluster member's data directory from a backup
    ///
    /// Restore every member of the new cluster from the same backup, each with its own name and directory, then start them with `concur
    /// serve` and the same member list. Regions and placements are kept where the new members can satisfy them. A namespace with a
    /// residency rule is written only on members in its regions, and the other members do not need its file.
    Restore(BackupRestoreArgs),
}

#[derive(Debug, Args)]
pub(crate) struct BackupSaveArgs {
    /// Output directory, which must be empty or absent
    #[arg(value_name = "DIR", required_unless_present = "out")]
    directory: Option<PathBuf>,
    /// The same as DIR
    #[arg(long, env = "CONCUR_BACKUP_OUT", conflicts_with = "directory", value_name = "DIR")]
    out: Option<PathBuf>,
    /// Region in which the backup is stored; namespaces that may not be there are skipped [default: skip all with a residency rule]
    #[arg(long, env = "CONCUR_BACKUP_REGION", value_parser = NonEmptyStringValueParser::new(), value_name = "NAME")]
    region: Option<String>,
    /// Also save namespaces without a quorum, which may lack acknowledged writes
    #[arg(long, env = "CONCUR_ALLOW_STALE")]
    allow_stale: bool,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
pub(crate) struct BackupRestoreArgs {
    /// Directory that `concur backup save` wrote
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    new_member: NewMemberArgs,
    #[command(flatten)]
    bump_args: BumpRevisionArgs,
    #[command(flatten)]
    rule_args: RuleOverrideArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl BackupCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Save(save) => block_on(save.run()),
            Self::List(list) => block_on(list.list_backups()),
            Self::Restore(restore) => restore.run(),
        }
    }
}

impl BackupSaveArgs {
    async fn run(self) -> CliResult {
        let directory = self.directory.or(self.out).unwrap_or_default();
        let options = BackupOptions { region: self.region.clone(), allow_stale: self.allow_stale };
        let result = self.connect_args.admin()?.save_backup(&directory, &options).await;
        let Manifest { namespaces: entries, skipped, failed, .. } = match result.as_ref().err().and_then(|error| error.downcast_ref()) {
            Some(IncompleteBackup { manifest, .. }) => manifest.clone(),
            None => result.clone()?,
        };
        let (directory, skipped_names) = (directory.display(), skipped.keys().map(String::as_str).collect::<Vec<_>>().join(", "));
        let value = json!({
            "directory": directory.to_string(), "region": self.region, "namespaces": entries, "skipped": skipped, "failed": failed,
        });
        self.output.print(&value, |_| {
            let mut table = Table::new(&["NAMESPACE", "STRATEGY", "ORDER", "REVISION", "BYTES"]);
            for ManifestEntry { name, strategy, order, revision, bytes, .. } in entries {
                table.add_row([name, strategy, order, revision.to_string(), bytes.to_string()]);
            }
            let reasons: String = skipped.iter().map(|(name, reason)| format!("skipped {name}: {reason}\n")).collect();
            let exception = if skipped.is_empty() { String::new() } else { format!(", except for {skipped_names}") };
            let state = if failed.is_empty() { format!("complete{exception}") } else { "incomplete".into() };
            format!("{}{reasons}{directory} is {state}\n", table.render())
        })?;
        result?;
        if self.region.is_none() && !skipped.is_empty() {
            let message = format!("the backup lacks the namespaces with a residency rule ({skipped_names}): pass --region to save them");
            return Err(Failure::new(ExitStatus::Failure, message));
        }
        Ok(())
    }
}

impl BackupRestoreArgs {
    fn run(self) -> CliResult {
        let (manifest, mut backup) =
            Manifest::read(&self.directory).map_err(|error| Failure::new(ExitStatus::InvalidInput, error.to_string()))?;
        backup.rule_overrides = self.rule_args.to_overrides()?;
        for (name, reason) in manifest.failed.iter().chain(&manifest.skipped) {
            print_message(MessageKind::Warning, &format!("the backup lacks the namespace {name}: {reason}"));
        }
        let file_options = self.bump_args.file_options();
        let member = self.new_member.restore_with(|system, name, data_dir| {
            let restored = system.restore_backup(name, data_dir, &backup, file_options)?;
            restored.warnings.iter().for_each(|warning| print_message(MessageKind::Warning, warning));
            Ok(restored.namespaces)
        })?;
        for restored in member.namespaces.iter().filter(|restored| restored.from.is_none()) {
            let message = format!("the backup has no namespace {}, so it starts empty and with auth disabled", restored.namespace);
            print_message(MessageKind::Warning, &message);
        }
        self.output.print(&member.to_json(), |_| member.to_text() + RESTORE_NEXT_STEPS)
    }
}
