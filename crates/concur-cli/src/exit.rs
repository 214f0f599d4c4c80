//! Exit codes and error messages.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;

/// The exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The command succeeded.
    Ok = 0,
    /// The command failed.
    Failure = 1,
    /// No server responded, or a write got no response and may have been applied.
    Unreachable = 2,
    /// The input is invalid.
    Invalid = 3,
    /// A server responded, but the cluster has no quorum.
    NoQuorum = 4,
    /// The cluster is available, but a member is unhealthy.
    Unhealthy = 5,
    /// The command line is invalid.
    Usage = 64,
}

impl Exit {
    pub(crate) fn code(self) -> ExitCode {
        ExitCode::from(self as u8)
    }
}

/// The exit code and message of a failed command.
#[derive(Debug)]
pub(crate) struct Failure {
    code: u8,
    /// Empty if the command's output already explains the failure.
    message: String,
}

/// The result of a command.
pub(crate) type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { code: exit as u8, message: message.into() }
    }

    /// Creates a failure without a message, for commands whose output already explains it.
    pub(crate) fn silent(exit: Exit) -> Self {
        Self::new(exit, "")
    }

    /// Whether the failure has this exit code.
    pub(crate) fn is(&self, exit: Exit) -> bool {
        self.code == exit as u8
    }

    pub(crate) fn into_message(self) -> String {
        self.message
    }

    pub(crate) fn report(self) -> ExitCode {
        if !self.message.is_empty() {
            print_message(MessageKind::Error, &self.message);
        }
        ExitCode::from(self.code)
    }
}

/// Converts the exit code of a component that prints its own messages.
pub(crate) fn from_exit_code(code: i32) -> Outcome {
    match u8::try_from(code) {
        Ok(0) => Ok(()),
        Ok(code) => Err(Failure { code, message: String::new() }),
        Err(_) => Err(Failure::silent(Exit::Failure)),
    }
}

/// The kind of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageKind {
    /// The command failed.
    Error,
    /// An informational message.
    Note,
}

/// Writes a message to standard error, ignoring write errors.
pub(crate) fn print_message(kind: MessageKind, message: &str) {
    let mut stderr = std::io::stderr().lock();
    let coloured = stderr.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    drop(match (kind, coloured) {
        (MessageKind::Error, true) => writeln!(stderr, "\x1b[1;31merror:\x1b[0m {message}"),
        (MessageKind::Error, false) => writeln!(stderr, "error: {message}"),
        (MessageKind::Note, _) => writeln!(stderr, "{message}"),
    });
}
