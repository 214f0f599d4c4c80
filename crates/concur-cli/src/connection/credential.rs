//! `Credential` is the value of `--user` or `--digest`: a name, and a password that is asked for if it is missing.

use crate::terminal::exit::CliResult;
use crate::terminal::password_prompt::ask_password;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, OnceLock};

/// `NAME` or `NAME:PASSWORD`. Clones share the password, so a command asks only once.
#[derive(Clone)]
pub(super) struct Credential {
    pub(super) name: String,
    password: Arc<OnceLock<String>>,
}

impl Credential {
    /// Returns the password. `alternative` tells a script how to give it.
    pub(super) fn password(&self, alternative: &str) -> CliResult<&str> {
        if let Some(password) = self.password.get() {
            return Ok(password);
        }
        // An empty variable names nobody, and an open cluster accepts that.
        if self.name.is_empty() {
            return Ok("");
        }
        let password = ask_password(&format!("Password of {}", self.name.escape_debug()), alternative)?;
        Ok(self.password.get_or_init(|| password))
    }
}

impl From<&str> for Credential {
    fn from(text: &str) -> Self {
        match text.split_once(':') {
            Some((name, password)) => Self { name: name.into(), password: Arc::new(OnceLock::from(password.to_owned())) },
            None => Self { name: text.into(), password: Arc::default() },
        }
    }
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.name.fmt(f)
    }
}

/// This process's login variables without their passwords, for a child process.
///
/// The names stay, so that a `concur` command in the child asks or fails instead of using a profile's or a certificate's identity.
pub(crate) fn login_variables_without_passwords() -> impl Iterator<Item = (&'static str, OsString)> {
    ["CONCUR_USER", "CONCUR_DIGEST", "CONCUR_CLUSTER_USER", "CONCUR_NAMESPACE_USER"].into_iter().filter_map(|variable| {
        let login = std::env::var_os(variable)?;
        let name = login.as_bytes().split(|&byte| byte == b':').next()?;
        Some((variable, OsStr::from_bytes(name).to_owned()))
    })
}
