//! Writes a benchmark's report to stdout, and its progress and errors to stderr.

use crate::BenchError;
use std::io::Write;

/// Prints the error, if there is one, and returns the process exit code.
pub fn finish(result: Result<(), BenchError>) -> i32 {
    match result {
        Ok(()) => 0,
        Err(error) => {
            print_progress(&format!("error: {error}"));
            error.exit_code()
        }
    }
}

/// Prints a line to stderr.
pub fn print_progress(message: &str) {
    // A closed stderr is no reason to abort the benchmark.
    drop(writeln!(std::io::stderr(), "{message}"));
}

/// Prints a report. A reader that has closed its pipe is not an error.
pub fn write_stdout(text: &str) -> Result<(), BenchError> {
    let write_result = std::io::stdout().write_all(text.as_bytes()).and_then(|()| std::io::stdout().flush());
    match write_result {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(BenchError::MeasurementFailed(format!("cannot write the report: {error}")))
        }
        _ => Ok(()),
    }
}

/// Formats a report as JSON.
pub fn to_json(report: &impl serde::Serialize) -> Result<String, BenchError> {
    let text = serde_json::to_string_pretty(report)
        .map_err(|error| BenchError::MeasurementFailed(format!("cannot serialise the report as JSON: {error}")))?;
    Ok(text + "\n")
}
