//! Exit codes and error messages.

use concur_client::ErrorCause;
use concur_client::admin::{self, ErrorKind, Notice};
use std::io::IsTerminal;
use std::process::ExitCode;

/// The exit status of a command. Each discriminant is the process's exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExitStatus {
    /// The command succeeded.
    Ok = 0,
    /// The command failed.
    Failure = 1,
    /// No server responded, or a write got no response and may have been applied.
    Unreachable = 2,
    /// The input is invalid.
    InvalidInput = 3,
    /// A server responded, but the cluster has no quorum.
    NoQuorum = 4,
    /// The cluster is available, but a member is unhealthy.
    Unhealthy = 5,
    /// The cluster differs from a configuration file.
    Differences = 6,
    /// A transaction's conditions do not hold.
    ConditionFailed = 7,
    /// The command line is invalid.
    UsageError = 64,
}

impl ExitStatus {
    pub(crate) fn to_exit_code(self) -> ExitCode {
        ExitCode::from(self as u8)
    }
}

/// The exit code and message of a failed command.
#[derive(Debug)]
pub(crate) struct Failure {
    code: u8,
    /// Empty if the command's output already explains the failure.
    message: String,
    /// The part of the message that suggests `--user`, or empty.
    login_hint: &'static str,
}

/// The result of a command.
pub(crate) type CliResult<T = ()> = Result<T, Failure>;

impl Failure {
    pub(crate) fn with_message(self, message: String) -> Self {
        Self { message, ..self }
    }

    pub(crate) fn new(status: ExitStatus, message: impl Into<String>) -> Self {
        Self { code: status as u8, message: message.into(), login_hint: "" }
    }

    /// Creates a failure without a message, for commands whose output already explains it.
    pub(crate) fn without_message(status: ExitStatus) -> Self {
        Self::new(status, "")
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    pub(crate) fn into_message(self) -> String {
        self.message
    }

    /// This failure, with `context` before its message.
    pub(crate) fn with_context(self, context: &str) -> Self {
        Self { message: format!("{context}: {}", self.message), ..self }
    }

    /// This failure, for a command in which another flag than `--user` may have given the refused login.
    pub(crate) fn without_login_hint(self) -> Self {
        Self { message: self.message.replacen(self.login_hint, "", 1), login_hint: "", ..self }
    }

    pub(crate) fn print_and_exit_code(self) -> ExitCode {
        if !self.message.is_empty() {
            print_message(MessageKind::Error, &self.message);
        }
        ExitCode::from(self.code)
    }
}

impl From<admin::Error> for Failure {
    fn from(error: admin::Error) -> Self {
        let status = match error.kind() {
            ErrorKind::Unreachable => ExitStatus::Unreachable,
            ErrorKind::NoQuorum => ExitStatus::NoQuorum,
            ErrorKind::InvalidInput => ExitStatus::InvalidInput,
            ErrorKind::MissingInput => ExitStatus::UsageError,
            ErrorKind::Unhealthy => ExitStatus::Unhealthy,
            _ => ExitStatus::Failure,
        };
        let login_hint = match error.error_cause() {
            ErrorCause::MissingUser => "; this needs a login, so pass --user NAME, or set CONCUR_USER=NAME:PASSWORD",
            ErrorCause::PermissionDenied => "; pass another --user, or ask an administrator for the permission",
            _ => "",
        };
        Self { login_hint, ..Self::new(status, format!("{error}{login_hint}")) }
    }
}

impl From<concur_deploy::Error> for Failure {
    fn from(error: concur_deploy::Error) -> Self {
        let status = match error.kind() {
            concur_deploy::ErrorKind::InvalidInput => ExitStatus::InvalidInput,
            concur_deploy::ErrorKind::Unreachable => ExitStatus::Unreachable,
            concur_deploy::ErrorKind::Unhealthy => ExitStatus::Unhealthy,
            _ => ExitStatus::Failure,
        };
        Self::new(status, error.to_string())
    }
}

/// Converts the exit code of a component that prints its own messages.
pub(crate) fn from_exit_code(code: i32) -> CliResult {
    match u8::try_from(code) {
        Ok(0) => Ok(()),
        Ok(code) => Err(Failure { code, message: String::new(), login_hint: "" }),
        Err(_) => Err(Failure::without_message(ExitStatus::Failure)),
    }
}

/// The kind of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageKind {
    /// The command failed.
    Error,
    /// The command succeeded, but its result needs attention.
    Warning,
    /// An informational message.
    Note,
}

/// Writes a message to standard error, ignoring write errors.
pub(crate) fn print_message(kind: MessageKind, message: &str) {
    let use_colour = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let message = if std::io::stderr().is_terminal() { crate::terminal::output::escape_controls(message) } else { message.into() };
    crate::start::log_writer::write_stderr(format_message(kind, &message, use_colour));
}

fn format_message(kind: MessageKind, message: &str, use_colour: bool) -> String {
    match kind {
        MessageKind::Error => {
            // An error with a code, such as `error[C060]: …`, brings its own label.
            let (label, text) = message.split_once(": ").filter(|(label, _)| label.starts_with("error[")).unwrap_or(("error", message));
            if use_colour { format!("\x1b[1;31m{label}:\x1b[0m {text}\n") } else { format!("{label}: {text}\n") }
        }
        MessageKind::Warning => format!("warning: {message}\n"),
        MessageKind::Note => format!("{message}\n"),
    }
}

/// Writes an operation's notice to standard error. Only a terminal gets the progress of a transfer.
pub(crate) fn print_notice(notice: Notice<'_>) {
    match notice {
        Notice::Note(message) => print_message(MessageKind::Note, message),
        Notice::Warning(message) => print_message(MessageKind::Warning, message),
        Notice::Transfer(bytes, elapsed) if std::io::stderr().is_terminal() => {
            let mib = bytes as f64 / f64::from(1 << 20);
            eprint!("\r{mib:.1} MiB   {:.1} MiB/s ", mib / elapsed.as_secs_f64());
        }
        Notice::TransferEnd if std::io::stderr().is_terminal() => eprintln!(),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_has_one_label() {
        let format = |message| format_message(MessageKind::Error, message, false);
        assert_eq!(format("n1: no such member"), "error: n1: no such member\n");
        assert_eq!(format("error[C060]: no encryption"), "error[C060]: no encryption\n");
    }
}
