//! The flags that give a namespace's `root` a password of its own.

use crate::exit::{CliResult, ExitStatus, Failure};
use clap::Args;

/// The longest password that bcrypt accepts.
const PASSWORD_BYTES_MAX: usize = 72;

#[derive(Debug, Args)]
pub(crate) struct RootPasswordArgs {
    /// Password for a namespace's root, in place of the operator's
    #[arg(long, env = "CONCUR_ROOT_PASSWORD", hide_env_values = true, value_name = "PASSWORD")]
    root_password: Option<String>,
    /// Read that password from the first line of standard input
    #[arg(long, env = "CONCUR_ROOT_PASSWORD_STDIN", conflicts_with = "root_password")]
    root_password_stdin: bool,
}

impl RootPasswordArgs {
    pub(crate) fn read(&self) -> CliResult<Option<String>> {
        let invalid_input = |message: String| Failure::new(ExitStatus::InvalidInput, message);
        let mut password = self.root_password.clone();
        if self.root_password_stdin {
            let line = std::io::stdin().lines().next().transpose();
            password = Some(line.map_err(|error| invalid_input(format!("cannot read the password: {error}")))?.unwrap_or_default());
        }
        if password.as_ref().is_some_and(|password| !(1..=PASSWORD_BYTES_MAX).contains(&password.len())) {
            return Err(invalid_input(format!("the password of `root` must have 1 to {PASSWORD_BYTES_MAX} bytes")));
        }
        Ok(password)
    }
}
