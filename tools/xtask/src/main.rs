//! Internal: `cargo xtask`, the entry point of every check. CONTRIBUTING.md says which check a change needs.

mod alerts;
mod benchmarks;
mod builds;
mod chart;
mod check;
mod defects;
mod delays;
mod frozen_copy;
mod full;
mod gate;
mod git_dependency;
#[cfg(test)]
mod layers;
#[cfg(test)]
mod links;
mod lint;
mod overload;
mod packages;
mod parser_fuzz;
mod released;
mod released_manual;
mod rigs;
mod runner;
mod sdk;
mod selection;
mod shared_build;
mod shell;
mod targets;
mod test_programs;
mod test_suites;
mod tools;
mod version;

use anyhow::{Context, Result};
use builds::BUILDS;
use full::PARTS;
use gate::STEPS;
use runner::IncompleteError;
use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask COMMAND

  ci [STEP...]             the gate that every change must pass, or some of its steps
  full [PART[=COUNT]...]   the long checks; all parts if none is named
      --quick              use reduced counts
      --debug              run the debug program instead of building the shipped one; too slow for measurements
      --resume             skip the checks, sweeps and defects that have passed with the same inputs
      --budget MINUTES     start nothing that would end later than this, by its last duration
      --only TEXT          defects: run only those whose name contains TEXT; separate alternatives with commas
                           overload: run only a STRATEGY, a LIMIT (cpu, disk, link), a STRATEGY/LIMIT, or the `tests`
  all [CHECK...]           the gate and the long checks, with the flags of `full`. A CHECK is a PART or ci/STEP
  release [CHECK...]       run `all --quick --resume` in a frozen copy of one commit
      --commit COMMIT      check this commit instead of HEAD
  status [CHECK...]        whether each check has passed with its current inputs, and its duration; add --quick for those of `release`
  check MODE [FLAG...]     simulate one of Concur's own features, such as --namespaces or --tree; --help lists the modes
  bench SUITE [FLAG...]    start clusters of the shipped build and of etcd, and measure them; --help lists the suites
  version VERSION          raise the version of every package
  benchmarks [SECTION...]  measure the shipped build and generate docs/reference/benchmarks.md; takes the flags of tools/benchmarks/measure.py
  bless                    rewrite golden files and generated code
  gallery                  rewrite the tables and pictures of docs/choose/gallery.md
";

/// The command line is wrong.
#[derive(Debug)]
struct UsageError(String);

impl std::fmt::Display for UsageError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for UsageError {}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned()).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<UsageError>() => {
            eprintln!("error: {error}\n\n{}", help());
            ExitCode::from(64)
        }
        Err(error) if error.is::<IncompleteError>() => {
            eprintln!("incomplete: {error}");
            ExitCode::from(IncompleteError::EXIT_CODE)
        }
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &[&str]) -> Result<()> {
    match arguments {
        // These programs have their own help.
        ["check", arguments @ ..] => rigs::check(arguments),
        ["bench", arguments @ ..] => rigs::bench(arguments),
        _ if matches!(arguments, [] | ["help"]) || arguments.iter().any(|argument| matches!(*argument, "-h" | "--help")) => {
            print!("{}", help());
            Ok(())
        }
        ["ci", arguments @ ..] => runner::run(selection::parse(arguments, &[STEPS])?, BUILDS),
        ["full", arguments @ ..] => runner::run(selection::parse(arguments, &[PARTS])?, BUILDS),
        ["all", arguments @ ..] => runner::run(selection::parse(arguments, &[STEPS, PARTS])?, BUILDS),
        ["release", arguments @ ..] => check_release(arguments),
        ["status", arguments @ ..] => runner::print_status(selection::parse(arguments, &[STEPS, PARTS])?),
        ["worker", name, options] => runner::worker::main(selection::find_check(name).context("unknown check")?, options),
        ["version", version] => version::raise(version),
        ["version", ..] => {
            Err(UsageError(format!("version takes the new version; the current one is {}", env!("CARGO_PKG_VERSION"))).into())
        }
        ["benchmarks", arguments @ ..] => benchmarks::run(arguments),
        ["bless"] => gate::bless(),
        ["gallery"] => full::write_gallery(),
        _ => Err(UsageError(format!("unknown command `{}`", arguments.join(" "))).into()),
    }
}

fn check_release(arguments: &[&str]) -> Result<()> {
    let mut arguments = arguments.to_vec();
    let mut revision = "HEAD";
    if let Some(position) = arguments.iter().position(|argument| *argument == "--commit") {
        revision = arguments.get(position + 1).ok_or_else(|| UsageError("--commit needs a commit".into()))?;
        arguments.drain(position..=position + 1);
    }
    // Report a wrong argument before the copy is made.
    selection::parse(&arguments, &[STEPS, PARTS])?;
    frozen_copy::check_commit(revision, &arguments)
}

fn help() -> String {
    format!("{USAGE}\nsteps: {}\n\n{}", gate::step_names(), full::describe_parts())
}
