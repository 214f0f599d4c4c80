//! The checks of the libraries for Python and Go, in `sdk/`.

use crate::builds::{debug_program, shipped_program};
use crate::shell::{CommandExt, command, command_line, files_below, script, target_path};
use crate::tools;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use std::process::Command;

const GO_MINOR_MIN: u32 = 27;
const PYTHON_TESTS: &str = "sdk/python/tests";
/// Pins the versions of all Python tools. The gate installs only some of them.
const REQUIREMENTS: &str = "sdk/python/tests/requirements.txt";
const GATE_PACKAGES: [&str; 4] = ["pandas-stubs", "pytest", "pytest-xdist", "pyyaml"];

/// The gate's step: the tests of both libraries but the slow ones, the shop's, and the quick scenarios for three languages.
pub(crate) fn check_quickly() -> Result<()> {
    let python = python();
    with_programs(script("sdk/go/check.sh"))?.run()?;
    pytest_command(&python, PYTHON_TESTS)?.args(["-m", "not slow"]).run()?;
    pytest_command(&python, "examples/shop")?.run()?;
    scenarios_command(&debug_program())?.arg("--quick").run()
}

/// The part `sdk`: all tests of both libraries, those for Python against its wheel, the shop's erasure, and the scenarios for three languages.
pub(crate) fn check_fully(lock_rounds: u64) -> Result<()> {
    tools::require(&["chromium", "curl", "etcdctl", "openssl", "protoc"])?;
    check_wheel()?;
    // The race detector compiles all dependencies again, which is too slow for the gate.
    with_programs(script("sdk/go/check.sh"))?.arg("-race").env("CGO_ENABLED", "1").run()?;
    with_programs(script("sdk/go/generate.sh"))?.arg("--check").run()?;
    command(python()).arg("tests/sdk/shop_erasure.py").arg(shipped_program()).run()?;
    scenarios_command(&shipped_program())?.args(["--rounds", &lock_rounds.to_string()]).run()
}

/// The scenarios for Python and Go behind HAProxy and nginx.
pub(crate) fn check_behind_proxies() -> Result<()> {
    let proxy_path = tools::path_with_proxies()?;
    let path = std::env::join_paths(install_go()?.into_iter().chain(std::env::split_paths(&proxy_path)))?;
    scenarios_command(&shipped_program())?.args(["--proxies", "--languages", "python,asyncio,go"]).env("PATH", path).run()
}

/// Installs the wheel into a new environment outside the checkout, and runs the tests and the notebooks there.
fn check_wheel() -> Result<()> {
    let (dir, rendered_dir) = (std::env::temp_dir().join(format!("concur-sdk-{}", std::process::id())), target_path("notebooks"));
    let wheel = script("packaging/wheel").arg(shipped_program()).arg(&dir).read_stdout()?;
    let result = install_python(&dir.join("venv"), &["-r", REQUIREMENTS, &format!("{}[lab,figures]", wheel.trim())]).and_then(|python| {
        pytest_command(&python, PYTHON_TESTS)?.env("CONCUR_BINARY", shipped_program()).env("CONCUR_NOTEBOOKS_DIR", &rendered_dir).run()
    });
    std::fs::remove_dir_all(&dir)?;
    result.inspect(|()| println!("the rendered notebooks are in {}", rendered_dir.display()))
}

/// Installs the wheel of `packaging/build`, and returns its program.
pub(crate) fn install_released_wheel(venv: &Path) -> Result<PathBuf> {
    let is_wheel = |path: &PathBuf| path.parent() == Some(target_path("dist").as_path()) && path.extension() == Some("whl".as_ref());
    let wheel = files_below(&target_path("dist"))?.into_iter().find(is_wheel).context("packaging/build has made no wheel")?;
    Ok(install_python(venv, &[&wheel.to_string_lossy()])?.with_file_name("concur"))
}

/// The interpreter that has the package, after the build `tools`.
pub(crate) fn python() -> PathBuf {
    target_path("tools/sdk/bin/python")
}

/// Installs the package as the manual says.
pub(crate) fn install_from_source() -> Result<()> {
    install_python(&target_path("tools/sdk"), &[&["-c", REQUIREMENTS, "./sdk/python[lab,figures]"], &GATE_PACKAGES[..]].concat()).map(drop)
}

/// Installs packages into a virtual environment, and returns its interpreter.
pub(crate) fn install_python(venv: &Path, pip_arguments: &[&str]) -> Result<PathBuf> {
    let python = venv.join("bin/python");
    if !venv.join("bin/pip").exists() {
        tools::require_venv()?;
        command_line("python3 -m venv").arg(venv).run()?;
    }
    command(&python).args(["-m", "pip", "install", "-q", "--no-compile", "--disable-pip-version-check"]).args(pip_arguments).run()?;
    Ok(python)
}

pub(crate) fn pytest_command(python: &Path, tests: &str) -> Result<Command> {
    let mut pytest = command(python);
    pytest.args(["-m", "pytest", "-q", "-p", "no:cacheprovider", tests]);
    with_programs(pytest)
}

fn scenarios_command(program: &Path) -> Result<Command> {
    let mut scenarios = with_programs(command(python()))?;
    scenarios.arg("tests/sdk/run.py").arg(program.with_file_name("")).env("CONCUR_BINARY", program);
    Ok(scenarios)
}

/// Lets a command find `concur` and a recent Go.
pub(crate) fn with_programs(mut command: Command) -> Result<Command> {
    if let Some(go_dir) = install_go()? {
        let path = std::env::var_os("PATH").unwrap_or_default();
        command.env("PATH", std::env::join_paths([go_dir].into_iter().chain(std::env::split_paths(&path)))?).env_remove("GOROOT");
    }
    command.env("CGO_ENABLED", "0").env("CONCUR_BINARY", debug_program());
    Ok(command)
}

/// If the Go on `PATH` is missing or too old, installs conda-forge's and returns its directory.
fn install_go() -> Result<Option<PathBuf>> {
    if command_line("go env GOVERSION").read_stdout().is_ok_and(|version| go_minor(&version) >= Some(GO_MINOR_MIN)) {
        return Ok(None);
    }
    let go = tools::conda_program(&format!("go-1.{GO_MINOR_MIN}"), &format!("go-nocgo=1.{GO_MINOR_MIN}"), "go");
    Ok(Some(go.with_context(|| format!("Go 1.{GO_MINOR_MIN} or later is not on PATH"))?.with_file_name("")))
}

/// The 26 of `go1.26.8` or `go1.26rc1`.
fn go_minor(version: &str) -> Option<u32> {
    version.strip_prefix("go1.")?.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}
