//! The part `fuzz`: runs each target of `tools/parser-fuzz` under libFuzzer.
//!
//! The corpus stays in the build directory, so each run continues from the previous one.

use crate::shell::{CommandExt, command, command_line, repository_root, target_path};
use crate::tools;
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::process::Command;

const PACKAGE: &str = "tools/parser-fuzz";

/// The parsers have no unsafe code, so the stable toolchain without a sanitizer is enough. The package's dev profile is optimised.
const BUILD_FLAGS: [&str; 3] = ["--dev", "--sanitizer", "none"];

/// An input of 16 KiB that exceeds these limits has found a defect. The package's allocator limits single allocations.
const LIMITS: [&str; 3] = ["-max_len=16384", "-timeout=10", "-rss_limit_mb=1024"];

pub(crate) fn check_format() -> Result<()> {
    command_line(&format!("cargo fmt --check --manifest-path {PACKAGE}/Cargo.toml")).run()
}

/// Runs every target for `seconds`. A finding does not stop the later targets.
pub(crate) fn run(seconds: u64, seed: u64) -> Result<()> {
    tools::require(&["c++"])?;
    let binary = tools::cargo_fuzz()?;
    // The fuzzed dependencies have the versions that are shipped, and no second lock file can become stale.
    std::fs::copy(repository_root().join("Cargo.lock"), repository_root().join(PACKAGE).join("Cargo.lock"))
        .context("cannot copy Cargo.lock")?;
    let mut clippy = command_line(&format!("cargo clippy -q --manifest-path {PACKAGE}/Cargo.toml --target-dir"));
    clippy.arg(target_path("fuzz/clippy")).args(["--", "-D", "warnings"]).env("RUSTFLAGS", "--cfg fuzzing").run()?;
    cargo_fuzz(&binary, "build").run()?;

    let names = command(&binary).args(["list", "--fuzz-dir", PACKAGE]).read_stdout()?;
    ensure!(!names.trim().is_empty(), "{PACKAGE} has no targets");
    let mut failed_targets = Vec::new();
    for name in names.lines() {
        let (corpus, log) = (target_path(&format!("fuzz/corpus/{name}")), target_path(&format!("fuzz/{name}.log")));
        std::fs::create_dir_all(&corpus)?;
        let mut fuzzer = cargo_fuzz(&binary, "run");
        fuzzer.env("CONCUR_FUZZ_CORPUS", &corpus).env("CONCUR_FUZZ_SCRATCH", target_path("fuzz/scratch"));
        fuzzer.arg(name).arg(&corpus).arg("--").args(LIMITS).args([format!("-max_total_time={seconds}"), format!("-seed={seed}")]);
        let (code, output) = fuzzer.arg(format!("-dict={PACKAGE}/tokens.dict")).capture()?;
        std::fs::write(&log, &output)?;
        match output.lines().find(|line| line.contains("\tDONE ")).filter(|_| code == Some(0)) {
            Some(statistics) => println!("{name:<12}{statistics}"),
            None => {
                // Lines that begin with `#` report progress.
                output.lines().filter(|line| !line.starts_with('#')).for_each(|line| println!("{line}"));
                failed_targets.push(format!("{name} ({})", log.display()));
            }
        }
    }
    ensure!(failed_targets.is_empty(), "these targets failed: {}. Their inputs are in {PACKAGE}/artifacts", failed_targets.join(", "));
    Ok(())
}

fn cargo_fuzz(binary: &Path, subcommand: &str) -> Command {
    let mut command = command(binary);
    command.args([subcommand, "--fuzz-dir", PACKAGE]).args(BUILD_FLAGS).arg("--target-dir").arg(target_path("fuzz/build"));
    command
}
