//! Checks that the Python package, the Go module and the chart keep the interfaces of released commits.

use crate::shell::{CommandExt, command, command_line, files_below, repository_root, target_path};
use crate::{released, sdk, tools};
use anyhow::{Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;

const APIDIFF_VERSION: &str = "v0.0.0-20261211212107-2c960c75c82f";

pub(crate) fn check_libraries() -> Result<()> {
    let python = sdk::python();
    for tree in released_trees()? {
        command(&python).arg("tests/released/python_api.py").args([&tree, &repository_root()]).run()?;
        check_go_module(&tree)?;
    }
    Ok(())
}

/// Runs all tests of the chart that need no Kubernetes.
pub(crate) fn check_chart() -> Result<()> {
    chart_tests()?.run()
}

pub(crate) fn chart_tests() -> Result<Command> {
    let mut tests = sdk::pytest_command(&sdk::python(), "tests/deployment/test_rendered_chart.py")?;
    tests.env("HELM", tools::helm()?).env("PROMTOOL", tools::promtool()?);
    tests.env("RELEASED_TREES", std::env::join_paths(released_trees()?)?);
    Ok(tests)
}

/// The sources of the releases that promise these interfaces: those with a listing of their metrics.
fn released_trees() -> Result<Vec<PathBuf>> {
    let listings = files_below(&repository_root().join("tests/released/metrics"))?;
    listings.iter().map(|listing| released::checkout(&listing.file_stem().unwrap_or_default().to_string_lossy())).collect()
}

fn check_go_module(tree: &Path) -> Result<()> {
    let (apidiff, released_api) = (install_apidiff()?, target_path("checks/go-api"));
    let mut export = sdk::with_programs(command(&apidiff))?;
    export.args(["-m", "-w"]).arg(&released_api).arg("concur").current_dir(tree.join("sdk/go")).run()?;

    let mut compare = sdk::with_programs(command(&apidiff))?;
    compare.args(["-m", "-incompatible"]).arg(&released_api).arg("concur").current_dir(repository_root().join("sdk/go"));
    let report = compare.read_stdout()?;

    // A new RPC adds a method to the generated interface of its client, which gRPC does not count as a break.
    let is_new_rpc = |line: &str| line.contains("pb.") && line.contains("Client.") && line.ends_with(": added");
    let breaks: Vec<&str> = report.lines().filter(|line| !is_new_rpc(line)).collect();
    ensure!(breaks.is_empty(), "sdk/go breaks the API in {}:\n{}", tree.display(), breaks.join("\n"));
    Ok(())
}

fn install_apidiff() -> Result<PathBuf> {
    tools::install_once(&format!("apidiff-{APIDIFF_VERSION}"), "apidiff", |dir| {
        let install = command_line(&format!("go install golang.org/x/exp/cmd/apidiff@{APIDIFF_VERSION}"));
        sdk::with_programs(install)?.env("GOBIN", dir).run()
    })
}
