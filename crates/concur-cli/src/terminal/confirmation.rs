//! Asks a person at a terminal before a command destroys data. A script must pass `--yes` instead.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::process_group::is_group_leader;
use std::io::{self, BufRead, IsTerminal, Write};

/// Whether a person has typed this command, and can answer a question.
///
/// A script inherits its terminal, but only an interactive shell makes each command the leader of a process group. A script that replaces
/// itself with the command, by `exec`, cannot be told from a person.
pub(crate) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal() && is_group_leader()
}

/// States the consequence of a command that has no `--yes` on its line, and fails unless a person at a terminal answers yes.
pub(crate) fn confirm_at_terminal(consequence: &str) -> CliResult {
    if is_interactive() {
        return ask(consequence, io::stdin().lock(), io::stderr());
    }
    Err(Failure::new(ExitStatus::UsageError, format!("nothing was changed. {consequence}; without a terminal, pass --yes to confirm that")))
}

/// Asks a question at the terminal. The answer is empty if that fails.
pub(crate) fn read_answer(question: &str) -> String {
    let mut answer = String::new();
    let exchange = write!(io::stderr(), "{question}").and_then(|()| io::stdin().read_line(&mut answer));
    exchange.map(|_| answer.trim().to_owned()).unwrap_or_default()
}

fn ask(consequence: &str, mut input: impl BufRead, mut output: impl Write) -> CliResult {
    let mut answer = String::new();
    let exchange = write!(output, "{consequence}. Continue? [y/N] ").and_then(|()| input.read_line(&mut answer));
    if exchange.is_ok() && ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        return Ok(());
    }
    Err(Failure::new(ExitStatus::UsageError, "nothing was changed; --yes skips the question"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_confirms() {
        for (answer, is_confirmed) in
            [("y\n", true), (" Yes\r\n", true), ("\n", false), ("", false), ("n\n", false), ("yesterday\n", false)]
        {
            let mut question = Vec::new();
            assert_eq!(ask("This erases a", answer.as_bytes(), &mut question).is_ok(), is_confirmed, "{answer:?}");
            assert_eq!(question, b"This erases a. Continue? [y/N] ");
        }
    }
}
