//! The tests of the Helm chart that need no Kubernetes. They include the values of the last release.

use crate::released::{self, LAST_RELEASE_COMMIT};
use crate::shell::CommandExt;
use crate::{sdk, tools};
use anyhow::Result;
use std::process::Command;

pub(crate) fn check() -> Result<()> {
    chart_tests()?.run()
}

pub(crate) fn chart_tests() -> Result<Command> {
    let mut tests = sdk::pytest_command(&sdk::python(), "tests/deployment/test_rendered_chart.py")?;
    tests.env("HELM", tools::helm()?).env("PROMTOOL", tools::promtool()?);
    tests.env("RELEASED_TREE", released::checkout(LAST_RELEASE_COMMIT)?);
    Ok(tests)
}
