//! `TestPrograms` lists the test executables of one build. Checks run them directly, because Cargo would wait for any other check that compiles.

use crate::shell::{CommandExt, command};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct TestPrograms(Vec<TestProgram>);

#[derive(Serialize, Deserialize)]
struct TestProgram {
    package: String,
    /// `lib`, or the name of an integration test or a binary.
    target: String,
    executable: PathBuf,
    package_dir: PathBuf,
}

impl TestPrograms {
    /// Runs a Cargo command that builds tests.
    pub(crate) fn build(cargo: &mut Command) -> Result<Self> {
        let mut programs = Vec::new();
        for message in cargo.args(["--message-format", "json-render-diagnostics"]).read_stdout()?.lines() {
            let message: serde_json::Value = serde_json::from_str(message)?;
            if message["profile"]["test"] != true {
                continue;
            }

            let text =
                |pointer| message.pointer(pointer).and_then(|value| value.as_str()).with_context(|| format!("no {pointer} in {message}"));
            let manifest_path = Path::new(text("/manifest_path")?);
            let manifest: toml::Table = crate::shell::read_file(manifest_path)?.parse()?;
            programs.push(TestProgram {
                package: manifest["package"]["name"].as_str().context("a package has no name")?.into(),
                target: if text("/target/kind/0")? == "lib" { "lib" } else { text("/target/name")? }.into(),
                executable: text("/executable")?.into(),
                package_dir: manifest_path.with_file_name(""),
            });
        }
        Ok(Self(programs))
    }

    /// The command that runs a package's unit tests, if `target` is `lib`, or else its integration test of that name.
    pub(crate) fn command(&self, package: &str, target: &str) -> Result<Command> {
        let program = self.0.iter().find(|program| program.package == package && program.target == target);
        Ok(program.with_context(|| format!("{package} has no test target `{target}`"))?.command())
    }

    /// The programs of the packages that `is_selected` accepts.
    pub(crate) fn of_packages(mut self, is_selected: impl Fn(&str) -> bool) -> Self {
        self.0.retain(|program| is_selected(&program.package));
        self
    }

    /// Each program's package and target.
    pub(crate) fn targets(&self) -> Vec<(String, String)> {
        self.0.iter().map(|program| (program.package.clone(), program.target.clone())).collect()
    }

    pub(crate) fn executables(&self) -> BTreeSet<&Path> {
        self.0.iter().map(|program| program.executable.as_path()).collect()
    }

    pub(crate) fn all_commands(&self) -> Vec<Command> {
        self.0.iter().map(TestProgram::command).collect()
    }
}

impl TestProgram {
    fn command(&self) -> Command {
        let mut command = command(&self.executable);
        command.current_dir(&self.package_dir);
        command
    }
}
