//! `concur backup`: saves all namespaces, verifies backups, and restores a member from them.

mod cut;
mod fetch;
mod list;
mod remove;
mod save;
mod summary;

use super::{BumpRevisionArgs, NewMemberArgs, RESTORE_NEXT_STEPS, RuleOverrideArgs};
use crate::audit::evidence::{date, timestamp, undone_erasures_json};
use crate::backup::files::{BackupReaderArgs, input_failure, remove_temporary_files_on_signal};
use crate::backup::storage::LocationParser;
use crate::connection::block_on;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, Table};
use clap::{Args, Subcommand};
use concur_backup::{BackupLocation, MergedBackup, SavedBackup, StoredBackup};
use save::BackupSaveArgs;
use serde_json::json;
use std::path::PathBuf;
use summary::{ENTRY_HEADERS, describe_state, entry_cells};

/// Save, list and verify backups of all namespaces; `concur restore` brings them back
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Save a snapshot of every namespace, the audit log and a manifest
    ///
    /// The snapshots are not from one point in time. Every transaction across namespaces is whole or absent.
    Save(Box<BackupSaveArgs>),
    /// Make a consistent cut of a transaction scope, of which each region saves its share with `backup save --cut`
    Cut(cut::BackupCutArgs),
    /// List the backups at a URL or in a directory, or the snapshots that were saved according to the audit log
    List(list::BackupListArgs),
    /// Delete a backup, and record that in the audit log
    ///
    /// The receipts of erasures then no longer list it. If the command is interrupted, repeat it.
    Remove(remove::BackupRemoveArgs),
    /// Download and decrypt a backup into a directory, for `concur serve --restore`
    Fetch(fetch::BackupFetchArgs),
    /// Check backups without a cluster, and show what a restore would bring back
    ///
    /// Exits with 3 if a file is missing or damaged, and with 1 if a namespace that should have been saved is in none of the backups.
    /// Without --identity, it checks only the hashes of encrypted backups.
    Verify(BackupVerifyArgs),
    /// Create a new cluster member's data directory from backups; for a running cluster, see `concur restore`
    ///
    /// Restore every member of the new cluster from the same backups, each with its own name and directory, then start them with `concur
    /// serve` and the same member list. Each namespace gets its newest snapshot. A member needs every backup's manifest.json, but only the
    /// snapshots of the namespaces that it will hold. Regions and placements are kept where the new members can satisfy them.
    Restore(BackupRestoreArgs),
}

#[derive(Debug, Args)]
struct BackupInputArgs {
    /// URLs, directories or tar files that `concur backup save` wrote; `-` reads a tar stream from standard input
    #[arg(required = true, value_parser = LocationParser, value_name = "BACKUP")]
    backups: Vec<BackupLocation>,
    /// A later audit log, in which to look for erasures that a restore undoes
    #[arg(long, env = "CONCUR_AUDIT_LOG", value_name = "FILE")]
    audit_log: Option<PathBuf>,
    #[command(flatten)]
    reader: BackupReaderArgs,
}

#[derive(Debug, Args)]
pub(crate) struct BackupVerifyArgs {
    #[command(flatten)]
    input: BackupInputArgs,
    /// Region of this copy; the snapshots that may not be there need not be present
    #[arg(long, env = "CONCUR_BACKUP_REGION", value_name = "NAME")]
    region: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
pub(crate) struct BackupRestoreArgs {
    #[command(flatten)]
    input: BackupInputArgs,
    #[command(flatten)]
    new_member: NewMemberArgs,
    #[command(flatten)]
    bump_args: BumpRevisionArgs,
    #[command(flatten)]
    rule_args: RuleOverrideArgs,
    /// Accept snapshots from different cuts, which may have partial transactions or make both keyspaces of a copy writable
    #[arg(long)]
    allow_mixed_cuts: bool,
    /// Let these namespaces or keyspaces get keys back that were erased after the backup
    #[arg(long, value_delimiter = ',', value_name = "NAME,…")]
    revive_erased: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
}

impl BackupCommand {
    pub(crate) fn run(self) -> CliResult {
        remove_temporary_files_on_signal();
        match self {
            Self::Save(save) => block_on(save.run()),
            Self::Cut(cut) => block_on(cut.run()),
            Self::List(list) => list.run(),
            Self::Remove(remove) => remove.run(),
            Self::Fetch(fetch) => fetch.run(),
            Self::Verify(verify) => verify.run(),
            Self::Restore(restore) => restore.run(),
        }
    }
}

impl BackupInputArgs {
    /// Merges the backups, and prints and returns the warnings.
    fn merge<'a>(&self, backups: &'a [SavedBackup]) -> CliResult<(MergedBackup<'a>, Vec<String>)> {
        let merged = MergedBackup::new(backups).map_err(input_failure)?;
        let warnings = merged.warnings(self.audit_log.as_deref()).map_err(input_failure)?;
        warnings.iter().for_each(|warning| print_message(MessageKind::Warning, &warning.replace(char::is_control, " ")));
        Ok((merged, warnings))
    }
}

impl BackupVerifyArgs {
    fn run(self) -> CliResult {
        let BackupInputArgs { backups: locations, reader, audit_log } = &self.input;
        let mut options = reader.download_options();
        options.region.clone_from(&self.region);
        if options.identities.is_empty() && audit_log.is_none() {
            let stored: Option<Vec<_>> = locations.iter().map(|location| reader.find_stored(location)).collect::<CliResult<_>>()?;
            if let Some(stored) = stored.filter(|stored| stored.iter().all(StoredBackup::is_encrypted)) {
                return self.verify_hashes(&stored);
            }
        }

        let backups = reader.open(locations, &options, false)?;
        let verify = |backup: &SavedBackup| self.region.as_ref().map_or_else(|| backup.verify(), |region| backup.verify_copy_in(region));
        backups.iter().try_for_each(verify).map_err(input_failure)?;
        backups.iter().for_each(|backup| warn_of_unchecked(&backup.name, backup.absent_namespaces()));
        let (merged, warnings) = self.input.merge(&backups)?;
        let missing = merged.missing();
        let is_complete = backups.iter().flat_map(|backup| backup.manifest.unsaved()).all(|name| !missing.contains_key(name.as_str()));
        // Backups of several regions are meant to cover the whole cluster.
        let is_complete =
            is_complete && (missing.is_empty() || backups.iter().all(|backup| backup.manifest.region == backups[0].manifest.region));
        let describe = |SavedBackup { name, manifest, .. }: &SavedBackup| {
            json!({
                "name": name, "time": timestamp(manifest.time_ms), "region": manifest.region, "complete": manifest.is_complete(),
                "stale": manifest.is_stale(),
            })
        };
        let (mut table, mut namespaces) = (Table::new(&[&ENTRY_HEADERS[..], &["BACKUP"]].concat()), Vec::new());
        for (backup, entry) in merged.snapshots() {
            table.add_row(entry_cells(entry).into_iter().chain([backup.name.clone()]));
            let mut value = json!(entry);
            value["backup"] = json!(backup.name);
            namespaces.push(value);
        }
        let value = json!({
            "backups": Vec::from_iter(backups.iter().map(describe)), "namespaces": namespaces, "missing": missing, "complete": is_complete,
            "warnings": warnings,
        });
        let state = |SavedBackup { name, manifest, .. }: &SavedBackup| {
            format!("{name}, saved on {}, is intact and {}\n", date(manifest.time_ms), describe_state(manifest))
        };
        self.output.print(&value, |_| table.render() + &backups.iter().map(state).collect::<String>())?;
        if is_complete { Ok(()) } else { Err(Failure::without_message(ExitStatus::Failure)) }
    }

    fn verify_hashes(&self, backups: &[StoredBackup]) -> CliResult {
        for backup in backups {
            warn_of_unchecked(&backup.location(), backup.verify_hashes(self.region.as_deref()).map_err(input_failure)?);
        }
        let warning = "only the hashes were checked; pass --identity to check that a restore can load the data, and that the cuts match";
        print_message(MessageKind::Warning, warning);

        let is_complete = backups.iter().all(|backup| backup.summary().is_complete());
        let value =
            json!({ "backups": Vec::from_iter(backups.iter().map(list::stored_json)), "complete": is_complete, "warnings": [warning] });
        let state =
            |backup: &StoredBackup| format!("{} matches its hashes, and is {}\n", backup.location(), describe_state(backup.summary()));
        self.output.print(&value, |_| backups.iter().map(state).collect())?;
        if is_complete { Ok(()) } else { Err(Failure::without_message(ExitStatus::Failure)) }
    }
}

impl BackupRestoreArgs {
    fn run(self) -> CliResult {
        let BackupInputArgs { backups: locations, reader, .. } = &self.input;
        locations.iter().try_for_each(|location| reader.refuse_latest(location))?;

        let system = self.new_member.build_system()?;
        let name = self.new_member.name_in(&system)?;
        let member = system.members.iter().find(|member| member.name == name);
        let region = member.map(|member| member.region.clone()).unwrap_or_default();

        let mut options = reader.download_options();
        options.rule_overrides = self.rule_args.residency_overrides();
        options.jurisdictions = system.jurisdictions_of(&region);
        options.region = Some(region);

        let backups = reader.open(locations, &options, self.rule_args.password_args.root_password_stdin)?;
        let (merged, mut warnings) = self.input.merge(&backups)?;
        if !self.allow_mixed_cuts && merged.check_cuts().is_err() {
            return Err(Failure::new(ExitStatus::InvalidInput, "nothing was restored: use backups of one cut, or pass --allow-mixed-cuts"));
        }
        for (backup, entry) in merged.snapshots().filter(|_| backups.len() > 1) {
            print_message(MessageKind::Note, &format!("{} comes from {}", entry.name, backup.name));
        }
        let (mut backup, file_options) = (merged.to_backup(), self.bump_args.file_options());
        backup.gaps = merged.gaps(self.input.audit_log.as_deref()).map_err(input_failure)?;
        if let Some(note) = merged.unknown_erasures_note(self.input.audit_log.as_deref()).map_err(input_failure)? {
            print_message(MessageKind::Warning, &note);
        }
        backup.rule_overrides = self.rule_args.to_overrides()?;
        backup.rule_overrides.revive_erased.extend(self.revive_erased.iter().cloned());
        let mut warn = |warning: String| {
            print_message(MessageKind::Warning, &warning);
            warnings.push(warning);
        };
        let member = self.new_member.restore_with(system, |system, name, data_dir| {
            let restored = system.restore_backup(name, data_dir, &backup, file_options)?;
            restored.warnings.into_iter().for_each(&mut warn);
            Ok(restored.namespaces)
        })?;
        for restored in member.namespaces.iter().filter(|restored| restored.from.is_none()) {
            let auth = if restored.has_new_root { "the new password for `root`" } else { "auth disabled" };
            warn(format!("the backup has no namespace {}, so it starts empty and with {auth}", restored.namespace));
        }
        if backup.rule_overrides.root_password.is_some() {
            member.namespaces.iter().filter_map(|restored| restored.kept_password_warning()).for_each(warn);
        }
        let mut value = member.to_json();
        (value["missing"], value["warnings"]) = (json!(merged.missing()), json!(warnings));
        value["undone_erasures"] = undone_erasures_json(backup.gaps.iter().filter_map(|gap| Some((&gap.namespace, gap.erasures()?))));
        print_message(MessageKind::Note, super::ONLINE_RESTORE_HINT);
        self.output.print(&value, |_| member.to_text() + concur_backup::EFFECT_ON_APPLICATIONS + RESTORE_NEXT_STEPS)
    }
}

fn warn_of_unchecked(backup: &str, namespaces: Vec<&str>) {
    if !namespaces.is_empty() {
        let names = concur_directory::shard_names::join_namespaces(namespaces);
        print_message(MessageKind::Warning, &format!("{backup}: not checked, because of --region: {names}"));
    }
}
