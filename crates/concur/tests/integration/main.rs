//! Integration tests of the public API: running systems, and diagnostics for invalid files.

mod directory;
mod embedded_cluster;
mod golden_diagnostics;
mod observation;
