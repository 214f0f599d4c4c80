//! Integration tests of the public API: running systems, and diagnostics for invalid files.

mod cluster_changes;
mod directory;
mod embedded_cluster;
mod first_example;
mod geography;
mod golden_diagnostics;
mod history;
mod observation;
mod remedies;
mod second_start;
mod started;
