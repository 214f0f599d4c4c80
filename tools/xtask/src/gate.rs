//! `cargo xtask ci`, the *gate*: the checks that every change must pass. All steps that run code share one build, that of the tests.

use crate::builds::{self, debug_program};
use crate::check::Check;
use crate::check::Load::{Computes, Waits};
use crate::runner::Input::{self, Code, Files, Package};
use crate::shell::{CommandExt, command, command_line, repository_files, run_parallel, script, target_path};
use crate::{alerts, chart, defects, lint, parser_fuzz, released_manual, sdk, shared_build, test_suites, tools};
use anyhow::{Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;

const SWEEP_SEEDS: &str = "100";

pub(crate) const PROGRAM: Input = Package("concur-cli");
pub(crate) const RUST_CODE: Input = Code(&["crates", "examples", "tests", "tools"]);
pub(crate) const ALL_FILES: Input = Files(&[""]);

/// Steps start in this order, as soon as there is room. The linters run beside the build, and the computing steps beside the tests.
#[rustfmt::skip]
pub(crate) const STEPS: &[Check] = &[
    Check::new("ci/test", Waits(4), |_| test_suites::run_all()).needs(&["build"]).reads(&[ALL_FILES]),
    Check::new("ci/sdk", Waits(2), |_| sdk::check_quickly()).needs(&["tools", "build"]).reads(&[ALL_FILES]),
    Check::new("ci/released", Waits(1), |_| open_released_data()).needs(&["tools", "build"]).reads(&[RUST_CODE]),
    Check::new("ci/manual", Waits(2), |_| released_manual::check()).needs(&["tools", "build"]).reads(&[ALL_FILES]),
    Check::new("ci/etcdctl", Waits(1), |_| run_etcdctl_suite()).needs(&["build"]).reads(&[PROGRAM, Code(&["tests"])]),
    Check::new("ci/chart", Waits(1), |_| chart::check()).needs(&["tools", "build"]).reads(&[ALL_FILES]),
    Check::new("ci/differential", Waits(1), |_| run_differential_fuzzer()).needs(&["build"]).reads(&[PROGRAM, Code(&["tools/fuzz"])]),
    Check::new("ci/examples", Waits(1), |_| run_examples()).needs(&["build"]).reads(&[PROGRAM]),
    Check::new("ci/demo", Waits(1), |_| run_demo()).needs(&["build"]).reads(&[PROGRAM]),
    Check::new("ci/format", Waits(1), |_| check_format()).reads(&[ALL_FILES]),
    Check::new("ci/scripts", Waits(1), |_| lint::check_scripts()).reads(&[ALL_FILES]),
    Check::new("ci/types", Waits(1), |_| lint::check_types()).needs(&["tools"]).reads(&[ALL_FILES]),
    Check::new("ci/go", Waits(3), |_| lint::check_go()).reads(&[ALL_FILES]),
    Check::new("ci/alerts", Waits(1), |_| alerts::check()).reads(&[Files(&["packaging", "docs/operate/monitoring.md"])]),
    Check::new("ci/benchmarks", Waits(1), |_| script("tools/benchmarks/render.py").arg("--check").run()).needs(&["tools"]).reads(&[ALL_FILES]),
    Check::new("ci/defects", Waits(1), |_| defects::check_snippets()).reads(&[RUST_CODE]),
    Check::new("ci/features", Waits(1), |_| shared_build::check()).reads(&[RUST_CODE]),
    // The sweep needs no Cargo, so `cargo test` can start before clippy locks the build directory.
    Check::new("ci/sweep", Computes, |_| run_seed_sweep()).needs(&["build"]).reads(&[PROGRAM, Code(&["tools/simulations", "tests/simulator"])]),
    Check::new("ci/clippy", Computes, |_| run_clippy()).reads(&[RUST_CODE]),
    Check::new("ci/docs", Computes, |_| build_docs()).reads(&[RUST_CODE]),
    Check::new("ci/generated", Computes, |_| protogen_command("test").run()).reads(&[Code(&["crates/concur-proto", "tools/protogen", "sdk"])]),
];

pub(crate) fn step_names() -> String {
    Vec::from_iter(STEPS.iter().map(|step| step.name.trim_start_matches("ci/"))).join(" ")
}

/// Rewrites generated code first, because the binaries whose output is recorded are built from it.
pub(crate) fn bless() -> Result<()> {
    alerts::copy_into_chart()?;
    protogen_command("test").env("CONCUR_TEST_WRITE", "1").run()?;
    let mut golden_tests = command_line(
        "cargo test -q -p concur -p concur-cli -p concur-etcd-api -p concur-kv -p concur-server -p concur-sim-tests --lib --test integration golden",
    );
    golden_tests.env("CONCUR_TEST_WRITE", "1").run()?;
    println!("review the changes with `git diff`");
    Ok(())
}

/// A Cargo command for the code generator, which is a workspace of its own.
fn protogen_command(subcommand: &str) -> Command {
    let mut command = command_line(&format!("cargo {subcommand} --locked -q --manifest-path tools/protogen/Cargo.toml"));
    command.arg("--target-dir").arg(target_path(""));
    command
}

fn check_format() -> Result<()> {
    command_line("cargo fmt --all --check").run()?;
    parser_fuzz::check_format()?;
    command_line("cargo fmt --check --manifest-path tools/protogen/Cargo.toml").run()
}

fn run_clippy() -> Result<()> {
    command_line("cargo clippy --locked -q --workspace --all-targets -- -D warnings").run()?;
    command_line("cargo clippy --locked -q --package concur --no-default-features -- -D warnings").run()?;
    protogen_command("clippy").args(["--all-targets", "--", "-D", "warnings"]).run()
}

fn build_docs() -> Result<()> {
    command_line("cargo doc --locked -q --workspace --no-deps").env("RUSTDOCFLAGS", "-D warnings").run()
}

fn open_released_data() -> Result<()> {
    builds::tests("concur-system-tests", "system", "released_data:: --ignored --skip matrix")?.run()
}

/// Runs every example of the crates that users embed.
fn run_examples() -> Result<()> {
    tools::require(&["timeout"])?;
    let is_example = |path: &PathBuf| ["crates/concur/examples", "crates/concur-client/examples"].iter().any(|dir| path.starts_with(dir));
    let run = |path: PathBuf| {
        let mut example = command_line("timeout 300");
        example.arg(target_path("debug/examples").join(path.file_stem().unwrap_or_default()));
        example
    };
    let examples: Vec<Command> = repository_files()?.into_iter().filter(is_example).map(run).collect();
    ensure!(!examples.is_empty(), "no examples were found");
    run_parallel(3, examples)
}

fn run_demo() -> Result<()> {
    let concur = debug_program();
    builds::strategies()?.iter().try_for_each(|strategy| command(&concur).args(["demo", "--once", "--strategy", strategy]).run())
}

fn run_seed_sweep() -> Result<()> {
    let concur = debug_program();
    for strategy in builds::strategies()? {
        command(&concur).args(["check", "--strategy", &strategy, "--seeds", SWEEP_SEEDS]).run()?;
    }
    builds::tests("concur-sim-tests", "integration", "--ignored growth::")?.run()
}

fn run_etcdctl_suite() -> Result<()> {
    tools::require(&["etcdctl", "python3"])?;
    let concur = debug_program();
    let suite = |strategy: &String| {
        let mut suite = script("tests/compat/etcdctl.sh");
        suite.arg(&concur).arg(strategy);
        suite
    };
    run_parallel(3, builds::strategies()?.iter().map(suite).collect())
}

fn run_differential_fuzzer() -> Result<()> {
    fuzzer_command(&debug_program(), &tools::debian_etcd()?, "raft", 3, 31_316)?.args(["--calls", "4000"]).run()
}

/// The differential fuzzer, which sends the same random calls to `etcd` and to Concur.
pub(crate) fn fuzzer_command(concur: &Path, etcd: &Path, strategy: &str, members: usize, seed: u64) -> Result<Command> {
    let mut fuzzer = command(target_path("debug/concur-fuzz"));
    fuzzer.arg("--etcd").arg(etcd).arg("--concur").arg(concur);
    fuzzer.args(["--strategy", strategy, "--members", &members.to_string(), "--seed", &seed.to_string()]);
    // Syncs cost nothing on a memory file system, so far more calls are compared.
    if Path::new("/dev/shm").is_dir() {
        fuzzer.args(["--scratch", "/dev/shm"]);
    }
    Ok(fuzzer)
}
