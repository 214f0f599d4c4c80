//! `cargo xtask ci`, the *gate*: the checks that every change must pass. All steps that run code share one build, that of `cargo test`.

use crate::shell::{CommandExt, command, command_line, repository_files, run_parallel, script, target_path};
use crate::summary::Summary;
use crate::{UsageError, alerts, defects, interfaces, lint, parser_fuzz, sdk, shared_build, tools};
use anyhow::{Result, ensure};
use std::path::PathBuf;
use std::process::Command;

const SWEEP_SEEDS: &str = "100";

type Step = (&'static str, fn() -> Result<()>);

/// Fast steps come first.
const STEPS: [Step; 23] = [
    ("tools", install_tools),
    ("format", check_format),
    ("scripts", lint::check_scripts),
    ("types", lint::check_types),
    ("go", lint::check_go),
    ("interfaces", interfaces::check_libraries),
    ("alerts", alerts::check),
    ("benchmarks", || script("tools/benchmarks/render.py").arg("--check").run()),
    ("defects", defects::check_snippets),
    ("features", shared_build::check),
    ("clippy", run_clippy),
    ("docs", build_docs),
    ("generated", || protogen_command("test").run()),
    ("build", build_tests),
    ("test", || command_line("cargo test --workspace").run()),
    ("examples", run_examples),
    ("sdk", sdk::check_quickly),
    ("chart", interfaces::check_chart),
    ("demo", run_demo),
    ("sweep", run_seed_sweep),
    ("released", || system_tests("released_data::").arg("--ignored").run()),
    ("etcdctl", run_etcdctl_suite),
    ("differential", run_differential_fuzzer),
];

pub(crate) fn step_names() -> String {
    STEPS.map(|(name, _)| name).join(" ")
}

/// Runs the named steps, or all, until one fails.
pub(crate) fn run(names: &[&str]) -> Result<()> {
    if let Some(unknown) = names.iter().find(|name| STEPS.iter().all(|(step, _)| step != *name)) {
        return Err(UsageError(format!("unknown step `{unknown}`; the parts run with `cargo xtask full`")).into());
    }
    let mut summary = Summary::default();
    for (name, step) in STEPS.into_iter().filter(|(name, _)| names.is_empty() || names.contains(name)) {
        if !summary.run(name, format!("cargo xtask ci {name}"), step) {
            break;
        }
    }
    summary.finish()
}

/// Rewrites generated code first, because the binaries whose output is recorded are built from it.
pub(crate) fn bless() -> Result<()> {
    alerts::copy_into_chart()?;
    protogen_command("test").env("CONCUR_TEST_WRITE", "1").run()?;
    let mut golden_tests = command_line(
        "cargo test -q -p concur -p concur-cli -p concur-etcd-api -p concur-kv -p concur-server -p concur-sim --lib --test integration golden",
    );
    golden_tests.env("CONCUR_TEST_WRITE", "1").run()?;
    println!("review the changes with `git diff`");
    Ok(())
}

/// The system tests that match a filter. Further arguments go to the test harness.
pub(crate) fn system_tests(filter: &str) -> Command {
    command_line(&format!("cargo test --locked -q --workspace --test system -- {filter}"))
}

/// A Cargo command for the code generator, which is a workspace of its own.
fn protogen_command(subcommand: &str) -> Command {
    let mut command = command_line(&format!("cargo {subcommand} --locked -q --manifest-path tools/protogen/Cargo.toml"));
    command.arg("--target-dir").arg(target_path(""));
    command
}

/// Fails at the start, instead of after the tests, on a machine that lacks a tool.
fn install_tools() -> Result<()> {
    tools::require(&["curl", "etcdctl", "openssl", "python3", "shellcheck", "timeout"])?;
    tools::ruff()?;
    tools::mypy()?;
    tools::biome()?;
    tools::helm()?;
    sdk::install_from_source()?;
    interfaces::install_apidiff()?;
    tools::promtool()?;
    tools::debian_etcd().map(drop)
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

fn build_tests() -> Result<()> {
    command_line("cargo test --locked --workspace --no-run -q").run()?;
    shared_build::check_fresh()
}

/// Runs every example of the crates that users embed.
fn run_examples() -> Result<()> {
    tools::require(&["timeout"])?;
    command_line("cargo build --locked -q --workspace --examples").run()?;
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
    let concur = tools::build_concur()?;
    tools::strategies()?.iter().try_for_each(|strategy| command(&concur).args(["demo", "--once", "--strategy", strategy]).run())
}

fn run_seed_sweep() -> Result<()> {
    let concur = tools::build_concur()?;
    tools::strategies()?
        .iter()
        .try_for_each(|strategy| command(&concur).args(["check", "--strategy", strategy, "--seeds", SWEEP_SEEDS]).run())
}

fn run_etcdctl_suite() -> Result<()> {
    tools::require(&["etcdctl", "python3"])?;
    let concur = tools::build_concur()?;
    let suite = |strategy: &String| {
        let mut suite = script("tests/compat/etcdctl.sh");
        suite.arg(&concur).arg(strategy);
        suite
    };
    run_parallel(3, tools::strategies()?.iter().map(suite).collect())
}

fn run_differential_fuzzer() -> Result<()> {
    fuzzer_command(&tools::debian_etcd()?, "raft", 3, 31_316)?.args(["--calls", "4000"]).run()
}

/// The differential fuzzer, which sends the same random calls to `etcd` and to Concur.
pub(crate) fn fuzzer_command(etcd: &std::path::Path, strategy: &str, members: usize, seed: u64) -> Result<Command> {
    let mut fuzzer = command(target_path("debug/concur-fuzz"));
    fuzzer.arg("--etcd").arg(etcd).arg("--concur").arg(tools::build_concur()?);
    fuzzer.args(["--strategy", strategy, "--members", &members.to_string(), "--seed", &seed.to_string()]);
    // Syncs cost nothing on a memory file system, so far more calls are compared.
    if std::path::Path::new("/dev/shm").is_dir() {
        fuzzer.args(["--scratch", "/dev/shm"]);
    }
    Ok(fuzzer)
}
