//! Integration tests of the lab.

mod closed_forms;
mod failures;
mod levels;
mod properties;
mod verdicts;
