//! `concur snapshot save`: saves one namespace in Concur's or etcd's format.

use super::summary::{concur_details, concur_headline, concur_json, etcd_headline, etcd_json};
use crate::access::password::RootPasswordArgs;
use crate::backup::files::{is_standard_stream, remove_temporary_files_on_signal};
use crate::connection::{ConnectArgs, block_on};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::OutputArgs;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use concur_client::admin::{self, SavedSnapshot, SnapshotInfo, SnapshotOptions};
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct SaveArgs {
    /// Output file
    #[arg(required_unless_present = "out")]
    file: Option<PathBuf>,
    /// The same as FILE
    #[arg(long, env = "CONCUR_SNAPSHOT_OUT", conflicts_with = "file", value_name = "FILE")]
    out: Option<PathBuf>,
    /// Snapshot format; etcd can restore from the `etcd` format
    #[arg(long = "format", env = "CONCUR_SNAPSHOT_FORMAT", value_enum, default_value = "concur", value_name = "FORMAT")]
    file_format: SnapshotFormat,
    /// Namespace to save [default: default]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", default_value = "", hide_default_value = true, value_name = "NAME")]
    namespace: String,
    /// Region in which the file is stored; a namespace that may not be there is refused [default: refuse any with a residency rule]
    #[arg(long, env = "CONCUR_BACKUP_REGION", value_parser = NonEmptyStringValueParser::new(), value_name = "NAME")]
    region: Option<String>,
    /// Save even if the namespace has no quorum or its members differ, although the file may then lack acknowledged writes
    #[arg(long, env = "CONCUR_ALLOW_STALE")]
    allow_stale: bool,
    #[command(flatten)]
    password_args: RootPasswordArgs,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A snapshot file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum SnapshotFormat {
    Concur,
    Etcd,
}

impl SaveArgs {
    pub(super) fn run(self) -> CliResult {
        let Self { file, out, file_format, namespace, region, allow_stale, password_args, connect_args, output } = self;
        let file = file.or(out).unwrap_or_default();
        if is_standard_stream(&file) {
            return Err(Failure::new(ExitStatus::UsageError, "a snapshot needs a file; `concur backup save -` writes to standard output"));
        }
        let format = if file_format == SnapshotFormat::Etcd { admin::SnapshotFormat::Etcd } else { admin::SnapshotFormat::Concur };
        let root_password = password_args.read()?;
        if root_password.is_some() && file_format != SnapshotFormat::Etcd {
            print_message(MessageKind::Warning, "the `root` password applies only to --format etcd; pass it when you restore this file");
        }
        let options = SnapshotOptions { namespace, format, region, allow_stale, root_password };
        remove_temporary_files_on_signal();
        block_on(async {
            let SavedSnapshot { info, size_bytes, endpoint, is_stale, .. } = connect_args.admin()?.save_snapshot(&file, &options).await?;
            let (mut value, headline, details) = match &info {
                SnapshotInfo::Etcd(summary) => (etcd_json(summary, &file, size_bytes), etcd_headline(summary, size_bytes), String::new()),
                SnapshotInfo::Concur(summary) => {
                    let namespace = if options.namespace.is_empty() { "default" } else { &options.namespace };
                    let mut value = concur_json(summary, &file, size_bytes);
                    value["namespace"] = namespace.into();
                    (value, format!("{namespace}   {}", concur_headline(summary, size_bytes)), concur_details(summary))
                }
            };
            (value["asked"], value["stale"]) = (endpoint.into(), is_stale.into());
            output
                .print_beside(&file, &value, |is_wide| format!("{}   {headline}\n{}", file.display(), if is_wide { &details } else { "" }))
        })
    }
}
