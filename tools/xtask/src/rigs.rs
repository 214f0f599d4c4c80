//! `cargo xtask check` and `cargo xtask bench` build and run the programs that test Concur itself, which are not shipped.

use crate::shell::{CommandExt, command, command_line, target_path};
use anyhow::{Context, Result};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};

/// Runs `tools/simulations`.
pub(crate) fn check(arguments: &[&str]) -> Result<()> {
    replace_process(&build_simulations()?, arguments)
}

/// Runs `tools/bench-suites`.
pub(crate) fn bench(arguments: &[&str]) -> Result<()> {
    replace_process(&build_bench_suites()?, arguments)
}

/// Builds the simulations with optimisations and assertions, and returns their program.
pub(crate) fn build_simulations() -> Result<PathBuf> {
    command_line("cargo build --locked --profile sweep --package concur-simulations").run()?;
    Ok(target_path("sweep/concur-simulations"))
}

/// Builds the suites, and beside them the shipped program, which they measure by default. Returns the suites' program.
pub(crate) fn build_bench_suites() -> Result<PathBuf> {
    let mut build = command_line("cargo build --locked --profile dist --package concur-cli --package concur-bench-suites");
    build.args(["--features", "concur-cli/object-storage"]).run()?;
    Ok(target_path("dist/concur-bench-suites"))
}

/// The program keeps the caller's directory, to which its arguments refer, and its exit code becomes that of xtask.
fn replace_process(program: &Path, arguments: &[&str]) -> Result<()> {
    let error = command(program).args(arguments).current_dir(std::env::current_dir()?).exec();
    Err(error).with_context(|| format!("cannot run {}", program.display()))
}
