//! The table of steps, durations and results that ends a run.

use anyhow::{Result, ensure};
use std::time::Instant;

/// The error of a step that found no fault but could not check everything on this machine. It does not fail the run.
#[derive(Debug)]
pub(crate) struct Incomplete(pub(crate) String);

impl std::fmt::Display for Incomplete {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Incomplete {}

#[derive(Default)]
pub(crate) struct Summary {
    rows: Vec<(&'static str, u64, String)>,
    /// The commands that repeat the failed steps.
    repeats: Vec<String>,
}

impl Summary {
    /// Runs a step, and returns false if it failed. `repeat` is the command that runs only this step.
    pub(crate) fn run(&mut self, name: &'static str, repeat: String, step: impl FnOnce() -> Result<()>) -> bool {
        println!("\n== {name}");
        let start = Instant::now();
        let (passed, result) = match step() {
            Ok(()) => (true, "ok".to_owned()),
            Err(error) if error.is::<Incomplete>() => (true, format!("INCOMPLETE: {error}")),
            Err(error) => {
                eprintln!("error: {error:#}");
                self.repeats.push(repeat);
                (false, "FAILED".to_owned())
            }
        };
        self.rows.push((name, start.elapsed().as_secs(), result));
        passed
    }

    pub(crate) fn finish(self) -> Result<()> {
        println!("\n== summary");
        for (name, seconds, result) in &self.rows {
            println!("{name:<14}{seconds:>6} s  {result}");
        }
        println!("{:<14}{:>6} s", "total", self.rows.iter().map(|(_, seconds, _)| seconds).sum::<u64>());
        ensure!(self.repeats.is_empty(), "to repeat what failed:\n  {}", self.repeats.join("\n  "));
        Ok(())
    }
}
