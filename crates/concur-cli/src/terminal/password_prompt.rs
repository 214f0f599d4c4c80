//! Asks for a password at the terminal, without showing it.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use std::io::{IsTerminal, stderr};

/// Asks for a password. Without a terminal it fails, and names `alternative`.
pub(crate) fn ask_password(question: &str, alternative: &str) -> CliResult<String> {
    let missing = |reason: &str| Failure::new(ExitStatus::InvalidInput, format!("the password is missing, and {reason}; {alternative}"));
    // Standard input may carry the command's data.
    if !stderr().is_terminal() {
        return Err(missing("there is no terminal at which to ask"));
    }

    let password = rpassword::prompt_password(format!("{question}: ")).map_err(|error| missing(&format!("cannot be read: {error}")))?;
    if password.is_empty() { Err(missing("the answer is empty")) } else { Ok(password) }
}
