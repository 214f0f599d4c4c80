//! Runs every test of the workspace once: first the README's `cargo test`, and then the tests of the packages that it leaves out.

use crate::builds;
use crate::shell::{CommandExt, command_line};
use crate::test_programs::TestPrograms;
use anyhow::{Result, ensure};
use serde::Deserialize;
use std::process::Command;

/// The README's command, which tests the workspace's default members.
const QUICK_SUITE: &str = "cargo test";

/// Runs both suites. A failure in one program does not stop the others.
pub(crate) fn run_all() -> Result<()> {
    let workspace = Workspace::read()?;
    let mut commands = vec![command_line(&format!("{QUICK_SUITE} --no-fail-fast"))];
    // These run without Cargo, which would wait for clippy's lock on the build directory. Doctests need Cargo, so they come last.
    commands.extend(workspace.remaining_programs(builds::test_programs()?).all_commands());
    commands.push(workspace.remaining_doctests());

    let mut failures = Vec::new();
    for mut command in commands {
        println!("-- {}", command.get_program().display());
        if let Err(error) = command.run() {
            failures.push(format!("{error:#}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Checks that [`run_all`] runs each test target exactly once, and only programs of the given build of the whole workspace.
pub(crate) fn check_coverage(whole_build: &TestPrograms) -> Result<()> {
    let workspace = Workspace::read()?;
    let quick_programs = TestPrograms::build(command_line(QUICK_SUITE).args(["--locked", "--no-run", "-q"]))?;
    let rebuilt = Vec::from_iter(quick_programs.executables().difference(&whole_build.executables()).copied());
    ensure!(rebuilt.is_empty(), "`{QUICK_SUITE}` does not share the build of {rebuilt:?}; run `cargo xtask ci features`");

    let remaining_programs = workspace.remaining_programs(builds::test_programs()?);
    workspace.check_each_runs_once(&[quick_programs.targets(), remaining_programs.targets()].concat())
}

/// A part of the output of `cargo metadata`.
#[derive(Deserialize)]
struct Workspace {
    packages: Vec<Package>,
    #[serde(rename = "workspace_default_members")]
    default_member_ids: Vec<String>,
}

#[derive(Deserialize)]
struct Package {
    id: String,
    name: String,
    targets: Vec<Target>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
    #[serde(rename = "test")]
    is_tested: bool,
    #[serde(rename = "doctest")]
    has_doctests: bool,
}

impl Workspace {
    fn read() -> Result<Self> {
        Ok(serde_json::from_str(&command_line("cargo metadata --no-deps --format-version 1").read_stdout()?)?)
    }

    fn default_members(&self) -> Vec<&str> {
        let packages = self.packages.iter().filter(|package| self.default_member_ids.contains(&package.id));
        packages.map(|package| package.name.as_str()).collect()
    }

    fn remaining_programs(&self, whole_build: TestPrograms) -> TestPrograms {
        let default_members = self.default_members();
        whole_build.of_packages(|package| !default_members.contains(&package))
    }

    fn remaining_doctests(&self) -> Command {
        let mut cargo = command_line("cargo test --locked --doc --no-fail-fast --workspace");
        for package in &self.packages {
            // `--doc` would override a library's `doctest = false`.
            let disables_doctests = package.targets.iter().any(|target| target.kind == ["lib"] && !target.has_doctests);
            if disables_doctests || self.default_member_ids.contains(&package.id) {
                cargo.args(["--exclude", &package.name]);
            }
        }
        cargo
    }

    /// `planned` has the package and the target of each test program that will run, named as in [`TestPrograms`].
    fn check_each_runs_once(&self, planned: &[(String, String)]) -> Result<()> {
        let mut errors = Vec::new();
        for package in &self.packages {
            for target in package.targets.iter().filter(|target| target.is_tested) {
                let name = if target.kind == ["lib"] { "lib" } else { &target.name };
                let count = planned.iter().filter(|planned| planned.0 == package.name && planned.1 == name).count();
                if count != 1 {
                    errors.push(format!("`{name}` of {} would run {count} times", package.name));
                }
            }
        }
        ensure!(errors.is_empty(), "the gate must run each test target once:\n  {}", errors.join("\n  "));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::{read_file, repository_root};
    use serde_json::json;

    /// A default member with unit tests and an untested program, a member with an integration test, and one without tests.
    fn workspace() -> Workspace {
        let metadata = json!({
            "workspace_default_members": ["quick-id"],
            "packages": [
                {"id": "quick-id", "name": "quick", "targets": [
                    {"name": "quick", "kind": ["lib"], "test": true, "doctest": true},
                    {"name": "program", "kind": ["bin"], "test": false, "doctest": false},
                ]},
                {"id": "slow-id", "name": "slow", "targets": [{"name": "system", "kind": ["test"], "test": true, "doctest": false}]},
                {"id": "generated-id", "name": "generated", "targets": [
                    {"name": "code", "kind": ["lib"], "test": false, "doctest": false},
                ]},
            ],
        });
        serde_json::from_value(metadata).unwrap()
    }

    fn check(planned: &[(&str, &str)]) -> Result<()> {
        let planned = Vec::from_iter(planned.iter().map(|&(package, target)| (package.to_owned(), target.to_owned())));
        workspace().check_each_runs_once(&planned)
    }

    #[test]
    fn second_suite_has_exactly_the_packages_that_are_not_default_members() {
        let whole_build = json!([
            {"package": "quick", "target": "lib", "executable": "quick-1", "package_dir": "quick"},
            {"package": "slow", "target": "system", "executable": "system-1", "package_dir": "slow"},
        ]);
        let remaining = workspace().remaining_programs(serde_json::from_value(whole_build).unwrap());
        assert_eq!(remaining.targets(), [("slow".to_owned(), "system".to_owned())]);

        let doctests = workspace().remaining_doctests();
        let selection = ["--workspace", "--exclude", "quick", "--exclude", "generated"].map(AsRef::as_ref);
        assert!(Vec::from_iter(doctests.get_args()).ends_with(&selection), "{doctests:?}");
    }

    #[test]
    fn target_that_is_left_out_or_repeated_is_named() {
        check(&[("quick", "lib"), ("slow", "system")]).unwrap();

        let left_out = check(&[("quick", "lib")]).unwrap_err().to_string();
        assert!(left_out.ends_with("`system` of slow would run 0 times"), "{left_out}");

        let repeated = check(&[("quick", "lib"), ("quick", "lib"), ("slow", "system")]).unwrap_err().to_string();
        assert!(repeated.ends_with("`lib` of quick would run 2 times"), "{repeated}");
    }

    #[test]
    fn gate_runs_the_command_of_the_readme() {
        let readme = read_file(&repository_root().join("README.md")).unwrap();
        assert!(readme.contains(&format!("\n$ {QUICK_SUITE}\n")));
    }
}
