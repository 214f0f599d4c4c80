//! The part `fuzz`: runs each target of `tools/parser-fuzz` under libFuzzer.
//!
//! The corpus stays in the build directory, so each run continues from the previous one.

use crate::shell::{CommandExt, command, line, root, target};
use crate::tools;
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::process::Command;

const PACKAGE: &str = "tools/parser-fuzz";

/// The parsers have no unsafe code, so the stable toolchain without a sanitizer is enough. The package's dev profile is optimised.
const BUILD_FLAGS: [&str; 3] = ["--dev", "--sanitizer", "none"];

/// An input of 16 KiB that needs more than this has found a defect. The package's allocator limits single allocations.
const LIMITS: [&str; 3] = ["-max_len=16384", "-timeout=10", "-rss_limit_mb=1024"];

pub(crate) fn check_format() -> Result<()> {
    line(&format!("cargo fmt --check --manifest-path {PACKAGE}/Cargo.toml")).run()
}

/// Runs every target for `seconds`. A finding does not stop the later targets.
pub(crate) fn run(seconds: u64, seed: u64) -> Result<()> {
    tools::require(&["c++"])?;
    let program = tools::cargo_fuzz()?;
    // The fuzzed dependencies have the versions that are shipped, and no second lock file can become stale.
    std::fs::copy(root().join("Cargo.lock"), root().join(PACKAGE).join("Cargo.lock")).context("cannot copy Cargo.lock")?;
    let mut clippy = line(&format!("cargo clippy -q --manifest-path {PACKAGE}/Cargo.toml --target-dir"));
    clippy.arg(target("fuzz/clippy")).args(["--", "-D", "warnings"]).env("RUSTFLAGS", "--cfg fuzzing").run()?;
    cargo_fuzz(&program, "build").run()?;

    let names = command(&program).args(["list", "--fuzz-dir", PACKAGE]).read()?;
    ensure!(!names.trim().is_empty(), "{PACKAGE} has no targets");
    let mut failed = Vec::new();
    for name in names.lines() {
        let (corpus, log) = (target(&format!("fuzz/corpus/{name}")), target(&format!("fuzz/{name}.log")));
        std::fs::create_dir_all(&corpus)?;
        let mut fuzzer = cargo_fuzz(&program, "run");
        fuzzer.env("CONCUR_FUZZ_CORPUS", &corpus).env("CONCUR_FUZZ_SCRATCH", target("fuzz/scratch"));
        fuzzer.arg(name).arg(&corpus).arg("--").args(LIMITS).args([format!("-max_total_time={seconds}"), format!("-seed={seed}")]);
        let (code, output) = fuzzer.arg(format!("-dict={PACKAGE}/tokens.dict")).capture()?;
        std::fs::write(&log, &output)?;
        match output.lines().find(|line| line.contains("\tDONE ")).filter(|_| code == Some(0)) {
            Some(statistics) => println!("{name:<12}{statistics}"),
            None => {
                // Lines that begin with `#` report progress.
                output.lines().filter(|line| !line.starts_with('#')).for_each(|line| println!("{line}"));
                failed.push(format!("{name} ({})", log.display()));
            }
        }
    }
    ensure!(failed.is_empty(), "these targets failed: {}. Their inputs are in {PACKAGE}/artifacts", failed.join(", "));
    Ok(())
}

fn cargo_fuzz(program: &Path, subcommand: &str) -> Command {
    let mut command = command(program);
    command.args([subcommand, "--fuzz-dir", PACKAGE]).args(BUILD_FLAGS).arg("--target-dir").arg(target("fuzz/build"));
    command
}
