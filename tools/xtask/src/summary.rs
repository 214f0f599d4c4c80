//! The table of steps, durations and results that ends a run.

use anyhow::{Result, ensure};
use std::time::Instant;

/// The error of a step that found no fault but could not check everything, on this machine or within the budget. It does not fail the run.
#[derive(Debug)]
pub(crate) struct IncompleteError(pub(crate) String);

impl std::fmt::Display for IncompleteError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for IncompleteError {}

#[derive(Default)]
pub(crate) struct Summary {
    rows: Vec<(&'static str, u64, String)>,
    /// The commands that rerun the failed steps.
    rerun_commands: Vec<String>,
}

impl Summary {
    /// Runs a step, and returns false if it failed. `rerun_command` runs only this step.
    pub(crate) fn run(&mut self, name: &'static str, rerun_command: String, step: impl FnOnce() -> Result<()>) -> bool {
        println!("\n== {name}");
        let start = Instant::now();
        let (has_passed, result) = match step() {
            Ok(()) => (true, "ok".to_owned()),
            Err(error) if error.is::<IncompleteError>() => (true, format!("INCOMPLETE: {error}")),
            Err(error) => {
                eprintln!("error: {error:#}");
                self.rerun_commands.push(rerun_command);
                (false, "FAILED".to_owned())
            }
        };
        self.rows.push((name, start.elapsed().as_secs(), result));
        has_passed
    }

    pub(crate) fn finish(self) -> Result<()> {
        println!("\n== summary");
        for (name, seconds, result) in &self.rows {
            println!("{name:<14}{seconds:>6} s  {result}");
        }
        println!("{:<14}{:>6} s", "total", self.rows.iter().map(|(_, seconds, _)| seconds).sum::<u64>());
        ensure!(self.rerun_commands.is_empty(), "to rerun the failed steps:\n  {}", self.rerun_commands.join("\n  "));
        Ok(())
    }
}
