//! The flags and the temporary files of the commands that read or write backups.

use crate::backup::storage::{StorageArgs, abort_upload};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use clap::Args;
use concur_backup::files::StagingArea;
use concur_backup::{BackupLocation, DownloadOptions, FileOptions, SavedBackup, StoredBackup, inspect_file};
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use tokio::signal::unix::{SignalKind, signal};

/// The number of backups that the warnings about `latest` name. A series may have thousands of archived ones.
const PASSED_OVER_NAMES_MAX: usize = 5;

#[derive(Debug, Args)]
pub(crate) struct SpoolArgs {
    /// Space that a streamed, remote or encrypted backup may take in TMPDIR [default: half of the free space]
    #[arg(long, env = "CONCUR_SPOOL_LIMIT", value_name = "SIZE")]
    #[arg(value_parser = |text: &str| concur_base::parse_size(text).ok_or("expected a number of bytes, or a size such as 8GiB"))]
    pub(crate) spool_limit: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct BackupReaderArgs {
    /// File with a private key for `age`, which decrypts backups; repeat it for several
    #[arg(long, env = "CONCUR_BACKUP_IDENTITY", hide_env_values = true, value_name = "FILE")]
    identity: Vec<PathBuf>,
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    spool: SpoolArgs,
    /// The results of `find_stored`. Finding `latest` reads every index of its series, so a command does that once.
    #[arg(skip)]
    found: Mutex<Vec<(BackupLocation, StoredBackup)>>,
}

impl BackupReaderArgs {
    pub(crate) fn download_options(&self) -> DownloadOptions {
        DownloadOptions { identities: self.identity.clone(), spool_bytes_max: self.spool.spool_limit, ..DownloadOptions::default() }
    }

    /// Returns `None` for a plain directory or an archive.
    pub(crate) fn find_stored(&self, location: &BackupLocation) -> CliResult<Option<StoredBackup>> {
        let Some((series, name)) = location.split() else { return Ok(None) };
        let mut found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, backup)) = found.iter().find(|(known, _)| known == location) {
            return Ok(Some(backup.clone()));
        }

        let backup = self.storage.open_series(&series)?.find(name).map_err(input_failure)?;
        warn_of_passed_over(location, &backup);
        found.push((location.clone(), backup.clone()));
        Ok(Some(backup))
    }

    /// Members are restored one by one, and another backup may arrive meanwhile.
    pub(crate) fn refuse_latest(&self, location: &BackupLocation) -> CliResult {
        let Some((_, BackupLocation::LATEST)) = location.split() else { return Ok(()) };
        let latest = self.find_stored(location)?.map(|backup| backup.location()).unwrap_or_default();
        Err(Failure::new(ExitStatus::UsageError, format!("all members need the same backup, so name it instead of `latest`: {latest}")))
    }

    pub(crate) fn open(
        &self,
        locations: &[BackupLocation],
        options: &DownloadOptions,
        is_stdin_taken: bool,
    ) -> CliResult<Vec<SavedBackup>> {
        let streams_max = usize::from(!is_stdin_taken && !io::stdin().is_terminal());
        if locations.iter().filter(|location| **location == BackupLocation::Stream).count() > streams_max {
            let message = "`-` needs a file or a pipe on standard input, and cannot share it with another `-` or --root-password-stdin";
            return Err(Failure::new(ExitStatus::UsageError, message));
        }
        let open = |location: &BackupLocation, stored: Option<StoredBackup>| match (stored, location) {
            (Some(stored), _) => stored.download(options),
            (None, BackupLocation::Path(path)) if !path.is_dir() && path.exists() => {
                let name = path.display().to_string();
                let file = std::fs::File::open(path).map_err(|error| io::Error::other(format!("cannot read {name}: {error}")))?;
                SavedBackup::from_archive(&name, file, options.spool_bytes_max).map_err(|error| explain_snapshot(path, error))
            }
            (None, BackupLocation::Path(path)) => SavedBackup::open(path),
            (None, _) => SavedBackup::from_archive("standard input", io::stdin().lock(), options.spool_bytes_max),
        };
        locations.iter().map(|location| open(location, self.find_stored(location)?).map_err(input_failure)).collect()
    }
}

/// Replaces the error about a file that is no archive, if it is a snapshot.
fn explain_snapshot(path: &Path, error: io::Error) -> io::Error {
    // A pipe cannot be read again.
    if !path.is_file() || inspect_file(path, FileOptions { skip_hash: true, ..FileOptions::default() }).is_err() {
        return error;
    }
    io::Error::other(format!(
        "{} is a snapshot file, not a backup from `concur backup save`. `concur snapshot status` verifies it, and `concur snapshot restore` \
         creates the data directories of a new cluster from it",
        path.display()
    ))
}

fn warn_of_passed_over(location: &BackupLocation, latest: &StoredBackup) {
    for (name, reason) in latest.passed_over.iter().rev().take(PASSED_OVER_NAMES_MAX) {
        print_message(MessageKind::Warning, &format!("{location} passes over {name}: {reason}").replace(char::is_control, " "));
    }
    if let count @ 1.. = latest.passed_over.len().saturating_sub(PASSED_OVER_NAMES_MAX) {
        print_message(MessageKind::Warning, &format!("{location} passes over {count} more; see `concur backup list`"));
    }
}

pub(crate) fn is_standard_stream(path: &Path) -> bool {
    path.as_os_str() == "-"
}

pub(crate) fn input_failure(error: io::Error) -> Failure {
    Failure::new(ExitStatus::InvalidInput, error.to_string())
}

pub(crate) fn parse_renaming(text: &str) -> Result<(String, String), String> {
    let names = text.split_once('=').filter(|(old, new)| !old.is_empty() && !new.is_empty());
    names.map(|(old, new)| (old.to_owned(), new.to_owned())).ok_or_else(|| "expected OLD=NEW, two names of regions".into())
}

/// Temporary files hold the tenants' data, so they must not outlast an interrupted command.
/// Starts a thread that waits for SIGINT or SIGTERM, and then ends the process. The main thread may be blocked on a pipe.
pub(crate) fn remove_temporary_files_on_signal() {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return };
    let signals = runtime.block_on(async { (signal(SignalKind::interrupt()), signal(SignalKind::terminate())) });
    let (Ok(mut interrupt), Ok(mut terminate)) = signals else { return };
    std::thread::spawn(move || {
        let number = runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => libc::SIGINT,
                _ = terminate.recv() => libc::SIGTERM,
            }
        });
        abort_upload();
        StagingArea::remove_all_and_exit(128 + number);
    });
}
