//! Integration tests of the lab.

mod closed_forms;
mod fears;
mod levels;
