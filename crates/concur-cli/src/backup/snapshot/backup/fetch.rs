//! `concur backup fetch`: downloads a backup for a node, which then needs neither cloud credentials nor private keys.

use crate::backup::files::{BackupReaderArgs, input_failure};
use crate::backup::storage::LocationParser;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::OutputArgs;
use clap::Args;
use concur_backup::BackupLocation;
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct BackupFetchArgs {
    /// URL or directory of a backup that `concur backup list` shows
    #[arg(value_parser = LocationParser)]
    backup: BackupLocation,
    /// Output directory, which must be empty or absent
    #[arg(value_name = "DIR", required_unless_present = "out")]
    directory: Option<PathBuf>,
    /// The same as DIR
    #[arg(long, env = "CONCUR_FETCH_OUT", conflicts_with = "directory", value_name = "DIR")]
    out: Option<PathBuf>,
    /// Region of this machine; only the snapshots that it may hold are fetched [default: only those without a residency rule]
    #[arg(long, env = "CONCUR_BACKUP_REGION", value_name = "NAME")]
    region: Option<String>,
    /// The node's configuration file (TOML), if it gives that region its jurisdiction
    #[arg(long, env = "CONCUR_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Do nothing if this data directory has a node's data, so that a restart does not depend on the bucket
    #[arg(long, env = "CONCUR_UNLESS_STARTED", value_name = "DIRECTORY")]
    unless_started: Option<PathBuf>,
    #[command(flatten)]
    reader: BackupReaderArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl BackupFetchArgs {
    pub(super) fn run(self) -> CliResult {
        // The node itself reports an unreadable directory.
        if self.unless_started.is_some_and(|data_dir| !matches!(concur_backup::member_name(&data_dir), Ok(None))) {
            return self.output.print(&json!({ "files": [] }), |_| "fetched nothing, because the node has data\n".into());
        }

        let mut options = self.reader.download_options();
        let system = self.config.as_deref().map(crate::start::serve::system_from_file).transpose()?.unwrap_or_default();
        let region = self.region.unwrap_or_default();
        options.jurisdictions = system.jurisdictions_of(&region);
        options.region = Some(region);

        self.reader.refuse_latest(&self.backup)?;
        let Some(backup) = self.reader.find_stored(&self.backup)? else {
            return Err(Failure::new(ExitStatus::InvalidInput, format!("{} is neither a URL nor an encrypted backup", self.backup)));
        };
        let directory = self.directory.or(self.out).unwrap_or_default();
        let files = backup.download_to(&directory, &options).map_err(input_failure)?;

        let (count, total) = (files.iter().filter(|name| name.ends_with(".snapshot")).count(), backup.summary().namespaces.len());
        let value = json!({ "backup": backup.location(), "directory": directory.display().to_string(), "files": files });
        let reason = if count < total { "; the others may not be in this --region" } else { "" };
        self.output.print(&value, |_| format!("fetched {count} of {total} snapshots into {}{reason}\n", directory.display()))
    }
}
