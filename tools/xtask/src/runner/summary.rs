//! `Summary` reports each job when it ends, and all results at the end of a run.

use super::{Job, worker};
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

/// The end of a failed job's log that is repeated before the table.
const FAILURE_LINES: usize = 60;
/// The part of a failed test's output that is repeated, and the number of such tests.
const TEST_OUTPUT_LINES: usize = 12;
const FAILED_TESTS_MAX: usize = 10;

/// The error of a check that found no fault but could not check everything, on this machine or within the budget.
#[derive(Debug)]
pub(crate) struct IncompleteError(pub(crate) String);

impl IncompleteError {
    pub(crate) const EXIT_CODE: u8 = 75;
}

impl std::fmt::Display for IncompleteError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for IncompleteError {}

#[derive(PartialEq)]
pub(super) enum Outcome {
    Passed,
    /// The job was skipped, because it has passed with the same inputs.
    Unchanged,
    Incomplete(String),
    Failed(String),
}

impl From<Result<()>> for Outcome {
    fn from(result: Result<()>) -> Self {
        match result {
            Ok(()) => Self::Passed,
            Err(error) if error.is::<IncompleteError>() => Self::Incomplete(error.to_string()),
            Err(error) => Self::Failed(format!("{error:#}")),
        }
    }
}

pub(super) struct Summary {
    start: Instant,
    table: String,
    failure_logs: String,
    rerun_commands: Vec<String>,
    incomplete_names: Vec<&'static str>,
}

impl Summary {
    pub(super) fn new() -> Self {
        println!("the logs are in {}", crate::shell::target_path("checks").display());
        Self {
            start: Instant::now(),
            table: String::new(),
            failure_logs: String::new(),
            rerun_commands: Vec::new(),
            incomplete_names: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, job: &Job, outcome: Outcome, duration: Duration) {
        let name = job.check.name;
        let result = match &outcome {
            Outcome::Passed => "ok".to_owned(),
            Outcome::Unchanged => format!("skipped: {}", job.options.progress.describe(&job.command())),
            Outcome::Incomplete(reason) => format!("INCOMPLETE: {reason}"),
            Outcome::Failed(reason) => format!("FAILED: {reason}"),
        };
        self.table += &format!("{name:<18}{:>6} s  {result}\n", duration.as_secs());

        let print_log = || {
            let log = worker::read_log(job.check);
            println!("\n== {name}, after {} s: {result}\n{log}", duration.as_secs());
            log
        };
        match outcome {
            Outcome::Unchanged => {}
            Outcome::Incomplete(_) => self.incomplete_names.push(name),
            Outcome::Passed => drop(print_log()),
            Outcome::Failed(_) => {
                let excerpt = failure_excerpt(&print_log());
                self.failure_logs += &format!("\n== from {}\n{excerpt}\n", worker::log_path(job.check).display());
                self.rerun_commands.push(job.command());
            }
        }
    }

    pub(super) fn finish(self) -> Result<()> {
        println!("{}\n== summary\n{}{:<18}{:>6} s", self.failure_logs, self.table, "elapsed", self.start.elapsed().as_secs());
        ensure!(self.rerun_commands.is_empty(), "to rerun the failed checks:\n  {}", self.rerun_commands.join("\n  "));
        ensure!(self.incomplete_names.is_empty(), IncompleteError(self.incomplete_names.join(", ")));
        Ok(())
    }
}

/// The panics of a log's failed tests, or else its end. Other test programs may run after the one that has failed.
fn failure_excerpt(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    let is_test_output = |line: &&str| line.starts_with("---- ") && line.ends_with(" stdout ----");
    let test_outputs = lines.split(is_test_output).skip(1).zip(lines.iter().copied().filter(is_test_output));

    let mut excerpt = Vec::new();
    for (output, heading) in test_outputs.take(FAILED_TESTS_MAX) {
        let start = output.iter().position(|line| line.contains(" panicked at ")).unwrap_or(0);
        excerpt.push(heading);
        excerpt.extend(output[start..].iter().take(TEST_OUTPUT_LINES));
    }
    if excerpt.is_empty() {
        excerpt.extend(&lines[lines.len().saturating_sub(FAILURE_LINES)..]);
    }
    excerpt.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excerpt_names_a_failed_test_that_others_follow() {
        let later_tests = "test other ... ok\n".repeat(FAILURE_LINES);
        let log = format!("---- adds stdout ----\nnoise\nthread 'adds' panicked at sum.rs:1:\n1 is not 2\n{later_tests}");
        assert!(failure_excerpt(&log).starts_with("---- adds stdout ----\nthread 'adds' panicked at sum.rs:1:\n1 is not 2\n"));
        assert_eq!(failure_excerpt("a step has failed"), "a step has failed");
    }
}
