//! Integration tests of the public API: running systems, and diagnostics for invalid files.

mod golden_diagnostics;
mod run;
