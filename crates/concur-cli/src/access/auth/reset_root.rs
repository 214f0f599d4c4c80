//! `concur auth reset-root`.

use crate::access::password::{RootPasswordArgs, warn_of_outdated_profile};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::OutputArgs;
use clap::Args;
use concur_server::RootResetError;
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, Args)]
#[command(mut_arg("root_password", |flag| flag.help("New password")))]
pub(crate) struct ResetRootArgs {
    /// Data directory of a running voter of the primary namespace
    #[arg(long, env = "CONCUR_DATA_DIR", value_name = "DIRECTORY")]
    data_dir: PathBuf,
    #[command(flatten)]
    password: RootPasswordArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl ResetRootArgs {
    pub(super) fn run(self) -> CliResult {
        let usage = "pass the new password with --root-password-stdin, --root-password-file or --root-password";
        let password = self.password.read()?.ok_or_else(|| Failure::new(ExitStatus::UsageError, usage))?;

        let warning = concur_server::reset_root_password(&self.data_dir, &password).map_err(|error| {
            let status = match error {
                RootResetError::Refused(_) => ExitStatus::InvalidInput,
                RootResetError::NoQuorum(_) => ExitStatus::NoQuorum,
                _ => ExitStatus::Unreachable,
            };
            Failure::new(status, error.to_string())
        })?;
        warning.iter().for_each(|warning| print_message(MessageKind::Warning, warning));
        warn_of_outdated_profile("root", None);
        self.output.print(&json!({ "user": "root", "warning": warning }), |_| "reset the password of root\n".into())
    }
}
