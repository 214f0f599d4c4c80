//! The builds that checks share, and the paths of their results. The runner makes each build once, before the checks that need it.

use crate::check::Load::{Computes, Waits};
use crate::check::{Check, Options};
use crate::shell::{CommandExt, command, command_line, read_file, target_path, write_if_changed};
use crate::test_programs::TestPrograms;
use crate::{released, rigs, sdk, shared_build, test_suites, tools};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::process::Command;

pub(crate) const BUILDS: &[Check] = &[
    Check::new("tools", Waits(1), |_| install_tools()),
    Check::new("build", Computes, |_| build_tests()),
    Check::new("shipped", Computes, build_shipped_program).needs(&["build"]),
    Check::new("bench-suites", Computes, build_bench_suites).needs(&["shipped"]),
    Check::new("earlier-releases", Computes, |_| released::build_all()),
];

const TEST_LIST: &str = "checks/test-programs.json";
const LIBRARY_LIST: &str = "checks/libraries.json";

/// A compiled crate of `build`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Library {
    pub(crate) name: String,
    pub(crate) files: Vec<PathBuf>,
}

/// The program of `build`, with debug assertions.
pub(crate) fn debug_program() -> PathBuf {
    target_path("debug/concur")
}

/// The program of `shipped`. Its directory also has the examples of `build`.
pub(crate) fn shipped_program() -> PathBuf {
    target_path("shipped/concur")
}

/// The program of `bench-suites`. It measures the shipped program, which is beside it.
pub(crate) fn bench_suites_program() -> PathBuf {
    target_path("shipped/concur-bench-suites")
}

pub(crate) fn libraries() -> Result<Vec<Library>> {
    Ok(serde_json::from_str(&read_file(&target_path(LIBRARY_LIST))?)?)
}

pub(crate) fn test_programs() -> Result<TestPrograms> {
    Ok(serde_json::from_str(&read_file(&target_path(TEST_LIST))?)?)
}

/// A test program of `build`, with arguments for the test harness.
pub(crate) fn tests(package: &str, target: &str, arguments: &str) -> Result<Command> {
    let mut tests = test_programs()?.command(package, target)?;
    tests.args(arguments.split_whitespace());
    Ok(tests)
}

/// System tests whose servers and commands are the shipped program.
pub(crate) fn system_tests(arguments: &str) -> Result<Command> {
    let mut tests = tests("concur-system-tests", "system", arguments)?;
    tests.env("CONCUR_TEST_BINARY", shipped_program());
    Ok(tests)
}

/// The names of the protocols, without their variants.
pub(crate) fn strategies() -> Result<Vec<String>> {
    select_strategies(|strategy| strategy["name"] == strategy["protocol"])
}

/// The strategies that have a leader, including their variants with direct votes.
pub(crate) fn strategies_with_leader() -> Result<Vec<String>> {
    select_strategies(|strategy| strategy["leader"] == true)
}

fn select_strategies(is_selected: impl Fn(&serde_json::Value) -> bool) -> Result<Vec<String>> {
    let strategy_list: Vec<serde_json::Value> =
        serde_json::from_str(&command(debug_program()).args(["strategies", "-o", "json"]).read_stdout()?)?;
    let selected = strategy_list.iter().filter(|strategy| is_selected(strategy));
    let names: Option<Vec<String>> = selected.map(|strategy| Some(strategy["name"].as_str()?.to_owned())).collect();
    names.filter(|names| !names.is_empty()).context("`concur strategies` lists no names")
}

/// Installs what the gate needs after the build, so that a missing tool is reported early. Each linter installs itself.
fn install_tools() -> Result<()> {
    tools::require(&["age", "curl", "etcdctl", "openssl", "python3", "shellcheck", "timeout"])?;
    tools::helm()?;
    tools::debian_etcd()?;
    sdk::install_from_source()
}

fn build_tests() -> Result<()> {
    let programs = TestPrograms::build(&mut command_line("cargo test --locked --workspace --no-run -q"))?;
    write_if_changed(&target_path(TEST_LIST), &serde_json::to_vec(&programs)?)?;
    test_suites::check_coverage(&programs)?;
    shared_build::check_fresh()?;
    build_programs()
}

/// Builds the programs and the examples, and lists the libraries that they use.
fn build_programs() -> Result<()> {
    let mut build = command_line("cargo build --locked -q --workspace --exclude xtask --bins --examples");
    let mut libraries = Vec::new();
    for message in build.args(["--message-format", "json-render-diagnostics"]).read_stdout()?.lines() {
        let mut message: serde_json::Value = serde_json::from_str(message)?;
        let kind = &message["target"]["kind"][0];
        if message["reason"] == "compiler-artifact" && (kind == "lib" || kind == "proc-macro") {
            let name = serde_json::from_value(message["target"]["name"].take())?;
            libraries.push(Library { name, files: serde_json::from_value(message["filenames"].take())? });
        }
    }
    write_if_changed(&target_path(LIBRARY_LIST), &serde_json::to_vec(&libraries)?)
}

/// The same build as that of `packaging/build`, unless the options choose the debug program.
fn build_shipped_program(options: &Options) -> Result<()> {
    let program = if options.is_debug {
        debug_program()
    } else {
        command_line("cargo build --locked -q --profile dist --package concur-cli --features object-storage").run()?;
        target_path("dist/concur")
    };

    let dir = target_path("shipped");
    if dir.exists() {
        std::fs::remove_dir_all(&dir)?;
    }
    std::fs::create_dir(&dir)?;
    std::fs::hard_link(program, shipped_program())?;
    for name in ["examples", "scheduler"] {
        std::os::unix::fs::symlink(target_path("debug").join(name), dir.join(name))?;
    }
    Ok(())
}

fn build_bench_suites(options: &Options) -> Result<()> {
    let program = if options.is_debug { target_path("debug/concur-bench-suites") } else { rigs::build_bench_suites()? };
    Ok(std::fs::hard_link(program, bench_suites_program())?)
}
