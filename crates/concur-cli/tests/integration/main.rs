//! Tests of the commands that need no running server, and the [`smoke`] tests. The others are in `tests/system` at the repository's root.

mod gallery;
mod golden;
mod import_etcd;
mod input_files;
mod lab;
mod lab_api;
mod refused_arguments;
mod replay;
mod smoke;
mod version;

use concur_testkit::clean_command;
use std::process::Command;

fn concur() -> Command {
    clean_command(env!("CARGO_BIN_EXE_concur"), "concur")
}

/// Returns the binary invoked as `etcd`.
fn etcd() -> Command {
    clean_command(env!("CARGO_BIN_EXE_concur"), "etcd")
}
