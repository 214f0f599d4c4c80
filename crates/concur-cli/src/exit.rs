//! How commands end: the exit codes, and the message of a failure.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;

/// The exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The command succeeded.
    Ok = 0,
    /// The command failed.
    Failure = 1,
    /// No server answered, or a write has no answer and may have been applied.
    Unreachable = 2,
    /// The input is invalid.
    Invalid = 3,
    /// A server answered, and there is no quorum.
    NoQuorum = 4,
    /// The cluster works, and a member has a problem.
    Unhealthy = 5,
    /// The command line is wrong.
    Usage = 64,
}

impl Exit {
    pub(crate) fn code(self) -> ExitCode {
        ExitCode::from(self as u8)
    }
}

/// A command that failed.
#[derive(Debug)]
pub(crate) struct Failure {
    code: u8,
    /// Empty if the output says everything.
    message: String,
}

/// How a command ends.
pub(crate) type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { code: exit as u8, message: message.into() }
    }

    /// A failure without a message, because the output says everything.
    pub(crate) fn silent(exit: Exit) -> Self {
        Self::new(exit, "")
    }

    /// Whether it has this exit code.
    pub(crate) fn is(&self, exit: Exit) -> bool {
        self.code == exit as u8
    }

    /// Its message.
    pub(crate) fn into_message(self) -> String {
        self.message
    }

    pub(crate) fn report(self) -> ExitCode {
        if !self.message.is_empty() {
            say(Tone::Error, &self.message);
        }
        ExitCode::from(self.code)
    }
}

/// The outcome of a part of the program that prints its own messages.
pub(crate) fn done(code: i32) -> Outcome {
    match u8::try_from(code) {
        Ok(0) => Ok(()),
        Ok(code) => Err(Failure { code, message: String::new() }),
        Err(_) => Err(Failure::silent(Exit::Failure)),
    }
}

/// The kind of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    /// The command failed.
    Error,
    /// For information.
    Note,
}

/// Writes a message on standard error. One that nobody can read is no reason to stop.
pub(crate) fn say(tone: Tone, message: &str) {
    let mut to = std::io::stderr().lock();
    let coloured = to.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    drop(match (tone, coloured) {
        (Tone::Error, true) => writeln!(to, "\x1b[1;31merror:\x1b[0m {message}"),
        (Tone::Error, false) => writeln!(to, "error: {message}"),
        (Tone::Note, _) => writeln!(to, "{message}"),
    });
}
