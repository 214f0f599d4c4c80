//! `concur backup save`: saves every namespace into a directory, a series, a bucket or a stream.

use super::summary::{ENTRY_HEADERS, KEPT_VERSIONS_WARNING, describe_state, entry_cells, removal_line};
use crate::audit::evidence::timestamp;
use crate::backup::files::{SpoolArgs, is_standard_stream};
use crate::backup::storage::{LocationParser, StorageArgs};
use crate::connection::{ConnectArgs, parse_timeout};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, Table, write_stdout};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use concur_backup::files::StagingArea;
use concur_backup::{BackupLocation, BackupSeries, BackupUpload, Manifest, PrunedBackups};
use concur_client::admin::{BackupDestination, BackupJob, BackupProblem, CutId};
use concur_directory::shard_names::fold_shard_messages;
use serde_json::json;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::num::NonZeroUsize;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SPARED_NAMES_MAX: usize = 5;
const PIPE_NOTE: &str = "the cluster now counts this backup as saved, even if the program that reads the pipe fails. Check that program's \
    exit code, or save to an s3://, gs:// or az:// URL, which counts only once it is stored";

#[derive(Debug, Args)]
pub(crate) struct BackupSaveArgs {
    /// Output directory, which must be empty or absent without --keep, --max-age or --recipients; an s3://, gs:// or az:// URL; or `-` for a tar stream
    #[arg(value_name = "DIR", required_unless_present = "out", value_parser = LocationParser)]
    directory: Option<BackupLocation>,
    /// The same as DIR
    #[arg(long, env = "CONCUR_BACKUP_OUT", conflicts_with = "directory", value_parser = LocationParser, value_name = "DIR")]
    out: Option<BackupLocation>,
    /// Save into a new dated directory inside DIR, and then remove all but this many of the cluster's backups there
    #[arg(long, env = "CONCUR_BACKUP_KEEP", value_name = "COUNT")]
    keep: Option<NonZeroUsize>,
    /// Save into a new dated directory inside DIR, and then remove the cluster's backups there that are older than this, such as 30d
    ///
    /// It overrides --keep, and also removes the last copies of removed and replaced namespaces. If a backup must stay, such as the last good
    /// copy of an existing namespace, the command names it and exits with 1.
    #[arg(long, env = "CONCUR_BACKUP_MAX_AGE", value_parser = parse_age, value_name = "DURATION")]
    max_age: Option<Duration>,
    /// Region in which the backup is stored; namespaces that may not be there are skipped [default: skip all with a residency rule]
    #[arg(long, env = "CONCUR_BACKUP_REGION", value_parser = NonEmptyStringValueParser::new(), value_name = "NAME")]
    region: Option<String>,
    /// Regions of the other jobs, which save what this one skips; without them or shared cuts, a skipped namespace makes it exit with 1
    #[arg(long, env = "CONCUR_BACKUP_OTHER_REGIONS", value_delimiter = ',', value_name = "NAME,…")]
    other_regions: Vec<String>,
    /// Save only this keyspace
    #[arg(long, env = "CONCUR_BACKUP_KEYSPACE", value_name = "NAME")]
    keyspace: Option<String>,
    /// Save these cuts from `concur backup cut` [default: a new cut of each transaction scope]
    #[arg(long, env = "CONCUR_BACKUP_CUT", value_delimiter = ',', value_name = "ID,…")]
    cut: Vec<CutId>,
    /// Agree on the cuts with the other jurisdictions' jobs, which name the same URL or directory
    #[arg(long, env = "CONCUR_SHARE_CUTS", conflicts_with_all = ["cut", "keyspace"], value_parser = LocationParser, value_name = "URL")]
    share_cuts: Option<BackupLocation>,
    /// How long the members keep shared cuts, up to one hour; the jobs that start within half of it save the same ones
    #[arg(long, env = "CONCUR_SHARED_CUT_TTL", value_parser = parse_timeout, default_value = "10min", value_name = "DURATION")]
    cut_ttl: Duration,
    /// Also save namespaces without a quorum, and mark them as possibly stale; accept a missing cut and a disputed state
    #[arg(long, env = "CONCUR_ALLOW_STALE")]
    allow_stale: bool,
    /// Exit with 1 for a skipped namespace even with --cut or --share-cuts, unless one of --other-regions may hold it
    #[arg(long, env = "CONCUR_FAIL_ON_SKIP")]
    fail_on_skip: bool,
    /// Encrypt with `age` for the public keys in this file, into a new dated backup inside DIR
    #[arg(long, env = "CONCUR_BACKUP_RECIPIENTS", value_name = "FILE")]
    recipients: Vec<PathBuf>,
    /// The public keys of other jurisdictions, which open everything but the snapshots with a residency rule
    #[arg(long, env = "CONCUR_BACKUP_SHARED_RECIPIENTS", requires = "recipients", value_name = "FILE")]
    shared_recipients: Vec<PathBuf>,
    /// Save to a URL without encryption
    #[arg(long, env = "CONCUR_BACKUP_UNENCRYPTED", conflicts_with = "recipients")]
    unencrypted: bool,
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    spool: SpoolArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl BackupSaveArgs {
    pub(super) async fn run(self) -> CliResult {
        // Wrong arguments are refused before the cluster is asked for the date in the name.
        let (mut path, mut destination) = self.destination(0)?;
        let job = self.job()?;
        let admin = self.connect_args.admin()?;
        let is_series = self.keep.is_some() || self.max_age.is_some();
        let mut _reservation = None;
        if is_series || matches!(destination, BackupDestination::Upload(_)) {
            // A directory's name has no random part, because its length marks it as one of the series. A job that finds its
            // millisecond taken uses the next.
            for time_ms in admin.backup_time_ms().await?.. {
                (path, destination) = self.destination(time_ms)?;
                let BackupDestination::Directory(directory) = &destination else { break };
                match StagingArea::reserve_name(directory) {
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                    // The backup itself reports a directory that cannot be written.
                    result => _reservation = result.ok(),
                }
                break;
            }
        }

        let is_single_directory = matches!(destination, BackupDestination::Directory(_)) && !is_series;
        let verdict = admin.run_backup(destination, &job).await?;

        self.print(&path, &verdict.manifest, &verdict.pruned)?;
        let failure = match verdict.problems.into_iter().next() {
            None => return Ok(()),
            Some(BackupProblem::Incomplete(error)) => error.into(),
            Some(problem) => Failure::new(ExitStatus::Failure, problem.to_string()),
        };
        if !is_single_directory {
            return Err(failure);
        }
        let message = format!("{}\n{} keeps what was saved, so repeat the command with a new directory", failure.message(), path.display());
        Err(failure.with_message(message))
    }

    fn job(&self) -> CliResult<BackupJob> {
        let mut job = BackupJob::default();
        job.options.region.clone_from(&self.region);
        job.options.other_regions.clone_from(&self.other_regions);
        job.options.allow_stale = self.allow_stale;
        job.options.spool_bytes_max = self.spool.spool_limit;
        job.options.keyspace.clone_from(&self.keyspace);
        job.options.cuts.clone_from(&self.cut);
        job.keep = self.keep;
        job.age_max = self.max_age;
        job.share_cuts = self.share_cuts.as_ref().map(|place| self.storage.open_series(place)).transpose()?;
        job.cut_ttl = self.cut_ttl;
        job.fail_on_skip = self.fail_on_skip;
        Ok(job)
    }

    /// Also returns the backup's path or URL.
    fn destination(&self, now_ms: u64) -> CliResult<(PathBuf, BackupDestination)> {
        let refusal = |message: &str| Err(Failure::new(ExitStatus::UsageError, message));
        let time = format!("{}.{:03}Z", timestamp(now_ms).unwrap_or_default().replace(['-', ':', 'Z'], ""), now_ms % 1000);

        let Some(location) = self.directory.as_ref().or(self.out.as_ref()) else { return refusal("name a directory or a URL") };
        let is_one_backup = matches!(location, BackupLocation::Path(path) if path.join(Manifest::FILE_NAME).exists());
        let is_series = self.keep.is_some() || self.max_age.is_some();
        if is_series && (is_one_backup || *location == BackupLocation::Stream) {
            let flag = if self.keep.is_some() { "--keep" } else { "--max-age" };
            return refusal(&format!("{flag} needs a directory for a series of backups, not a stream or one backup"));
        }
        match location {
            BackupLocation::Stream if self.recipients.is_empty() => {
                return Ok(("-".into(), BackupDestination::Stream(Box::new(SyncedStdout::open()?))));
            }
            BackupLocation::Path(path) if self.recipients.is_empty() => {
                let path = if is_series { path.join(format!("{}{time}", BackupSeries::NAME_PREFIX)) } else { path.clone() };
                return Ok((path.clone(), BackupDestination::Directory(path)));
            }
            _ => {}
        }

        let series = self.storage.open_series(location)?;
        if self.recipients.is_empty() && !self.unencrypted {
            return refusal("a backup has all data and the password hashes: pass --recipients FILE to encrypt it, or --unencrypted");
        }
        let upload = BackupUpload::new(&series, &time, &self.recipients, &self.shared_recipients)
            .map_err(|error| Failure::new(ExitStatus::Failure, format!("no backup was made: {error}")))?;
        Ok((series.location_of(upload.name()).into(), BackupDestination::Upload(upload)))
    }

    fn print(&self, path: &Path, manifest: &Manifest, pruned: &PrunedBackups) -> CliResult {
        let Manifest { namespaces, skipped, failed, .. } = manifest;
        let (directory, removed) = (path.display().to_string(), Vec::from_iter(pruned.removed.iter().map(|old| old.display().to_string())));
        spared_notes(pruned).iter().for_each(|note| print_message(MessageKind::Note, note));
        let damaged = Vec::from_iter(pruned.damaged.keys().map(|old| old.display().to_string()));
        for damage in pruned.damaged.values() {
            print_message(MessageKind::Warning, &format!("a damaged backup does not count for --keep: {damage}"));
        }
        if pruned.versions_remain {
            print_message(MessageKind::Warning, KEPT_VERSIONS_WARNING);
        }
        // Scripts parse the result of a stream from standard error, so this note is part of it.
        let is_pipe = is_standard_stream(path) && !SyncedStdout::open()?.0.metadata().is_ok_and(|metadata| metadata.is_file());
        let pipe_note = is_pipe.then_some(PIPE_NOTE);

        let value = json!({
            "directory": directory, "region": self.region, "namespaces": namespaces, "skipped": skipped, "failed": failed,
            "complete": manifest.is_complete(), "stale": manifest.is_stale(), "removed": removed, "damaged": damaged,
            "note": pipe_note, "id": manifest.id, "versions_remain": pruned.versions_remain,
            "overdue": Vec::from_iter(pruned.overdue.iter().map(|old| old.display().to_string())),
        });
        let text = self.output.render(&value, |_| {
            let mut table = Table::new(&ENTRY_HEADERS);
            namespaces.iter().for_each(|entry| table.add_row(entry_cells(entry)));
            let reasons = fold_shard_messages(skipped.iter().map(|(name, reason)| (name.as_str(), format!("skipped {name}: {reason}"))));
            let reasons = reasons.into_iter().map(|line| line + "\n");
            let pipe_line = pipe_note.map(|note| format!("note: {note}\n"));
            let removals = removed.iter().map(|old| removal_line(old, pruned.versions_remain));
            let notes: String = reasons.chain(pipe_line).chain(removals).collect();
            format!(
                "{}{notes}{} is {}\n",
                table.render(),
                if is_standard_stream(path) { "the stream" } else { &directory },
                describe_state(manifest)
            )
        })?;
        if !is_standard_stream(path) {
            return write_stdout(text);
        }
        let _ = io::stderr().write_all(text.as_bytes());
        Ok(())
    }
}

/// A duration with a unit. A bare number is refused, because seconds in place of days would empty the series.
fn parse_age(text: &str) -> Result<Duration, String> {
    // An age of months is more likely than one of minutes, unless it follows days, as in `1d30m`.
    let may_mean_months = text.trim().ends_with(['m', 'M']) && !text.contains(['d', 'D']);
    concur_base::parse_duration(text)
        .filter(|age| !age.is_zero() && !may_mean_months)
        .ok_or_else(|| "expected a duration above zero with the unit d, h, min or s, such as 30d; m could be mistaken for months".into())
}

/// Names the newest few backups for each reason, because a series may hold years of archived ones.
fn spared_notes(pruned: &PrunedBackups) -> Vec<String> {
    let mut by_reason = BTreeMap::<&str, Vec<&Path>>::new();
    for (path, reason) in &pruned.spared {
        by_reason.entry(reason).or_default().push(path);
    }

    let mut notes = Vec::new();
    for (reason, paths) in by_reason {
        let (unnamed, named) = paths.split_at(paths.len().saturating_sub(SPARED_NAMES_MAX));
        notes.extend(named.iter().map(|path| format!("kept {}: {reason}", path.display())));
        if !unnamed.is_empty() {
            notes.push(format!("kept {} more for the same reason", unnamed.len()));
        }
    }
    notes
}

/// Standard output without its line buffer. If it is a file, a flush makes it durable.
struct SyncedStdout(File);

impl SyncedStdout {
    fn open() -> CliResult<Self> {
        if io::stdout().is_terminal() {
            return Err(Failure::new(ExitStatus::UsageError, "standard output is a terminal: redirect it, or name a directory"));
        }
        let descriptor = io::stdout().as_fd().try_clone_to_owned();
        Ok(Self(descriptor.map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot write to standard output: {error}")))?.into()))
    }
}

impl Write for SyncedStdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.0.metadata()?.is_file() { self.0.sync_all() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_needs_an_unambiguous_unit() {
        for (text, hours) in
            [("30d", 720), ("1 day", 24), ("2 Days", 48), ("1.5d", 36), ("1d12h", 36), ("1d60m", 25), ("48h", 48), ("7200 seconds", 2)]
        {
            assert_eq!(parse_age(text), Ok(Duration::from_secs(hours * 3600)), "{text}");
        }
        for text in ["30", "0d", "-1d", "6m", "6M", "d", "1dx", "1e30d", ""] {
            assert!(parse_age(text).is_err(), "{text}");
        }
    }

    #[test]
    fn many_archived_backups_do_not_hide_another_reason() {
        let mut pruned = PrunedBackups::default();
        pruned.spared.insert("backup-0".into(), "it has other files".into());
        pruned.spared.extend((100..200).map(|day| (format!("backup-{day}").into(), "it is archived".into())));

        let notes = spared_notes(&pruned);
        assert_eq!(notes.len(), 7, "{notes:?}");
        assert_eq!(notes[0], "kept backup-0: it has other files");
        assert_eq!(notes[5..], ["kept backup-199: it is archived", "kept 95 more for the same reason"]);
    }
}
